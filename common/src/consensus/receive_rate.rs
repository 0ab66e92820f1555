//! Detects a member that keeps falling behind, by comparing its receive rate with the cluster's
//! write rate.

use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::time::{Time, millis};

use crate::consensus::{Raft, RaftRole};

/// A member's receive rate and the cluster's write rate are averaged over at least this time, to
/// even out disk syncs and bursts.
const WINDOW: Duration = Duration::from_secs(5);

/// Measures, at the leader, whether a member receives data more slowly than the cluster writes it.
/// A sample is taken only when the member makes progress, so the result is not updated while the
/// member is stalled or is loading a snapshot.
#[derive(Debug, Default)]
pub(super) struct ReceiveRateMeter {
    /// The start of the period over which the rates are averaged: its time, the total bytes that
    /// the member had received, and the total that the cluster had written.
    first: Option<(Time, u64, u64)>,
    /// The member's receive rate and the cluster's write rate, in bytes per second, over the last
    /// measured period; `None` unless the member fell further behind in it.
    outpaced: Option<(u64, u64)>,
}

impl ReceiveRateMeter {
    /// Restarts the measurement of the member's receive rate. Called when the transfer switches
    /// between a snapshot and the log, whose byte counts are not comparable.
    pub(super) fn restart_window(&mut self) {
        self.first = None;
    }

    pub(super) fn sample(&mut self, now: Time, received: u64, written: u64) {
        let (since, received_then, written_then) =
            *self.first.get_or_insert((now, received, written));
        if now.since(since) >= WINDOW {
            let rate = |bytes: u64| bytes.saturating_mul(1_000) / millis(now.since(since));
            let received_rate = rate(received.saturating_sub(received_then));
            let written_rate = rate(written.saturating_sub(written_then));
            self.outpaced = (received_rate < written_rate).then_some((received_rate, written_rate));
            self.first = Some((now, received, written));
        }
    }
}

impl Raft {
    /// Records that `bytes` of a snapshot have been sent to the member `to` so far.
    pub(crate) fn on_snapshot_progress(&mut self, now: Time, to: NodeId, bytes: u64) {
        if let RaftRole::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&to)
        {
            progress.on_snapshot_progress(now, bytes, &self.log);
        }
    }

    /// At the leader: the bytes per second that `member` receives and that the cluster writes;
    /// `None` unless the member keeps falling behind.
    pub(crate) fn outpaced_rates(&self, member: NodeId) -> Option<(u64, u64)> {
        let RaftRole::Leader(leader) = &self.role else { return None };
        let rates = leader.progress.get(&member)?.rate.outpaced;
        rates.filter(|_| self.progress_of(member) == MemberProgress::CatchingUp)
    }
}

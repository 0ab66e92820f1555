//! Compares how fast a member that is behind receives with how fast the cluster writes.

use std::time::Duration;

use crate::identity::NodeId;
use crate::ops::status::MemberProgress;
use crate::raft::{Raft, RaftRole};
use crate::time::{Time, millis};

/// The rates are averages over at least this time, which evens out syncs and bursts.
const WINDOW: Duration = Duration::from_secs(5);

/// A leader's measurement of one member. Samples are taken when the member advances, so the time
/// in which it stalls, or reads a snapshot, ends no window.
#[derive(Debug, Default)]
pub(super) struct ReceiveRateMeter {
    /// The first sample of the window: its time, and the bytes received and written.
    first: Option<(Time, u64, u64)>,
    /// The bytes received and written in a second, if the member fell behind in the last window.
    outpaced: Option<(u64, u64)>,
}

impl ReceiveRateMeter {
    /// The next samples count other bytes: those of a snapshot, or of the log after it.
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
    /// So many bytes of a snapshot were sent to a member.
    pub(crate) fn on_snapshot_progress(&mut self, now: Time, to: NodeId, bytes: u64) {
        if let RaftRole::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&to)
        {
            progress.on_snapshot_progress(now, bytes, &self.log);
        }
    }

    /// At the leader: the bytes that a member receives and that the cluster writes in a second, if
    /// the member keeps falling behind.
    pub(crate) fn outpaced_rates(&self, member: NodeId) -> Option<(u64, u64)> {
        let RaftRole::Leader(leader) = &self.role else { return None };
        let rates = leader.progress.get(&member)?.rate.outpaced;
        rates.filter(|_| self.progress_of(member) == MemberProgress::CatchingUp)
    }
}

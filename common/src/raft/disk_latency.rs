//! Slow disks and links: how long members take to store entries.
//!
//! A leader commits without its own disk if enough followers have an entry (thesis §10.2.1), so a
//! slow disk does not slow it at once. But then it needs one more follower, and its backlog grows.
//! So it transfers leadership if a majority of other voters stays much faster. If all disks are
//! slow, no such majority exists, and the leader stays.

use std::time::Duration;

use crate::identity::NodeId;
use crate::observe::Event;
use crate::raft::configuration::Configuration;
use crate::raft::{Effects, HANG_TIME, Raft, RaftRole};
use crate::storage::FreeSpace;
use crate::term::Index;
use crate::time::{Time, millis};

/// A disk that stores entries within this time is never a reason to hand over.
pub(super) const SLOW_TIME_MIN: Duration = Duration::from_millis(100);

/// A slow disk must also take this many times as long as the majority, whose time includes the
/// network.
const SLOW_FACTOR: u32 = 4;

/// A disk must stay slow for this many election timeouts: in one sync, or in as many in a row.
const SLOW_TIMEOUTS: u32 = 3;

/// After an attempt that failed, the next one waits this many election timeouts: each stops writes.
pub(super) const RETRY_TIMEOUTS: u32 = 10;

/// An entry is not overdue before this time, however fast the last one was.
const OVERDUE_MIN: Duration = Duration::from_secs(1);

/// The time from sending an entry until a member has it on its disk, or from sending a round until
/// its answer. One is timed at a time.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AckLatency<T = Index> {
    timed: Option<(T, Time)>,
    last: Duration,
}

impl<T: Copy + Ord> AckLatency<T> {
    pub(super) fn on_sent(&mut self, now: Time, sent: T) {
        self.timed.get_or_insert((sent, now));
    }

    /// Returns the time if this ends a measurement.
    pub(super) fn on_stored(&mut self, now: Time, reached: T) -> Option<Duration> {
        let (_, since) = self.timed.take_if(|(timed, _)| *timed <= reached)?;
        self.last = now.since(since);
        Some(self.last)
    }

    /// How long the timed entry has been under way.
    fn pending(&self, now: Time) -> Duration {
        self.timed.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }

    /// The last measurement, or the running one if that is already longer.
    pub(super) fn at(&self, now: Time) -> Duration {
        self.last.max(self.pending(now))
    }
}

/// A leader's view of its own disk.
#[derive(Debug, Default)]
pub(super) struct LeaderDiskLatency {
    pub(super) delay: AckLatency,
    /// The slow syncs in a row, and their total time.
    slow: (u32, Duration),
    not_before: Time,
}

impl Raft {
    /// The leader's own disk has stored more.
    pub(super) fn time_own_disk(&mut self, now: Time) {
        let majority = self.fast_majority(now);
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let Some(took) = leader.disk.delay.on_stored(now, self.durable) else { return };
        let (count, total) = leader.disk.slow;
        leader.disk.slow = match majority {
            Some((_, others)) if is_slow(took, others) => (count.saturating_add(1), total + took),
            Some(_) | None => Default::default(),
        };
    }

    /// Hands over if this leader's disk stays much slower than a majority's, or hangs.
    pub(super) fn leave_slow_disk(&mut self, now: Time, effects: &mut Effects) {
        let Some((fastest, others)) = self.fast_majority(now) else { return };
        let timeout = self.config.election_timeout;
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let disk = &mut leader.disk;
        let slow_limit = timeout * SLOW_TIMEOUTS;
        let took = disk.delay.at(now);
        let stays_slow = disk.slow.0 >= SLOW_TIMEOUTS && disk.slow.1 >= slow_limit;
        let is_due = stays_slow || disk.delay.pending(now) >= slow_limit;
        if is_due && is_slow(took, others) && now >= disk.not_before && leader.transfer.is_none() {
            disk.slow = Default::default();
            disk.not_before = now + timeout * RETRY_TIMEOUTS;
            effects.observe(Event::SlowDisk { ms: millis(took), majority_ms: millis(others) });
            self.placement.profiles.on_slow_disk(now);
            self.begin_transfer(now, Some(fastest), effects);
        }
    }

    /// If other voters alone are a majority: the fastest, and the time that the majority takes.
    fn fast_majority(&self, now: Time) -> Option<(NodeId, Duration)> {
        let RaftRole::Leader(leader) = &self.role else { return None };
        let voters = self.configuration();
        let mut delays: Vec<_> = (leader.progress.iter())
            .filter(|(id, it)| voters.is_voter(**id) && it.free_space == FreeSpace::Free)
            .filter(|(id, _)| self.is_working(now, **id))
            .map(|(id, it)| (it.delay.at(now), *id))
            .collect();
        delays.sort_unstable();
        let (slowest, _) = delays.get(voters.majority() - 1)?;
        Some((delays[0].1, *slowest))
    }

    /// Whether a member has owed an entry for much longer than it usually takes.
    pub(crate) fn is_overdue(&self, now: Time, member: NodeId) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        let delay = leader.progress.get(&member).map(|it| it.delay).unwrap_or_default();
        delay.pending(now) >= OVERDUE_MIN + delay.last * 2
    }

    /// The longest time that one of these voters has last taken to store entries.
    pub(crate) fn longest_delay(&self, members: &Configuration) -> Duration {
        let RaftRole::Leader(leader) = &self.role else { return Duration::ZERO };
        let of = |voter| leader.progress.get(&voter).map_or(leader.disk.delay, |it| it.delay).last;
        members.voters().map(of).max().unwrap_or_default().min(HANG_TIME)
    }

    /// How long a member takes to store entries, including the network; `None` if this node does
    /// not lead.
    pub(super) fn delay_of(&self, now: Time, member: NodeId) -> Option<Duration> {
        let RaftRole::Leader(leader) = &self.role else { return None };
        if member == self.config.node {
            return Some(leader.disk.delay.at(now));
        }
        Some(leader.progress.get(&member)?.delay.at(now))
    }
}

fn is_slow(own: Duration, majority: Duration) -> bool {
    own >= SLOW_TIME_MIN && own >= majority * SLOW_FACTOR
}

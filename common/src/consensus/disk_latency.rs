//! Slow disks and links: how long members take to store entries.
//!
//! A leader commits without its own disk if enough followers have an entry (thesis §10.2.1), so a
//! slow disk does not slow the leader at once. But the leader then needs one more follower, and its
//! unsynced backlog grows. So it transfers leadership if a majority of other voters stays much
//! faster. If all disks are slow, no such majority exists, and the leader stays.

use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::Index;
use distdb_protocol::time::{Time, millis};

use crate::consensus::configuration::Configuration;
use crate::consensus::{Effects, HANG_TIME, Raft, RaftRole};
use crate::observe::Event;
use crate::storage::FreeSpace;

/// A leader whose disk stores entries within this time never transfers leadership because of its
/// speed.
pub(super) const SLOW_TIME_MIN: Duration = Duration::from_millis(100);

/// A leader's disk counts as slow only if it takes this many times longer to store an entry than a
/// majority of followers does. The followers' time includes the network round trip.
const SLOW_FACTOR: u32 = 4;

/// How long a leader tolerates its own slow disk before it transfers leadership, in election
/// timeouts. One slow sync that lasts this long is enough. So are consecutive slow syncs that last
/// this long in total, if there are at least `SLOW_TIMEOUTS` of them.
const SLOW_TIMEOUTS: u32 = 3;

/// The pause between two attempts at a leadership transfer that is not urgent, in election
/// timeouts. Each attempt blocks writes, even if it fails.
pub(super) const RETRY_TIMEOUTS: u32 = 10;

/// The leader considers a member's acknowledgement of an entry overdue after this time plus twice
/// the member's last measured latency.
const OVERDUE_MIN: Duration = Duration::from_secs(1);

/// Measures how long a member takes to acknowledge a log entry or a heartbeat. `T` is the entry's
/// index or the heartbeat's number. Only one entry or heartbeat is timed at once.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct AckLatency<T = Index> {
    timed: Option<(T, Time)>,
    last: Duration,
}

impl<T: Copy + Ord> AckLatency<T> {
    pub(super) fn on_sent(&mut self, now: Time, sent: T) {
        self.timed.get_or_insert((sent, now));
    }

    /// Records that the member has acknowledged all entries (or heartbeats) up to `reached`. Only
    /// one is timed at a time; if that one is now acknowledged, returns its latency.
    pub(super) fn on_stored(&mut self, now: Time, reached: T) -> Option<Duration> {
        let (_, since) = self.timed.take_if(|(timed, _)| *timed <= reached)?;
        self.last = now.since(since);
        Some(self.last)
    }

    /// How long the latency measurement in progress has waited for its acknowledgement. Zero if no
    /// measurement is in progress.
    fn pending(&self, now: Time) -> Duration {
        self.timed.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }

    /// The member's current latency: the last measured one, or the time that the pending
    /// acknowledgement has taken so far if that is longer.
    pub(super) fn at(&self, now: Time) -> Duration {
        self.last.max(self.pending(now))
    }
}

/// The latency of the leader's own disk syncs. The leader transfers its leadership if they stay
/// slow.
#[derive(Debug, Default)]
pub(super) struct LeaderDiskLatency {
    pub(super) delay: AckLatency,
    /// The number of consecutive slow syncs, and their total duration.
    slow: (u32, Duration),
    not_before: Time,
}

impl Raft {
    /// At the leader: records how long its finished disk sync took. Also counts the consecutive
    /// syncs that were slow compared to the other voters' latency.
    pub(super) fn measure_own_disk(&mut self, now: Time) {
        let majority = self.fast_majority(now);
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let Some(took) = leader.disk.delay.on_stored(now, self.durable) else { return };
        let (count, total) = leader.disk.slow;
        leader.disk.slow = match majority {
            Some((_, others)) if is_slow(took, others) => (count.saturating_add(1), total + took),
            Some(_) | None => Default::default(),
        };
    }

    /// Transfers leadership if this leader's disk hangs, or stays much slower than those of a
    /// majority.
    pub(super) fn transfer_if_disk_slow(&mut self, now: Time, effects: &mut Effects) {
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

    /// At the leader: estimates how fast the other voters could commit an entry without this node's
    /// disk. Returns the fastest of them, and the time until enough of them for a majority have
    /// stored an entry.
    ///
    /// Ignores voters that are unresponsive, stalled or short of disk space. Returns `None` if too
    /// few remain for a majority.
    fn fast_majority(&self, now: Time) -> Option<(NodeId, Duration)> {
        let RaftRole::Leader(leader) = &self.role else { return None };
        let voters = self.configuration();
        let mut delays: Vec<_> = (leader.progress.iter())
            .filter(|(id, progress)| {
                voters.is_voter(**id) && progress.free_space == FreeSpace::Free
            })
            .filter(|(id, _)| self.is_working(now, **id))
            .map(|(id, progress)| (progress.delay.at(now), *id))
            .collect();
        delays.sort_unstable();
        let (slowest, _) = delays.get(voters.majority() - 1)?;
        Some((delays[0].1, *slowest))
    }

    /// At the leader: whether `member` is taking much longer than last time to acknowledge an
    /// entry.
    pub(crate) fn is_overdue(&self, now: Time, member: NodeId) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        let delay = leader.progress.get(&member).map(|progress| progress.delay).unwrap_or_default();
        delay.pending(now) >= OVERDUE_MIN + delay.last * 2
    }

    /// At the leader: the longest time that a voter of `members` took to store entries when last
    /// measured, but at most [`HANG_TIME`].
    pub(crate) fn longest_delay(&self, members: &Configuration) -> Duration {
        let RaftRole::Leader(leader) = &self.role else { return Duration::ZERO };
        let of = |voter| {
            leader.progress.get(&voter).map_or(leader.disk.delay, |progress| progress.delay).last
        };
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

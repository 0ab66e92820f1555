//! Counts each member's recent failures, so that votes go to reliable members.
//!
//! 1. A member is *fit* while it has caught up, has disk space, and is not stopping. It is *new*
//!    until it has been fit for five election timeouts, and then *steady*.
//! 2. A *failure* is a crash, a lost link to a voter, or a stall; a clean restart is no failure. A
//!    failure is dated at the member's return, and makes the member *unreliable* for five election
//!    timeouts. Each further failure doubles that *probation*. A member with three failures
//!    *flaps*.
//! 3. Every node counts for itself, because the member that fails may be the leader. Nodes send
//!    each other their counts, each with the age of its last failure, and keep the higher count and
//!    the later date. So a count survives a node's restart, but passing it on does not renew it.
//!
//! The counts are never written to disk.

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_protocol::identity::{Incarnation, NodeId};
use distdb_protocol::time::Time;

use crate::consensus::autopilot::status::Reliability;

/// The shortest and the longest probation, in election timeouts. Probation is the time after a
/// failure during which a member ranks low in the choice of voters.
pub(in crate::consensus) const PROBATION_TIMEOUTS_MIN: u32 = 5;
const PROBATION_TIMEOUTS_MAX: u32 = 60;

/// How long a member's failures are remembered once it counts as reliable again, in election
/// timeouts. If the member fails again within this time, it counts as unreliable for longer than
/// before.
const REMEMBERED_TIMEOUTS: u32 = 60;

/// The limit on a member's count of recent failures. At this count, its probation (the time for
/// which it ranks low in the choice of voters) is longest.
const FAILURES_MAX: u32 = 5;

const FLAPPING_FAILURES: u32 = 3;

#[derive(Debug)]
pub(in crate::consensus) struct Probations {
    /// The election timeout.
    timeout: Duration,
    members: BTreeMap<NodeId, MemberHistory>,
    /// The last time that a peer connection broke and this node seemed to be at fault, for example
    /// because it could reach no majority. Connections that broke at or before this time are not
    /// counted against the peers.
    cut_off_at: Time,
}

#[derive(Debug, Default)]
struct MemberHistory {
    fit_since: Option<Time>,
    stalled_since: Option<Time>,
    unlinked_at: Option<Time>,
    incarnation: Option<Incarnation>,
    failures: Option<Failures>,
    /// The time of a suspected crash of the member, taken as the moment when its connection broke.
    /// Set when the member comes back from an unannounced restart.
    ///
    /// The member's next uptime report clears this. If that uptime is short, the crash is counted
    /// as a failure.
    crashed_at: Option<Time>,
}

/// A member's recent failures.
///
/// Invariant: `count` is from 1 to [`FAILURES_MAX`].
#[derive(Debug, Clone, Copy)]
struct Failures {
    count: u32,
    /// The last failure happened this long before `noted_at`.
    ///
    /// It is stored as an age because a `Time` can't lie before the start of this process. A
    /// failure that a peer reports may be older than that.
    age: Duration,
    noted_at: Time,
}

/// The way in which a peer has returned: for example, after a restart or after merely losing its
/// connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::consensus) enum Return {
    /// The peer has connected for the first time since this node started.
    First,
    Restarted,
    /// The same process is back after losing its link.
    Reconnected,
    /// The peer has reconnected without a restart, and is not blamed for the outage. This node was
    /// probably the cause: for example, it could reach no majority at the time.
    Excused,
}

impl Failures {
    fn age(self, now: Time) -> Duration {
        self.age.saturating_add(now.since(self.noted_at))
    }

    fn probation_timeouts(self) -> u32 {
        assert!((1..=FAILURES_MAX).contains(&self.count), "counts are limited on entry");
        PROBATION_TIMEOUTS_MAX.min(PROBATION_TIMEOUTS_MIN << (self.count - 1))
    }

    fn is_remembered(self, now: Time, timeout: Duration) -> bool {
        self.age(now) < timeout * (self.probation_timeouts() + REMEMBERED_TIMEOUTS)
    }
}

impl Probations {
    pub(in crate::consensus) fn new(timeout: Duration) -> Self {
        Self { timeout, members: BTreeMap::new(), cut_off_at: Time::default() }
    }

    pub(in crate::consensus) fn reliability(&self, now: Time, member: NodeId) -> Reliability {
        if let Some(failures) = self.remembered(now, member) {
            let left =
                (self.timeout * failures.probation_timeouts()).saturating_sub(failures.age(now));
            if !left.is_zero() {
                return Reliability::Unreliable {
                    left,
                    flaps: failures.count >= FLAPPING_FAILURES,
                };
            }
        }
        let fit_since = self.members.get(&member).and_then(|history| history.fit_since);
        let is_steady =
            fit_since.is_some_and(|since| now.since(since) >= self.shortest_probation());
        if is_steady { Reliability::Steady } else { Reliability::New }
    }

    pub(in crate::consensus) fn is_unreliable(&self, now: Time, member: NodeId) -> bool {
        matches!(self.reliability(now, member), Reliability::Unreliable { .. })
    }

    /// When this node's link to `member` ended; `None` if the link is up, or never existed.
    pub(in crate::consensus) fn unlinked_at(&self, member: NodeId) -> Option<Time> {
        self.members.get(&member)?.unlinked_at
    }

    /// Lists each member whose failures are remembered, with their count and the age of the last.
    pub(in crate::consensus) fn counts(&self, now: Time) -> Vec<(NodeId, u32, Duration)> {
        let all = self
            .members
            .keys()
            .filter_map(|member| Some((*member, self.remembered(now, *member)?)));
        all.map(|(member, failures)| (member, failures.count, failures.age(now))).collect()
    }

    /// Updates the health history of `member`, which is a connected peer or this node.
    ///
    /// - `is_fit`: the member has caught up, has disk space and is not shutting down.
    /// - `is_stalled`: the member is making no progress. When it resumes, one failure is counted
    ///   against it.
    pub(in crate::consensus) fn on_state(
        &mut self,
        now: Time,
        member: NodeId,
        is_fit: bool,
        is_stalled: bool,
    ) {
        let history = self.members.entry(member).or_default();
        history.fit_since = is_fit.then(|| history.fit_since.unwrap_or(now));
        if is_stalled {
            history.stalled_since.get_or_insert(now);
        } else if let Some(began) = history.stalled_since.take() {
            self.count(now, member, began, Duration::ZERO);
        }
    }

    pub(in crate::consensus) fn has_lost_link_within(&self, now: Time, period: Duration) -> bool {
        self.members
            .values()
            .filter_map(|history| history.unlinked_at)
            .any(|at| now.since(at) <= period)
    }

    pub(in crate::consensus) fn on_link_down(&mut self, now: Time, peer: NodeId, is_cut_off: bool) {
        let history = self.members.entry(peer).or_default();
        history.fit_since = None;
        history.stalled_since = None;
        history.unlinked_at = Some(now);
        if is_cut_off {
            self.cut_off_at = now;
        }
    }

    /// Records a new link to `peer`. Returns why the peer was disconnected, and when its last link
    /// ended (`now` if that is unknown).
    pub(in crate::consensus) fn on_link_up(
        &mut self,
        now: Time,
        peer: NodeId,
        incarnation: Incarnation,
    ) -> (Return, Time) {
        let history = self.members.entry(peer).or_default();
        let unlinked_at = history.unlinked_at.take();
        let kind = match history.incarnation.replace(incarnation) {
            Some(last) if last != incarnation => Return::Restarted,
            Some(_) if unlinked_at > Some(self.cut_off_at) => Return::Reconnected,
            Some(_) => Return::Excused,
            None => Return::First,
        };
        (kind, unlinked_at.unwrap_or(now))
    }

    /// Records a suspected crash: `peer` has restarted without announcing a shutdown.
    ///
    /// No failure is counted yet, because this node may have been out of reach and missed the
    /// announcement. [`Self::on_uptime`] decides that later.
    pub(in crate::consensus) fn on_crash(&mut self, peer: NodeId, unlinked_at: Time) {
        self.members.entry(peer).or_default().crashed_at = Some(unlinked_at);
    }

    /// Counts a suspected crash of `peer` ([`Self::on_crash`]) as a failure, if its `uptime` shows
    /// that it has only just restarted. Returns whether a failure was counted.
    ///
    /// An older restart is ignored, because it happened while this node could not reach the peer.
    /// The peer may have shut down cleanly without this node hearing of it. If it did crash, the
    /// members that saw the crash have counted it.
    pub(in crate::consensus) fn on_uptime(
        &mut self,
        now: Time,
        peer: NodeId,
        uptime: Duration,
    ) -> bool {
        let crashed_at = self.members.get_mut(&peer).and_then(|history| history.crashed_at.take());
        let Some(began) = crashed_at.filter(|_| uptime < self.shortest_probation()) else {
            return false;
        };
        self.count(now, peer, began, uptime);
        true
    }

    /// Counts a failure of `member` that started at `began`, and ended `age` ago. If it overlaps
    /// the last recorded failure, the two count as one.
    pub(in crate::consensus) fn count(
        &mut self,
        now: Time,
        member: NodeId,
        began: Time,
        age: Duration,
    ) {
        let count = match self.remembered(now, member) {
            Some(known) if known.age(now) < now.since(began) => known.count,
            Some(known) => known.count + 1,
            None => 1,
        };
        self.merge(now, member, count, age);
    }

    pub(in crate::consensus) fn merge(
        &mut self,
        now: Time,
        member: NodeId,
        count: u32,
        age: Duration,
    ) {
        let mut failures = Failures { count: count.min(FAILURES_MAX), age, noted_at: now };
        if count == 0 || !failures.is_remembered(now, self.timeout) {
            return;
        }
        if let Some(known) = self.remembered(now, member) {
            failures.count = failures.count.max(known.count);
            failures.age = failures.age.min(known.age(now));
        }
        self.members.entry(member).or_default().failures = Some(failures);
    }

    pub(in crate::consensus) fn retain(&mut self, is_known: impl Fn(NodeId) -> bool) {
        self.members.retain(|node, _| is_known(*node));
    }

    fn remembered(&self, now: Time, member: NodeId) -> Option<Failures> {
        self.members
            .get(&member)?
            .failures
            .filter(|failures| failures.is_remembered(now, self.timeout))
    }

    fn shortest_probation(&self) -> Duration {
        self.timeout * PROBATION_TIMEOUTS_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MEMBER: NodeId = NodeId(7);

    #[test]
    fn a_count_that_arrives_after_its_probation_only_adds_to_the_next() {
        let mut probations = Probations::new(SECOND);
        probations.merge(at(1), MEMBER, 3, SECOND * 20);
        assert!(!probations.is_unreliable(at(1), MEMBER));
        probations.count(at(9), MEMBER, at(8), Duration::ZERO);
        let expected = Reliability::Unreliable { left: SECOND * 40, flaps: true };
        assert_eq!(probations.reliability(at(9), MEMBER), expected);
    }

    #[test]
    fn a_failure_that_a_peer_has_reported_is_not_counted_again() {
        let mut probations = Probations::new(SECOND);
        probations.merge(at(3), MEMBER, 1, Duration::ZERO);
        probations.count(at(4), MEMBER, at(2), Duration::ZERO);
        assert_eq!(probations.counts(at(4))[0].1, 1);
    }

    #[test]
    fn a_restart_long_ago_is_no_failure() {
        let mut probations = Probations::new(SECOND);
        probations.on_crash(MEMBER, at(1));
        probations.on_uptime(at(100), MEMBER, SECOND * 5);
        assert_eq!(probations.counts(at(100)), []);
    }

    fn at(seconds: u32) -> Time {
        Time(SECOND * seconds)
    }
}

//! Acknowledged writes that only one member has: they are lost if that member never returns.
//!
//! A write is *unsent* while no member but its holder is known to have it. A writer that is a member
//! has its own writes. An unsent write is *overdue* after [`OVERDUE_AFTER`], and at once if it was
//! made without a connection, because it may then be of any age.
//!
//! What others have is known only in memory. After a restart, and until a peer has reported, the
//! counts are upper bounds.

use std::collections::VecDeque;
use std::time::Duration;

use crate::causal::Causal;
use crate::clock::{Dot, VectorClock};
use crate::identity::{NodeId, NodeName};
use crate::time::Time;

/// A sound link delivers a write in much less time.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);

/// The least time between two samples of a clock, which limits their number to about twenty.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// A member's clock as it was [`OVERDUE_AFTER`] ago.
#[derive(Debug, Default)]
pub(super) struct DelayedClock {
    overdue: VectorClock,
    /// Later samples, the oldest first.
    samples: VecDeque<(Time, VectorClock)>,
}

impl DelayedClock {
    /// All writes of this clock are overdue.
    pub(super) fn overdue(clock: &VectorClock) -> Self {
        Self { overdue: clock.clone(), samples: VecDeque::new() }
    }

    pub(super) fn sample(&mut self, now: Time, clock: &VectorClock) {
        let aged = self.samples.partition_point(|(at, _)| *at + OVERDUE_AFTER <= now);
        if let Some((_, old)) = self.samples.drain(..aged).next_back() {
            self.overdue = old;
        }
        let is_new = match self.samples.back() {
            Some((at, last)) => last != clock && now >= *at + SAMPLE_INTERVAL,
            None => self.overdue != *clock,
        };
        if is_new {
            self.samples.push_back((now, clock.clone()));
        }
    }

    fn at(&self, now: Time) -> &VectorClock {
        let old = self.samples.iter().rfind(|(at, _)| *at + OVERDUE_AFTER <= now);
        old.map_or(&self.overdue, |(_, clock)| clock)
    }
}

impl Causal {
    /// The number of unsent writes of this node, overdue or not.
    pub(crate) fn unsent_writes(&self) -> u64 {
        self.count_unsent(self.config.node, &self.clock, |_| true)
    }

    /// A connected member has reported that this node was removed.
    pub(crate) fn on_removed_by(&mut self, member: NodeId) {
        self.removed_by = Some(member);
    }

    /// The most writes that are lost if this node was removed, of those by the writers that
    /// `counts`. The member that has reported the removal is still in the cluster, or will count
    /// them itself. Any other may be gone as well, such as all members of a site.
    pub(crate) fn writes_lost_by_removal(&self, counts: impl Fn(NodeId) -> bool) -> u64 {
        let lacked_by = |member| {
            let dots = self.clock.iter().filter(|dot| counts(dot.node));
            dots.map(|dot| dot.counter.saturating_sub(self.held_by(member, dot))).sum()
        };
        match self.removed_by {
            Some(member) => lacked_by(member),
            None => self.members_but(self.config.node).map(lacked_by).max().unwrap_or(0),
        }
    }

    /// The number of overdue writes of this node, or of a connected member.
    pub(crate) fn overdue_writes(&self, now: Time, member: NodeId) -> u64 {
        let clock = self.overdue_clock(now, member);
        clock.map_or(0, |clock| self.count_unsent(member, clock, |_| true))
    }

    /// Like [`Self::overdue_writes`], but the copy of a member that is down does not count: it may
    /// be the next to go, and its removal is not refused.
    pub(crate) fn writes_against_removal(&self, now: Time, member: NodeId) -> u64 {
        let is_up = |other| other == self.config.node || self.peers.contains_key(&other);
        self.overdue_clock(now, member).map_or(0, |clock| self.count_unsent(member, clock, is_up))
    }

    fn overdue_clock(&self, now: Time, member: NodeId) -> Option<&VectorClock> {
        if member != self.config.node {
            self.peers.get(&member).map(|peer| peer.delayed_clock.at(now))
        } else if self.peers.is_empty() {
            Some(&self.clock)
        } else {
            Some(self.delayed_clock.at(now))
        }
    }

    /// The members with overdue writes, each with their number.
    pub(crate) fn overdue_members(&self, now: Time) -> impl Iterator<Item = (&NodeName, u64)> {
        let all = self.members.iter().map(move |(id, name)| (name, self.overdue_writes(now, *id)));
        all.filter(|(_, writes)| *writes > 0)
    }

    /// The writes of `clock` that no member but `holder` is known to have, of those that `counts`.
    /// Without such members, as in a cluster of one, there are none.
    fn count_unsent(
        &self,
        holder: NodeId,
        clock: &VectorClock,
        counts: impl Fn(NodeId) -> bool,
    ) -> u64 {
        let unsent = |dot: Dot| {
            if holder != self.config.node && self.clock.contains(dot) {
                return 0;
            }
            let others = self.members_but(holder).filter(|member| counts(*member));
            let held = others.map(|member| self.held_by(member, dot)).max();
            held.map_or(0, |held| dot.counter.saturating_sub(held))
        };
        clock.iter().map(unsent).sum()
    }

    /// The last write of the writer of `dot` that a member is known to have.
    fn held_by(&self, member: NodeId, dot: Dot) -> u64 {
        if member == self.config.node {
            self.clock.get(dot.node)
        } else if member == dot.node {
            dot.counter
        } else {
            self.known.get(&member).map_or(0, |known| known.get(dot.node))
        }
    }

    fn members_but(&self, holder: NodeId) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied().filter(move |member| *member != holder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A steady backlog stays overdue: progress does not start its time again.
    #[test]
    fn a_write_is_overdue_five_seconds_after_it_was_seen() {
        let node = NodeId(1);
        let mut delayed = DelayedClock::default();
        for tenths in 1..=200 {
            let now = Time(Duration::from_millis(tenths * 100));
            delayed.sample(now, &[Dot { node, counter: tenths }].into_iter().collect());
            let overdue = delayed.at(now).get(node);
            let expected = tenths.saturating_sub(53)..=tenths.saturating_sub(50);
            assert!(expected.contains(&overdue), "{overdue} at {now:?}");
            assert!(delayed.samples.len() <= 21);
        }
    }
}

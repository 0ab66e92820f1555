//! Counts the acknowledged writes that only one member has, and that are lost if it never returns.
//!
//! A write is *unsent* while no member but its holder is known to have it. A writer that is still a
//! member is assumed to have its own writes. An unsent write is *overdue* after [`OVERDUE_AFTER`].
//! A write that was made without a connection is overdue at once, because it may be of any age.
//!
//! What other members have is kept only in memory. So after a restart, the counts are upper bounds
//! until the peers have reported their clocks.

use std::collections::VecDeque;
use std::time::Duration;

use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::time::Time;

use crate::modes::causal::Causal;

/// A write that no other member has after this long is overdue. A healthy link is much faster.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);

/// The least time between two samples in a [`DelayedClock`]. Samples are kept for
/// [`OVERDUE_AFTER`], so this limits them to about twenty.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// Remembers a member's vector clock as it was [`OVERDUE_AFTER`] ago.
#[derive(Debug, Default)]
pub(in crate::modes::causal) struct DelayedClock {
    /// The tracked vector clock as it was at least [`OVERDUE_AFTER`] ago. The writes in it should
    /// have been replicated by now.
    overdue: VectorClock,
    /// The recent values of the tracked vector clock, oldest first, each with the time when it was
    /// recorded. Once a value is [`OVERDUE_AFTER`] old, it moves to the field `overdue`.
    samples: VecDeque<(Time, VectorClock)>,
}

impl DelayedClock {
    /// Starts tracking a vector clock whose current value is `clock`. All writes in `clock` count
    /// as overdue: old enough ([`OVERDUE_AFTER`]) that they should have been replicated.
    pub(super) fn overdue(clock: &VectorClock) -> Self {
        Self { overdue: clock.clone(), samples: VecDeque::new() }
    }

    pub(in crate::modes::causal) fn sample(&mut self, now: Time, clock: &VectorClock) {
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
    /// Counts the writes that this node has and no other member is known to have, whatever their
    /// age.
    pub(crate) fn unsent_writes(&self) -> u64 {
        self.count_unsent(self.config.node, &self.clock, |_| true)
    }

    /// Counts the connected peers that lack more than `bytes` of this node's own writes.
    pub(crate) fn peers_lacking(&self, bytes: u64) -> usize {
        let own = self.config.node;
        let lacks_more = |peer: &&NodeId| {
            let had = self.member_clocks.get(peer).map_or(0, |known| known.get(own));
            let last = self.clock.get(own);
            had < last
                && (self.log.behind(own, had).is_none()
                    || self.log.bytes_between(own, had, last) > bytes)
        };
        self.peers.keys().filter(lacks_more).count()
    }

    /// Records that `member` has reported this node's removal from the cluster.
    pub(crate) fn on_removed_by(&mut self, member: NodeId) {
        self.removed_by = Some(member);
    }

    /// Returns an upper bound for how many writes the cluster loses by this node's removal. Counts
    /// only writes made by nodes for which `counts` is true.
    ///
    /// If a member has told this node of its removal, a write counts as lost unless that member has
    /// it. Other members can't be relied on: they may have been removed too, for example with a
    /// whole site. Should that member itself be removed, it reports the writes that are lost with
    /// it.
    pub(crate) fn writes_lost_by_removal(&self, counts: impl Fn(NodeId) -> bool) -> u64 {
        let missing_at = |member| {
            let dots = self.clock.iter().filter(|dot| counts(dot.node));
            dots.map(|dot| dot.counter.saturating_sub(self.held_by(member, dot))).sum()
        };
        match self.removed_by {
            Some(member) => missing_at(member),
            None => self.members_but(self.config.node).map(missing_at).max().unwrap_or(0),
        }
    }

    /// Counts the writes that only `member` has, and that should have been replicated by now.
    /// Returns 0 unless `member` is this node or is connected.
    pub(crate) fn overdue_writes(&self, now: Time, member: NodeId) -> u64 {
        let clock = self.overdue_clock(now, member);
        clock.map_or(0, |clock| self.count_unsent(member, clock, |_| true))
    }

    /// Counts the writes that could be lost if `member` were removed: those that should have been
    /// replicated by now, but are on no other connected member (this node included).
    ///
    /// Unlike [`Self::overdue_writes`], this ignores copies on disconnected members. Such a member
    /// could be removed next, and its writes can't be checked while it is disconnected.
    pub(crate) fn writes_against_removal(&self, now: Time, member: NodeId) -> u64 {
        self.overdue_clock(now, member).map_or(0, |clock| self.writes_only_at(member, clock))
    }

    /// Counts the writes in `member`'s `clock` that no other connected member is known to have.
    pub(crate) fn writes_only_at(&self, member: NodeId, clock: &VectorClock) -> u64 {
        let is_up = |other| other == self.config.node || self.peers.contains_key(&other);
        self.count_unsent(member, clock, is_up)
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

    /// The members that are the only holders of writes that should have been replicated by now,
    /// each with the number of those writes.
    pub(crate) fn overdue_members(&self, now: Time) -> impl Iterator<Item = (&NodeName, u64)> {
        let all = self.members.iter().map(move |(id, name)| (name, self.overdue_writes(now, *id)));
        all.filter(|(_, writes)| *writes > 0)
    }

    /// Counts the writes in `clock` of which `holder` has the only known copy. Looks for copies
    /// only on members for which `counts` is true. Returns 0 if there is no such other member, as
    /// in a cluster of one.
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

    /// Returns how many writes of the node `dot.node` the node `member` is known to have. A peer is
    /// assumed to have all its own writes, so for those the result is `dot.counter`.
    fn held_by(&self, member: NodeId, dot: Dot) -> u64 {
        if member == self.config.node {
            self.clock.get(dot.node)
        } else if member == dot.node {
            dot.counter
        } else {
            self.member_clocks.get(&member).map_or(0, |known| known.get(dot.node))
        }
    }

    fn members_but(&self, holder: NodeId) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied().filter(move |member| *member != holder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A steady backlog stays overdue: new writes do not reset the age of older ones.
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

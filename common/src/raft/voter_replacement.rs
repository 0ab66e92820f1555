//! Chooses the voters. The leader keeps their number at the configured count (the *seats*).
//!
//! If a voter stays absent or stalled, an observer is promoted first, and then there is one voter
//! too many: the first is demoted by a second entry. One entry for both would change two voters,
//! and the majorities before and after it need not overlap (thesis §4.1). Spec: Promote, Demote.
//!
//! The same two steps move a vote to another zone, but only to a member that has been fit for a
//! while. `voter_selection` decides both steps.
//!
//! A voter whose data was lost is removed before its successor is added. The seat is reserved
//! meanwhile, or an observer would take it. It is reserved for the name, because the successor may
//! start over with another id. Every member records the reservation when it applies the removal, so
//! a new leader knows it, too.
//!
//! # Not done
//!
//! - Snapshots don't hold reservations. A leader that starts from one may give the seat away.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::identity::{NodeId, NodeName};
use crate::ops::status::MemberProgress;
use crate::raft::configuration::{Change, Configuration, Member};
use crate::raft::voter_selection::{
    VoterCandidate, VoterFitness, VoterTieBreakRank, choose_voters,
};
use crate::raft::{Effects, Raft, RaftRole};
use crate::storage::FreeSpace;
use crate::term::Index;
use crate::time::Time;

/// A member is steady once it has been fit for so many election timeouts.
const STEADY_TIMEOUTS: u32 = 5;

impl Raft {
    /// Whether this leader may give `node` a vote.
    pub(super) fn has_seat_for(&self, now: Time, node: NodeId) -> bool {
        let members = self.configuration();
        let (voters, seats) = (members.voters().count(), members.seats());
        let Some(member) = members.get(node) else { return false };
        if member.is_observer || self.is_stopping(node) || self.zones.is_unrecorded(node) {
            return false;
        }
        if voters < seats && self.has_reservation(now, &member.name) {
            return true;
        }
        let reserved = self.successors.keys().filter(|it| self.has_reservation(now, it)).count();
        if voters + reserved >= seats && !(voters == seats && self.is_seat_open()) {
            return false;
        }
        let is_urgent = self.has_vacancy();
        let rank_of = |other| match (other == node, is_urgent) {
            (true, true) => Some(VoterTieBreakRank::Applicant),
            (false, true) => self.is_fit(now, other).then_some(VoterTieBreakRank::Observer),
            (true, false) => self.is_steady(now, other).then_some(VoterTieBreakRank::Applicant),
            (false, false) => self.is_steady(now, other).then_some(VoterTieBreakRank::Observer),
        };
        self.wanted_voters(members, rank_of).contains(&node)
    }

    /// Whether a member should be promoted.
    pub(super) fn is_seat_open(&self) -> bool {
        self.has_vacancy() || matches!(&self.role, RaftRole::Leader(leader) if leader.is_unbalanced)
    }

    /// Whether a seat is free, or its voter is away.
    fn has_vacancy(&self) -> bool {
        let members = self.configuration();
        members.voters().count() < members.seats() || members.voters().any(|it| self.is_away(it))
    }

    fn is_away(&self, voter: NodeId) -> bool {
        let absence = self.absence_of(voter);
        let after_stop = self.policy.seat_after_stop.filter(|_| absence.has_stopped);
        absence.idle >= self.seat_timeout() || after_stop.is_some_and(|it| absence.down >= it)
    }

    /// Whether a member could take a vote or the leadership now.
    fn is_fit(&self, now: Time, node: NodeId) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        self.is_heard(now, node)
            && self.progress_of(node) == MemberProgress::CaughtUp
            && self.can_store(node)
            && !self.is_stopping(node)
            && leader.progress.get(&node).is_none_or(|it| !it.feed.lags(now))
    }

    pub(super) fn is_steady(&self, now: Time, node: NodeId) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        let fit_for = leader.progress.get(&node).map(|it| now.since(it.last_unfit_at));
        fit_for >= Some(self.config.election_timeout * STEADY_TIMEOUTS) && self.is_fit(now, node)
    }

    /// At each heartbeat, the leader checks whether the zones call for other voters.
    pub(super) fn review_balance(&mut self, now: Time) {
        let members = self.configuration();
        let (mut unfit, mut is_unbalanced) = (Vec::new(), false);
        if self.leads() && members.has_zones() {
            unfit.extend(members.members().map(|it| it.0).filter(|it| !self.is_fit(now, *it)));
            let rank_of = |node| self.is_steady(now, node).then_some(VoterTieBreakRank::Observer);
            is_unbalanced = !self.wanted_voters(members, rank_of).into_iter().eq(members.voters());
        }
        let RaftRole::Leader(leader) = &mut self.role else { return };
        leader.is_unbalanced = is_unbalanced;
        for node in unfit {
            leader.progress.entry(node).and_modify(|it| it.last_unfit_at = now);
        }
    }

    /// Whether this leader would promote a member of `zone` if it had these `members`.
    pub(crate) fn lacks_voter_in(
        &self,
        now: Time,
        members: &Configuration,
        zone: Option<&str>,
    ) -> bool {
        let wanted = self.wanted_voters(members, |it| {
            self.is_working(now, it).then_some(VoterTieBreakRank::Observer)
        });
        wanted.iter().any(|node| !members.is_voter(*node) && members.zone_of(*node) == zone)
    }

    /// The best voters among the present ones, and the non-voters that have a rank.
    fn wanted_voters(
        &self,
        members: &Configuration,
        rank_of: impl Fn(NodeId) -> Option<VoterTieBreakRank>,
    ) -> BTreeSet<NodeId> {
        let others = members.members().filter(|(_, it)| !it.votes && !it.is_observer);
        let others = others.filter_map(|(node, _)| {
            let (zone, idle) = (members.zone_of(node), Duration::ZERO);
            Some(VoterCandidate {
                node,
                zone,
                fitness: VoterFitness::Fit,
                rank: rank_of(node)?,
                idle,
            })
        });
        let all = members.voters().map(|voter| self.incumbent(members, voter)).chain(others);
        choose_voters(members.seats(), members.leader_zone(), all.collect())
    }

    /// A voter counts as fit until it is away, so that a restart moves no vote.
    fn incumbent<'a>(&self, members: &'a Configuration, node: NodeId) -> VoterCandidate<'a> {
        let fitness = match (self.is_away(node), members.outgoing() == Some(node)) {
            (true, _) => VoterFitness::Away,
            (false, true) => VoterFitness::Outgoing,
            (false, false) => VoterFitness::Fit,
        };
        let rank = match (node == self.config.node, self.progress_of(node)) {
            (true, _) => VoterTieBreakRank::Leader,
            (false, MemberProgress::CaughtUp) => VoterTieBreakRank::Voter,
            (false, _) => VoterTieBreakRank::LaggingVoter,
        };
        let (zone, idle) = (members.zone_of(node), self.absence_of(node).idle);
        VoterCandidate { node, zone, fitness, rank, idle }
    }

    fn seat_timeout(&self) -> Duration {
        self.config.seating.seat_after.max(self.config.election_timeout)
    }

    /// A successor keeps its reservation as long as a voter would keep its seat, and beyond that
    /// while it is catching up.
    fn has_reservation(&self, now: Time, name: &NodeName) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        let (members, node) = (self.configuration(), self.configuration().named(name));
        let has_space =
            |node| leader.progress.get(&node).is_some_and(|it| it.free_space == FreeSpace::Free);
        let is_catching_up = node.is_some_and(|node| has_space(node) && self.is_working(now, node));
        let is_coming = |since: &Time| now.since(*since) < self.seat_timeout() || is_catching_up;
        let needs_seat = |member: &Member| !member.votes && !member.is_observer;
        self.successors.get(name).is_some_and(is_coming)
            && node.and_then(|node| members.get(node)).is_none_or(needs_seat)
    }

    /// The configuration at `index` is being applied. If it removes a voter, reserves the seat for
    /// the node that is joining under the same name.
    pub(crate) fn reserve_seat(
        &mut self,
        now: Time,
        index: Index,
        joining_as: impl Fn(&NodeName) -> Vec<NodeId>,
    ) {
        let timeout = self.seat_timeout();
        let (before, after) =
            (self.configurations.at(index.previous()), self.configurations.at(index));
        self.successors.retain(|name, since| match after.named(name) {
            Some(node) => !after.is_voter(node),
            None => before.named(name).is_none() && now.since(*since) < timeout,
        });
        let removed = before.members().filter(|(id, it)| it.votes && after.get(*id).is_none());
        let is_new = |node: &NodeId| after.get(*node).is_none() && !after.is_removed(*node);
        let replaced = removed.filter(|(_, member)| joining_as(&member.name).iter().any(is_new));
        self.successors.extend(replaced.map(|(_, member)| (member.name.clone(), now)));
    }

    /// The voter that is missed least. One that fails goes before one that works, in any zone.
    fn least_wanted(&self, now: Time) -> Option<NodeId> {
        let members = self.configuration();
        let voters = members.voters().map(|node| {
            let it = self.incumbent(members, node);
            let works = self.is_working(now, node) && !self.is_stopping(node);
            let fails = !works && it.rank != VoterTieBreakRank::Leader;
            if fails {
                VoterCandidate { fitness: it.fitness.max(VoterFitness::Failing), ..it }
            } else {
                it
            }
        });
        let voters: Vec<_> = voters.collect();
        let kept = choose_voters(voters.len() - 1, members.leader_zone(), voters);
        members.voters().find(|voter| !kept.contains(voter))
    }

    /// If there are too many voters, demotes one. If that is this leader, its successor does.
    pub(super) fn consider_demotion(&mut self, now: Time, effects: &mut Effects) {
        let members = self.configuration();
        let has_extra_voters = members.voters().count() > members.seats();
        if !has_extra_voters || self.check_change().is_err() || self.is_transferring() {
            return;
        }
        let least = self.least_wanted(now);
        if least == Some(self.config.node) {
            return self.try_transfer(now, None, effects);
        }
        // The entry that has made them too many shows whose disks work.
        let latest = self.configurations.latest_index();
        if let Some(next) = least.and_then(|voter| members.after(&Change::Demote(voter)))
            && self.has_quorum(now, &next)
            && next.is_majority(|voter| self.has_stored(voter, latest))
            && self.check_reserves(now, &next).is_ok()
        {
            self.propose_configuration(now, next, effects);
        }
    }

    /// Whether the demotion of a member is not committed yet. It gets no entries until then: with
    /// that one it could not be elected, and would refuse its vote to all that lack it.
    pub(super) fn is_losing_vote(&self, member: NodeId) -> bool {
        !self.configuration().is_voter(member)
            && self.configurations.at(self.commit_index).is_voter(member)
    }
}

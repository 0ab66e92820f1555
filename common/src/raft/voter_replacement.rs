//! Chooses the voters. The leader keeps their number at the configured count (the *seats*).
//!
//! If a voter stays absent or stalled, an observer is promoted first, and then there is one voter
//! too many: the first is demoted by a second entry. One entry for both would change two voters,
//! and the majorities before and after it need not overlap (thesis §4.1). Spec: Promote, Demote.
//!
//! The same two steps move a vote to another zone, but only to a member that is steady
//! (`probation`). `voter_selection` decides both steps, and lets every member tell whether one is
//! still to come.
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
use crate::raft::configuration::{Change, Configuration};
use crate::raft::message::MemberAbsence;
use crate::raft::voter_selection::{
    VoterCandidate, VoterFitness, VoterTieBreakRank, choose_voters,
};
use crate::raft::{Effects, Raft, RaftRole};
use crate::term::Index;
use crate::time::Time;

impl Raft {
    /// Why the next stop should wait for the votes, if that is so. Every member can tell.
    #[doc(hidden)]
    pub fn pending_vote(&self, now: Time) -> Option<String> {
        self.vote_to_move(now).or_else(|| self.flapping_voter(now))
    }

    /// Why the voters are not yet the best that the members allow. All observers that work count as
    /// steady, since they soon will be.
    fn vote_to_move(&self, now: Time) -> Option<String> {
        let members = self.configuration();
        let name = |node| members.get(node).map(|it| &it.name);
        let voters = members.voters().count();
        if voters > members.seats()
            || !members.voters().eq(self.configurations.at(self.commit_index).voters())
        {
            return Some("a vote is moving".to_owned());
        }
        if let Some(successor) = self.reservations(now).next().filter(|_| voters < members.seats())
        {
            return Some(format!("a vote is reserved for {successor}, which is being replaced"));
        }
        let wanted = self.wanted_voters(now, members, |node| self.as_if_steady(node));
        if let Some(next) = wanted.into_iter().find(|node| !members.is_voter(*node)) {
            return Some(format!("a vote is still to move to {}", name(next)?));
        }
        let unreliable = members.voters().find(|it| self.is_unreliable(now, *it))?;
        let spare = members.spares().find(|it| self.can_store(*it))?;
        let voter = name(unreliable)?;
        let spare = name(spare)?;
        Some(format!("{voter} has failed recently, and {spare} may get its vote"))
    }

    fn as_if_steady(&self, node: NodeId) -> Option<(VoterFitness, VoterTieBreakRank)> {
        self.can_store(node).then_some((VoterFitness::Fit, VoterTieBreakRank::Observer))
    }

    /// Whether this leader may give `node` a vote.
    pub(super) fn has_seat_for(&self, now: Time, node: NodeId) -> bool {
        let members = self.configuration();
        let voters = members.voters().count();
        let seats = members.seats();
        let Some(member) = members.get(node) else { return false };
        let is_for_stop = self.must_replace_stopping(now);
        // A leader that is stopping records no zone, and the majority matters more.
        if members.is_permanent_observer(node)
            || self.is_stopping(node)
            || self.zones.is_unrecorded(node) && !is_for_stop
        {
            return false;
        }
        if voters < seats && self.reservations(now).any(|name| *name == member.name) {
            return true;
        }
        let reserved = if is_for_stop { 0 } else { self.reservations(now).count() };
        if voters + reserved >= seats && !(voters == seats && self.is_seat_open(now)) {
            return false;
        }
        let is_urgent = self.has_vacancy(now);
        let standing_of = |other| {
            let is_ready = if is_urgent {
                other == node || self.is_heard(now, other) && self.is_fit(other)
            } else {
                self.is_heard(now, other) && self.is_steady(now, other)
            };
            let fitness = if !self.is_unreliable(now, other) {
                VoterFitness::Fit
            } else if is_for_stop && self.is_best_stand_in(now, other) {
                VoterFitness::Failing
            } else {
                return None;
            };
            let rank = if other == node {
                VoterTieBreakRank::Applicant
            } else {
                VoterTieBreakRank::Observer
            };
            is_ready.then_some((fitness, rank))
        };
        self.wanted_voters(now, members, standing_of).contains(&node)
    }

    /// Whether a member should be promoted.
    pub(super) fn is_seat_open(&self, now: Time) -> bool {
        self.has_vacancy(now)
            || matches!(&self.role, RaftRole::Leader(leader) if leader.is_unbalanced)
    }

    /// Whether a seat is free, or its voter is away.
    fn has_vacancy(&self, now: Time) -> bool {
        let members = self.configuration();
        members.voters().count() < members.seats()
            || members.voters().any(|voter| self.is_away(now, voter))
    }

    fn is_away(&self, now: Time, voter: NodeId) -> bool {
        let MemberAbsence { idle, down, has_stopped } = self.absence_of(voter);
        let short = self.policy.seat_after_stop;
        if self.is_flapping(now, voter) && idle >= short.unwrap_or(self.seat_timeout()) {
            return true;
        }
        let is_back = self.progress_of(voter) == MemberProgress::CaughtUp
            && (!self.leads() || self.is_heard(now, voter));
        !is_back && idle >= self.seat_timeout()
            || has_stopped && short.is_some_and(|it| down >= it)
            || self.is_stopping(voter) && self.must_replace_stopping(now)
    }

    /// At each heartbeat, the leader checks whether a steady observer would be the better voter.
    pub(super) fn review_balance(&mut self, now: Time) {
        let members = self.configuration();
        let is_unbalanced = self.leads() && members.spares().next().is_some() && {
            let steady = |node| self.as_if_steady(node).filter(|_| self.is_steady(now, node));
            !self.wanted_voters(now, members, steady).into_iter().eq(members.voters())
        };
        if let RaftRole::Leader(leader) = &mut self.role {
            leader.is_unbalanced = is_unbalanced;
        }
    }

    /// Whether this leader would promote a member of `zone` if it had these `members`.
    pub(crate) fn lacks_voter_in(
        &self,
        now: Time,
        members: &Configuration,
        zone: Option<&str>,
    ) -> bool {
        let wanted = self.wanted_voters(now, members, |node| self.as_if_steady(node));
        wanted.iter().any(|node| !members.is_voter(*node) && members.zone_of(*node) == zone)
    }

    /// The best voters among the present ones, and the spares that have a standing.
    fn wanted_voters(
        &self,
        now: Time,
        members: &Configuration,
        standing_of: impl Fn(NodeId) -> Option<(VoterFitness, VoterTieBreakRank)>,
    ) -> BTreeSet<NodeId> {
        let spares = members.spares().filter_map(|node| {
            let (fitness, rank) = standing_of(node)?;
            let zone = members.zone_of(node);
            Some(VoterCandidate { node, zone, fitness, rank, idle: Duration::ZERO })
        });
        let all = members.voters().map(|voter| self.incumbent(now, members, voter)).chain(spares);
        choose_voters(members.seats(), members.leader_zone(), all.collect())
    }

    /// A voter counts as fit until it is away, so that a restart moves no vote.
    fn incumbent<'a>(
        &self,
        now: Time,
        members: &'a Configuration,
        node: NodeId,
    ) -> VoterCandidate<'a> {
        let is_outgoing =
            members.outgoing() == Some(node) || members.get(node).is_some_and(|it| it.is_observer);
        let fitness = match (self.is_away(now, node), is_outgoing) {
            (true, _) => VoterFitness::Away,
            (false, true) => VoterFitness::Outgoing,
            (false, false) => VoterFitness::Fit,
        };
        let rank = match (self.leader() == Some(node), self.progress_of(node)) {
            (true, _) => VoterTieBreakRank::Leader,
            (false, MemberProgress::CaughtUp) => VoterTieBreakRank::Voter,
            (false, _) => VoterTieBreakRank::LaggingVoter,
        };
        let zone = members.zone_of(node);
        let idle = self.absence_of(node).idle;
        VoterCandidate { node, zone, fitness, rank, idle }
    }

    fn seat_timeout(&self) -> Duration {
        self.config.seating.seat_after.max(self.config.election_timeout)
    }

    /// The names for which seats are reserved. A successor keeps its reservation as long as a voter
    /// would keep its seat, and beyond that while it is catching up.
    fn reservations(&self, now: Time) -> impl Iterator<Item = &NodeName> {
        let members = self.configuration();
        let valid = self.successors.iter().filter(move |(name, since)| {
            let is_recent = now.since(**since) < self.seat_timeout();
            members.named(name).map_or(is_recent, |node| {
                members.spares().any(|it| it == node) && (is_recent || self.can_store(node))
            })
        });
        valid.map(|(name, _)| name)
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
        let before = self.configurations.at(index.previous());
        let after = self.configurations.at(index);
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
        let is_for_stop = self.must_replace_stopping(now);
        let voters = members.voters().map(|node| {
            let it = self.incumbent(now, members, node);
            let works = self.is_working(now, node) && !self.is_stopping(node);
            let leads = it.rank == VoterTieBreakRank::Leader;
            let fitness = if leads && self.is_stopping(node) {
                // Its demotion needs an election first, for which a stop may leave no time.
                it.fitness.min(VoterFitness::Failing)
            } else if leads {
                it.fitness
            } else if is_for_stop && (!works || it.rank == VoterTieBreakRank::LaggingVoter) {
                // Otherwise the zones, or its rank, could keep it instead of a stand-in that flaps.
                it.fitness.max(VoterFitness::Outgoing)
            } else if !works {
                it.fitness.max(VoterFitness::Failing)
            } else if is_for_stop {
                // It may flap, and yet be the best stand-in for a voter that is stopping.
                it.fitness.min(VoterFitness::Failing)
            } else {
                it.fitness
            };
            VoterCandidate { fitness, ..it }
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

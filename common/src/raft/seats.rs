//! Chooses the voters. The leader keeps their number at the configured count (the *seats*).
//!
//! If a voter stays absent or stalled, an observer is promoted first, and then there is one voter too
//! many: the first is demoted by a second entry. One entry for both would change two voters, and the
//! majorities before and after it need not overlap (thesis §4.1). Spec: Promote, Demote.
//!
//! A voter whose data was lost is removed before its successor is added. The seat is reserved
//! meanwhile, or an observer would take it. It is reserved for the name, because the successor may
//! start over with another id. Every member records the reservation when it applies the removal, so
//! a new leader knows it, too.
//!
//! # Not done
//!
//! - Snapshots don't hold reservations. A leader that starts from one may give the seat away.

use std::cmp::Reverse;
use std::time::Duration;

use crate::identity::{NodeId, NodeName};
use crate::raft::configuration::{Change, Member};
use crate::raft::{Effects, Raft, Role};
use crate::storage::FreeSpace;
use crate::term::Index;
use crate::time::Time;

impl Raft {
    /// Whether this leader may give `node` a vote.
    pub(super) fn has_seat_for(&self, now: Time, node: NodeId) -> bool {
        let members = self.configuration();
        let (voters, seats) = (members.voters().count(), members.seats());
        let Some(member) = members.get(node) else { return false };
        let reserved = self.successors.keys().filter(|it| self.has_reservation(now, it)).count();
        let is_free =
            voters + reserved < seats || voters < seats && self.has_reservation(now, &member.name);
        !member.is_observer && (is_free || voters == seats && self.is_seat_open(now))
    }

    /// Whether a seat is free, or its voter has not worked for long.
    pub(super) fn is_seat_open(&self, now: Time) -> bool {
        let (members, patience) = (self.configuration(), self.seat_patience());
        let is_away = |voter| self.last_worked(voter).is_some_and(|at| now.since(at) >= patience);
        members.voters().count() < members.seats() || members.voters().any(is_away)
    }

    fn seat_patience(&self) -> Duration {
        self.config.seating.seat_after.max(self.config.election_timeout)
    }

    /// A successor keeps its reservation as long as a voter would keep its seat, and beyond that
    /// while it is catching up.
    fn has_reservation(&self, now: Time, name: &NodeName) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let (members, node) = (self.configuration(), self.configuration().named(name));
        let has_space =
            |node| leader.progress.get(&node).is_some_and(|it| it.free_space == FreeSpace::Free);
        let is_catching_up = node.is_some_and(|node| has_space(node) && self.is_working(now, node));
        let is_coming = |since: &Time| now.since(*since) < self.seat_patience() || is_catching_up;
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
        let patience = self.seat_patience();
        let (before, after) =
            (self.configurations.at(index.previous()), self.configurations.at(index));
        self.successors.retain(|name, since| match after.named(name) {
            Some(node) => !after.is_voter(node),
            None => before.named(name).is_none() && now.since(*since) < patience,
        });
        let removed = before.members().filter(|(id, it)| it.votes && after.get(*id).is_none());
        let is_new = |node: &NodeId| after.get(*node).is_none() && !after.is_removed(*node);
        let replaced = removed.filter(|(_, member)| joining_as(&member.name).iter().any(is_new));
        self.successors.extend(replaced.map(|(_, member)| (member.name.clone(), now)));
    }

    /// When another member last worked, or this leadership began.
    fn last_worked(&self, member: NodeId) -> Option<Time> {
        let Role::Leader(leader) = &self.role else { return None };
        leader.progress.get(&member).map(|progress| progress.worked)
    }

    /// If there are too many voters, demotes the one that works least.
    pub(super) fn consider_demotion(&mut self, now: Time, effects: &mut Effects) {
        let members = self.configuration();
        let is_crowded = members.voters().count() > members.seats();
        if !is_crowded || self.check_change().is_err() || self.is_transferring() {
            return;
        }
        let others = members.voters().filter(|voter| *voter != self.config.node);
        let least = others.min_by_key(|voter| {
            (
                self.is_heard(now, *voter),
                Reverse(self.progress_of(*voter)),
                self.last_worked(*voter),
            )
        });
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

//! Who has a vote. The leader keeps as many voters as there are seats.
//!
//! If a voter stays away, an observer is promoted first, and then there is one voter too many: the
//! absent one is demoted by a second entry. One entry for both would change two voters, and the
//! majorities before and after it need not overlap (thesis §4.1). Spec: Promote, Demote.

use crate::identity::NodeId;
use crate::raft::configuration::Change;
use crate::raft::{Effects, Raft, Role};
use crate::time::Time;

impl Raft {
    /// Whether this leader may give `node` a vote.
    pub(super) fn has_seat_for(&self, now: Time, node: NodeId) -> bool {
        let members = self.configuration();
        let patience = self.config.seating.seat_after.max(self.config.election_timeout);
        let is_away = |voter| self.last_heard(voter).is_some_and(|at| now.since(at) >= patience);
        let (voters, seats) = (members.voters().count(), members.seats());
        members.get(node).is_some_and(|member| !member.is_observer)
            && (voters < seats || voters == seats && members.voters().any(is_away))
    }

    /// When another member last answered this leader, or its leadership began.
    fn last_heard(&self, member: NodeId) -> Option<Time> {
        let Role::Leader(leader) = &self.role else { return None };
        leader.progress.get(&member).map(|progress| progress.heard.unwrap_or(leader.since))
    }

    /// If there are too many voters, demotes the one that was silent for longest.
    pub(super) fn consider_demotion(&mut self, now: Time, effects: &mut Effects) {
        let members = self.configuration();
        let is_crowded = members.voters().count() > members.seats();
        if !is_crowded || self.check_change().is_err() || self.is_transferring() {
            return;
        }
        let others = members.voters().filter(|voter| *voter != self.config.node);
        let least =
            others.min_by_key(|voter| (self.is_heard(now, *voter), self.last_heard(*voter)));
        if let Some(next) = least.and_then(|voter| members.after(&Change::Demote(voter)))
            && self.has_quorum(now, &next)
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

//! A clean stop does not cost the majority while an observer could take the vote.
//!
//! 1. A node that is about to stop notifies all its peers, which confirm that. Links keep their
//!    order, so of two voters that stop at once, at least one hears of the other before it exits.
//! 2. If the voters that stay are no majority, but would be with the observers, the stopping
//!    voters count as away, and `voter_replacement` replaces them one at a time.
//! 3. Each of them keeps running for as long as that holds. A leader hands over only
//!    afterwards. The daemon limits the time.
//!
//! The leader and the stopping voter decide by the same function, from the same reports.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::identity::NodeId;
use crate::ops::status::MemberProgress;
use crate::raft::configuration::Configuration;
use crate::raft::message::Message;
use crate::raft::{Effects, Raft};
use crate::time::Time;

/// A voter that takes longer to confirm a stop is not waited for.
const CONFIRMATION_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct StopNotices {
    /// The nodes that have announced their stop, and have not restarted since. This may be one.
    stopping: BTreeSet<NodeId>,
    /// The peers that have confirmed this node's notice.
    confirmed: BTreeSet<NodeId>,
    /// Since when this node's daemon has been waiting to exit.
    due_since: Option<Time>,
}

impl StopNotices {
    pub(super) fn on_retire(&mut self, now: Time) {
        self.due_since.get_or_insert(now);
    }

    pub(super) fn is_due(&self) -> bool {
        self.due_since.is_some()
    }

    /// A peer has started again. Returns whether it had announced its stop.
    pub(super) fn on_restart(&mut self, peer: NodeId) -> bool {
        self.stopping.remove(&peer)
    }

    pub(super) fn forget_all_but(&mut self, members: &Configuration) {
        self.stopping.retain(|node| members.get(*node).is_some());
    }
}

impl Raft {
    /// Whether a member is about to stop, or has stopped on purpose.
    pub(crate) fn is_stopping(&self, member: NodeId) -> bool {
        self.stops.stopping.contains(&member)
    }

    /// Notifies the peers, once, that this node is about to stop.
    pub(crate) fn announce_stop(&mut self, effects: &mut Effects) {
        if self.stops.stopping.insert(self.config.node) {
            for peer in self.peers() {
                self.send_at_version_3(peer, Message::Stopping, effects);
            }
        }
    }

    pub(super) fn on_stopping(&mut self, now: Time, from: NodeId, effects: &mut Effects) {
        self.stops.stopping.insert(from);
        self.review_probation(now, from);
        self.send_on_link_of_version_4(from, Message::StopConfirmed, effects);
        self.retarget_retirement(now, from, effects);
    }

    pub(super) fn on_stop_confirmed(&mut self, from: NodeId) {
        self.stops.confirmed.insert(from);
    }

    /// Whether this node is about to stop, and should wait until its vote has moved.
    #[doc(hidden)]
    pub fn must_delay_stop(&self, now: Time) -> bool {
        let own = self.config.node;
        let is_early = self.stops.due_since.is_none_or(|it| now.since(it) < CONFIRMATION_TIME_MAX);
        let is_unconfirmed = |voter: NodeId| {
            is_early
                && voter != own
                && self.supports(voter, 4)
                && !self.stops.confirmed.contains(&voter)
        };
        let is_needed_in = |members: &Configuration| {
            // An unreliable observer counts, too: another stop may make it a stand-in.
            let spares = members.spares().filter(|node| self.is_fit(*node)).count();
            members.is_voter(own)
                && (self.needs_stopping_voters(now, members)
                    || can_move_vote(members, spares) && members.voters().any(is_unconfirmed))
        };
        self.is_stopping(own)
            && self.version() >= 3
            && self.leader().is_none_or(|leader| self.supports(leader, 4))
            && [self.configuration(), self.configurations.at(self.commit_index)]
                .into_iter()
                .any(is_needed_in)
    }

    /// Whether the votes of the voters that are stopping have to move before these exit.
    pub(super) fn must_replace_stopping(&self, now: Time) -> bool {
        self.needs_stopping_voters(now, self.configuration())
    }

    /// Whether the stops end the majority of these voters, and a move of votes can prevent that.
    fn needs_stopping_voters(&self, now: Time, members: &Configuration) -> bool {
        let runs = |node| self.progress_of(node) < MemberProgress::Stalled;
        if !members.voters().any(|voter| self.is_stopping(voter) && runs(voter))
            || members.is_majority(|voter| self.stays(voter) && !self.is_unreliable(now, voter))
            || !members.is_majority(runs)
        {
            return false;
        }
        let spares = self.stand_ins(now, members).count();
        let staying = members.voters().filter(|it| runs(*it) && !self.is_stopping(*it)).count();
        can_move_vote(members, spares)
            && staying + spares > members.seats().min(members.voters().count() + spares) / 2
    }

    /// The observers that could take a stopping voter's vote.
    fn stand_ins(&self, now: Time, members: &Configuration) -> impl Iterator<Item = NodeId> {
        // If the majority is lost for sure, even an unreliable observer is better than none.
        let takes_any = !members.is_majority(|voter| self.stays(voter));
        let fit = members.spares().filter(|node| self.is_fit(*node));
        fit.filter(move |node| takes_any || !self.is_unreliable(now, *node))
    }

    /// Whether no other observer that could take a stopping voter's vote is more reliable.
    pub(super) fn is_best_stand_in(&self, now: Time, node: NodeId) -> bool {
        let uptime = |it| self.uptime_per_failure(now, it);
        let stand_ins = || self.stand_ins(now, self.configuration());
        stand_ins().any(|it| it == node) && stand_ins().all(|it| uptime(it) <= uptime(node))
    }

    fn stays(&self, voter: NodeId) -> bool {
        self.progress_of(voter) == MemberProgress::CaughtUp && !self.is_stopping(voter)
    }
}

fn can_move_vote(members: &Configuration, spares: usize) -> bool {
    spares > 0 || members.voters().count() > members.seats()
}

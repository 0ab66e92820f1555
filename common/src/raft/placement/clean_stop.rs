//! A clean stop does not cost the majority while an observer could take the vote.
//!
//! 1. A node that is about to stop notifies all its peers, which confirm that. Links keep their
//!    order, so of two voters that stop at once, at least one hears of the other before it exits.
//!    And an observer hears of a promotion that has crossed its notice.
//! 2. A voter keeps running while the autopilot moves votes for the stop. The leader and the voter
//!    decide that by the same function, from the same reports. The daemon limits the time.
//! 3. Until then, the node may still lead: all voters may be stopping, and one has to move the
//!    votes. A leader hands over only afterwards, because on slow disks an election would use up
//!    the time.

use crate::identity::NodeId;
use crate::raft::autopilot::decide;
use crate::raft::configuration::Configuration;
use crate::raft::message::Message;
use crate::raft::{Effects, Raft};
use crate::time::Time;

impl Raft {
    /// Whether a member is about to stop, or has stopped on purpose.
    pub(crate) fn is_stopping(&self, member: NodeId) -> bool {
        self.placement.stops.is_stopping(member)
    }

    /// Notifies the peers, once, that this node is about to stop.
    pub(crate) fn announce_stop(&mut self, effects: &mut Effects) {
        if self.placement.stops.on_notice(self.config.node) {
            for peer in self.peers() {
                self.send_at_version_3(peer, Message::Stopping, effects);
            }
            self.review_placement();
        }
    }

    pub(in crate::raft) fn on_stopping(&mut self, now: Time, from: NodeId, effects: &mut Effects) {
        self.placement.stops.on_notice(from);
        self.note_state(now, from);
        self.send_on_link(4, from, Message::StopConfirmed, effects);
        if self.is_stopping(self.config.node) {
            self.cancel_transfer_to(from);
        }
        self.review_placement();
    }

    pub(in crate::raft) fn on_stop_confirmed(&mut self, from: NodeId) {
        self.placement.stops.on_confirmed(from);
    }

    /// The daemon wants to exit.
    pub(in crate::raft) fn on_retire(&mut self, now: Time, effects: &mut Effects) {
        self.announce_stop(effects);
        self.placement.stops.on_retire(now);
        self.retire_when_ready(now, effects);
        if self.leader().is_none() && self.is_stop_waiting() {
            self.await_leader(now);
        }
    }

    /// Whether the daemon wants to exit, but has to wait.
    pub(in crate::raft) fn is_stop_waiting(&self) -> bool {
        self.placement.stops.is_due() && !self.is_retiring
    }

    /// Gives up leading, unless the stop has to wait.
    pub(in crate::raft) fn retire_when_ready(&mut self, now: Time, effects: &mut Effects) {
        self.is_retiring = self.placement.stops.is_due() && !self.must_delay_stop(now);
        if self.is_retiring {
            self.hand_over_once(now, effects);
        }
    }

    /// Whether this node is about to stop, and should wait until its vote has moved.
    #[doc(hidden)]
    pub fn must_delay_stop(&self, now: Time) -> bool {
        let own = self.config.node;
        let is_supported =
            self.version() >= 3 && self.leader().is_none_or(|leader| self.supports(leader, 4));
        if !self.is_stopping(own) || !is_supported {
            return false;
        }
        let is_needed_in = |members: &Configuration| {
            members.is_voter(own) && decide(&self.facts(now, members)).delays_stops
        };
        self.awaits_confirmation(now)
            || is_needed_in(self.configuration())
            || is_needed_in(self.configurations.at(self.commit_index))
    }

    /// Whether votes can move, and a voter may not have heard of this node's stop yet.
    fn awaits_confirmation(&self, now: Time) -> bool {
        let own = self.config.node;
        let members = self.configuration();
        let can_move_vote = members.voters().count() > members.seats()
            || members.spares().any(|spare| self.can_store(spare));
        let is_awaited = |voter| {
            voter != own && self.supports(voter, 4) && self.placement.stops.awaits(now, voter)
        };
        can_move_vote && !members.is_permanent_observer(own) && members.voters().any(is_awaited)
    }
}

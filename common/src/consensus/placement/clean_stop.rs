//! Delays a voter's clean stop until an observer has taken its vote, if the stop would otherwise
//! cost the cluster its majority.
//!
//! 1. A node that is about to stop sends all its peers a *stop notice*, which they confirm.
//!    Messages on a link keep their order. So if two voters stop at once, at least one hears of the
//!    other's stop before it exits. Likewise, if the leader has promoted an observer while that
//!    observer's notice was in flight, the promotion arrives before the confirmation.
//! 2. A stopping voter keeps running while the autopilot *moves votes* for the stop: it promotes
//!    observers, and demotes stopping voters. The leader and the voter call the same function on
//!    the same health reports to decide whether a move is needed. The daemon limits the wait.
//! 3. Reports reach the leader and the voter at different times, so the voter may not see the need
//!    for a move that the leader has just begun. The leader therefore withholds its confirmation
//!    for as long as it needs the voter.
//! 4. Once the leader has confirmed a voter's stop, it must assume that the voter may exit at any
//!    time. The voter may then find that it is needed after all, as when another voter has just
//!    failed. In that case it repeats its notice, which voids the confirmation.
//! 5. A node that waits to stop may still lead or be elected, because all voters may be stopping,
//!    and one of them has to move the votes. A leader transfers its leadership only after the wait,
//!    because on slow disks an election would use up the time that the daemon allows.

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;

use crate::consensus::autopilot::decide;
use crate::consensus::configuration::Configuration;
use crate::consensus::message::Message;
use crate::consensus::{Effects, Raft};

impl Raft {
    /// Whether a member is about to stop, or has stopped on purpose.
    pub(crate) fn is_stopping(&self, member: NodeId) -> bool {
        self.placement.stops.is_stopping(member)
    }

    /// Notifies the peers, once, that this node is about to stop.
    pub(crate) fn announce_stop(&mut self, effects: &mut Effects) {
        if self.placement.stops.on_own_stop(self.config.node) {
            for peer in self.peers() {
                self.send_now(peer, Message::Stopping, effects);
            }
            self.review_placement();
        }
    }

    pub(in crate::consensus) fn on_stopping(&mut self, now: Time, from: NodeId) {
        self.placement.stops.on_notice(from);
        self.record_health(now, from);
        if self.is_stopping(self.config.node) {
            self.cancel_transfer_to(from);
        }
        self.review_placement();
    }

    /// Answers the peers that have announced their shutdown with `StopConfirmed`, which lets them
    /// exit. If the leader still needs a stopping voter in order to commit a change of the voters,
    /// it delays the answer, so that this voter keeps running.
    pub(in crate::consensus) fn confirm_stops(&mut self, now: Time, effects: &mut Effects) {
        self.return_confirmation(now, effects);
        for peer in self.placement.stops.unanswered() {
            if !(self.leads() && self.is_needed_for_move(now, peer)) {
                self.placement.stops.on_answered(peer);
                self.send_now(peer, Message::StopConfirmed, effects);
            }
        }
    }

    /// Asks the leader again for permission to shut down, if this stopping node turns out to be
    /// needed for a change of the voters.
    ///
    /// Once the leader has given that permission, it assumes that this node may exit at any time. A
    /// repeated `Stopping` message gives the permission back (rule 4 of this module). The leader
    /// can then count on this node to help commit the change.
    fn return_confirmation(&mut self, now: Time, effects: &mut Effects) {
        let Some(leader) = self.leader() else { return };
        if self.placement.stops.can_return_to(now, leader)
            && self.is_needed_for_move(now, self.config.node)
        {
            self.placement.stops.on_returned(now, leader);
            self.send_now(leader, Message::Stopping, effects);
        }
    }

    pub(in crate::consensus) fn on_stop_confirmed(&mut self, from: NodeId) {
        self.placement.stops.on_confirmed(from);
    }

    /// Begins this node's shutdown, and announces it to the peers. The node may first have to wait
    /// for their confirmation, or for a change of the voters. After that, it gives up any
    /// leadership and stops running for leader.
    pub(in crate::consensus) fn on_retire(&mut self, now: Time, effects: &mut Effects) {
        self.announce_stop(effects);
        self.placement.stops.on_retire(now);
        self.retire_when_ready(now, effects);
        if self.leader().is_none() && self.is_stop_waiting() {
            self.restart_election_timer(now);
        }
    }

    /// Whether the daemon wants to shut down, but must wait: for a change of the voters, or for its
    /// peers to confirm the shutdown.
    pub(in crate::consensus) fn is_stop_waiting(&self) -> bool {
        self.placement.stops.is_due() && !self.is_retiring
    }

    /// If the daemon wants to shut down and has nothing left to wait for, makes this node stop
    /// campaigning and transfer its leadership.
    pub(in crate::consensus) fn retire_when_ready(&mut self, now: Time, effects: &mut Effects) {
        self.is_retiring = self.placement.stops.is_due() && !self.must_delay_stop(now);
        if self.is_retiring {
            self.hand_over_once(now, effects);
        }
    }

    /// Whether this node should delay its shutdown, because it is still needed for a change of the
    /// voters, or its peers have not confirmed the shutdown yet.
    pub fn must_delay_stop(&self, now: Time) -> bool {
        let own = self.config.node;
        let reaches_leader = self.leader().is_none_or(|id| id == own || self.is_connected(id));
        self.is_stopping(own)
            && reaches_leader
            && (self.awaits_confirmation(now) || self.is_needed_for_move(now, own))
    }

    /// Whether the voter `member` must delay its shutdown, because its vote is needed to commit a
    /// change of the voters. There are two such changes:
    ///
    /// - Replacing the voters that are shutting down, if no healthy majority would remain without
    ///   them.
    /// - Filling the place of a voter that was just demoted.
    ///
    /// Stays true until the change is committed.
    fn is_needed_for_move(&self, now: Time, member: NodeId) -> bool {
        let is_needed_in = |members: &Configuration| {
            members.is_voter(member) && decide(&self.facts(now, members)).delays_stops
        };
        is_needed_in(self.configuration())
            || is_needed_in(self.configurations.at(self.commit_index))
    }

    /// Whether this stopping node is still waiting for voters to confirm its shutdown announcement.
    ///
    /// The wait keeps this node from exiting just as the leader begins a change of the voters that
    /// needs it. So it is skipped if no change is possible: there is no surplus voter, and no
    /// non-voter to promote. Even a non-voter that is down counts, because the leader may have just
    /// begun to promote it.
    fn awaits_confirmation(&self, now: Time) -> bool {
        let own = self.config.node;
        let members = self.configuration();
        let stops = &self.placement.stops;
        let can_move_vote =
            members.voters().count() > members.seats() || members.spares().next().is_some();
        let is_awaited = |voter| {
            let may_need_this_voter = self.leader() == Some(voter) && members.is_voter(own);
            let has_time = may_need_this_voter || stops.awaits_followers(now);
            voter != own && self.is_connected(voter) && has_time && !stops.is_confirmed_by(voter)
        };
        can_move_vote && !members.is_permanent_observer(own) && members.voters().any(is_awaited)
    }
}

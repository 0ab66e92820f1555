//! Bytes of a long message count as contact, in both directions. Otherwise a message that needs
//! more than an election timeout on a slow link would end the leader's term, again and again.
//!
//! The bytes don't show whether the leader still leads: they may belong to any mode, or come from a
//! feeder. So the receiver reports them to its leader, which objects if it has stepped down.
//! Without that, the followers of a former leader would refuse all votes until the message had
//! arrived.

use crate::identity::NodeId;
use crate::raft::message::{Appended, Message, NUMBER_MAX};
use crate::raft::{Effects, Raft, RaftRole};
use crate::term::{Index, Match, Term};
use crate::time::Time;

/// A special match index with which a follower tells the leader: "I am alive, but still receiving a
/// long message." No real log gets this long. Older leaders ignore it, like any match index beyond
/// their log.
///
/// The follower can't send its real match index instead: the leader would take that as the answer
/// to the `Append` in transit, and stop searching for where the logs match.
pub(super) const STILL_RECEIVING: Match = Match::Up(Index(NUMBER_MAX - 1));

/// A special match index in `Appended` that means "I no longer lead". A former leader sends it in
/// reply to [`STILL_RECEIVING`], a follower's sign of life during a long message, so that the
/// follower stops following it.
const NOT_LEADING: Match = Match::Up(Index(NUMBER_MAX - 2));

impl Raft {
    pub(super) fn on_receiving(&mut self, now: Time, from: NodeId, effects: &mut Effects) {
        if let RaftRole::Leader(leader) = &mut self.role {
            // A long message from the member is arriving, and its answers to heartbeats are queued
            // behind it. So count the arriving bytes as a sign of life.
            leader.progress.entry(from).and_modify(|progress| progress.last_heard_at = Some(now));
            return;
        }
        let Some(leader) = self.leader() else { return };
        if from == leader {
            self.leader_heard_at = now;
        } else if self.has_relay() && self.feeding.is_awaited(from) {
            // A long message is arriving from the member that relays the log to this observer.
            // Entries and heartbeats may be queued behind it, so restart their timeouts.
            self.relay.restart(now);
        } else {
            return;
        }
        self.health.on_receiving(now, self.free_space);
        self.restart_election_timer(now);
        self.send_special_outcome(leader, self.term, STILL_RECEIVING, effects);
    }

    /// Handles an `Appended` at a node that does not lead. Only two special outcomes matter:
    ///
    /// - `STILL_RECEIVING`: the sender thinks that this node still leads. Reply with `NOT_LEADING`.
    /// - `NOT_LEADING` from this node's leader: it has stepped down, so stop following it.
    pub(super) fn on_stray_answer(
        &mut self,
        from: NodeId,
        answer: &Appended,
        effects: &mut Effects,
    ) {
        if answer.outcome == STILL_RECEIVING {
            self.send_special_outcome(from, answer.term, NOT_LEADING, effects);
        } else if answer.outcome == NOT_LEADING
            && answer.term == self.term
            && self.leader() == Some(from)
        {
            self.role = RaftRole::Follower { leader: None };
        }
    }

    fn send_special_outcome(&self, to: NodeId, term: Term, outcome: Match, effects: &mut Effects) {
        let round = if term == self.term { self.round } else { 0 };
        let answer = Appended { term, round, outcome, checkpoint: None, room: self.free_space };
        self.send_in_term(to, Message::Appended(answer), effects);
    }
}

//! Bytes of a long message count as contact, in both directions. Otherwise a message that needs
//! more than an election timeout on a slow link would end the leader's term, again and again.
//!
//! The bytes don't say whether the leader still leads: they may belong to any mode, or come from a
//! feeder. So the receiver reports them to its leader, which objects if it has stepped down.
//! Otherwise its followers would refuse all votes until everything had arrived.

use crate::identity::NodeId;
use crate::raft::message::{Appended, Message, NUMBER_MAX};
use crate::raft::{Effects, Raft, RaftRole};
use crate::term::{Index, Match, Term};
use crate::time::Time;

/// The outcome of an answer that is only a sign of life. No log gets this long, and leaders of
/// every version ignore a match beyond the end of theirs. A true position would end a probe too
/// early.
pub(super) const STILL_RECEIVING: Match = Match::Up(Index(NUMBER_MAX - 1));

/// The answer to [`STILL_RECEIVING`] of a node that no longer leads in that term.
const NOT_LEADING: Match = Match::Up(Index(NUMBER_MAX - 2));

impl Raft {
    pub(super) fn on_receiving(&mut self, now: Time, from: NodeId, effects: &mut Effects) {
        if let RaftRole::Leader(leader) = &mut self.role {
            // The member's answers wait behind this message.
            leader.progress.entry(from).and_modify(|progress| progress.last_heard_at = Some(now));
            return;
        }
        let Some(leader) = self.leader() else { return };
        if from == leader {
            self.leader_heard_at = now;
        } else if self.has_relay() && self.feeding.is_awaited(from) {
            // Entries and relayed heartbeats may be behind these bytes.
            self.relay.restart(now);
        } else {
            return;
        }
        self.health.on_receiving(now, self.free_space);
        self.await_leader(now);
        self.signal(leader, self.term, STILL_RECEIVING, effects);
    }

    /// Handles an answer that reaches a node which does not lead.
    pub(super) fn on_stray_answer(
        &mut self,
        from: NodeId,
        answer: &Appended,
        effects: &mut Effects,
    ) {
        if answer.outcome == STILL_RECEIVING {
            self.signal(from, answer.term, NOT_LEADING, effects);
        } else if answer.outcome == NOT_LEADING
            && answer.term == self.term
            && self.leader() == Some(from)
        {
            self.role = RaftRole::Follower { leader: None };
        }
    }

    fn signal(&self, to: NodeId, term: Term, outcome: Match, effects: &mut Effects) {
        let round = if term == self.term { self.round } else { 0 };
        let answer = Appended { term, round, outcome, checkpoint: None, room: self.free_space };
        self.send_in_term(to, Message::Appended(answer), effects);
    }
}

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

/// A special outcome in `Appended` that only says that the sender is alive and receiving. No log
/// gets this long, and leaders of every version ignore a match beyond the end of their log. The
/// sender's real position can't be used, because it would end the leader's probe too early.
pub(super) const STILL_RECEIVING: Match = Match::Up(Index(NUMBER_MAX - 1));

/// A special outcome in `Appended`, with which a node answers [`STILL_RECEIVING`] if it no longer
/// leads.
const NOT_LEADING: Match = Match::Up(Index(NUMBER_MAX - 2));

impl Raft {
    pub(super) fn on_receiving(&mut self, now: Time, from: NodeId, effects: &mut Effects) {
        if let RaftRole::Leader(leader) = &mut self.role {
            // The member's answers are queued behind this long message, so its bytes count as an
            // answer.
            leader.progress.entry(from).and_modify(|progress| progress.last_heard_at = Some(now));
            return;
        }
        let Some(leader) = self.leader() else { return };
        if from == leader {
            self.leader_heard_at = now;
        } else if self.has_relay() && self.feeding.is_awaited(from) {
            // Entries and relayed heartbeats from the feeder may be queued behind these bytes.
            self.relay.restart(now);
        } else {
            return;
        }
        self.health.on_receiving(now, self.free_space);
        self.restart_election_timer(now);
        self.send_special_outcome(leader, self.term, STILL_RECEIVING, effects);
    }

    /// Handles an `Appended` at a node that does not lead. A former leader answers a sign of life
    /// with [`NOT_LEADING`], and a follower that gets that answer forgets its leader.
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

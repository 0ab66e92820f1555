//! Bytes of a long message count as contact, in both directions. Otherwise a message that needs
//! more than an election timeout on a slow link would end the leader's term, again and again.

use crate::identity::NodeId;
use crate::raft::message::{Appended, Message, NUMBER_MAX};
use crate::raft::{Effects, Raft, Role};
use crate::term::{Index, Match};
use crate::time::Time;

/// The outcome of an answer that is only a sign of life. No log gets this long, and leaders of every
/// version ignore a match beyond the end of theirs. A true position would end a probe too early.
const STILL_RECEIVING: Match = Match::Up(Index(NUMBER_MAX - 1));

impl Raft {
    pub(super) fn on_receiving(&mut self, now: Time, from: NodeId, effects: &mut Effects) {
        if let Role::Leader(leader) = &mut self.role {
            // The member's answers wait behind this message.
            leader.progress.entry(from).and_modify(|progress| progress.heard = Some(now));
        } else if self.leader() == Some(from) {
            self.leader_heard = now;
            self.await_leader(now);
            let (term, round, free_space) = (self.term, self.round, self.free_space);
            let answer = Appended {
                term,
                round,
                outcome: STILL_RECEIVING,
                checkpoint: None,
                room: free_space,
            };
            self.send_in_term(from, Message::Appended(answer), effects);
        } else if self.feeder() == Some(from) && self.has_relay() {
            // Relayed heartbeats wait behind this message.
            self.relay.restart(now);
            self.await_leader(now);
        }
    }
}

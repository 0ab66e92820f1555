//! Bytes of a long message count as contact, in both directions. Otherwise a message that needs
//! more than an election timeout on a slow link would end the leader's term, again and again.
//!
//! The bytes don't show whether the leader still leads: they may belong to any mode, or come from a
//! feeder. So the receiver reports them to its leader, which objects if it has stepped down.
//! Without that, the followers of a former leader would refuse all votes until the message had
//! arrived.

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::{Index, Match, NUMBER_MAX, Term};
use distdb_protocol::time::Time;

use crate::consensus::message::{Appended, Message};
use crate::consensus::{Effects, Raft, RaftRole};

/// A special match index with which a follower tells the leader: "I am alive, but still receiving a
/// long message." No real log gets this long. Older leaders ignore it, like any match index beyond
/// their log.
///
/// The real match index would be misread. Suppose the leader has sent an `Append` to test where the
/// logs match. It would take a real index as the answer to that test, and end its search too early.
pub(super) const STILL_RECEIVING: Match = Match::Up(Index(NUMBER_MAX - 1));

/// A special match index in `Appended` that means "I no longer lead".
///
/// Suppose a leader steps down while a follower is receiving a long message. The follower keeps
/// sending it [`STILL_RECEIVING`] as a sign of life. The former leader replies with this value, so
/// that the follower stops following it.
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
        } else if self.feeding.is_awaited(from) {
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

    /// Handles an `Appended` message at a node that is not the leader. Such a message is ignored,
    /// unless it belongs to this exchange between a follower and a leader that has stepped down:
    ///
    /// 1. The follower sends `STILL_RECEIVING`, its sign of life during a long message.
    /// 2. The former leader replies with `NOT_LEADING`.
    /// 3. The follower stops following it.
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
        let answer =
            Appended { term, round, outcome, checkpoint: None, free_space: self.free_space };
        self.send_in_term(to, Message::Appended(answer), effects);
    }
}

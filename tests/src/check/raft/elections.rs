//! One leader and one vote per term: "at most one leader can be elected in a given term", and "each
//! server will vote for at most one candidate in a given term", even across restarts.
//!
//! Source: Raft §5.2, Election Safety of Figure 3. TLA+: `ElectionSafety`. Pitfall R1.

use std::collections::BTreeMap;

use common::consensus::Raft;
use common::consensus::message::Message;
use common::step::Envelope;
use distdb_protocol::identity::NodeId;
use distdb_protocol::term::Ballot;

/// Who led, and who voted for whom.
#[derive(Debug, Default)]
pub(super) struct ElectionsCheck {
    leaders: BTreeMap<u64, NodeId>,
    /// By voter and term.
    votes: BTreeMap<(NodeId, u64), NodeId>,
}

impl ElectionsCheck {
    /// A node leads in a durable term. Returns whether that is new.
    pub(super) fn on_leader(&mut self, node: NodeId, raft: &Raft) -> Result<bool, String> {
        let term = raft.term();
        match self.leaders.insert(term, node) {
            Some(leader) if leader != node => {
                Err(format!("{leader} and {node} led in term {term}"))
            }
            known => Ok(known.is_none()),
        }
    }

    /// A vote counts once it has left its node.
    pub(super) fn on_messages(
        &mut self,
        node: NodeId,
        messages: &[Envelope<common::node::Message>],
    ) -> Result<(), String> {
        for (to, message) in of_raft(messages) {
            if let Some((term, candidate)) = vote_in(node, to, message) {
                self.vote(node, term, candidate)?;
            }
        }
        Ok(())
    }

    fn vote(&mut self, voter: NodeId, term: u64, candidate: NodeId) -> Result<(), String> {
        let first = *self.votes.entry((voter, term)).or_insert(candidate);
        if first == candidate {
            return Ok(());
        }
        Err(format!("{voter} votes for {first} and {candidate} in term {term}"))
    }
}

/// The term and the candidate of the vote that a message promises.
pub(super) fn vote_in(from: NodeId, to: NodeId, message: &Message) -> Option<(u64, NodeId)> {
    if let Message::RequestVote { term, ballot, .. } = message {
        (*ballot != Ballot::Pre).then_some((term.0, from))
    } else if let Message::Vote { term, ballot, granted: true } = message {
        (*ballot != Ballot::Pre).then_some((term.0, to))
    } else {
        None
    }
}

/// Raft's own messages among these, each with one of its recipients.
pub(super) fn of_raft(
    messages: &[Envelope<common::node::Message>],
) -> impl Iterator<Item = (NodeId, &Message)> {
    messages.iter().filter_map(|Envelope { to, message }| {
        let common::node::Message::Raft(common::modes::raft::message::Message::Raft(message)) =
            message
        else {
            return None;
        };
        Some((*to.as_slice().first()?, message))
    })
}

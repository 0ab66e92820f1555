//! The requests that this node has forwarded to a leader. In Raft §8, a follower rejects the
//! request and names the leader. Here the follower contacts the leader on the client's behalf.

use std::collections::BTreeMap;

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::Term;

use crate::modes::raft::message::{Ask, Message};
use crate::modes::raft::responder::RaftResponder;
use crate::step::RequestId;

/// The size of the range of ids that one process uses for the messages it forwards to the leader.
/// Each process picks its range at random, so that ids are not reused after a restart. No process
/// forwards enough messages to exhaust it.
const FORWARDS_MAX: u64 = 1_000_000_000;

/// The client requests that this node has forwarded to a leader, and that are not answered yet.
///
/// Invariant: each forwarded message has a higher id than the one before, so the leader can
/// recognize duplicates (R26).
#[derive(Debug)]
pub(super) struct ForwardedRequests {
    /// Reads that will be forwarded together, in one message.
    reads: Vec<RequestId>,
    open: BTreeMap<u64, UnansweredForward>,
    /// The id of the last message that this node forwarded to a leader.
    last: u64,
}

/// One message to a leader, sent on behalf of one or more client requests.
#[derive(Debug)]
struct UnansweredForward {
    node: NodeId,
    /// The term in which `node` was the leader when the message was sent.
    term: Term,
    requests: Vec<RequestId>,
}

impl ForwardedRequests {
    /// Starts the ids of forwarded messages at a random point. After a restart, a leader's late
    /// answer to an old message is then not mistaken for the answer to a new one.
    pub(super) fn new(random: u64) -> Self {
        let last = random % (u64::MAX / FORWARDS_MAX) * FORWARDS_MAX;
        Self { reads: Vec::new(), open: BTreeMap::new(), last }
    }

    pub(super) fn collect_read(&mut self, id: RequestId) {
        self.reads.push(id);
    }

    pub(super) fn take_reads(&mut self) -> Vec<RequestId> {
        std::mem::take(&mut self.reads)
    }

    /// Forwards `what` to the leader `node`, and remembers that the client `requests` wait for its
    /// answer. If `requests` is empty, the answer will be ignored.
    pub(super) fn send(
        &mut self,
        node: NodeId,
        requests: Vec<RequestId>,
        what: Ask,
        out: &mut RaftResponder<'_>,
    ) {
        self.last += 1;
        let ask = self.last;
        let term = Term(out.replica().raft().term());
        if !requests.is_empty() {
            self.open.insert(ask, UnansweredForward { node, term, requests });
        }
        out.send(node, Message::Ask { ask, term, what });
    }

    /// The leader to which this node sent its newest unanswered request; `None` if all forwarded
    /// requests are answered.
    pub(super) fn awaited(&self) -> Option<NodeId> {
        self.open.values().next_back().map(|forward| forward.node)
    }

    /// Records that the leader has answered the forwarded message with the id `ask`. Returns the
    /// client requests that waited for that answer.
    pub(super) fn on_answer(&mut self, ask: u64) -> Vec<RequestId> {
        self.open.remove(&ask).map(|forward| forward.requests).unwrap_or_default()
    }

    /// Removes the unanswered messages to a disconnected node, and returns their requests.
    pub(super) fn on_unreachable(&mut self, node: NodeId) -> Vec<RequestId> {
        self.close(|forward| forward.node == node)
    }

    /// Gives up on the messages that were forwarded to leaders of terms before `term`. Each message
    /// carries one or more client requests. Returns those requests, for the caller to retry.
    ///
    /// If a message carries a request that is unsafe to repeat, this node keeps waiting for the
    /// answer to that message.
    pub(super) fn on_new_term(
        &mut self,
        term: u64,
        is_repeatable: impl Fn(&RequestId) -> bool,
    ) -> Vec<RequestId> {
        self.close(|forward| forward.term.0 < term && forward.requests.iter().all(&is_repeatable))
    }

    fn close(&mut self, is_over: impl Fn(&UnansweredForward) -> bool) -> Vec<RequestId> {
        let closed = self.open.extract_if(.., |_, forward| is_over(forward));
        closed.flat_map(|(_, forward)| forward.requests).collect()
    }

    #[cfg(test)]
    pub(super) fn last(&self) -> u64 {
        self.last
    }
}

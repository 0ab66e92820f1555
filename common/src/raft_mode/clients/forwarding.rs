//! The requests that this node has forwarded to a leader. (Raft §8: "the server will reject the
//! client's request and supply information about the most recent leader". Here the server asks the
//! leader itself.)

use std::collections::BTreeMap;

use crate::identity::NodeId;
use crate::protocol::RequestId;
use crate::raft_mode::message::{Ask, Message};
use crate::raft_mode::responder::RaftResponder;
use crate::term::Term;

/// More requests than a process ever forwards, so that each process can have its own range of
/// numbers.
const FORWARDS_MAX: u64 = 1_000_000_000;

/// The forwarded requests that leaders have yet to answer.
///
/// Invariant: their numbers only grow, so a leader can ignore duplicates (R26).
#[derive(Debug)]
pub(super) struct ForwardedRequests {
    /// Reads that will be forwarded together, in one message.
    reads: Vec<RequestId>,
    open: BTreeMap<u64, UnansweredForward>,
    /// The number of the last forward.
    last: u64,
}

/// A forward: one message to a leader, for one or more requests.
#[derive(Debug)]
struct UnansweredForward {
    node: NodeId,
    /// The term in which that node leads.
    term: Term,
    requests: Vec<RequestId>,
}

impl ForwardedRequests {
    /// The number of the first forward is random, so that an answer for an earlier process of this
    /// node is not taken for a new one.
    pub(super) fn new(draw: u64) -> Self {
        let last = draw % (u64::MAX / FORWARDS_MAX) * FORWARDS_MAX;
        Self { reads: Vec::new(), open: BTreeMap::new(), last }
    }

    pub(super) fn collect_read(&mut self, id: RequestId) {
        self.reads.push(id);
    }

    pub(super) fn take_reads(&mut self) -> Vec<RequestId> {
        std::mem::take(&mut self.reads)
    }

    /// Forwards a request. Without `requests`, its answer is ignored.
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

    /// The node that has the latest open forward.
    pub(super) fn awaited(&self) -> Option<NodeId> {
        self.open.values().next_back().map(|forward| forward.node)
    }

    /// Closes a forward that was answered, and returns its requests.
    pub(super) fn on_answer(&mut self, ask: u64) -> Vec<RequestId> {
        self.open.remove(&ask).map(|forward| forward.requests).unwrap_or_default()
    }

    /// Closes the forwards to a node that was disconnected, and returns their requests.
    pub(super) fn on_unreachable(&mut self, node: NodeId) -> Vec<RequestId> {
        self.close(|forward| forward.node == node)
    }

    /// Closes the forwards to leaders before `term` whose requests can all be repeated, and
    /// returns these.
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

//! A leader's poll about unlogged leases, which a majority of the voters must answer.

use std::collections::BTreeSet;

use distdb_protocol::identity::{LeaseId, NodeId};
use distdb_protocol::term::Term;
use distdb_protocol::time::Time;

use crate::consensus::Raft;
use crate::modes::raft::message::{LeasePoll, LeaseQuestion, Message};
use crate::modes::raft::responder::RaftResponder;

/// A poll about leases that the leader has sent, and the voters that have answered it so far.
#[derive(Debug)]
pub(super) struct OpenLeasePoll {
    message: LeasePoll,
    /// The voters that have answered this `LeasePoll` message. The leader is included from the
    /// start.
    answered: BTreeSet<NodeId>,
    begun_at: Time,
    sent_at: Time,
}

impl OpenLeasePoll {
    /// Starts a poll of the voters: asks them to record, or to report, the renewals of `leases`.
    /// `last` is the sequence number of the previous poll, and is incremented for this one.
    pub(super) fn begin(
        last: &mut u64,
        question: LeaseQuestion,
        leases: Vec<LeaseId>,
        out: &mut RaftResponder<'_>,
    ) -> Self {
        *last += 1;
        let raft = out.replica().raft();
        let now = out.replica().now();
        let message = LeasePoll { term: Term(raft.term()), number: *last, question, leases };
        let answered = BTreeSet::from([out.replica().config().node]);
        let poll = Self { message, answered, begun_at: now, sent_at: now };
        // Send the poll only to the voters that were heard within an election timeout, so that
        // messages don't pile up on dead connections. Just after an election, silence means nothing
        // yet, so send it to all voters.
        poll.send(|voter| raft.is_heard(now, voter) || raft.is_yet_to_hear(now), out);
        poll
    }

    pub(super) fn number(&self) -> u64 {
        self.message.number
    }

    pub(super) fn leases(&self) -> &[LeaseId] {
        &self.message.leases
    }

    pub(super) fn on_answer(&mut self, voter: NodeId) {
        self.answered.insert(voter);
    }

    pub(super) fn has_majority(&self, raft: &Raft) -> bool {
        raft.configuration().is_majority(|voter| self.answered.contains(&voter))
    }

    /// Resends the `LeasePoll` message to the voters that have not answered, if no majority has
    /// yet. The pause between resends doubles each time, because the network may just be slow.
    pub(super) fn repeat(&mut self, out: &mut RaftResponder<'_>) {
        let replica = out.replica();
        let pause = self.sent_at.since(self.begun_at).max(replica.config().heartbeat_interval);
        if replica.now() >= self.sent_at + pause && !self.has_majority(replica.raft()) {
            self.sent_at = replica.now();
            self.send(|_| true, out);
        }
    }

    fn send(&self, is_recipient: impl Fn(NodeId) -> bool, out: &mut RaftResponder<'_>) {
        for voter in out.replica().raft().configuration().voters() {
            if !self.answered.contains(&voter) && is_recipient(voter) {
                out.send(voter, Message::LeasePoll(self.message.clone()));
            }
        }
    }
}

//! A question about leases that a majority of the voters must answer.

use std::collections::BTreeSet;

use crate::identity::{LeaseId, NodeId};
use crate::raft::Raft;
use crate::raft_mode::message::{LeasePoll, LeaseQuestion, Message};
use crate::raft_mode::responder::RaftResponder;
use crate::term::Term;
use crate::time::Time;

/// An open poll.
#[derive(Debug)]
pub(super) struct OpenLeasePoll {
    message: LeasePoll,
    /// Including the leader.
    answered: BTreeSet<NodeId>,
    begun: Time,
    sent: Time,
}

impl OpenLeasePoll {
    /// Sends the poll that follows number `last`.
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
        let poll = Self { message, answered, begun: now, sent: now };
        // Polls must not pile up on the link to a silent voter.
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

    /// Asks again if that is due. The pauses double, because the link may only be slow.
    pub(super) fn repeat(&mut self, out: &mut RaftResponder<'_>) {
        let replica = out.replica();
        let pause = self.sent.since(self.begun).max(replica.config().heartbeat_interval);
        if replica.now() >= self.sent + pause && !self.has_majority(replica.raft()) {
            self.sent = replica.now();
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

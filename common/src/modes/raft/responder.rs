//! Delivers the outcome of a request to its requester.

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::reply::{Header, Reply};

use crate::consensus::SendTiming;
use crate::modes::raft::Effects;
use crate::modes::raft::message::Message;
use crate::modes::raft::replica::Replica;
use crate::step::{Answer, Recipients, RequestId};

/// Where a request at the leader came from, and so where its outcome goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaderRequestOrigin {
    /// A client of this node.
    Client(RequestId),
    /// Another node, which forwarded the request as its message number `ask`.
    Peer { node: NodeId, ask: u64 },
    /// The leader made the request itself, so no client waits for the outcome.
    Itself,
}

/// Sends replies to clients and messages to peers, either at once or after the next disk sync.
pub(super) struct RaftResponder<'a> {
    replica: &'a Replica,
    when: SendTiming,
    effects: &'a mut Effects,
}

impl<'a> RaftResponder<'a> {
    pub(super) fn new(replica: &'a Replica, when: SendTiming, effects: &'a mut Effects) -> Self {
        Self { replica, when, effects }
    }

    /// Returns a responder that sends at once, without waiting for the disk.
    pub(super) fn early(replica: &'a Replica, effects: &'a mut Effects) -> Self {
        Self::new(replica, SendTiming::Now, effects)
    }

    /// Returns a responder whose answers and messages wait for the next disk sync.
    pub(super) fn late(&mut self) -> RaftResponder<'_> {
        RaftResponder::new(self.replica, SendTiming::AfterSync, self.effects)
    }

    pub(super) fn when(&self) -> SendTiming {
        self.when
    }

    /// Returns the replica. The reference does not borrow `self`, so the caller can keep it while
    /// sending answers.
    pub(super) fn replica(&self) -> &'a Replica {
        self.replica
    }

    pub(super) fn answer(
        &mut self,
        to: RequestId,
        header: Header,
        outcome: Result<Reply, Failure>,
    ) {
        let answer = Answer::Reply(header, outcome);
        match self.when {
            SendTiming::Now => self.effects.answer_early(to, answer),
            SendTiming::AfterSync => self.effects.answer(to, answer),
        }
    }

    /// Sends a message to a node, if it is connected.
    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        match self.when {
            _ if !self.replica.raft().is_connected(to) => {}
            SendTiming::Now => self.effects.send_early(Recipients::One(to), message),
            SendTiming::AfterSync => self.effects.send(to, message),
        }
    }
}

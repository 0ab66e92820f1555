//! Requests for the tests of the data model.

use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::locks::LeaseGrant;

use super::*;

/// A request to create a lease.
pub(super) fn grant_of(lease: Option<LeaseId>, ttl: Duration) -> Request {
    let ttl_ms = u64::try_from(ttl.as_millis()).expect("no millions of years");
    Request::LeaseGrant(LeaseGrant { lease, ..LeaseGrant::new(ttl_ms) })
}

impl Cluster {
    /// Sends a request on a new connection.
    pub(super) fn request_kv(
        &mut self,
        node: u64,
        request: Request,
        timeout: Option<Duration>,
    ) -> RequestId {
        self.requests += 1;
        let id = RequestId { connection: self.requests, sequence: 1 };
        let call = Call { timeout, ..Call::new(request) };
        self.step(node, Input::Request { id, call: call.into() });
        id
    }

    /// The reply to a request.
    pub(super) fn kv_reply(&self, id: RequestId) -> &Reply {
        match self.answer(id) {
            Some(Answer::Reply(_, Ok(reply))) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// The failure of a request.
    pub(super) fn failure(&self, id: RequestId) -> &Failure {
        match self.answer(id) {
            Some(Answer::Reply(_, Err(failure))) => failure,
            other => panic!("{other:?}"),
        }
    }

    /// Lets time pass for some nodes, and delivers their messages to each other at once.
    pub(super) fn pass_among(&mut self, nodes: &[u64], duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now = self.now + HEARTBEAT / 4;
            for node in nodes {
                self.live(*node);
            }
            self.settle_among(nodes);
        }
    }

    pub(super) fn pass(&mut self, duration: Duration) {
        let all: Vec<u64> = self.nodes.keys().copied().collect();
        self.pass_among(&all, duration);
    }
}

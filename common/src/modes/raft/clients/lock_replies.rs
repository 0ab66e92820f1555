//! Answers the clients of lock claims, once a claim is granted, has ended or was withdrawn.

use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::reply::{Claimed, Reply};

use crate::modes::raft::clients::{ClientRequests, lock_waiters};
use crate::modes::raft::responder::RaftResponder;
use crate::step::RequestId;

impl ClientRequests {
    /// Handles the leader's report that a waiting lock request was granted (`is_granted`) or has
    /// ended without the lock, and answers its clients. The request is identified by its fencing
    /// `token`.
    pub(in crate::modes::raft) fn on_claim_decided(
        &mut self,
        token: u64,
        is_granted: bool,
        revision: u64,
        out: &mut RaftResponder<'_>,
    ) {
        for id in self.grants.of(token) {
            self.requests.on_applied(id, revision);
            self.decide(id, token, is_granted, out);
        }
    }

    pub(super) fn on_claimed(
        &mut self,
        id: RequestId,
        token: u64,
        is_granted: bool,
        out: &mut RaftResponder<'_>,
    ) {
        if is_granted {
            self.decide(id, token, true, out);
        } else if let Some(name) = self.requests.await_grant(out.replica().now(), id, token) {
            self.grants.wait(id, token);
            self.check_claim(id, &name, token, out);
        }
    }

    pub(super) fn check_claim(
        &mut self,
        id: RequestId,
        name: &Key,
        token: u64,
        out: &mut RaftResponder<'_>,
    ) {
        if let Some(is_granted) = lock_waiters::is_granted(out.replica().state(), name, token) {
            self.decide(id, token, is_granted, out);
        }
    }

    /// Answers a client that waits for a lock: with the fencing `token` if it got the lock, and
    /// otherwise with a `LeaseLost` error.
    pub(super) fn decide(
        &mut self,
        id: RequestId,
        token: u64,
        is_granted: bool,
        out: &mut RaftResponder<'_>,
    ) {
        if !is_granted {
            let message =
                "the claim ended while waiting for the lock: its lease ended, or it was released";
            self.fail(id, Failure::new(ErrorCode::LeaseLost, message), out);
        } else if let Some(&(_, lease)) =
            self.requests.get(id).and_then(|claim| claim.lock.as_ref())
        {
            self.succeed(id, Reply::Claimed(Claimed { token, lease }), out);
        }
    }

    /// Answers the request `id` after its unlock was applied. There are two cases:
    ///
    /// - The client asked to unlock. It gets `reply`.
    /// - The client asked for a lock, but timed out or cancelled. This node then issued the unlock,
    ///   to take the client out of the lock's queue. The client gets the error `Busy`.
    pub(super) fn on_unlocked(&mut self, id: RequestId, reply: Reply, out: &mut RaftResponder<'_>) {
        if self.requests.get(id).is_some_and(|pending| pending.is_withdrawn) {
            let message = "gave up waiting for the lock, and left its queue";
            let failure = Failure::new(ErrorCode::Busy, message);
            self.fail(id, Failure { applied: Some(Applied::No), ..failure }, out);
        } else {
            self.succeed(id, reply, out);
        }
    }
}

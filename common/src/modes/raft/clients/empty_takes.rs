//! Answers a `queue_take` that finds no free item without a log entry.
//!
//! If this node sees a free item, the request is a write like any other. Otherwise it begins as a
//! linearizable read, because this node may be behind. It becomes a write if that read finds a free
//! item after all.

use distdb_protocol::ops::queue::QueueKeys;
use distdb_protocol::ops::request::Request;

use crate::modes::raft::clients::ClientRequests;
use crate::modes::raft::query::StateQuery;
use crate::modes::raft::replica::Replica;
use crate::modes::raft::request_action::RequestDispatch;
use crate::modes::raft::responder::RaftResponder;
use crate::step::RequestId;

/// Returns the queue of `request` if it is a `queue_take` for which this node sees no free item. In
/// a cluster without that operation, the request stays a write, so that the leader refuses it.
pub(super) fn queue_without_free_item(request: &Request, replica: &Replica) -> Option<QueueKeys> {
    let Request::QueueTake(take) = request else { return None };
    request.check_version(replica.raft().version()).ok()?;
    if replica.state().has_free_item(&take.queue) { None } else { Some(take.queue.clone()) }
}

/// Converts the write of a `queue_take` into the read that checks `queue` first.
pub(super) fn as_read(write: RequestDispatch, queue: QueueKeys) -> RequestDispatch {
    let RequestDispatch::Write { command, is_tagged } = write else {
        unreachable!("a take is a write")
    };
    RequestDispatch::Read(StateQuery::NoFreeItem { queue, command, is_tagged }.into())
}

impl ClientRequests {
    /// Called when the state is recent enough for the read `id`. If that is a `queue_take` which
    /// gets an item after all, turns it into a write, and returns true.
    pub(super) fn resume_take(&mut self, id: RequestId, out: &RaftResponder<'_>) -> bool {
        let action = self.requests.get(id).map(|pending| &pending.action);
        let Some(RequestDispatch::Read(query)) = action else { return false };
        let StateQuery::NoFreeItem { queue, command, is_tagged } = &**query else { return false };
        // An earlier attempt of this request may have taken the last item.
        let state = out.replica().state();
        if !state.has_free_item(queue) && state.recall(command).is_none() {
            return false;
        }
        let write = RequestDispatch::Write { command: command.clone(), is_tagged: *is_tagged };
        self.requests.become_write(id, write);
        self.has_resumed_take = true;
        true
    }

    /// Returns whether a `queue_take` has become a write since the last call.
    pub(in crate::modes::raft) fn take_resumed(&mut self) -> bool {
        std::mem::take(&mut self.has_resumed_take)
    }
}

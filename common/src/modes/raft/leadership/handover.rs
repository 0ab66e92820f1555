//! The requests that wait during a leadership transfer ([`crate::consensus`]): the transfer
//! requests themselves, and the writes that the leader holds back.

use bytes::Bytes;
use distdb_protocol::access::Actor;
use distdb_store::kv::command::Origin;

use crate::modes::raft::responder::LeaderRequestOrigin;

/// The requests that wait for a leadership transfer to end, or for the leader to accept writes
/// again.
///
/// Invariant: `held_bytes` is the size of the commands in `held`.
#[derive(Debug, Default)]
pub(super) struct LeaderHandoverQueue {
    /// The requests that asked for the running leadership transfer.
    requesters: Vec<LeaderRequestOrigin>,
    /// The encoded writes that the leader has accepted but not yet proposed, for example during a
    /// leadership transfer. Each comes with its requester. The writes of this node's own clients
    /// wait in `ClientRequests` instead.
    held: Vec<(Bytes, LeaderRequestOrigin)>,
    held_bytes: u64,
    /// The users for whom the leader is delaying a write, each listed once. Their later writes are
    /// delayed too, so that these can't overtake it.
    users: Vec<Option<Actor>>,
    /// The requests for a leadership transfer that still wait after this node has stepped down.
    /// They are answered once the next leader is known, because the reply names it.
    successor_awaited: Vec<LeaderRequestOrigin>,
}

impl LeaderHandoverQueue {
    /// Adds a request that is answered at the end of the transfer.
    pub(super) fn on_requested(&mut self, requester: LeaderRequestOrigin) {
        self.requesters.push(requester);
    }

    pub(super) fn hold(&mut self, command: Bytes, requester: LeaderRequestOrigin) {
        self.held_bytes += command.len() as u64;
        if !self.holds_user_of(&command) {
            self.users.push(user_of(&command));
        }
        self.held.push((command, requester));
    }

    /// Whether the leader is delaying an earlier write of the user who sent `command`. If so,
    /// `command` must wait too, to keep the order of writes on one connection.
    pub(super) fn holds_user_of(&self, command: &[u8]) -> bool {
        !self.users.is_empty() && self.users.contains(&user_of(command))
    }

    pub(super) fn take_held(&mut self) -> Vec<(Bytes, LeaderRequestOrigin)> {
        self.held_bytes = 0;
        self.users.clear();
        std::mem::take(&mut self.held)
    }

    pub(super) fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    pub(super) fn is_idle(&self) -> bool {
        self.requesters.is_empty() && self.held.is_empty()
    }

    /// Removes and returns the requests for a leadership transfer that has timed out.
    pub(super) fn on_failed(&mut self) -> Vec<LeaderRequestOrigin> {
        std::mem::take(&mut self.requesters)
    }

    /// Called when this node stops leading. Sets the requests for a leadership transfer aside until
    /// the next leader is known.
    pub(super) fn on_resigned(&mut self) {
        self.successor_awaited.append(&mut self.requesters);
    }

    /// Removes and returns the requests for a leadership transfer that waited for the new leader to
    /// be known.
    pub(super) fn on_successor(&mut self) -> Vec<LeaderRequestOrigin> {
        std::mem::take(&mut self.successor_awaited)
    }
}

fn user_of(command: &[u8]) -> Option<Actor> {
    postcard::take_from_bytes::<Origin>(command).ok()?.0.actor
}

//! The requests that wait during a leadership transfer ([`crate::raft`]): the transfer requests
//! themselves, and the writes that the leader holds back.

use bytes::Bytes;

use crate::access::Actor;
use crate::kv::command::Origin;
use crate::raft_mode::responder::LeaderRequestOrigin;

/// The requests that wait for a leadership transfer to end, or for the leader to accept writes
/// again.
///
/// Invariant: `held_bytes` is the size of the commands in `held`.
#[derive(Debug, Default)]
pub(super) struct LeaderHandoverQueue {
    /// The requests that asked for the running leadership transfer.
    requesters: Vec<LeaderRequestOrigin>,
    /// The writes that the leader holds back, during a transfer or while its backlog is full.
    /// Writes of its own clients wait in `clients` instead.
    held: Vec<(Bytes, LeaderRequestOrigin)>,
    held_bytes: u64,
    /// The distinct users who sent the writes in `held`.
    users: Vec<Option<Actor>>,
    /// The transfer requests after this node has stepped down. Their reply names the next leader.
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

    /// Whether a write of the same user is held. If so, `command` must wait too, because both may
    /// come from one connection.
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

    /// Removes and returns the transfer requests, because no other node took over in time.
    pub(super) fn on_failed(&mut self) -> Vec<LeaderRequestOrigin> {
        std::mem::take(&mut self.requesters)
    }

    /// This node has lost its leadership: the requests for a transfer are answered once the next
    /// leader is known.
    pub(super) fn on_resigned(&mut self) {
        self.successor_awaited.append(&mut self.requesters);
    }

    /// Removes and returns the transfer requests that have waited to learn who leads next.
    pub(super) fn on_successor(&mut self) -> Vec<LeaderRequestOrigin> {
        std::mem::take(&mut self.successor_awaited)
    }
}

fn user_of(command: &[u8]) -> Option<Actor> {
    postcard::take_from_bytes::<Origin>(command).ok()?.0.actor
}

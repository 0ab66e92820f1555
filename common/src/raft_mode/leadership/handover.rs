//! The requests that wait during a leadership transfer ([`crate::raft`]): those that asked for it,
//! and writes.

use bytes::Bytes;

use crate::access::Actor;
use crate::kv::command::Origin;
use crate::raft_mode::responder::LeaderRequestOrigin;

/// Invariant: `held_bytes` is the size of the commands in `held`.
#[derive(Debug, Default)]
pub(super) struct LeaderHandoverQueue {
    /// The requests that asked for it.
    requesters: Vec<LeaderRequestOrigin>,
    /// Writes forwarded by other nodes meanwhile, or while the leader's backlog is full.
    held: Vec<(Bytes, LeaderRequestOrigin)>,
    held_bytes: u64,
    /// The authors of `held`.
    users: Vec<Option<Actor>>,
    /// Requests that wait for the name of the next leader.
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

    /// Whether a write may be behind a held one of its connection.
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

    /// Nobody has taken over in time. Returns the requests that asked for it.
    pub(super) fn on_failed(&mut self) -> Vec<LeaderRequestOrigin> {
        std::mem::take(&mut self.requesters)
    }

    /// This node has lost its leadership: the requests for a transfer are answered once the next
    /// leader is known.
    pub(super) fn on_resigned(&mut self) {
        self.successor_awaited.append(&mut self.requesters);
    }

    /// Returns the requests that have waited for the next leader.
    pub(super) fn on_successor(&mut self) -> Vec<LeaderRequestOrigin> {
        std::mem::take(&mut self.successor_awaited)
    }
}

fn user_of(command: &[u8]) -> Option<Actor> {
    postcard::take_from_bytes::<Origin>(command).ok()?.0.actor
}

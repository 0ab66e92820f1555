//! The parts of a client's write request that are the same for all operations.

use distdb_protocol::access::Actor;
use distdb_protocol::clock::context::Context;
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::time::Time;
use distdb_store::kv::command::Tag;

use crate::step::RequestId;

/// A client's write request, without its operation.
pub(super) struct WriteRequest {
    pub(super) id: RequestId,
    pub(super) actor: Option<Actor>,
    pub(super) acks: Acks,
    pub(super) deadline: Time,
    /// The id that the client gave the request, and the request's hash. They identify a retry.
    pub(super) tag: Option<(Tag, u64)>,
    /// The writes that the client has seen, if it sent a context.
    pub(super) seen: Option<Context>,
}

/// The details of a client request that are passed to each write that the request makes. A prefix
/// deletion makes many writes; other requests make at most one.
pub(super) struct WriteOrigin<'a> {
    /// The client-chosen request id and the request's hash, by which a retry is recognised. Set
    /// only for the last write that the request makes.
    pub(super) tag: Option<(Tag, u64)>,
    /// The number of keys that the client's request has deleted so far, counting this write.
    pub(super) deleted: u64,
    /// The writes that the client had seen, if it sent a context.
    pub(super) seen: Option<&'a Context>,
    pub(super) actor: Option<&'a Actor>,
}

impl WriteRequest {
    /// Returns the request's id, causal context and actor, for use in the write that it makes.
    /// `deleted` is the number of keys that the write deletes. Only for requests that make a single
    /// write.
    pub(super) fn origin(&self, deleted: u64) -> WriteOrigin<'_> {
        WriteOrigin { tag: self.tag, deleted, seen: self.seen.as_ref(), actor: self.actor.as_ref() }
    }
}

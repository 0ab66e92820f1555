//! The result of a write request. It becomes a reply only when the acknowledgements are known.

use distdb_protocol::clock::Dot;
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::reply::{Count, Delete, Reply, Written};

/// The result of a client's write request: the data for its reply, and the id of the last write
/// that it made. The id is `None` if the request wrote nothing.
pub(super) type WriteOutcome = (WriteReceipt, Option<Dot>);

#[derive(Debug, Clone, Copy)]
pub(super) struct WriteReceipt {
    pub(super) action: WriteEffect,
    pub(super) revision: u64,
    /// Whether the request is a retry, which was answered from the stored outcome of its first run.
    pub(super) duplicate: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum WriteEffect {
    Put,
    /// This many keys or set elements were deleted.
    Deleted(u64),
    /// A counter was changed, and has this value now.
    Counted(i64),
}

impl WriteReceipt {
    pub(super) fn new(action: WriteEffect, revision: u64) -> Self {
        Self { action, revision, duplicate: false }
    }

    /// Builds the reply. `acks` names the members that have the write, and `context` is the
    /// client's new context.
    pub(super) fn into_reply(self, acks: Vec<NodeName>, context: String) -> Reply {
        let Self { action, revision, duplicate } = self;
        let acks = Some(acks);
        let context = Some(context);
        let written = Written { acks, context, duplicate, ..Written::at(revision) };
        match action {
            WriteEffect::Put => Reply::Put(written),
            WriteEffect::Deleted(deleted) => Reply::Delete(Delete { deleted, written }),
            WriteEffect::Counted(value) => Reply::Count(Count { value, written }),
        }
    }
}

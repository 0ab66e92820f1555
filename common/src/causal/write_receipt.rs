//! What a write has done. Its reply is built only when the acknowledgements are known, too.

use crate::identity::NodeName;
use crate::ops::reply::{Count, Delete, Reply, Written};

#[derive(Debug, Clone, Copy)]
pub(super) struct WriteReceipt {
    pub(super) action: WriteEffect,
    pub(super) revision: u64,
    /// Whether an earlier request with the same id has done it.
    pub(super) duplicate: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum WriteEffect {
    Put,
    /// So many keys or elements.
    Deleted(u64),
    /// Up or down to this value.
    Counted(i64),
}

impl WriteReceipt {
    pub(super) fn new(action: WriteEffect, revision: u64) -> Self {
        Self { action, revision, duplicate: false }
    }

    /// The reply to a client with this `context`, whose write the members of `acks` have.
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

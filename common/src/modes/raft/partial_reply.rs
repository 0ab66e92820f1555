//! Results that raft mode hands to the node or its driver, which builds the final reply from them.

use distdb_protocol::ops::keys::Range;
use distdb_protocol::ops::reply::{Header, List};

use crate::consensus::SendTiming;
use crate::step::{ReplyFacts, RequestId};

/// Whether the Raft layer builds the whole reply to a request (`Reply`), or only a
/// [`RaftReplyPart`] that its caller completes (`Partial`). A failed request always gets a whole
/// reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FullOrPartialReply {
    Reply,
    Partial,
}

/// An incomplete reply from the Raft layer, which the node or its driver finishes. For example, a
/// list may span several replication modes. This then holds only the keys in raft mode, and the
/// node adds the others.
#[derive(Debug)]
pub(crate) struct RaftReplyPart {
    pub(crate) request: RequestId,
    pub(crate) header: Header,
    pub(crate) when: SendTiming,
    pub(crate) content: RaftReplyPartContent,
}

#[derive(Debug)]
pub(crate) enum RaftReplyPartContent {
    /// A list request, and the page of its keys that are in raft mode.
    Page(Box<Range>, List),
    Facts(ReplyFacts),
}

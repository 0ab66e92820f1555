//! Results that raft mode hands to the node or its driver, which builds the final reply from them.

use crate::ops::keys::Range;
use crate::ops::reply::{Header, List};
use crate::protocol::{ReplyFacts, RequestId};
use crate::raft::SendTiming;

/// Whether a successful request yields a complete reply, or a [`RaftReplyPart`] that the node
/// completes. A failure is always a complete reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FullOrPartialReply {
    Reply,
    Partial,
}

/// Raft mode's result for a successful request, from which the node has yet to build the reply.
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

//! Raft mode's part of a reply that the node or its driver builds.

use crate::ops::keys::Range;
use crate::ops::reply::{Header, List};
use crate::protocol::{ReplyFacts, RequestId};
use crate::raft::SendTiming;

/// In which form the success of a request is wanted. A failure is always a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FullOrPartialReply {
    Reply,
    Partial,
}

/// A request that has succeeded in raft mode, and is not answered yet.
#[derive(Debug)]
pub(crate) struct RaftReplyPart {
    pub(crate) request: RequestId,
    pub(crate) header: Header,
    pub(crate) when: SendTiming,
    pub(crate) content: RaftReplyPartContent,
}

#[derive(Debug)]
pub(crate) enum RaftReplyPartContent {
    /// The keys of a range that are in raft mode.
    Page(Box<Range>, List),
    Facts(ReplyFacts),
}

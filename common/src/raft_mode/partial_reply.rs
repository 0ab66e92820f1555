//! Results that raft mode hands to the node or its driver, which builds the final reply from them.

use crate::ops::keys::Range;
use crate::ops::reply::{Header, List};
use crate::protocol::{ReplyFacts, RequestId};
use crate::raft::SendTiming;

/// How raft mode returns the result of a successful request: as a finished reply, or as a
/// [`RaftReplyPart`] from which the caller builds the reply. A failure is always a finished reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FullOrPartialReply {
    Reply,
    Partial,
}

/// Raft mode's contribution to a reply that its caller finishes, such as the raft-mode keys of a
/// list that spans several replication modes.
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

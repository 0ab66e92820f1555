//! Replies that a node's driver builds, because the core has no secrets and no threads.

use crate::identity::InvitationId;
use crate::ops::backup::{Backup, BackupPiece};
use crate::ops::reply::{Header, Reply};
use crate::ops::trust::Invited;
use crate::protocol::RequestId;

/// A request that has succeeded in the core, and that the driver has to answer.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Delegated {
    pub request: RequestId,
    pub header: Header,
    pub facts: ReplyFacts,
}

/// What the core contributes to such a reply. It is exhaustive, so that a driver which lacks a
/// reply does not compile.
#[derive(Debug, Clone, PartialEq)]
pub enum ReplyFacts {
    /// The invitation is stored, at this index of the log; 0 without a log.
    Invited { invitation: InvitationId, index: u64 },
    /// The client may have this backup, and the state is fresh enough for it.
    BackupAllowed(Backup),
}

impl ReplyFacts {
    /// The reply under a driver that builds none: it has no token and no data.
    pub(crate) fn into_bare_reply(self) -> Reply {
        match self {
            Self::Invited { invitation, index } => {
                Reply::Invited(Invited { token: String::new(), invitation, index })
            }
            Self::BackupAllowed(_) => Reply::Backup(BackupPiece::default()),
        }
    }
}

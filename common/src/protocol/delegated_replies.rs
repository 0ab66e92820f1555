//! Replies that the driver builds, because they need secrets or threads, which the core lacks.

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

/// The facts from which the driver builds a [`Delegated`] reply. The enum is exhaustive on purpose,
/// so that a driver that misses a new kind of reply fails to compile.
#[derive(Debug, Clone, PartialEq)]
pub enum ReplyFacts {
    /// The invitation was stored at this index of the Raft log; 0 if there is no log.
    Invited { invitation: InvitationId, index: u64 },
    /// The client is permitted to take this backup, and the node's state is fresh enough for it.
    BackupAllowed(Backup),
}

impl ReplyFacts {
    /// The fallback reply if the driver builds none: an invitation without a token, or a backup
    /// without data.
    pub(crate) fn into_bare_reply(self) -> Reply {
        match self {
            Self::Invited { invitation, index } => {
                Reply::Invited(Invited { token: String::new(), invitation, index })
            }
            Self::BackupAllowed(_) => Reply::Backup(BackupPiece::default()),
        }
    }
}

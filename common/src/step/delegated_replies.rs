//! Replies that the driver builds, because they need secrets or threads, which the core lacks.

use distdb_protocol::identity::InvitationId;
use distdb_protocol::ops::backup::{Backup, BackupPiece};
use distdb_protocol::ops::reply::{Header, Reply};
use distdb_protocol::ops::trust::Invited;

use crate::step::RequestId;

/// A request that has succeeded, but whose reply the daemon or simulator must build. An invitation
/// token needs secrets, and a backup needs threads; the protocol core has neither.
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
    /// An invitation to join the cluster was created. `index` is its position in the Raft log, or 0
    /// if the cluster does not run Raft.
    Invited { invitation: InvitationId, index: u64 },
    /// The requested backup may start: the client has the permission, and this node's state is
    /// recent enough.
    BackupAllowed(Backup),
}

impl ReplyFacts {
    /// Builds a placeholder reply: an invitation without a token, or a backup without data.
    ///
    /// The full reply needs secrets or threads, which only the daemon has. A simulator sends the
    /// placeholder instead.
    pub fn into_bare_reply(self) -> Reply {
        match self {
            Self::Invited { invitation, index } => {
                Reply::Invited(Invited { token: String::new(), invitation, index })
            }
            Self::BackupAllowed(_) => Reply::Backup(BackupPiece::default()),
        }
    }
}

//! Operations that fetch backups.

use serde::{Deserialize, Serialize};

use crate::identity::ClusterId;
use crate::ops::bytes::Base64Bytes;
use crate::ops::codec::request_struct;
use crate::ops::keys::Read;

request_struct! {
    /// Begins a backup.
    #[derive(Default)]
    Backup() {
        /// The consistency for keys in raft mode.
        read: Option<Read> = None,
        /// Omits the history.
        no_history: bool = false,
        /// Only the changes after this revision; `compacted` if they are no longer kept.
        since: Option<u64> = None,
        /// The cluster that `since` refers to; any other returns `compacted`.
        cluster: Option<ClusterId> = None,
    }
}

impl Backup {
    /// Whether the node has all committed entries when it answers.
    pub fn is_linearizable(&self) -> bool {
        matches!(self.read, None | Some(Read::Linearizable))
    }
}

request_struct! {
    /// Continues the backup of this connection.
    #[derive(Default)]
    BackupMore() {
        /// After the last chunk of changes: begins a full backup of the same moment.
        full: bool = false,
    }
}

/// A piece of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPiece {
    /// The next bytes of the file. There are none if nothing has changed since the last backup of this connection.
    pub data_b64: Base64Bytes,
    /// Whether `backup_more` has another chunk.
    pub more: bool,
    /// The revision of the backup.
    pub revision: u64,
}

/// A backup was reported as stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackedUp {
    /// When, by the leader's clock, in Unix milliseconds.
    pub unix_ms: u64,
}

/// The last backup of a cluster in broadcast mode, which has no log for it. Nodes send it along
/// with their messages. It has an age and no time, so their clocks need not agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// The Lamport clock of the node to which it was reported: the highest one counts.
    #[doc(hidden)]
    pub clock: u64,
    #[doc(hidden)]
    pub age_ms: u64,
}

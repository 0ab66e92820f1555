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
        /// The read consistency with which keys in raft mode are backed up.
        read: Option<Read> = None,
        /// Omits the history of keys from the backup.
        no_history: bool = false,
        /// Backs up only the changes after this revision. Fails with `compacted` if they are no
        /// longer kept.
        since: Option<u64> = None,
        /// The id of the cluster that the revision `since` comes from. If the node belongs to
        /// another cluster, the request fails with `compacted`.
        cluster: Option<ClusterId> = None,
    }
}

impl Backup {
    /// Returns whether the requested backup must be linearizable, that is, include every write that
    /// was committed before the request.
    pub fn is_linearizable(&self) -> bool {
        matches!(self.read, None | Some(Read::Linearizable))
    }
}

request_struct! {
    /// Fetches the next chunk of the backup that was begun on this connection.
    #[derive(Default)]
    BackupMore() {
        /// If true, fetches the first chunk of a new, full backup instead. This is allowed only
        /// after the last chunk of an incremental backup. Both backups then have the same revision.
        full: bool = false,
    }
}

/// A chunk of a backup file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPiece {
    /// The next bytes of the backup file. Empty if no data has changed since the previous backup on
    /// this connection.
    pub data_b64: Base64Bytes,
    /// Whether the backup has another chunk, which `backup_more` fetches.
    pub more: bool,
    /// The revision of the backup.
    pub revision: u64,
}

/// The answer to `backup_done`, which reports that a backup was stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackedUp {
    /// When the backup was reported, in Unix milliseconds, by the leader's clock.
    pub unix_ms: u64,
}

/// How long ago a cluster in broadcast mode was last backed up. Such a cluster has no Raft log to
/// record this in, so nodes piggyback it on their messages. It is an age rather than a timestamp,
/// so the nodes' clocks need not agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// The Lamport timestamp at which a node was told of this backup. Of two backups, the one with
    /// the higher timestamp counts as the latest.
    #[doc(hidden)]
    pub clock: u64,
    #[doc(hidden)]
    pub age_ms: u64,
}

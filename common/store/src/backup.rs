//! Backups: writes the contents of a node to a file, and restores them.
//!
//! A backup consists of *sections* (see [`mod@format`]). A full section has all data. An
//! incremental section has the changes since the previous section. For raft mode, it lists them one
//! by one, from history and from the node's [`journal`]; for keys in other modes, it has only the
//! net difference.
//!
//! A continuous backup is a [`directory`] of *chains*: each is a full section, and a file of the
//! incremental sections after it. [`follow`] writes that directory, and its [`timeline`] says which
//! moments it can restore. The [`builder`] makes a backup from data of another program.
//!
//! A backup contains no private keys, members or invitations. Of the agents, it has only the names
//! and the roles.
//!
//! # Invariants
//!
//! - A restore returns the exact state at the requested moment, or else an error or a warning (a
//!   [`Doubt`]).
//! - A chain has one history: each section begins with the state in which the previous one ends.
//!
//! # Not done
//!
//! - Keys in causal and broadcast mode have no history. A restore to a moment within a section
//!   gives them their values from the end of the previous section.

mod assembly;
pub mod builder;
mod changes;
pub mod directory;
pub mod follow;
pub mod format;
mod restore;
mod retention;
mod section;
mod seek;
#[cfg(test)]
mod tests;
mod time_spans;
pub mod timeline;

pub use changes::Source;
pub use restore::{
    REVISION_GAP, RestoreError, Restored, restore, restore_moment, successor, verify_chain,
};
pub use seek::Doubt;

use std::io::{self, Write};

use distdb_protocol::identity::{ClusterId, NodeName};
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::backup::Backup;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::term::Stamp;
use xxhash_rust::xxh3::xxh3_64;

use crate::backup::format::{
    BackupSectionItem, BackupSectionMetadata, BackupSectionWriter, Counts, Head, KeysFingerprint,
};
use crate::kv::agents::BackedUpAgent;
use crate::kv::history::compacted;
use crate::kv::journal;
use crate::kv::state::State;
use crate::kv::state::part::Part;
use crate::{broadcast, causal};

/// All data of a node at one moment. It shares memory with the node's stores instead of copying
/// them.
#[derive(Debug)]
pub struct Contents {
    pub cluster: ClusterId,
    pub node: NodeName,
    /// The mode in which the cluster was created.
    pub mode: Mode,
    /// The time of these contents in milliseconds since 1970, by the leader's clock as far as the
    /// node knows it.
    pub unix_ms: u64,
    /// The index of the last applied log entry.
    pub index: u64,
    pub state: State,
    pub causal: causal::Snapshot,
    pub broadcast: broadcast::Store,
    /// `None` if the cluster has no log, or the backup does not record them.
    pub voters: Option<VoterSettings>,
}

/// The settings by which a cluster chooses its voters and its leader.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct VoterSettings {
    pub seats: usize,
    pub leader_zone: Option<String>,
}

impl Contents {
    /// Returns a hash of the keys, values, leases, locks, modes and rules. It does not depend on
    /// the cluster that holds them.
    pub fn hash(&self) -> u64 {
        hash_of(self.tables_hash(), self.state.store.hash(), self.other_hashes())
    }

    fn agents(&self) -> Vec<BackedUpAgent> {
        self.state.agents.backed_up(Stamp { log_ms: self.state.log_ms, unix_ms: self.unix_ms })
    }

    fn tables_hash(&self) -> u64 {
        self.state.tables().map(|row| id_of(&row)).fold(0, u64::wrapping_add)
    }

    fn other_hashes(&self) -> [u64; 2] {
        [self.causal.store.hash(), self.broadcast.hash()]
    }

    /// Checks that history has all changes since the revision that `options` requests.
    ///
    /// # Errors
    ///
    /// Fails with `compacted` if only a full backup is possible, and with `behind` if this node has
    /// not reached that revision yet.
    pub fn check(&self, options: &Backup) -> Result<(), Failure> {
        let Some(since) = options.since else { return Ok(()) };
        let floor = self.state.history.floor();
        if options.cluster.is_some_and(|cluster| cluster != self.cluster)
            || since.saturating_add(1) < floor
        {
            return Err(compacted(floor));
        }
        if since > self.state.revision {
            let node = &self.node;
            let revision = self.state.revision;
            let message = format!("{node} is at revision {revision}, but the backup is at {since}");
            return Err(Failure::new(ErrorCode::Behind, message));
        }
        Ok(())
    }

    /// Writes a full section to `out`, including the history of keys if `has_history` is true.
    ///
    /// # Errors
    ///
    /// Fails if writing to `out` fails.
    pub fn write(&self, has_history: bool, out: impl Write) -> io::Result<()> {
        self.write_full(has_history, &self.detail(), out)
    }

    fn write_full(
        &self,
        has_history: bool,
        detail: &BackupSectionMetadata,
        out: impl Write,
    ) -> io::Result<()> {
        let mut head = self.head(None, true);
        if !has_history {
            head.history.0 = head.revision + 1;
            head.counts.changes = 0;
        }
        let voters = self.voters.as_ref();
        let agents = Some(self.agents()).filter(|agents| !agents.is_empty() || voters.is_some());
        let mut writer = BackupSectionWriter::begin(&head, detail, agents.as_deref(), self, out)?;
        let keys = self.state.store.iter().map(|(key, item)| Part::Key(key.clone(), item.clone()));
        let history = has_history.then(|| self.state.history.kept().map(Part::Change));
        writer.add(keys.chain(history.into_iter().flatten()).map(BackupSectionItem::Part))?;
        writer.add(self.state.tables().map(BackupSectionItem::Part))?;
        self.write_other_modes(None, &mut writer)?;
        writer.end()
    }

    /// Writes an incremental section with the changes after the revision `since`, which
    /// [`Self::check`] must have accepted.
    ///
    /// `then` is the contents at that revision. Without it, everything except the keys in raft mode
    /// is written in full. Unlike [`Source::write`], this can't record when leases and locks
    /// changed.
    ///
    /// # Errors
    ///
    /// Fails if writing to `out` fails.
    #[cfg(test)]
    pub(crate) fn write_changes(
        &self,
        since: u64,
        then: Option<&Self>,
        out: impl Write,
    ) -> io::Result<()> {
        changes::write(self, None, since, then, self.detail(), out)
    }

    /// Writes the keys in causal and broadcast mode: all, or those that differ from `then`.
    fn write_other_modes(
        &self,
        then: Option<&Self>,
        writer: &mut BackupSectionWriter<impl Write>,
    ) -> io::Result<()> {
        let Some(then) = then else {
            writer.add(self.causal.store.iter().flat_map(|(key, _)| self.versions(key)))?;
            let keys = self.broadcast.entries_after(None);
            return writer.add(keys.map(|(key, _)| self.entry(key)));
        };
        let anew = |key: &Key| std::iter::once(BackupSectionItem::Unset(key.clone()));
        let causal = self.causal.store.changed_since(&then.causal.store);
        writer.add(causal.flat_map(|key| anew(key).chain(self.versions(key))))?;
        writer.add(self.broadcast.changed_since(&then.broadcast).map(|key| self.entry(key)))
    }

    /// Returns the metadata for a full section of these contents.
    fn detail(&self) -> BackupSectionMetadata {
        let State { store, history, revision, .. } = &self.state;
        let others = postcard::to_stdvec(&(self.other_hashes(), &self.causal.clock));
        BackupSectionMetadata {
            end: KeysFingerprint { keys: store.hash(), changed_ms: history.time_at(*revision) },
            start: None,
            tables: self.tables_hash(),
            others: xxh3_64(&others.expect("a clock has no unsized part")),
            interval_ms: None,
            is_stale: false,
            marks: Vec::new(),
        }
    }

    fn versions(&self, key: &Key) -> impl Iterator<Item = BackupSectionItem> {
        self.causal
            .store
            .get(key)
            .iter()
            .map(|version| BackupSectionItem::Version(key.clone(), version.clone()))
    }

    fn entry(&self, key: &Key) -> BackupSectionItem {
        let key = key.clone();
        match self.broadcast.entry(&key).cloned() {
            Some(entry) => BackupSectionItem::Broadcast(broadcast::Write { key, entry }),
            None => BackupSectionItem::Dropped(key),
        }
    }

    /// Returns the head of a section that ends with these contents. `since` is the revision after
    /// which an incremental section begins; `is_whole` says that it has all tables and all keys of
    /// other modes, and not only their differences.
    pub fn head(&self, since: Option<u64>, is_whole: bool) -> Head {
        let Self { state, causal, .. } = self;
        Head {
            cluster: self.cluster,
            node: self.node.clone(),
            mode: self.mode,
            unix_ms: self.unix_ms,
            index: self.index,
            revision: state.revision,
            log_ms: state.log_ms,
            history: state.history.head(),
            causal: (causal.clock.clone(), causal.lamport, causal.time),
            since,
            is_whole,
            hash: self.hash(),
            counts: Counts {
                raft_keys: state.store.keys(),
                causal_keys: causal.store.keys(),
                broadcast_keys: self.broadcast.keys(),
                changes: state.history.len() as u64,
                leases: state.leases.len() as u64,
                claims: state.locks.claims(),
                modes: state.modes.len() as u64,
                rules: state.rules.len() as u64,
            },
        }
    }
}

fn hash_of(tables: u64, raft: u64, [causal, broadcast]: [u64; 2]) -> u64 {
    xxh3_64([tables, raft, causal, broadcast].map(u64::to_le_bytes).as_flattened())
}

/// The id of a table row in a backup: a hash of its entire encoding.
fn id_of(row: &Part) -> u64 {
    xxh3_64(&journal::encode(row))
}

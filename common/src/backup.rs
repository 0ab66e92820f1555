//! Backups: writes the contents of a node to a file, and restores them.
//!
//! A backup is a *section* ([`mod@format`]). A full section has all data. An incremental section
//! has the changes since the previous one: the changes of raft mode one by one, from history and
//! from the node's [`journal`], and only the net difference for keys in other modes. A continuous
//! backup is a [`directory`] of full sections, each with a file of changes; [`follow`] writes it,
//! and its [`timeline`] says what it can restore. The [`builder`] makes a backup from data that
//! comes from elsewhere.
//!
//! A backup contains no private keys, members or invitations. Of the agents, it has only the names
//! and the roles.
//!
//! # Invariants
//!
//! - A restore gives the state at the moment that was asked for, or an error, or a [`Doubt`].
//! - A chain has one history: each section begins with the state in which the previous one ends.
//!
//! # Not done
//!
//! - Keys in causal and broadcast mode have no history. Within a section, they keep their values
//!   from the end of the previous one.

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

use xxhash_rust::xxh3::xxh3_64;

use crate::backup::format::{
    BackupSectionItem, BackupSectionMetadata, BackupSectionWriter, Counts, Head, KeysFingerprint,
};
use crate::identity::{ClusterId, NodeName};
use crate::key::Key;
use crate::kv::agents::BackedUpAgent;
use crate::kv::journal;
use crate::kv::state::State;
use crate::kv::state::part::Part;
use crate::modes::Mode;
use crate::ops::backup::Backup;
use crate::ops::failure::{ErrorCode, Failure};
use crate::raft_mode::compacted;
use crate::term::Stamp;
use crate::{broadcast, causal};

/// All that a node holds at one moment. It shares its data with the node.
#[derive(Debug)]
pub struct Contents {
    pub cluster: ClusterId,
    pub node: NodeName,
    /// The mode in which the cluster was created.
    pub mode: Mode,
    /// The moment, by the leader's clock as far as the node knows it.
    pub unix_ms: u64,
    /// The last applied entry.
    pub index: u64,
    pub state: State,
    pub causal: causal::snapshot::Snapshot,
    pub broadcast: broadcast::store::Store,
}

impl Contents {
    /// Equal for equal keys, values, leases, locks, modes and rules, in whichever cluster.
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

    /// Checks that the changes which are asked for are known.
    ///
    /// # Errors
    ///
    /// `compacted` if only a full backup will do; `behind` if this node has yet to get there.
    pub fn check(&self, options: &Backup) -> Result<(), Failure> {
        let Some(since) = options.since else { return Ok(()) };
        let floor = self.state.history.floor();
        if options.cluster.is_some_and(|it| it != self.cluster) || since.saturating_add(1) < floor {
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

    /// Writes a full section.
    ///
    /// # Errors
    ///
    /// Those of `out`.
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
        let agents = Some(self.agents()).filter(|it| !it.is_empty());
        let mut writer = BackupSectionWriter::begin(&head, detail, agents.as_deref(), out)?;
        let keys = self.state.store.iter().map(|(key, item)| Part::Key(key.clone(), item.clone()));
        let history = has_history.then(|| self.state.history.kept().map(Part::Change));
        writer.add(keys.chain(history.into_iter().flatten()).map(BackupSectionItem::Part))?;
        writer.add(self.state.tables().map(BackupSectionItem::Part))?;
        self.write_other_modes(None, &mut writer)?;
        writer.end()
    }

    /// Writes the changes after a revision that [`Self::check`] has accepted. If the contents at
    /// that revision are not at hand, all but the keys in raft mode is written again. Unlike
    /// [`Source::write`], it can't say when leases and locks have changed.
    ///
    /// # Errors
    ///
    /// Those of `out`.
    pub fn write_changes(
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

    /// The details of a full section.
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
            .map(|it| BackupSectionItem::Version(key.clone(), it.clone()))
    }

    fn entry(&self, key: &Key) -> BackupSectionItem {
        let key = key.clone();
        match self.broadcast.entry(&key).cloned() {
            Some(entry) => BackupSectionItem::Broadcast(broadcast::store::Write { key, entry }),
            None => BackupSectionItem::Dropped(key),
        }
    }

    /// What a section says of itself.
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

/// Identifies a row of a table by all that it holds.
fn id_of(row: &Part) -> u64 {
    xxh3_64(&journal::encode(row))
}

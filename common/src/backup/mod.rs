//! Backups: the contents of a node as a file, and the way back.
//!
//! A backup is a *section* ([`mod@format`]). A full one has everything. A section of changes has
//! what has happened since the one before: the changes of raft mode one by one, so that every
//! revision can be restored, and of all else only the difference. A continuous backup is a
//! [`directory`] of full sections, each with a file of changes. The [`builder`] makes a backup from
//! data that comes from elsewhere.
//!
//! No key of a node, no member and no invitation is in a backup.
//!
//! # Not done
//!
//! - A moment within a section is exact only for keys in raft mode and their leases. All else is as
//!   at the end of the section before; or of this one, if those keys need its modes.

pub mod builder;
pub mod directory;
pub mod format;
mod restore;
#[cfg(test)]
mod tests;

pub use restore::{REVISION_GAP, Restored, restore};

use std::collections::BTreeSet;
use std::io::{self, Write};

use xxhash_rust::xxh3::xxh3_64;

use crate::backup::format::{Change, Counts, Head, Item, Writer};
use crate::desk::compacted;
use crate::identity::{ClusterId, NodeName};
use crate::key::Key;
use crate::kv::state::State;
use crate::kv::state::part::Part;
use crate::modes::Mode;
use crate::ops::backup::Backup;
use crate::ops::failure::{ErrorCode, Failure};
use crate::{broadcast, causal};

/// All that a node holds at one moment. It shares its data with the node.
#[derive(Debug)]
pub struct Contents {
    pub cluster: ClusterId,
    pub node: NodeName,
    /// The mode in which the cluster was founded.
    pub mode: Mode,
    /// The moment, by the node's clock.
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
        let tables = self.state.tables().map(|row| id_of(&row)).fold(0, u64::wrapping_add);
        let all =
            [tables, self.state.store.hash(), self.causal.store.hash(), self.broadcast.hash()];
        xxh3_64(all.map(u64::to_le_bytes).as_flattened())
    }

    /// Checks that the changes which are asked for are known.
    ///
    /// # Errors
    ///
    /// `compacted` if only a full backup will do; `behind` if this node has yet to get there.
    pub fn check(&self, asked: &Backup) -> Result<(), Failure> {
        let Some(since) = asked.since else { return Ok(()) };
        let floor = self.state.history.floor();
        if asked.cluster.is_some_and(|it| it != self.cluster) || since.saturating_add(1) < floor {
            return Err(compacted(floor));
        }
        if since > self.state.revision {
            let (node, revision) = (&self.node, self.state.revision);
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
        let mut head = self.head(None, true);
        if !has_history {
            (head.history.0, head.counts.changes) = (head.revision + 1, 0);
        }
        let mut writer = Writer::begin(&head, out)?;
        let keys = self.state.store.iter().map(|(key, item)| Part::Key(key.clone(), item.clone()));
        let history = has_history.then(|| self.state.history.kept().map(Part::Change));
        writer.add(keys.chain(history.into_iter().flatten()).map(Item::Part))?;
        self.write_the_rest(&mut writer)?;
        writer.end()
    }

    /// Writes the changes after a revision that [`Self::check`] has accepted. If the contents at
    /// that revision are not at hand, all but the keys in raft mode is written again.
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
        let then = then.filter(|then| then.state.revision == since);
        let head = self.head(Some(since), then.is_none());
        if head.revision == since && then.is_some_and(|then| then.hash() == head.hash) {
            return Ok(());
        }
        let mut writer = Writer::begin(&head, out)?;
        writer.add(self.state.history.since(since + 1).map(|it| Item::Change(Change::of(it))))?;
        match then {
            Some(then) => self.write_difference(then, &mut writer)?,
            None => self.write_the_rest(&mut writer)?,
        }
        writer.end()
    }

    fn write_the_rest(&self, writer: &mut Writer<impl Write>) -> io::Result<()> {
        writer.add(self.state.tables().map(Item::Part))?;
        writer.add(self.causal.store.iter().flat_map(|(key, _)| self.versions(key)))?;
        writer.add(self.broadcast.entries_after(None).filter_map(|(key, _)| self.entry(key)))
    }

    fn write_difference(&self, then: &Self, writer: &mut Writer<impl Write>) -> io::Result<()> {
        let mut old: BTreeSet<u64> = then.state.tables().map(|row| id_of(&row)).collect();
        writer.add(self.state.tables().filter(|row| !old.remove(&id_of(row))).map(Item::Part))?;
        writer.add(old.into_iter().map(Item::Gone))?;
        let anew = |key: &Key| std::iter::once(Item::Unset(key.clone()));
        let causal = self.causal.store.changed_since(&then.causal.store);
        writer.add(causal.flat_map(|key| anew(key).chain(self.versions(key))))?;
        writer.add(self.broadcast.changed_since(&then.broadcast).filter_map(|key| self.entry(key)))
    }

    fn versions(&self, key: &Key) -> impl Iterator<Item = Item> {
        self.causal.store.get(key).iter().map(|it| Item::Version(key.clone(), it.clone()))
    }

    fn entry(&self, key: &Key) -> Option<Item> {
        let entry = self.broadcast.entry(key)?.clone();
        Some(Item::Broadcast(broadcast::store::Write { key: key.clone(), entry }))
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

/// Identifies a row of a table by all that it holds.
fn id_of(row: &Part) -> u64 {
    xxh3_64(&postcard::to_stdvec(row).expect("a row has no unsized part"))
}

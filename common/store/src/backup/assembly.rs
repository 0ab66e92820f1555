//! Assembles the contents of a backup from its sections.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, ModeTable};
use distdb_protocol::term::NUMBER_MAX;

use crate::backup::format::{
    BackedUpKeyChange, BackupError, BackupSectionItem, Head, Reader, Summary,
};
use crate::backup::section::{IncrementalBackupSection, RestoreStep};
use crate::backup::seek::Doubt;
use crate::backup::{Contents, hash_of, id_of};
use crate::kv::agents::Agents;
use crate::kv::history::{History, Kept};
use crate::kv::state::part::{Assembly, Part};
use crate::kv::store::Store;
use crate::kv::{lease, lock};
use crate::{broadcast, causal};

/// The TTL (one hour) of the substitute lease that a restored key gets if its own lease is missing
/// from the backup. It gives the operator time to react to the warning [`Doubt::Leases`]. That
/// warning's text says "an hour", so change both together.
const UNKNOWN_LEASE_MS: u64 = 3_600_000;

const INCONSISTENT: BackupError = BackupError::Damaged("its parts are inconsistent");

/// Builds the restored data in memory: loads a full backup, then applies the incremental backups
/// after it.
///
/// Invariant: the data has the hash recorded in `summary`, the header of the last applied backup.
/// This does not hold if the restore stopped partway through a backup (`is_partial`).
pub(super) struct RestoreAssembler {
    summary: Summary,
    store: Store,
    history: History,
    kept: Vec<Kept>,
    tables: BTreeMap<u64, Part>,
    /// A checksum of the restored non-key rows (leases, locks and so on). It is the wrapping sum of
    /// the rows' hashes, so their order does not matter.
    tables_hash: u64,
    /// Whether the last incremental backup was applied only in part, because the moment to restore
    /// lies within it.
    is_partial: bool,
    /// The leases as of the end of the last incremental backup. Filled only if the restore stops
    /// before that end.
    ///
    /// Some backups don't record when each lease was granted. A restored key may then need a lease
    /// that is found only here.
    later_leases: Vec<lease::Row>,
    causal: causal::store::Store,
    broadcast: broadcast::Store,
    is_sound: bool,
}

impl RestoreAssembler {
    pub(super) fn read(mut full: Reader<impl Read>) -> Result<Self, BackupError> {
        let summary = full.summary()?.ok_or(BackupError::Truncated)?;
        if summary.head.since.is_some() {
            return Err(BackupError::Damaged(
                "it contains only incremental changes; pass the whole backup directory instead",
            ));
        }
        let kept = Vec::new();
        let mut parts = Self {
            summary,
            store: Store::default(),
            history: History::default(),
            kept,
            tables: BTreeMap::new(),
            tables_hash: 0,
            is_partial: false,
            later_leases: Vec::new(),
            causal: crate::causal::store::Store::default(),
            broadcast: crate::broadcast::Store::default(),
            is_sound: true,
        };
        full.items(|item| parts.add(item))?;
        full.end()?;
        let kept = std::mem::take(&mut parts.kept);
        parts.history = History::restore(parts.summary.head.history, kept, &parts.store);
        parts.check().map(|()| parts)
    }

    pub(super) fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Applies the first `count` steps of an incremental backup. Each step is one change in raft
    /// mode.
    ///
    /// The backup's end counts as one more step, which brings the keys in causal and broadcast
    /// mode. So to apply the whole backup, `count` must exceed `section.steps.len()`.
    pub(super) fn add_section(
        &mut self,
        section: IncrementalBackupSection,
        count: usize,
    ) -> Result<(), BackupError> {
        let IncrementalBackupSection { summary, first, steps, rest, .. } = section;
        let is_marked = first.is_some();
        let before = self.summary.head.revision;
        self.is_partial = count <= steps.len();
        if let Some(first) = first {
            self.clear_tables_for(&summary.head);
            for item in first {
                self.add(item);
            }
        }
        let changed = self.add_steps(steps.into_iter().take(count));
        if self.is_partial && self.are_in_raft_mode(&changed) {
            let lease = |item| {
                if let BackupSectionItem::Part(Part::Lease(lease)) = item {
                    Some(lease)
                } else {
                    None
                }
            };
            self.later_leases = rest.into_iter().filter_map(lease).collect();
            return Ok(());
        }
        // Apply what the incremental backup stores at its end: leases, locks, the replication mode
        // of each prefix, and the keys outside raft mode.
        //
        // A restore that stops earlier normally skips this. But suppose that a prefix was switched
        // to raft mode during the backup, and one of its keys was just restored. That key is valid
        // only with the prefix's new mode, which is stored here.
        if !is_marked {
            self.clear_tables_for(&summary.head);
        }
        if summary.head.is_whole {
            self.causal = crate::causal::store::Store::default();
            self.broadcast = crate::broadcast::Store::default();
        }
        for item in rest {
            self.add(item);
        }
        self.summary.head.causal = summary.head.causal.clone();
        if !self.is_partial {
            let agents = summary.agents.clone().or(self.summary.agents.take());
            let voters = summary.voters.clone().or(self.summary.voters.take());
            self.summary = Summary { agents, voters, ..summary };
            return self.check();
        }
        let why = || format!("modes were changed twice at that time; try revision {before}");
        self.are_in_raft_mode(&changed).then_some(()).ok_or_else(|| BackupError::Missing(why()))
    }

    fn clear_tables_for(&mut self, head: &Head) {
        if head.is_whole {
            self.tables = BTreeMap::new();
            self.tables_hash = Default::default();
        }
    }

    /// Applies changes from an incremental backup, and returns the keys that they changed.
    ///
    /// The keys are needed only if the restore stops partway through the backup. So the list is
    /// left empty unless `self.is_partial` is set.
    fn add_steps(&mut self, steps: impl Iterator<Item = RestoreStep>) -> Vec<Key> {
        let mut changed = Vec::new();
        for RestoreStep { revision, unix_ms, log_ms, items } in steps {
            let head = &mut self.summary.head;
            head.revision = revision;
            head.unix_ms = unix_ms;
            head.log_ms = log_ms;
            for item in items {
                if let (BackupSectionItem::Change(change), true) = (&item, self.is_partial) {
                    changed.push(change.key.clone());
                }
                self.add(item);
            }
        }
        changed
    }

    fn check(&self) -> Result<(), BackupError> {
        let others = [self.causal.hash(), self.broadcast.hash()];
        if hash_of(self.tables_hash, self.store.hash(), others) != self.summary.head.hash {
            return Err(BackupError::Damaged("the hash of its contents is wrong"));
        }
        self.is_sound.then_some(()).ok_or(INCONSISTENT)
    }

    fn are_in_raft_mode(&self, keys: &[Key]) -> bool {
        let rule = |row: &Part| {
            if let Part::Rule(prefix, rule) = row { Some((prefix.clone(), *rule)) } else { None }
        };
        let modes = ModeTable::from_rows(self.tables.values().filter_map(rule).collect());
        let mut keys = keys.iter().filter(|key| self.store.get(key).is_some());
        modes.is_none_or(|modes| keys.all(|key| modes.mode_of(key.as_str()) == Mode::Raft))
    }

    fn add(&mut self, item: BackupSectionItem) {
        match item {
            BackupSectionItem::Part(Part::Key(key, item)) if self.store.get(&key).is_none() => {
                self.store.load(key, item);
            }
            BackupSectionItem::Part(Part::Change(kept)) => self.kept.push(kept),
            BackupSectionItem::Part(row) => {
                let id = id_of(&row);
                self.tables_hash = self.tables_hash.wrapping_add(id);
                self.is_sound &= self.tables.insert(id, row).is_none();
            }
            BackupSectionItem::Gone(id) => {
                self.tables_hash = self.tables_hash.wrapping_sub(id);
                self.is_sound &= self.tables.remove(&id).is_some();
            }
            BackupSectionItem::Change(change) => self.change(change),
            BackupSectionItem::Unset(key) => drop(self.causal.load(key, Vec::new())),
            BackupSectionItem::Version(key, version) => {
                self.is_sound &= version.is_plausible() && !key.is_binary();
                let versions = self.causal.get(&key).iter().cloned().chain([version]).collect();
                self.causal.load(key, versions);
            }
            BackupSectionItem::Broadcast(write) if write.key.is_binary() => self.is_sound = false,
            BackupSectionItem::Broadcast(write) => drop(self.broadcast.merge(write)),
            BackupSectionItem::Dropped(key) => self.broadcast.remove(&key),
        }
    }

    fn change(
        &mut self,
        BackedUpKeyChange { key, kind, revision, author, log_ms, after }: BackedUpKeyChange,
    ) {
        let before = self.store.remove(&key);
        if let Some(item) = &after {
            self.store.load(key.clone(), item.clone());
        }
        self.history.push(key, kind, revision, (author, log_ms), (before, after));
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others may come in any order")]
    pub(super) fn assemble(mut self) -> Result<(Contents, Option<Doubt>), BackupError> {
        let mut leases = BTreeMap::<LeaseId, lease::Row>::new();
        let mut rows = Vec::new();
        for row in std::mem::take(&mut self.tables).into_values() {
            match row {
                Part::Lease(lease) => drop(leases.insert(lease.id, lease)),
                row => rows.push(row),
            }
        }
        let warning = self.is_partial.then(|| self.add_later_leases(&mut leases)).flatten();
        rows.sort_by_key(|row| match row {
            Part::Lock(lock::Row::Valid(_, token)) => Some(*token),
            _ => None,
        });
        let mut assembly = Assembly::default();
        for row in leases.into_values().map(Part::Lease).chain(rows) {
            assembly.add(row);
        }
        let Self {
            summary: Summary { head, is_strict, agents, voters, .. },
            store,
            history,
            causal,
            broadcast,
            ..
        } = self;
        let mut state =
            assembly.around(store, history).filter(|_| self.is_sound).ok_or(INCONSISTENT)?;
        Arc::make_mut(&mut state.rules).is_strict = is_strict;
        state.revision = head.revision;
        state.log_ms = head.log_ms;
        state.agents = Arc::new(Agents::awaiting(&agents.unwrap_or_default(), head.log_ms));
        let Head { cluster, node, mode, unix_ms, index, causal: (clock, lamport, time), .. } = head;
        if state.revision.max(index) >= NUMBER_MAX / 2 {
            return Err(INCONSISTENT);
        }
        let causal = causal::Snapshot {
            position: 1,
            clock,
            lamport,
            time,
            ready: true,
            store: causal,
            ..Default::default()
        };
        let mut contents =
            Contents { cluster, node, mode, unix_ms, index, state, causal, broadcast, voters };
        if self.is_partial {
            drop_displaced(&mut contents);
        } else if contents.hash() != head.hash {
            return Err(INCONSISTENT);
        }
        Ok((contents, warning))
    }

    /// Makes sure that `leases` has the lease of every restored key.
    ///
    /// A restore that stops partway through an incremental backup may lack leases that are stored
    /// only at the backup's end. This takes them from there, and also updates the known leases from
    /// there.
    ///
    /// If a lease is not there either, it gets a default TTL, and a warning is returned.
    fn add_later_leases(&mut self, leases: &mut BTreeMap<LeaseId, lease::Row>) -> Option<Doubt> {
        let later = std::mem::take(&mut self.later_leases).into_iter();
        let mut later: BTreeMap<_, _> = later.map(|lease| (lease.id, lease)).collect();
        for (id, row) in leases.iter_mut() {
            if let Some(newer) = later.remove(id) {
                *row = newer;
            }
        }
        let leased = || self.store.iter().filter_map(|(key, item)| Some((key, item.lease?)));
        leases.extend(leased().filter_map(|(_, id)| later.remove_entry(&id)));
        let unknown: Vec<_> = leased().filter(|(_, id)| !leases.contains_key(id)).collect();
        let bare = |id| lease::Row::bare(id, UNKNOWN_LEASE_MS, self.summary.head.log_ms);
        leases.extend(unknown.iter().map(|(_, id)| (*id, bare(*id))));
        unknown.first().map(|(key, _)| Doubt::Leases(unknown.len(), (*key).clone()))
    }
}

/// Removes restored causal and broadcast keys whose prefix is in another replication mode at the
/// restored moment. They are stale leftovers from an earlier backup: the cluster must have deleted
/// them before it could change the prefix's mode.
fn drop_displaced(Contents { state, causal, broadcast, .. }: &mut Contents) {
    let is_in = |key: &Key, mode| state.modes.mode_of(key.as_str()) == mode;
    let displaced = causal.store.iter().filter(|(key, _)| !is_in(key, Mode::Causal));
    for key in displaced.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
        causal.store.load(key, Vec::new());
    }
    for (key, entry) in std::mem::take(broadcast).entries_after(None) {
        if entry.value.is_none() || is_in(key, Mode::Broadcast) {
            broadcast.merge(broadcast::Write { key: key.clone(), entry: entry.clone() });
        }
    }
}

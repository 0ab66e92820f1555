//! From sections back to the contents of a node, and on to a new cluster.

use std::collections::BTreeMap;
use std::io::Read;

use crate::backup::format::{BackupError, Change, Head, Item, Reader};
use crate::backup::{Contents, id_of};
use crate::identity::LeaseId;
use crate::key::Key;
use crate::kv::history::{History, Kept};
use crate::kv::state::part::{Assembly, Part};
use crate::kv::store::Store;
use crate::kv::{lease, lock};
use crate::modes::Mode;
use crate::ops::keys::Moment;
use crate::raft::message::NUMBER_MAX;
use crate::time::show_unix_ms;
use crate::{broadcast, causal};

/// A restored cluster goes on so many revisions later. The old one may have gone on after the
/// backup, and none of its revisions and fencing tokens may be given out again.
pub const REVISION_GAP: u64 = 1 << 32;

/// The time for a lease that began and ended within one section, and so is in none.
const BARE_LEASE_MS: u64 = 10_000;

/// The contents of a backup.
#[derive(Debug)]
pub struct Restored {
    pub contents: Contents,
    /// The highest revision that the old cluster is known to have reached.
    pub reached: u64,
    /// Whether changes between these contents and the moment that was asked for may be missing.
    pub is_before_gap: bool,
}

/// Reads a full section and its `changes`, up to a moment or to their end. A last section of
/// changes that is cut off does not count: it was being written.
///
/// # Errors
///
/// [`BackupError`]
pub fn restore(
    full: impl Read,
    changes: impl Read,
    until: Option<Moment>,
) -> Result<Restored, BackupError> {
    let mut parts = Parts::read(Reader::new(full))?;
    let first = (parts.head.revision, parts.head.unix_ms);
    let mut changes = Reader::new(changes);
    let mut reached = parts.head.revision;
    while let Some((head, items)) = next_changes(&mut changes, &parts.head, until)? {
        reached = head.revision;
        if let Some(until) = until.filter(|it| !reaches(*it, head.revision, head.unix_ms)) {
            parts.add_until(until, head, items)?;
            check_clock(until, parts.head.revision, &mut changes)?;
            break;
        }
        parts.add_all(head, items);
    }
    let last = parts.head.revision;
    match until {
        Some(until) if !reaches(until, first.0, first.1) => {
            let (revision, time) = (first.0, show_unix_ms(first.1));
            return Err(BackupError::Missing(format!("it begins at revision {revision}, {time}")));
        }
        Some(Moment::Revision(revision)) if revision > last => {
            return Err(BackupError::Missing(format!(
                "it has no revision {revision}; the last one before it is {last}"
            )));
        }
        Some(_) | None => {}
    }
    let hash = parts.later_leases.is_none().then_some(parts.head.hash);
    let contents = parts.assemble().ok_or(BackupError::Damaged("its parts do not fit together"))?;
    if hash.is_some_and(|hash| hash != contents.hash()) {
        return Err(BackupError::Damaged("the hash of its contents is wrong"));
    }
    Ok(Restored { contents, reached, is_before_gap: false })
}

/// Whether something with this revision and time is not after the moment.
pub(super) fn reaches(until: Moment, revision: u64, unix_ms: u64) -> bool {
    match until {
        Moment::Revision(last) => revision <= last,
        Moment::UnixMs(last) => unix_ms <= last,
    }
}

/// If a later section is not after the moment, a clock has jumped, and nobody knows which is meant.
fn check_clock(until: Moment, first: u64, rest: &mut Reader<impl Read>) -> Result<(), BackupError> {
    let Moment::UnixMs(moment) = until else { return Ok(()) };
    let heads = std::iter::from_fn(|| rest.skim().ok().flatten());
    let Some(last) = heads.filter(|head| head.unix_ms <= moment).last() else { return Ok(()) };
    Err(BackupError::Missing(format!(
        "a clock was set back, so that time may mean revision {first} or {}; name a revision",
        last.revision
    )))
}

fn next_changes(
    changes: &mut Reader<impl Read>,
    before: &Head,
    until: Option<Moment>,
) -> Result<Option<(Head, Vec<Item>)>, BackupError> {
    let mut items = Vec::new();
    let read = changes.head().and_then(|head| {
        head.map(|head| changes.items(|item| items.push(item)).map(|()| head)).transpose()
    });
    match read {
        Ok(Some(head)) if (head.cluster, head.since) == (before.cluster, Some(before.revision)) => {
            Ok(Some((head, items)))
        }
        Ok(Some(_)) => Err(BackupError::Damaged("its changes do not continue one another")),
        Ok(None) | Err(BackupError::Truncated) => Ok(None),
        Err(BackupError::Io(error)) => Err(BackupError::Io(error)),
        Err(_) if until == Some(Moment::Revision(before.revision)) => Ok(None),
        Err(error) => Err(BackupError::After(before.revision, Box::new(error))),
    }
}

/// The contents so far.
struct Parts {
    head: Head,
    store: Store,
    history: History,
    kept: Vec<Kept>,
    tables: BTreeMap<u64, Part>,
    /// The leases of a section that was added in part; `None` if none was.
    later_leases: Option<Vec<lease::Row>>,
    causal: causal::store::Store,
    broadcast: broadcast::store::Store,
    is_sound: bool,
}

impl Parts {
    fn read(mut full: Reader<impl Read>) -> Result<Self, BackupError> {
        let head = full.head()?.ok_or(BackupError::Truncated)?;
        if head.since.is_some() {
            return Err(BackupError::Damaged("it has only changes; use their whole directory"));
        }
        let (store, history, kept, tables, later_leases, causal, broadcast) = Default::default();
        let mut parts = Self {
            head,
            store,
            history,
            kept,
            tables,
            later_leases,
            causal,
            broadcast,
            is_sound: true,
        };
        full.items(|item| parts.add(item))?;
        full.end()?;
        let kept = std::mem::take(&mut parts.kept);
        parts.history = History::restore(parts.head.history, kept, &parts.store);
        Ok(parts)
    }

    fn add_all(&mut self, head: Head, items: Vec<Item>) {
        if head.is_whole {
            (self.tables, self.causal, self.broadcast) = Default::default();
        }
        items.into_iter().for_each(|item| self.add(item));
        self.head = head;
    }

    /// Adds the changes of raft mode up to a moment. All else stays as it was, unless these changes
    /// need the modes of the section's end.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have no moment of their own")]
    fn add_until(&mut self, until: Moment, end: Head, items: Vec<Item>) -> Result<(), BackupError> {
        let (before, mut is_over) = (self.head.revision, false);
        let (mut changed, mut leases, mut rest) = (Vec::new(), Vec::new(), Vec::new());
        for item in items {
            match item {
                Item::Change(change) => {
                    is_over |= !reaches(until, change.revision, change.author.unix_ms);
                    if !is_over {
                        (self.head.revision, self.head.log_ms) = (change.revision, change.log_ms);
                        self.head.unix_ms = change.author.unix_ms;
                        changed.push(change.key.clone());
                        self.change(change);
                    }
                }
                Item::Part(Part::Lease(lease)) => leases.push(lease),
                _ => rest.push(item),
            }
        }
        if !self.are_in_raft_mode(&changed) {
            self.add_all(
                Head { is_whole: end.is_whole, causal: end.causal, ..self.head.clone() },
                rest,
            );
        }
        if !self.are_in_raft_mode(&changed) {
            let why = format!("modes were changed twice at that time; try revision {before}");
            return Err(BackupError::Missing(why));
        }
        // Not every revision changes a key.
        if let Moment::Revision(revision) = until {
            self.head.revision = self.head.revision.max(revision);
        }
        self.later_leases = (self.head.revision > before).then_some(leases);
        Ok(())
    }

    fn are_in_raft_mode(&self, keys: &[Key]) -> bool {
        let mode = |row: &Part| {
            if let Part::Rule(prefix, rule) = row {
                Some((prefix.clone(), rule.mode()))
            } else {
                None
            }
        };
        let modes: BTreeMap<_, _> = self.tables.values().filter_map(mode).collect();
        keys.iter().filter(|key| self.store.get(key).is_some()).all(|key| {
            let longest = modes.iter().rfind(|(prefix, _)| key.as_str().starts_with(*prefix));
            longest.is_none_or(|(_, mode)| *mode == Mode::Raft)
        })
    }

    fn add(&mut self, item: Item) {
        match item {
            Item::Part(Part::Key(key, item)) if self.store.get(&key).is_none() => {
                self.store.load(key, item);
            }
            Item::Part(Part::Change(kept)) => self.kept.push(kept),
            Item::Part(row) => self.is_sound &= self.tables.insert(id_of(&row), row).is_none(),
            Item::Gone(id) => self.is_sound &= self.tables.remove(&id).is_some(),
            Item::Change(change) => self.change(change),
            Item::Unset(key) => drop(self.causal.load(key, Vec::new())),
            Item::Version(key, version) => {
                self.is_sound &= version.is_plausible();
                let versions = self.causal.get(&key).iter().cloned().chain([version]).collect();
                self.causal.load(key, versions);
            }
            Item::Broadcast(write) => drop(self.broadcast.merge(write)),
        }
    }

    fn change(&mut self, Change { key, kind, revision, author, log_ms, after }: Change) {
        let before = self.store.remove(&key);
        after.iter().for_each(|item| self.store.load(key.clone(), item.clone()));
        self.history.push(key, kind, revision, (author, log_ms), (before, after));
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others may come in any order")]
    fn assemble(self) -> Option<Contents> {
        let Self { head, store, history, tables, later_leases, causal, broadcast, .. } = self;
        let (mut leases, mut rows) = (BTreeMap::<LeaseId, lease::Row>::new(), Vec::new());
        for row in tables.into_values() {
            match row {
                Part::Lease(lease) => drop(leases.insert(lease.id, lease)),
                row => rows.push(row),
            }
        }
        if let Some(later) = later_leases {
            leases.extend(later.into_iter().map(|lease| (lease.id, lease)));
            for id in store.iter().filter_map(|(_, item)| item.lease) {
                leases.entry(id).or_insert(lease::Row::bare(id, BARE_LEASE_MS, head.log_ms));
            }
        }
        rows.sort_by_key(|row| match row {
            Part::Lock(lock::Row::Valid(_, token)) => Some(*token),
            _ => None,
        });
        let mut assembly = Assembly::default();
        leases.into_values().map(Part::Lease).chain(rows).for_each(|row| assembly.add(row));
        let mut state = assembly.around(store, history).filter(|_| self.is_sound)?;
        (state.revision, state.log_ms) = (head.revision, head.log_ms);
        let Head { cluster, node, mode, unix_ms, index, causal: (clock, lamport, time), .. } = head;
        let causal = causal::snapshot::Snapshot {
            position: 1,
            clock,
            lamport,
            time,
            ready: true,
            store: causal,
            ..Default::default()
        };
        let has_room = state.revision.max(index) < NUMBER_MAX / 2;
        has_room.then_some(Contents {
            cluster,
            node,
            mode,
            unix_ms,
            index,
            state,
            causal,
            broadcast,
        })
    }
}

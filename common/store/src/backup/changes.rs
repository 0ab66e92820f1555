//! Writes an incremental section.
//!
//! ```text
//! the tables before the first step │ changes of keys and steps of tables, as they happened │ rest
//! ```
//!
//! The *marks* in the section's metadata say which table rows belong to which log entry. A reader
//! that ignores them still gets the same contents at the end of the section.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use distdb_protocol::ops::backup::Backup;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::time::{Time, millis};
use xxhash_rust::xxh3::xxh3_64;

use crate::backup::format::{
    BackedUpKeyChange, BackupSectionItem, BackupSectionMetadata, BackupSectionWriter,
    KeysFingerprint,
};
use crate::backup::{Contents, id_of};
use crate::kv::journal::{Journal, JournalEntryPosition, JournalRowDelta};
use crate::kv::state::part::Part;

/// A node's data at one moment, from which it writes a full or incremental backup. `journal` has
/// the node's recent changes up to that moment.
#[derive(Debug)]
pub struct Source {
    pub contents: Contents,
    pub journal: Journal,
    /// When `contents` was copied from the node's state, by the node's monotonic clock.
    pub now: Time,
}

impl Source {
    /// Checks that the node can write the backup that `options` requests. An incremental backup
    /// needs all changes after `options.since`, either from history or from the node's journal of
    /// recent changes.
    ///
    /// # Errors
    ///
    /// Fails as [`Contents::check`] does.
    pub fn check(&self, options: &Backup) -> Result<(), Failure> {
        let is_kept = options.cluster.is_none_or(|cluster| cluster == self.contents.cluster)
            && options.since.is_some_and(|since| self.journal.changes_after(since).is_some());
        match self.contents.check(options) {
            Err(failure) if failure.code == ErrorCode::Compacted && is_kept => Ok(()),
            outcome => outcome,
        }
    }

    /// Writes the full or incremental backup that `options` requests. Call [`Self::check`] first.
    ///
    /// `then` is the node's data as of this client's previous backup, if any. It lets an
    /// incremental backup leave out what has not changed.
    ///
    /// # Errors
    ///
    /// Fails if writing to `out` fails.
    pub fn write(&self, options: &Backup, then: Option<&Self>, out: impl Write) -> io::Result<()> {
        let Self { contents, journal, now } = self;
        let is_stale = contents.mode.has_log() && !options.is_linearizable();
        let interval_ms = then.map(|then| millis(now.since(then.now)));
        let detail = BackupSectionMetadata { is_stale, interval_ms, ..contents.detail() };
        match options.since {
            Some(since) => {
                write(contents, Some(journal), since, then.map(|then| &then.contents), detail, out)
            }
            None => contents.write_full(!options.no_history, &detail, out),
        }
    }
}

/// Writes an incremental backup with the changes after the revision `since`. `now` is the node's
/// current data, and `then` is its data at the previous backup. Writes nothing if the data has not
/// changed between the two.
pub(super) fn write(
    now: &Contents,
    journal: Option<&Journal>,
    since: u64,
    then: Option<&Contents>,
    detail: BackupSectionMetadata,
    out: impl Write,
) -> io::Result<()> {
    let looked = then.filter(|then| then.state.revision == since);
    let then = looked.filter(|then| now.broadcast.has_all_of(&then.broadcast));
    let is_new = |position: &JournalEntryPosition| {
        then.map_or(position.revision >= since, |then| position.index > then.index)
    };
    let (origin, steps) = journal.map(|journal| journal.newest(is_new)).unzip();
    let steps = steps.unwrap_or_default();
    let head = now.head(Some(since), then.is_none());
    let agents = Some(now.agents()).filter(|agents| {
        then.is_none_or(|then| then.agents() != *agents || then.voters != now.voters)
    });
    let is_idle = head.revision == since && steps.is_empty() && agents.is_none();
    let is_same = |then: &Contents| {
        then.hash() == head.hash && then.state.rules.is_strict == now.state.rules.is_strict
    };
    if is_idle && then.is_some_and(is_same) {
        return Ok(());
    }
    let first = first_rows(now, &steps, then);
    let origin = origin.map(|origin| JournalEntryPosition { items: first.len() as u64, ..origin });
    let detail = BackupSectionMetadata {
        start: looked.map(|then| then.detail().end).or_else(|| fingerprint_at(now, since)),
        interval_ms: detail.interval_ms.filter(|_| looked.is_some()),
        marks: origin.into_iter().chain(steps.iter().map(|step| step.mark)).collect(),
        ..detail
    };
    let mut writer = BackupSectionWriter::begin(&head, &detail, agents.as_deref(), now, out)?;
    writer.add(first.into_iter())?;
    let mut changes = changes_after(now, journal, since).peekable();
    for JournalRowDelta { mark, removed, added } in steps {
        let earlier =
            std::iter::from_fn(|| changes.next_if(|change| change.revision <= mark.revision));
        writer.add(earlier.map(BackupSectionItem::Change))?;
        writer.add(removed.iter().map(|row| BackupSectionItem::Gone(xxh3_64(row))))?;
        writer.add(added.iter().map(|row| BackupSectionItem::Part(decode(row))))?;
    }
    writer.add(changes.map(BackupSectionItem::Change))?;
    now.write_other_modes(then, &mut writer)?;
    writer.end()
}

fn changes_after<'a>(
    now: &'a Contents,
    journal: Option<&'a Journal>,
    since: u64,
) -> Box<dyn Iterator<Item = BackedUpKeyChange> + 'a> {
    match journal.and_then(|journal| journal.changes_after(since)) {
        Some(changes) => Box::new(changes.map(BackedUpKeyChange::of)),
        None => Box::new(now.state.history.since(since + 1).map(BackedUpKeyChange::of)),
    }
}

/// Returns the leases, locks and other non-key rows as they were before the changes in `steps`. An
/// incremental backup stores these first, as the starting point for its changes.
///
/// If `then`, the data at the previous backup, is given, only the differences from it are returned.
fn first_rows(
    now: &Contents,
    steps: &[&JournalRowDelta],
    then: Option<&Contents>,
) -> Vec<BackupSectionItem> {
    // Find the rows as they were before the changes in `steps`, by undoing these newest first. The
    // map has each affected row's id and its earlier bytes, or `None` if it did not exist.
    let mut changed: BTreeMap<u64, Option<&[u8]>> = BTreeMap::new();
    for step in steps.iter().rev() {
        changed.extend(step.added.iter().map(|row| (xxh3_64(row), None)));
        changed.extend(step.removed.iter().map(|row| (xxh3_64(row), Some(&**row))));
    }
    let rows = now.state.tables().map(|row| (id_of(&row), row));
    let rows = rows.filter(|(id, _)| !changed.contains_key(id));
    let rows = rows.chain(changed.iter().filter_map(|(id, row)| Some((*id, decode((*row)?)))));
    let old = then.into_iter().flat_map(|then| then.state.tables());
    let mut old: BTreeSet<u64> = old.map(|row| id_of(&row)).collect();
    let added = rows.filter(|(id, _)| !old.remove(id)).map(|(_, row)| BackupSectionItem::Part(row));
    let mut items: Vec<_> = added.collect();
    items.extend(old.into_iter().map(BackupSectionItem::Gone));
    items
}

/// Computes the hash and the last-change time that the raft-mode keys had at the past `revision`,
/// by undoing the later changes. Returns `None` if that revision is compacted.
fn fingerprint_at(now: &Contents, revision: u64) -> Option<KeysFingerprint> {
    let history = Some(&now.state.history).filter(|history| revision >= history.floor())?;
    let mut store = now.state.store.clone();
    let mut undone = BTreeSet::new();
    for event in history.since(revision + 1).filter(|event| undone.insert(&event.key)) {
        store.remove(&event.key);
        if let Some(item) = &event.before {
            store.load(event.key.clone(), item.clone());
        }
    }
    Some(KeysFingerprint { keys: store.hash(), changed_ms: history.time_at(revision) })
}

fn decode(row: &[u8]) -> Part {
    postcard::from_bytes(row).expect("the journal has encoded it")
}

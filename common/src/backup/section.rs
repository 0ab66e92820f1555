//! Reads an incremental section as a sequence of steps. A restore can stop after any step.

use std::io::Read;

use crate::backup::format::{BackupError, BackupSectionItem, Reader, Summary};
use crate::kv::journal::JournalEntryPosition;

/// The longest time between two copies of the keys in causal and broadcast mode that still counts
/// as continuous coverage. A follower copies them twice a second.
const COPY_INTERVAL_MS_MAX: u64 = 2_000;

/// How much of the state a backup can restore for a span of time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cover {
    /// Every moment can be restored. Keys in causal and broadcast mode are as of their last copy,
    /// which is at most two seconds older.
    Exact,
    /// Like `Exact`, but keys in causal and broadcast mode are as of an earlier time.
    Raft,
    /// Only keys in raft mode are exact; leases, locks and everything else are as of an earlier
    /// time.
    RaftKeys,
    /// Like `Exact`, but the node may have lagged, so the times after its last change are
    /// uncertain.
    Stale,
    /// Only this single moment can be restored.
    Point,
    /// Nothing can be restored: no backup was running, or it was deleted because of its age.
    Gap,
    /// Nothing can be restored, because a file is damaged.
    Damaged,
    /// A clock was set back, so these times occurred twice. A restore by revision still works.
    Ambiguous,
}

impl Cover {
    /// Whether the backup may lack changes of keys in this span.
    pub(super) fn is_missing(self) -> bool {
        matches!(self, Self::Gap | Self::Damaged)
    }
}

/// An incremental section, decoded into the steps after which a restore can stop.
#[derive(Debug)]
pub(super) struct IncrementalBackupSection {
    pub(super) summary: Summary,
    pub(super) cover: Cover,
    /// The items that give the tables their state at the section's start. `None` if the section
    /// does not record when its tables changed; all their rows are then in `rest`.
    pub(super) first: Option<Vec<BackupSectionItem>>,
    pub(super) steps: Vec<RestoreStep>,
    pub(super) rest: Vec<BackupSectionItem>,
}

/// One step of an incremental section: a change of a key, or the table rows that one log entry
/// changed.
#[derive(Debug)]
pub(super) struct RestoreStep {
    pub(super) revision: u64,
    pub(super) unix_ms: u64,
    pub(super) log_ms: u64,
    pub(super) items: Vec<BackupSectionItem>,
}

impl IncrementalBackupSection {
    /// Reads the section that follows `before`. Returns `None` at the end of the file, and at a
    /// partly written last section.
    pub(super) fn read(
        changes: &mut Reader<impl Read>,
        before: &Summary,
    ) -> Result<Option<Self>, BackupError> {
        let mut items = Vec::new();
        let Some(summary) = changes.appended(|item| items.push(item))? else { return Ok(None) };
        if summary.continues(before) == Some(false) {
            return Err(BackupError::Damaged("its incremental changes are not consecutive"));
        }
        let marks = summary.detail.as_ref().map_or(&[][..], |detail| &detail.marks);
        let is_past = |mark: &JournalEntryPosition| {
            mark.index <= before.head.index && mark.revision <= before.head.revision
        };
        let is_marked = marks.first().is_some_and(is_past);
        let mut marks = marks.iter().filter(|mark| is_marked && mark.items > 0).copied();
        let mut first = Vec::new();
        let mut steps = Vec::new();
        let mut rest = Vec::new();
        let mut items = items.into_iter();
        while let Some(item) = items.next() {
            if let BackupSectionItem::Change(change) = &item {
                let revision = change.revision;
                let unix_ms = change.author.unix_ms;
                steps.push(RestoreStep {
                    revision,
                    unix_ms,
                    log_ms: change.log_ms,
                    items: vec![item],
                });
            } else if let Some(mark) = marks.next() {
                let more = items.by_ref().take(usize::try_from(mark.items - 1).unwrap_or(0));
                let items: Vec<_> = std::iter::once(item).chain(more).collect();
                let JournalEntryPosition { revision, unix_ms, log_ms, .. } = mark;
                if is_past(&mark) {
                    first.extend(items);
                } else {
                    steps.push(RestoreStep { revision, unix_ms, log_ms, items });
                }
            } else {
                rest.push(item);
            }
        }
        let cover = cover(before, &summary, is_marked);
        Ok(Some(Self { summary, cover, first: is_marked.then_some(first), steps, rest }))
    }
}

fn cover(before: &Summary, after: &Summary, is_marked: bool) -> Cover {
    let is_idle =
        (before.head.revision, before.head.hash) == (after.head.revision, after.head.hash);
    let details = before.detail.as_ref().zip(after.detail.as_ref());
    // Equal table hashes are not enough: a lock may have been taken and released in between. That
    // always takes a new revision, so compare the revisions too.
    let has_same_tables = before.head.revision == after.head.revision
        && details.map_or(is_idle, |(before, after)| before.tables == after.tables);
    let has_same_others = details.map_or(is_idle, |(before, after)| before.others == after.others);
    let interval_ms = match &after.detail {
        Some(detail) => detail.interval_ms.unwrap_or(u64::MAX),
        None => after.head.unix_ms.abs_diff(before.head.unix_ms),
    };
    if !is_marked && !has_same_tables {
        Cover::RaftKeys
    } else if !has_same_others && interval_ms > COPY_INTERVAL_MS_MAX {
        Cover::Raft
    } else if after.is_stale() {
        Cover::Stale
    } else {
        Cover::Exact
    }
}

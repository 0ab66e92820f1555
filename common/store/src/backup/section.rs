//! Reads an incremental section as a sequence of steps. A restore can stop after any step.

use std::io::Read;

use crate::backup::format::{BackupError, BackupSectionItem, Reader, Summary};
use crate::kv::journal::JournalEntryPosition;

/// The longest time between two backups of the causal and broadcast keys that still counts as
/// continuous coverage. These keys are not backed up change by change, but copied twice a second.
const COPY_INTERVAL_MS_MAX: u64 = 2_000;

/// Whether a restore to a moment within some period works, and how exact it is. `backup show`
/// reports this for each period of a continuous backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cover {
    /// The cluster can be restored to any moment of the period.
    ///
    /// Keys in causal and broadcast mode are only backed up at intervals. They may be up to two
    /// seconds older than the requested moment.
    Exact,
    /// A restore gets everything in raft mode as of the requested moment. Keys in causal and
    /// broadcast mode may be more than two seconds older.
    Raft,
    /// A restore gets only the keys in raft mode as of the requested moment. Leases, locks and all
    /// other data come from the last backup before that moment.
    RaftKeys,
    /// The backup was taken with stale reads, from a node that may have lagged. A restore works,
    /// but lacks any writes that this node had not yet received.
    Stale,
    /// The backup holds one isolated state. The times just before and after it can't be restored.
    Point,
    /// No backup covers the period. Either none was running then, or its files have expired and
    /// were deleted.
    Gap,
    /// Nothing can be restored, because a file is damaged.
    Damaged,
    /// A clock was set back, so these times occurred twice. A restore by revision still works.
    Ambiguous,
}

impl Cover {
    /// Whether the backup has a hole in this period of time, so that changes of keys may be
    /// missing.
    pub(super) fn is_missing(self) -> bool {
        matches!(self, Self::Gap | Self::Damaged)
    }
}

/// An incremental backup, decoded into a sequence of small changes (`steps`). A point-in-time
/// restore can stop after any of them.
#[derive(Debug)]
pub(super) struct IncrementalBackupSection {
    pub(super) summary: Summary,
    pub(super) cover: Cover,
    /// The items to apply before `steps`. They set the non-key rows (leases, locks and so on) to
    /// their state at the start of this incremental backup. `None` if the backup does not record
    /// when those rows changed. All rows are then in `rest`, which is applied last.
    pub(super) first: Option<Vec<BackupSectionItem>>,
    pub(super) steps: Vec<RestoreStep>,
    pub(super) rest: Vec<BackupSectionItem>,
}

/// The smallest part of an incremental backup that a restore applies: one change of a key, or the
/// leases, locks and other table rows that one Raft log entry changed.
#[derive(Debug)]
pub(super) struct RestoreStep {
    pub(super) revision: u64,
    pub(super) unix_ms: u64,
    pub(super) log_ms: u64,
    pub(super) items: Vec<BackupSectionItem>,
}

impl IncrementalBackupSection {
    /// Reads the next incremental backup from `changes`, which must continue the backup `before`.
    /// Returns `None` at the end of the file, or if the file ends in a partly written backup.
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
    // Find out whether leases, locks and other non-key data stayed the same between the two
    // backups. Comparing their hash, `tables`, is not enough: a lock may have been taken and
    // released. That always raises the revision, so compare the revisions too.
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

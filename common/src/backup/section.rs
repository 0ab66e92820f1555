//! Reads an incremental section as a sequence of steps. A restore can stop after any step.

use std::io::Read;

use crate::backup::format::{BackupError, BackupSectionItem, Reader, Summary};
use crate::kv::journal::JournalEntryPosition;

/// The longest time between two copies of the keys in causal and broadcast mode that still counts as
/// continuous. A follower copies them twice a second.
const COPY_INTERVAL_MS_MAX: u64 = 2_000;

/// What can be restored of a span of time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cover {
    /// Every moment. Keys in causal and broadcast mode are as of the last copy, at most two seconds
    /// before it.
    Exact,
    /// Like `Exact`, but keys in causal and broadcast mode are as of an earlier time.
    Raft,
    /// Only keys in raft mode are exact; leases, locks and all else are as of an earlier time.
    RaftKeys,
    /// As `Exact`, but the node may have been behind: times after its last change are not certain.
    Stale,
    /// A single moment.
    Point,
    /// Nothing: no backup ran, or it was deleted because of its age.
    Gap,
    /// Nothing: a file is damaged.
    Damaged,
    /// A clock was set back, so these times came twice. Revisions can be restored.
    Ambiguous,
}

impl Cover {
    /// Whether changes of keys may be missing.
    pub(super) fn is_missing(self) -> bool {
        matches!(self, Self::Gap | Self::Damaged)
    }
}

/// A section of changes.
#[derive(Debug)]
pub(super) struct IncrementalBackupSection {
    pub(super) summary: Summary,
    pub(super) cover: Cover,
    /// The rows of tables as they were at the start. `None` if the section does not say when its
    /// tables changed; their rows are then in `rest`.
    pub(super) first: Option<Vec<BackupSectionItem>>,
    pub(super) steps: Vec<RestoreStep>,
    pub(super) rest: Vec<BackupSectionItem>,
}

/// The change of a key, or the rows that an entry has changed.
#[derive(Debug)]
pub(super) struct RestoreStep {
    pub(super) revision: u64,
    pub(super) unix_ms: u64,
    pub(super) log_ms: u64,
    pub(super) items: Vec<BackupSectionItem>,
}

impl IncrementalBackupSection {
    /// Reads the section after `before`. `None` at the end of the file, and at a torn tail.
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
        let is_past = |it: &JournalEntryPosition| {
            it.index <= before.head.index && it.revision <= before.head.revision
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
    // A lock can't be taken and released without a new revision.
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

//! Determines which points in time the directory of a continuous backup can restore.
//!
//! A directory is read as one sequence of *stops*: the states to which it can be restored.
//! `backup show` merges them into [`Span`]s, and a restore searches them, so the two always agree.
//!
//! Times are those of the leader's clock, as in history. The time of a log entry is exact. The time
//! at the end of a section is the node's estimate, and counts only if it lies between the times of
//! the surrounding entries.

use std::io::{self, Read};

pub use crate::backup::section::Cover;

use crate::backup::directory::{BackupChainProgress, Chain};
use crate::backup::format::{BackupError, BackupSectionMetadata, Head, Reader, Summary};
use crate::backup::section::IncrementalBackupSection;
use crate::backup::time_spans::RestorableSpans;
use crate::causal::hybrid::SKEW_MS_MAX;

/// A backup file that is wholly or partly unusable, and the reason.
#[derive(Debug, thiserror::Error)]
#[error("{file}: {error}")]
pub struct Damage {
    pub file: String,
    pub error: BackupError,
}

/// The result of reading and checking one backup chain: a full backup and the incremental backups
/// after it.
#[derive(Debug)]
#[non_exhaustive]
pub struct Scan {
    pub chain: Chain,
    /// The headers of the first and the last intact backup in this chain. The first is the full
    /// backup; without intact incremental backups, so is the last. `None` if the full backup is
    /// damaged.
    pub ends: Option<(Summary, Summary)>,
    /// The length of the intact part of the chain's file of changes.
    pub bytes: u64,
    pub damage: Option<Damage>,
    /// Whether the `.changes` file ends in a half-written incremental backup, as after a crash.
    pub(super) is_torn: bool,
    pub(super) note: BackupChainProgress,
}

/// A revision and its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Point {
    pub revision: u64,
    pub unix_ms: u64,
}

/// A period in the timeline of a continuous backup, from `from` to just before `to`. `cover` says
/// whether a restore to a moment in the period works, and how exact it is.
///
/// If a clock was set back, two periods can contain the same time. The less favourable [`Cover`]
/// then applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub cover: Cover,
    pub from: Point,
    pub to: Point,
}

/// A state to which a backup can be restored, also called a *stop*.
#[derive(Debug, Clone, Copy)]
pub(super) struct RestorePoint {
    pub(super) point: Point,
    /// The backup chain that contains this restore point, as an index into the scanned chains.
    pub(super) chain: usize,
    /// The position of this restore point in its backup chain, where the full backup is 0. It rises
    /// by one for each step (change) of an incremental backup, and by one for that backup's end.
    pub(super) count: usize,
    /// Whether the restore point's time is exact, like that of a Raft log entry. If false, it is
    /// the node's estimate.
    pub(super) is_entry: bool,
    /// Whether this restore point was backed up from a node that may have lagged, so that later log
    /// entries may be missing.
    pub(super) is_stale: bool,
    /// What the backup can restore of the time between the previous restore point and this one.
    pub(super) cover: Cover,
}

/// Reads all files of `chains`, and verifies their checksums. Returns what was found of each chain,
/// and the spans of time that the directory covers.
pub fn survey<R: Read>(
    chains: &[Chain],
    open: impl Fn(&str) -> io::Result<R>,
) -> (Vec<Scan>, Vec<Span>) {
    let mut spans = RestorableSpans::default();
    let scans = RestorePointWalk::new(|stop| spans.add(stop)).all(chains, true, &open);
    (scans, spans.into_all())
}

/// Reads the backups in a directory, oldest first. Calls `each` for every state to which they can
/// be restored.
pub(super) struct RestorePointWalk<F> {
    each: F,
    /// The index of the backup chain that is being read. `count` is the number of restore points
    /// passed since its full backup.
    chain: usize,
    count: usize,
    entry_ms: u64,
    is_stale: bool,
}

impl<F: FnMut(RestorePoint)> RestorePointWalk<F> {
    pub(super) fn new(each: F) -> Self {
        Self { each, chain: 0, count: 0, entry_ms: 0, is_stale: false }
    }

    /// Calls `each` for every restore point of the backup `chains`, and returns the result of
    /// reading each chain. If `is_thorough` is false, only the header of each full backup is read.
    pub(super) fn all<R: Read>(
        mut self,
        chains: &[Chain],
        is_thorough: bool,
        open: &impl Fn(&str) -> io::Result<R>,
    ) -> Vec<Scan> {
        let mut scans: Vec<Scan> = Vec::new();
        for &chain in chains {
            let mut scan = Scan::new(chain);
            let first = match read_full(open(&chain.full()), is_thorough) {
                // The full backup and its file of changes are both gone. That is not damage: a
                // running `backup --follow` has just deleted them.
                Err(BackupError::Io(error))
                    if is_absent(&error) && open(&chain.changes()).is_err() =>
                {
                    continue;
                }
                Err(BackupError::Io(error)) if is_absent(&error) => Err(ABSENT),
                first => first,
            };
            let cover =
                scans.last_mut().map_or(Cover::Gap, |previous| previous.close(first.as_ref().ok()));
            match first {
                Ok(first) => {
                    self.chain = scans.len();
                    self.start(&first, cover);
                    self.rest(&mut scan, first, open);
                }
                Err(error) => scan.damage = Some(Damage { file: chain.full(), error }),
            }
            scans.push(scan);
        }
        scans
    }

    /// Reports the state in the full backup `full` to the callback `self.each`.
    ///
    /// `cover` describes the period between the previous backup and this one. It is `Exact` if this
    /// backup continues seamlessly, and otherwise `Gap` or `Damaged`.
    pub(super) fn start(&mut self, full: &Summary, cover: Cover) {
        let changed_ms = full.detail.as_ref().and_then(|detail| detail.end.changed_ms);
        let Head { revision, unix_ms, .. } = full.head;
        self.count = 0;
        self.is_stale = full.is_stale();
        if cover != Cover::Exact {
            // Report the gap between the previous backup and this one.
            //
            // `is_entry` marks this backup's time as exact, like that of a Raft log entry. That is
            // wrong for a lagging node, whose data may be older than the backup's date.
            let unix_ms = unix_ms.max(changed_ms.unwrap_or(0));
            let is_entry = !self.is_stale;
            self.entry_ms = if is_entry { self.entry_ms } else { 0 };
            self.stop(revision, unix_ms, is_entry, cover);
        }
        self.end(full, if self.is_stale { Cover::Stale } else { Cover::Exact });
    }

    /// Reports the state at the end of a full or incremental backup to the callback `self.each`.
    fn end(&mut self, Summary { head, detail, .. }: &Summary, cover: Cover) {
        // A backup's date is an estimate, and is normally raised to the time of the last log entry.
        // But a date far before that entry shows that the leader's clock was set back, so keep it.
        // This needs a date from the leader's clock (`is_leaders`), which distdb 0.2.0 did not use.
        let is_leaders =
            |detail: &BackupSectionMetadata| head.since.is_none() || !detail.marks.is_empty();
        let went_back = detail.as_ref().is_some_and(is_leaders)
            && head.unix_ms < self.entry_ms.saturating_sub(SKEW_MS_MAX);
        self.stop(head.revision, head.unix_ms, went_back, cover);
    }

    fn rest<R: Read>(
        &mut self,
        scan: &mut Scan,
        first: Summary,
        open: &impl Fn(&str) -> io::Result<R>,
    ) {
        let chain = scan.chain;
        let mut last = first.clone();
        let changes = open(&chain.changes()).map(|changes| self.changes(changes, &mut last, scan));
        // Read the progress file after the `.changes` file, because `backup --follow` may be
        // deleting both right now. If we read it first, it could promise changes that are then
        // gone, which looks like damage. The progress file is deleted first, so once the changes
        // are gone, it is too.
        scan.note = BackupChainProgress::of(chain, open);
        let outcome = match changes {
            Ok(outcome) => outcome,
            Err(error) if !is_absent(&error) => Err(error.into()),
            Err(_) if scan.is_short() => Err(ABSENT),
            Err(_) => Ok(()),
        };
        scan.damage = outcome.err().map(|error| Damage { file: chain.changes(), error });
        let BackupChainProgress { bytes, until_ms, .. } = scan.note;
        if bytes == scan.bytes && until_ms > last.head.unix_ms {
            self.stop(last.head.revision, until_ms, false, Cover::Exact);
        }
        scan.ends = Some((first, last));
    }

    /// Reads the incremental backups in `changes`, which follow the backup `last`, and calls `each`
    /// for their restore points. Updates `last` to the last intact backup.
    pub(super) fn changes(
        &mut self,
        changes: impl Read,
        last: &mut Summary,
        scan: &mut Scan,
    ) -> Result<(), BackupError> {
        let mut changes = Reader::new(changes);
        while let Some(IncrementalBackupSection { summary, cover, steps, .. }) =
            IncrementalBackupSection::read(&mut changes, last)?
        {
            self.is_stale = summary.is_stale();
            for step in steps {
                self.count += 1;
                self.stop(step.revision, step.unix_ms, true, cover);
            }
            self.count += 1;
            self.end(&summary, cover);
            *last = summary;
            scan.bytes = changes.offset();
        }
        scan.is_torn = changes.has_data_after(scan.bytes);
        Ok(())
    }

    fn stop(&mut self, revision: u64, unix_ms: u64, is_entry: bool, cover: Cover) {
        if is_entry {
            self.entry_ms = unix_ms;
        }
        let point = Point { revision, unix_ms: unix_ms.max(self.entry_ms) };
        let Self { chain, count, is_stale, .. } = *self;
        (self.each)(RestorePoint { point, chain, count, is_entry, is_stale, cover });
    }
}

pub(super) const ABSENT: BackupError = BackupError::Damaged("the file is missing");

pub(super) fn is_absent(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

fn read_full(file: io::Result<impl Read>, is_thorough: bool) -> Result<Summary, BackupError> {
    let mut reader = Reader::new(file?);
    if is_thorough { reader.only() } else { reader.summary()?.ok_or(BackupError::Truncated) }
}

impl Scan {
    pub(super) fn new(chain: Chain) -> Self {
        Self {
            chain,
            ends: None,
            bytes: 0,
            damage: None,
            is_torn: false,
            note: BackupChainProgress::default(),
        }
    }

    /// Whether the file of incremental changes is shorter than `backup --follow` recorded in its
    /// progress file. For the newest backup this does not count as damage: the directory may have
    /// been copied while the file was growing.
    pub fn is_short(&self) -> bool {
        self.bytes < self.note.bytes
    }

    /// Whether restoring this backup chain to its end gives the same data as the full backup
    /// `next`.
    pub(super) fn leads_to(&self, next: &Summary) -> bool {
        let state =
            |summary: &Summary| (summary.head.cluster, summary.head.revision, summary.head.hash);
        self.ends.as_ref().is_some_and(|(_, last)| state(last) == state(next))
    }

    /// Finishes checking this backup chain, given the full backup `next` that starts the following
    /// one. Returns what can be restored of the time between the two.
    ///
    /// Nothing writes to this chain any more, so an incomplete file of changes counts as damage.
    /// One case is harmless: a partly written tail, if the intact part already ends with the same
    /// data as `next`.
    fn close(&mut self, next: Option<&Summary>) -> Cover {
        let is_linked = next.is_some_and(|next| self.leads_to(next));
        if self.damage.is_none() && (self.is_short() || self.is_torn && !is_linked) {
            let error = BackupError::Truncated;
            self.damage = Some(Damage { file: self.chain.changes(), error });
        }
        match (is_linked, &self.damage) {
            (true, _) => Cover::Exact,
            (false, Some(_)) => Cover::Damaged,
            (false, None) => Cover::Gap,
        }
    }
}

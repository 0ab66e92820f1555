//! The data directory as the event loop sees it. Changes are queued for the log writer, which
//! applies them in order, so a crash leaves what it would leave without a queue. Queries are
//! answered from the writer's last listing.
//!
//! Passing changes to another thread costs a single client a tenth of its puts, but a slow disk
//! never blocks the event loop. A sync is not delayed to collect more records, because that lowers
//! the rate of writes.
//!
//! If writes outrun the allocation of the next segment, the loop waits briefly for its space; see
//! [`crate::disk::segments::preallocation`].

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use common::step::Group;
use common::storage::snapshot::Kind;
use common::storage::{Disk, Needed};

use crate::disk::DataDir;
use crate::disk::integrity::truncation::FileLength;
use crate::disk::log_writer::{self, DiskSyncOutcome, LogWriterJob, QueuedDiskOperation};
use crate::disk::segments::preallocation::{
    self, PreallocatedSegment, SegmentGrowOutcome, SegmentPreallocation,
};

/// The event loop's handle to the data directory. It queues file writes for the log writer thread,
/// so that the event loop need not wait for the disk.
pub(crate) struct BackgroundWriteDisk {
    path: PathBuf,
    sync: bool,
    jobs: Sender<LogWriterJob>,
    /// The changes that were not submitted to the log writer yet.
    changes: Vec<QueuedDiskOperation>,
    /// The next WAL segment file, while a background thread preallocates it by writing zeros.
    /// `None` if no preallocation is running.
    filling: Option<SegmentPreallocation>,
    /// The next WAL segment file, once its disk space is allocated. If the allocation is slow,
    /// `reserve` stops waiting and assumes success. The first write to the file resets this to
    /// `None`.
    spare: Option<PreallocatedSegment>,
    /// Whether an fsync is already queued that makes the current size of the preallocated WAL
    /// segment (`spare`) durable. This avoids queueing a second one.
    is_growth_sync_queued: bool,
    /// Whether the last attempt to reserve disk space for a log segment has failed.
    has_reservation_failed: bool,
    listing: DataDirListing,
    listed_at: Instant,
    /// Receives the listing of the data directory from the log writer thread; `None` if no listing
    /// is pending.
    pending_listing: Option<Receiver<DataDirListing>>,
}

/// The files and the free space of the data directory, as the log writer thread has read them.
#[derive(Debug)]
struct DataDirListing {
    /// The name of each file, and the disk space that it uses.
    files: Vec<(String, u64)>,
    free_bytes: u64,
    /// The name of a file that the node needs, if that file was deleted, truncated or replaced.
    missing: Option<String>,
}

impl DataDirListing {
    fn of(disk: &mut DataDir, needed: &Needed, needs_key: bool) -> io::Result<Self> {
        if let Some(file) = disk.lost_file(needs_key) {
            let missing = Some(file.to_owned());
            return Ok(Self { files: Vec::new(), free_bytes: 0, missing });
        }
        let names = disk.files()?;
        let missing = needed.missing_among(&disk.lengths.intact(&disk.path, &names));
        let missing =
            missing.or_else(|| disk.read_back.find_reverted_file(&disk.path, Instant::now()));
        let sized = names.into_iter().map(|file| disk.length(&file).map(|bytes| (file, bytes)));
        Ok(Self {
            files: sized.collect::<io::Result<_>>()?,
            free_bytes: disk.free_bytes()?,
            missing,
        })
    }
}

impl BackgroundWriteDisk {
    /// Starts the log writer. The returned channel reports each durable group of records, and
    /// failures.
    pub(crate) fn start(
        mut disk: DataDir,
    ) -> io::Result<(Self, tokio::sync::mpsc::Receiver<DiskSyncOutcome>)> {
        let listing = DataDirListing::of(&mut disk, &Needed::default(), false)?;
        let path = disk.path.clone();
        let sync = disk.sync;
        let (jobs, synced) = log_writer::start(disk)?;
        let listed_at = Instant::now();
        let disk = Self {
            path,
            sync,
            jobs,
            changes: Vec::new(),
            filling: None,
            spare: None,
            is_growth_sync_queued: false,
            has_reservation_failed: false,
            listing,
            listed_at,
            pending_listing: None,
        };
        Ok((disk, synced))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Queues a change, which the next [`Self::submit`] passes to the log writer.
    pub(crate) fn queue(
        &mut self,
        change: impl FnOnce(&mut DataDir) -> io::Result<()> + Send + 'static,
    ) {
        self.changes.push(Box::new(change));
    }

    /// Passes the queued file operations to the log writer thread. `group` identifies the batch of
    /// WAL records among them, if there is one. The thread reports when that batch is durable.
    ///
    /// `delay` simulates a slow disk for fault injection. It is ignored without a `group`.
    pub(crate) fn submit(&mut self, group: Option<Group>, delay: Duration) {
        if group.is_some() || !self.changes.is_empty() {
            self.is_growth_sync_queued = false;
            let delay = group.map_or(Duration::ZERO, |_| delay);
            // Ignore a send error. It means that the log writer thread has exited, and that thread
            // reports its own failure.
            let _ = self.jobs.send(LogWriterJob {
                changes: std::mem::take(&mut self.changes),
                group,
                delay,
            });
        }
    }

    /// Blocks until the log writer has made all queued changes, or has failed.
    pub(crate) fn wait(&mut self) {
        let (done, ended) = mpsc::channel::<()>();
        self.queue(move |_| {
            drop(done);
            Ok(())
        });
        self.submit(None, Duration::ZERO);
        let _ = ended.recv();
    }

    /// Picks up the new listing of the data directory, if the log writer thread has sent one. If
    /// the listing shows that a needed file was deleted, truncated or replaced, returns that file's
    /// name. Otherwise caches the listing, and returns `None`.
    pub(crate) fn take_listing(&mut self) -> Option<String> {
        let listing = match self.pending_listing.as_ref()?.try_recv() {
            Err(mpsc::TryRecvError::Empty) => return None,
            listing => listing,
        };
        self.pending_listing = None;
        // Ignore a failure to list the directory. If the disk is broken, the next write will fail
        // too, and report the error.
        let mut listing = listing.ok()?;
        let missing = listing.missing.take();
        if missing.is_none() {
            self.listing = listing;
        }
        missing
    }

    /// Whether it is time to list the data directory again: the last listing was requested at least
    /// `age` ago, and is no longer pending.
    pub(crate) fn is_listing_older(&self, age: Duration) -> bool {
        self.pending_listing.is_none() && self.listed_at.elapsed() >= age
    }

    /// Asks the log writer thread to list the data directory, after the file operations queued so
    /// far. The thread also checks that the `needed` files are intact, and the node's key file if
    /// `needs_key` is set.
    pub(crate) fn list(&mut self, needed: Needed, needs_key: bool) {
        let (result_sender, pending_listing) = mpsc::channel();
        self.pending_listing = Some(pending_listing);
        self.listed_at = Instant::now();
        self.queue(move |disk| {
            let _ = DataDirListing::of(disk, &needed, needs_key)
                .map(|listing| result_sender.send(listing));
            Ok(())
        });
    }

    /// Tells the log writer thread how long a new snapshot file is, so that the thread can later
    /// detect if the file was truncated.
    pub(crate) fn on_snapshot(&mut self, file: String, length: FileLength) {
        self.queue(move |disk| {
            disk.lengths.insert(file, length);
            Ok(())
        });
    }

    fn queue_write(
        &mut self,
        file: &str,
        offset: u64,
        length: usize,
        bytes: impl FnOnce() -> Vec<u8> + Send + 'static,
    ) {
        // If this is the first write to the preallocated segment (`spare`), take it out of `self`.
        // That closes its file handle, which would otherwise keep the disk space in use after the
        // segment is deleted.
        //
        // The segment may still be shorter than the log has requested. Then queue its extension
        // ahead of the write.
        let spare = self.spare.take_if(|spare| spare.name == file);
        self.changes.extend(spare.and_then(PreallocatedSegment::into_last_growth));
        if let Some(filling) = &mut self.filling {
            filling.pace.on_logged(length);
        }
        let file = file.to_owned();
        self.queue(move |disk| disk.write_after_recovery(&file, offset, &bytes()));
    }

    /// Makes `file` the next segment of the log, and reserves at least `bytes` for it.
    fn reserve(&mut self, file: &str, bytes: u64) -> io::Result<()> {
        // Choose how long to wait for the disk space to be allocated. Normally wait only briefly,
        // and then assume success. But if the last allocation failed, the disk may still be full,
        // so wait until the result is known.
        let timeout =
            if self.has_reservation_failed { Duration::MAX } else { preallocation::WAIT_MAX };
        if let Some(filling) = self.filling.take_if(|filling| filling.name == file) {
            self.add_spare(filling.take(timeout)?);
        }
        let Some(spare) = self.spare.as_mut().filter(|spare| spare.name == file) else {
            // No segment was preallocated, and one is needed now. Reserve its space without filling
            // it with zeros, which would take too long.
            let filling =
                SegmentPreallocation::begin(self.path.clone(), file, bytes, 0, self.sync)?;
            self.add_spare(filling.take(timeout)?);
            return Ok(());
        };
        // A failed `grow` may lengthen the file for a moment, and then cuts it back. If the log
        // writer thread saw the greater length, it would later report the file as truncated. So on
        // failure, reset the length that the thread expects.
        match spare.grow(bytes, timeout).inspect_err(|_| self.record_spare())? {
            SegmentGrowOutcome::Unchanged => return Ok(()),
            SegmentGrowOutcome::Done => {}
            SegmentGrowOutcome::Running(end) => {
                self.changes.push(end);
                self.is_growth_sync_queued = false;
            }
        }
        self.record_spare();
        // Sync the segment file, unless a sync is already queued. Its new size must be durable
        // before log data is written into the added space.
        if std::mem::replace(&mut self.is_growth_sync_queued, true) {
            Ok(())
        } else {
            self.sync(file)
        }
    }

    fn add_spare(&mut self, (spare, naming): (PreallocatedSegment, QueuedDiskOperation)) {
        self.changes.push(naming);
        self.spare = Some(spare);
        self.is_growth_sync_queued = false;
        self.record_spare();
    }

    /// Tells the log writer thread how long the preallocated next log segment is, so that the
    /// thread can later detect if the file was truncated.
    fn record_spare(&mut self) {
        let Some(spare) = &self.spare else { return };
        let file = spare.name.clone();
        let bytes = spare.bytes;
        self.queue(move |disk| {
            disk.lengths.set(&disk.path, &file, bytes);
            Ok(())
        });
    }
}

impl Disk for BackgroundWriteDisk {
    fn files(&self) -> io::Result<Vec<String>> {
        Ok(self.listing.files.iter().map(|(file, _)| file.clone()).collect())
    }

    fn reader(&self, file: &str) -> io::Result<Box<dyn Read + '_>> {
        Ok(Box::new(File::open(self.path.join(file))?))
    }

    fn replace(&mut self, file: &str, bytes: &[u8]) -> io::Result<()> {
        let file = file.to_owned();
        let bytes = bytes.to_vec();
        self.queue(move |disk| disk.replace(&file, &bytes));
        Ok(())
    }

    fn create(&mut self, file: &str, bytes: u64) -> io::Result<()> {
        let outcome = self.reserve(file, bytes);
        self.has_reservation_failed = outcome.is_err();
        outcome
    }

    fn prepare(&mut self, file: &str, bytes: u64) -> io::Result<bool> {
        let is_begun = self.spare.as_ref().is_some_and(|spare| spare.name == file);
        match &self.filling {
            Some(filling) if filling.name == file && !filling.is_finished() => return Ok(false),
            Some(filling) if filling.name == file => {}
            _ if is_begun => {}
            _ => {
                let filling =
                    SegmentPreallocation::begin(self.path.clone(), file, bytes, bytes, self.sync);
                self.filling = Some(filling?);
                return Ok(false);
            }
        }
        self.create(file, bytes).map(|()| true)
    }

    fn write(&mut self, file: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let copy = bytes.to_vec();
        self.queue_write(file, offset, bytes.len(), move || copy);
        Ok(())
    }

    fn write_encoded(
        &mut self,
        file: &str,
        offset: u64,
        length: usize,
        encode: Box<dyn FnOnce() -> Vec<u8> + Send>,
    ) -> io::Result<()> {
        self.queue_write(file, offset, length, encode);
        Ok(())
    }

    fn sync(&mut self, file: &str) -> io::Result<()> {
        let file = file.to_owned();
        self.queue(move |disk| disk.sync(&file));
        Ok(())
    }

    fn length(&self, file: &str) -> io::Result<u64> {
        let listed = self.listing.files.iter().find(|(name, _)| name == file);
        Ok(listed.map_or(0, |(_, bytes)| *bytes))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.listing.free_bytes)
    }

    fn remove(&mut self, file: &str) -> io::Result<()> {
        let file = file.to_owned();
        self.queue(move |disk| disk.remove(&file));
        Ok(())
    }

    /// Queues the removal of old snapshots. The log writer thread looks for them itself, because
    /// the cached directory listing may be out of date.
    ///
    /// If the new snapshot that replaces them was lost, the thread keeps the old ones, and reports
    /// the loss.
    fn remove_snapshots(&mut self, kind: Kind, before: u64) -> io::Result<()> {
        self.queue(move |disk| {
            let mut new =
                disk.files()?.into_iter().filter(|file| kind.mark_of(file) >= Some(before));
            if before > 0 && !new.any(|file| disk.lengths.record(&disk.path, &file)) {
                return Err(io::ErrorKind::NotFound.into());
            }
            disk.remove_snapshots(kind, before)
        });
        Ok(())
    }
}

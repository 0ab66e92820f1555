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

use common::protocol::Group;
use common::storage::snapshot::Kind;
use common::storage::{Disk, Needed};

use crate::disk::DataDir;
use crate::disk::integrity::truncation::FileLength;
use crate::disk::log_writer::{self, DiskSyncOutcome, LogWriterJob, QueuedDiskOperation};
use crate::disk::segments::preallocation::{
    self, PreallocatedSegment, SegmentGrowOutcome, SegmentPreallocation,
};

/// A data directory whose changes are made in the background.
pub(crate) struct BackgroundWriteDisk {
    path: PathBuf,
    sync: bool,
    jobs: Sender<LogWriterJob>,
    /// The changes that were not submitted to the log writer yet.
    changes: Vec<QueuedDiskOperation>,
    /// The next segment, while a thread is still filling it with zeros.
    filling: Option<SegmentPreallocation>,
    /// The next segment, from its reservation until the first write to it.
    spare: Option<PreallocatedSegment>,
    /// Whether `changes` already has a sync for the new size of `spare`.
    is_growth_sync_queued: bool,
    /// Whether the last reservation of a segment has failed.
    has_reservation_failed: bool,
    listing: DataDirListing,
    listed_at: Instant,
    /// Receives the listing that was requested from the log writer; `None` if none is pending.
    pending_listing: Option<Receiver<DataDirListing>>,
}

/// The state of the data directory, as the log writer has found it.
#[derive(Debug)]
struct DataDirListing {
    /// The name of each file, and the disk space that it uses.
    files: Vec<(String, u64)>,
    free_bytes: u64,
    /// A file that the node needs, but that was deleted, truncated or replaced.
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

    /// Passes the queued changes to the log writer, which reports when `group` is durable. `delay`
    /// is that of an injected disk fault, and applies only if there is a group.
    pub(crate) fn submit(&mut self, group: Option<Group>, delay: Duration) {
        if group.is_some() || !self.changes.is_empty() {
            self.is_growth_sync_queued = false;
            let delay = group.map_or(Duration::ZERO, |_| delay);
            // Sending fails only if the log writer has ended, which it has reported.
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

    /// Adopts the requested directory listing, if it has arrived. Returns the name of a needed file
    /// that was lost, if any.
    pub(crate) fn take_listing(&mut self) -> Option<String> {
        let listing = match self.pending_listing.as_ref()?.try_recv() {
            Err(mpsc::TryRecvError::Empty) => return None,
            listing => listing,
        };
        self.pending_listing = None;
        // Ignore a failed listing: if the disk is broken, the next write reports that.
        let mut listing = listing.ok()?;
        let missing = listing.missing.take();
        if missing.is_none() {
            self.listing = listing;
        }
        missing
    }

    /// Whether no listing is pending, and the last one was requested at least `age` ago.
    pub(crate) fn is_listing_older(&self, age: Duration) -> bool {
        self.pending_listing.is_none() && self.listed_at.elapsed() >= age
    }

    /// Requests a directory listing from the log writer, after the changes queued so far. The
    /// listing checks that the `needed` files are intact.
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

    /// Records the length of a new snapshot file with the log writer, so that a truncation is
    /// detected.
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
        // Drop the spare segment's handle, which would keep its space in use after it is removed.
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
        // After a failed reservation, the disk may still be full, so wait for the real outcome.
        let timeout =
            if self.has_reservation_failed { Duration::MAX } else { preallocation::WAIT_MAX };
        if let Some(filling) = self.filling.take_if(|filling| filling.name == file) {
            self.add_spare(filling.take(timeout)?);
        }
        let Some(spare) = self.spare.as_mut().filter(|spare| spare.name == file) else {
            // The segment is needed at once, so there is no time to fill it with zeros.
            let filling =
                SegmentPreallocation::begin(self.path.clone(), file, bytes, 0, self.sync)?;
            self.add_spare(filling.take(timeout)?);
            return Ok(());
        };
        // A failed attempt extends the file for a moment. Record its length again, or a listing
        // from that moment would make the file look truncated.
        match spare.grow(bytes, timeout).inspect_err(|_| self.record_spare())? {
            SegmentGrowOutcome::Unchanged => return Ok(()),
            SegmentGrowOutcome::Done => {}
            SegmentGrowOutcome::Running(end) => {
                self.changes.push(end);
                self.is_growth_sync_queued = false;
            }
        }
        self.record_spare();
        // The new size must be durable before a frame relies on it.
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

    /// Records the length of the next segment with the log writer, so that a truncation is
    /// detected.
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

    /// Leaves it to the log writer to find and remove old snapshots, because the last directory
    /// listing may lack a new one. If the new snapshot was lost, the old ones are kept, and the
    /// loss is reported.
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

//! The data directory as the event loop sees it. Changes are queued for the log writer, which
//! applies them in order, so a crash leaves what it would leave without a queue. Queries are
//! answered from the writer's last listing.
//!
//! The handover costs a single client a tenth of its puts, but a slow disk never blocks the loop.
//! A sync does not wait for a larger group, because that lowers the rate.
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
    /// The changes that the writer was not given yet.
    changes: Vec<QueuedDiskOperation>,
    filling: Option<SegmentPreallocation>,
    spare: Option<PreallocatedSegment>,
    /// Whether the sync of its new size is among `changes`.
    has_grown: bool,
    /// Whether the last reservation has failed.
    was_refused: bool,
    listing: DataDirListing,
    listed_at: Instant,
    /// The listing that was requested from the writer.
    coming: Option<Receiver<DataDirListing>>,
}

/// What the writer has found in the directory.
#[derive(Debug)]
struct DataDirListing {
    /// With their sizes.
    files: Vec<(String, u64)>,
    free_bytes: u64,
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
        let missing = missing.or_else(|| disk.read_back.reverted(&disk.path, Instant::now()));
        let sized = names.into_iter().map(|file| disk.length(&file).map(|bytes| (file, bytes)));
        Ok(Self {
            files: sized.collect::<io::Result<_>>()?,
            free_bytes: disk.free_bytes()?,
            missing,
        })
    }
}

impl BackgroundWriteDisk {
    /// Starts the log writer. The receiver reports when groups are durable.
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
            has_grown: false,
            was_refused: false,
            listing,
            listed_at,
            coming: None,
        };
        Ok((disk, synced))
    }

    /// The path of the directory.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Adds a change to the queue.
    pub(crate) fn queue(
        &mut self,
        change: impl FnOnce(&mut DataDir) -> io::Result<()> + Send + 'static,
    ) {
        self.changes.push(Box::new(change));
    }

    /// Gives the queued changes to the writer. It reports the end of `group`, after a fault's
    /// `delay`.
    pub(crate) fn submit(&mut self, group: Option<Group>, delay: Duration) {
        if group.is_some() || !self.changes.is_empty() {
            self.has_grown = false;
            let delay = group.map_or(Duration::ZERO, |_| delay);
            // If the writer has ended, it has reported why.
            let _ = self.jobs.send(LogWriterJob {
                changes: std::mem::take(&mut self.changes),
                group,
                delay,
            });
        }
    }

    /// Blocks until the writer has made all changes, or has failed.
    pub(crate) fn wait(&mut self) {
        let (done, ended) = mpsc::channel::<()>();
        self.queue(move |_| {
            drop(done);
            Ok(())
        });
        self.submit(None, Duration::ZERO);
        let _ = ended.recv();
    }

    /// Takes a new listing if one has come. Returns a needed file that it lacks.
    pub(crate) fn take_listing(&mut self) -> Option<String> {
        let listing = match self.coming.as_ref()?.try_recv() {
            Err(mpsc::TryRecvError::Empty) => return None,
            listing => listing,
        };
        self.coming = None;
        // Other errors of the disk are left to the next write.
        let mut listing = listing.ok()?;
        let missing = listing.missing.take();
        if missing.is_none() {
            self.listing = listing;
        }
        missing
    }

    /// Whether the last listing has come, and was requested at least `age` ago.
    pub(crate) fn is_listing_older(&self, age: Duration) -> bool {
        self.coming.is_none() && self.listed_at.elapsed() >= age
    }

    /// Requests a listing after the changes so far, which leave the `needed` files.
    pub(crate) fn list(&mut self, needed: Needed, needs_key: bool) {
        let (result_sender, coming) = mpsc::channel();
        self.coming = Some(coming);
        self.listed_at = Instant::now();
        self.queue(move |disk| {
            let _ = DataDirListing::of(disk, &needed, needs_key)
                .map(|listing| result_sender.send(listing));
            Ok(())
        });
    }

    /// Gives the writer the length of a new snapshot.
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
        // Its handle would keep the space after the segment is removed.
        let spare = self.spare.take_if(|it| it.name == file);
        self.changes.extend(spare.and_then(PreallocatedSegment::into_last_growth));
        if let Some(filling) = &mut self.filling {
            filling.pace.on_logged(length);
        }
        let file = file.to_owned();
        self.queue(move |disk| disk.write_after_recovery(&file, offset, &bytes()));
    }

    /// Makes `file` the next segment, with at least so many bytes.
    fn reserve(&mut self, file: &str, bytes: u64) -> io::Result<()> {
        // After a refusal, success can't be assumed.
        let timeout = if self.was_refused { Duration::MAX } else { preallocation::WAIT_MAX };
        if let Some(filling) = self.filling.take_if(|it| it.name == file) {
            self.add_spare(filling.take(timeout)?);
        }
        let Some(spare) = self.spare.as_mut().filter(|it| it.name == file) else {
            // There is no time for zeros.
            let filling =
                SegmentPreallocation::begin(self.path.clone(), file, bytes, 0, self.sync)?;
            self.add_spare(filling.take(timeout)?);
            return Ok(());
        };
        // After an error, it was longer for a moment, and the writer may have listed it then.
        match spare.grow(bytes, timeout).inspect_err(|_| self.record_spare())? {
            SegmentGrowOutcome::Unchanged => return Ok(()),
            SegmentGrowOutcome::Done => {}
            SegmentGrowOutcome::Running(end) => {
                self.changes.push(end);
                self.has_grown = false;
            }
        }
        self.record_spare();
        // The new size must be durable before a frame relies on it.
        if std::mem::replace(&mut self.has_grown, true) { Ok(()) } else { self.sync(file) }
    }

    fn add_spare(&mut self, (spare, naming): (PreallocatedSegment, QueuedDiskOperation)) {
        self.changes.push(naming);
        self.spare = Some(spare);
        self.has_grown = false;
        self.record_spare();
    }

    /// Gives the writer the length of the next segment.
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
        self.was_refused = outcome.is_err();
        outcome
    }

    fn prepare(&mut self, file: &str, bytes: u64) -> io::Result<bool> {
        let is_begun = self.spare.as_ref().is_some_and(|it| it.name == file);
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

    /// The listing may lack a snapshot that was just written. A lost one replaces nothing.
    fn remove_snapshots(&mut self, kind: Kind, before: u64) -> io::Result<()> {
        self.queue(move |disk| {
            let mut new = disk.files()?.into_iter().filter(|it| kind.mark_of(it) >= Some(before));
            if before > 0 && !new.any(|file| disk.lengths.record(&disk.path, &file)) {
                return Err(io::ErrorKind::NotFound.into());
            }
            disk.remove_snapshots(kind, before)
        });
        Ok(())
    }
}

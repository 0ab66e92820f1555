//! Reserves the space for the next segment of the log, before the node accepts writes for it.
//!
//! Other threads reserve the space, because the file system may hang. The event loop waits for them
//! at most [`WAIT_MAX`], which is enough to learn of a full disk. After that it assumes success,
//! and the log writer waits instead.
//!
//! If the disk is full after all, the log writer fails before anything in the segment is
//! acknowledged, and the node exits with 71. If the previous reservation has failed, the event loop
//! assumes nothing, and waits until the disk responds.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use common::storage::Disk;
use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise, posix_fallocate};

use crate::disk::log_writer::QueuedDiskOperation;
use crate::disk::segments::direct_io;
use crate::disk::segments::rename_reserve::RenameSpaceReserve;
use crate::disk::segments::zero_fill_pacing::{self, PIECE_BYTES, ZeroFillPacer};
use crate::disk::temp_file::TempFile;

/// How long the event loop waits for the allocation of a new log segment, to learn whether the disk
/// is full. After that, it assumes success. This is half of the default election timeout.
///
/// The wait can't be much shorter, because XFS and btrfs flush their caches before they report a
/// full disk. Nor can it be skipped when there is ample free space, because a quota may still be
/// exhausted.
pub(crate) const WAIT_MAX: Duration = Duration::from_millis(500);

/// A future log segment that a background thread is preparing: it allocates the disk space, and
/// fills it with zeros. Without the zeros, the first sync of each block would cost an extra commit
/// of the file system's journal.
#[derive(Debug)]
pub(crate) struct SegmentPreallocation {
    pub(crate) name: String,
    bytes: u64,
    begun: Instant,
    /// The background thread sends the log segment's file here once it has allocated the disk
    /// space.
    reserved: Receiver<File>,
    pub(crate) pace: ZeroFillPacer,
    thread: JoinHandle<io::Result<TempFile>>,
}

/// The next log segment. Its disk space is allocated, or the allocation is still running and is
/// assumed to succeed.
#[derive(Debug)]
pub(crate) struct PreallocatedSegment {
    pub(crate) name: String,
    /// The log segment's file, for allocating more space. It is set to `None` if an allocation
    /// times out. Any further growth is then left to the log writer's thread.
    file: Option<Arc<File>>,
    /// The length that the segment's file will have after the log writer's thread has run the
    /// operations that are already queued.
    pub(crate) bytes: u64,
    /// The segment length that the log has requested, and relies on. It can exceed the file's
    /// length if an allocation was put off. The file must then be extended before the log writes to
    /// it.
    promised_bytes: u64,
}

/// The outcome of allocating more disk space for the next log segment with
/// [`PreallocatedSegment::grow`].
pub(crate) enum SegmentGrowOutcome {
    /// No disk space was allocated now: the log segment is long enough, or the log writer's thread
    /// will extend it later.
    Unchanged,
    /// The additional disk space for the log segment is allocated.
    Done,
    /// The allocation has timed out, but continues in the background. The caller must queue this
    /// operation, which makes the log writer's thread wait for the allocation to finish.
    Running(QueuedDiskOperation),
}

impl SegmentPreallocation {
    /// Starts a thread that reserves `bytes` for the segment `name`, and fills the first `zeros`
    /// bytes with zeros.
    pub(crate) fn begin(
        directory: PathBuf,
        name: &str,
        bytes: u64,
        zeros: u64,
        sync: bool,
    ) -> io::Result<Self> {
        let (result_sender, reserved) = mpsc::channel();
        let own = name.to_owned();
        let (pace, pauses) = zero_fill_pacing::start();
        let thread = spawn(move || {
            let mut temporary = reserve(&directory, &own, bytes, sync)?;
            // Report that the disk space is allocated. This fails only if the event loop has given
            // up waiting for the report.
            let _ = result_sender.send(temporary.file().try_clone()?);
            // Pause between the writes of zeros, so that the log's syncs don't queue behind them.
            // Do so only if the log uses direct I/O. Each pause also evicts the zeros from the page
            // cache, and a buffered log would be slower without those pages.
            let is_paced = sync && direct_io::supports_direct_io(temporary.file());
            fill(&mut temporary, zeros, || is_paced && pauses.wait(zero_fill_pacing::PAUSE_MAX))
                .map(|()| temporary)
        })?;
        Ok(Self { name: name.to_owned(), bytes, begun: Instant::now(), reserved, pace, thread })
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits until the background thread has allocated the segment's disk space. `timeout` counts
    /// from that thread's start; after it, success is assumed.
    ///
    /// Returns the segment, and an operation to queue for the log writer, which gives the temporary
    /// file its final name.
    pub(crate) fn take(
        self,
        timeout: Duration,
    ) -> io::Result<(PreallocatedSegment, QueuedDiskOperation)> {
        let Self { name, bytes, begun, reserved, pace, thread } = self;
        drop(pace);
        let file = reserved.recv_timeout(timeout.saturating_sub(begun.elapsed()));
        let own = name.clone();
        let has_failed = matches!(file, Err(RecvTimeoutError::Disconnected));
        let change: QueuedDiskOperation = if has_failed || thread.is_finished() {
            let temporary = join(thread)?;
            Box::new(move |_| temporary.rename(&own))
        } else {
            Box::new(move |_| join(thread)?.rename(&own))
        };
        Ok((
            PreallocatedSegment {
                name,
                file: file.ok().map(Arc::new),
                bytes,
                promised_bytes: bytes,
            },
            change,
        ))
    }
}

impl PreallocatedSegment {
    /// Extends the segment to `bytes` if it is shorter, and waits at most `timeout` for the space.
    pub(crate) fn grow(&mut self, bytes: u64, timeout: Duration) -> io::Result<SegmentGrowOutcome> {
        let Some(file) = self.file.clone().filter(|_| bytes > self.bytes) else {
            self.promised_bytes = self.promised_bytes.max(bytes);
            return Ok(SegmentGrowOutcome::Unchanged);
        };
        let (running, ended) = mpsc::channel::<()>();
        let before = self.bytes;
        let thread = spawn(move || {
            let _running = running;
            allocate(&file, before, bytes).or_else(|error| file.set_len(before).and(Err(error)))
        })?;
        let growth = if ended.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
            self.file = None;
            SegmentGrowOutcome::Running(Box::new(move |_| join(thread)))
        } else {
            join(thread).map(|()| SegmentGrowOutcome::Done)?
        };
        self.bytes = bytes;
        self.promised_bytes = bytes;
        Ok(growth)
    }

    /// Returns an operation for the log writer that allocates the segment's remaining space, and
    /// syncs it. Returns `None` if no space is missing.
    ///
    /// Space is missing if a request to grow the segment was accepted, but its allocation was
    /// postponed. The operation must run before the first write to the segment.
    pub(crate) fn into_last_growth(self) -> Option<QueuedDiskOperation> {
        let Self { name, bytes, promised_bytes, .. } = self;
        (promised_bytes > bytes).then(|| -> QueuedDiskOperation {
            Box::new(move |disk| {
                let file = File::options().write(true).open(disk.path.join(&name))?;
                allocate(&file, bytes, promised_bytes)?;
                disk.lengths.set(&disk.path, &name, promised_bytes);
                disk.sync(&name)
            })
        })
    }
}

/// Creates a segment, and waits until it is durable.
pub(crate) fn create(directory: &Path, name: &str, bytes: u64, sync: bool) -> io::Result<()> {
    let mut temporary = reserve(directory, name, bytes, sync)?;
    fill(&mut temporary, bytes, || false)?;
    temporary.rename(name)
}

/// Creates a temporary file with `bytes` of allocated space, so that a full disk fails here and not
/// in a later write.
fn reserve(directory: &Path, name: &str, bytes: u64, sync: bool) -> io::Result<TempFile> {
    let mut temporary = TempFile::create(directory, name, sync)?;
    temporary.rename_reserve = RenameSpaceReserve::reserve(directory)?;
    allocate(temporary.file(), 0, bytes).map(|()| temporary)
}

/// How many times `fallocate` is tried if it keeps failing with `EINTR`. Signals are rare, so more
/// interruptions in a row mean that something else is wrong.
const ATTEMPTS_MAX: usize = 16;

fn allocate(file: &File, from: u64, to: u64) -> io::Result<()> {
    let offset = |bytes| i64::try_from(bytes).map_err(|_| io::ErrorKind::FileTooLarge);
    let (from, length) = (offset(from)?, offset(to - from)?);
    // On tmpfs, any signal may interrupt `fallocate`, even one that the node ignores.
    let mut attempts = (0..ATTEMPTS_MAX).map(|_| posix_fallocate(file, from, length));
    Ok(attempts.find(|outcome| *outcome != Err(Errno::EINTR)).unwrap_or(Err(Errno::EINTR))?)
}

/// Fills a new log segment with `bytes` zeros, and calls `pause` between the writes. Whenever
/// `pause` returns true, the kernel is told to start flushing the zeros to the disk.
fn fill(temporary: &mut TempFile, bytes: u64, pause: impl Fn() -> bool) -> io::Result<()> {
    static ZEROS: [u8; PIECE_BYTES] = [0; PIECE_BYTES];
    let mut left = bytes;
    while left > 0 {
        let piece = &ZEROS[..usize::try_from(left).unwrap_or(usize::MAX).min(ZEROS.len())];
        temporary.write(piece)?;
        left -= piece.len() as u64;
        if left > 0 && pause() {
            // `POSIX_FADV_DONTNEED` makes the kernel start flushing the zeros to the disk, at less
            // cost than a sync.
            let _ = posix_fadvise(temporary.file(), 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        }
    }
    Ok(())
}

fn spawn<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<JoinHandle<io::Result<T>>> {
    thread::Builder::new().name("allocate".to_owned()).spawn(work)
}

fn join<T>(thread: JoinHandle<io::Result<T>>) -> io::Result<T> {
    thread.join().unwrap_or_else(|_| Err(io::Error::other("a thread panicked")))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use common::storage::is_full;

    use super::*;
    use crate::disk::DataDir;

    const NAME: &str = "wal-1";

    #[test]
    fn a_reservation_that_hangs_is_left_to_the_writer_with_all_later_growth() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut disk = DataDir::open(dir.path().to_owned(), true, false).expect("empty");
        let path = dir.path().to_owned();
        let (filling, resume) = hanging(move || reserve(&path, NAME, 4_096, true));
        let (mut spare, naming) = filling.take(Duration::ZERO).expect("success is assumed");
        for bytes in [8_192, 20_000, 10_000] {
            assert!(matches!(spare.grow(bytes, Duration::MAX), Ok(SegmentGrowOutcome::Unchanged)));
        }
        drop(resume);
        naming(&mut disk).expect("free space");
        spare.into_last_growth().expect("more was promised")(&mut disk).expect("free space");
        assert_eq!(fs::metadata(dir.path().join(NAME)).expect("it has its name").len(), 20_000);
    }

    #[test]
    fn a_refusal_reaches_the_loop_if_it_waits_and_else_the_writer() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut disk = DataDir::open(dir.path().to_owned(), true, false).expect("empty");
        let (filling, resume) = hanging(|| Err(Errno::ENOSPC.into()));
        drop(resume);
        assert!(filling.take(Duration::MAX).is_err_and(|error| is_full(&error)));
        let (filling, resume) = hanging(|| Err(Errno::ENOSPC.into()));
        let (_, naming) = filling.take(Duration::ZERO).expect("success is assumed");
        drop(resume);
        assert!(naming(&mut disk).is_err_and(|error| is_full(&error)));
    }

    /// A preallocation whose thread does the work once the sender is dropped.
    fn hanging(
        work: impl FnOnce() -> io::Result<TempFile> + Send + 'static,
    ) -> (SegmentPreallocation, mpsc::Sender<()>) {
        let (resume, resumed) = mpsc::channel();
        let (result_sender, reserved) = mpsc::channel();
        let thread = spawn(move || {
            let _result_sender = result_sender;
            let _ = resumed.recv();
            work()
        });
        let name = NAME.to_owned();
        let begun = Instant::now();
        let (pace, _) = zero_fill_pacing::start();
        let thread = thread.expect("a thread");
        (SegmentPreallocation { name, bytes: 4_096, begun, reserved, pace, thread }, resume)
    }
}

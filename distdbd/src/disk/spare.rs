//! The next segment of the log: its space is reserved before the node accepts writes for it.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver};
use std::thread::{self, JoinHandle};

use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise, posix_fallocate};

use crate::disk::ballast::Ballast;
use crate::disk::direct;
use crate::disk::pace::{self, PIECE_BYTES, Pace};
use crate::disk::temporary::Temporary;
use crate::disk::writer::Change;

/// A segment that is being filled with zeros on a thread of its own. The first sync of blocks that
/// are only reserved would cost an additional commit of the file system's journal.
#[derive(Debug)]
pub(super) struct Filling {
    pub(super) name: String,
    bytes: u64,
    /// Tells when the space is reserved.
    reserved: Receiver<File>,
    pub(super) pace: Pace,
    thread: JoinHandle<io::Result<Temporary>>,
}

/// A segment whose space is reserved.
#[derive(Debug)]
pub(super) struct Spare {
    pub(super) name: String,
    file: File,
    pub(super) bytes: u64,
}

impl Filling {
    pub(super) fn begin(
        directory: PathBuf,
        name: &str,
        bytes: u64,
        sync: bool,
    ) -> io::Result<Self> {
        let ((tell, reserved), own) = (mpsc::channel(), name.to_owned());
        let (pace, pauses) = pace::start();
        let thread = thread::Builder::new().name("allocate".to_owned()).spawn(move || {
            let mut temporary = reserve(&directory, &own, bytes, sync)?;
            let _ = tell.send(temporary.file().try_clone()?); // The process may be ending.
            // Pacing evicts the zeros from the page cache, where buffered writes need them.
            let is_paced = sync && direct::suits(temporary.file());
            fill(&mut temporary, bytes, || is_paced && pauses.wait(pace::PAUSE_MAX))
                .map(|()| temporary)
        })?;
        Ok(Self { name: name.to_owned(), bytes, reserved, pace, thread })
    }

    pub(super) fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits until the space is reserved, but for no sync. The change gives the file its name.
    pub(super) fn take(self) -> io::Result<(Spare, Change)> {
        let Self { name, bytes, reserved, pace, thread } = self;
        drop(pace);
        let (file, own) = (reserved.recv(), name.clone());
        let change: Change = if file.is_err() || thread.is_finished() {
            let temporary = join(thread)?;
            Box::new(move |_| temporary.rename(&own))
        } else {
            Box::new(move |_| join(thread)?.rename(&own))
        };
        Ok((Spare { name, file: file.map_err(io::Error::other)?, bytes }, change))
    }
}

impl Spare {
    /// Reserves the space at once. The change gives the file its name.
    pub(super) fn reserve(
        directory: &Path,
        name: &str,
        bytes: u64,
        sync: bool,
    ) -> io::Result<(Self, Change)> {
        let (temporary, own) = (reserve(directory, name, bytes, sync)?, name.to_owned());
        let spare = Self { name: name.to_owned(), file: temporary.file().try_clone()?, bytes };
        Ok((spare, Box::new(move |_| temporary.rename(&own))))
    }

    /// Reserves more space if it has less than `bytes`. Returns whether it has grown.
    pub(super) fn grow(&mut self, bytes: u64) -> io::Result<bool> {
        if bytes <= self.bytes {
            return Ok(false);
        }
        if let Err(error) = allocate(&self.file, self.bytes, bytes) {
            self.file.set_len(self.bytes)?;
            return Err(error);
        }
        self.bytes = bytes;
        Ok(true)
    }
}

/// Creates a segment, and waits until it is durable.
pub(super) fn create(directory: &Path, name: &str, bytes: u64, sync: bool) -> io::Result<()> {
    let mut temporary = reserve(directory, name, bytes, sync)?;
    fill(&mut temporary, bytes, || false)?;
    temporary.rename(name)
}

/// A full disk is noticed here, and not by a later write.
fn reserve(directory: &Path, name: &str, bytes: u64, sync: bool) -> io::Result<Temporary> {
    let mut temporary = Temporary::create(directory, name, sync)?;
    temporary.ballast = Ballast::reserve(directory)?;
    allocate(temporary.file(), 0, bytes).map(|()| temporary)
}

/// Signals are rare, so more interruptions in a row mean that something else is wrong.
const ATTEMPTS_MAX: usize = 16;

fn allocate(file: &File, from: u64, to: u64) -> io::Result<()> {
    let offset = |bytes| i64::try_from(bytes).map_err(|_| io::ErrorKind::FileTooLarge);
    let (from, length) = (offset(from)?, offset(to - from)?);
    // On tmpfs any signal may interrupt it, also one that the node ignores.
    let mut attempts = (0..ATTEMPTS_MAX).map(|_| posix_fallocate(file, from, length));
    Ok(attempts.find(|it| *it != Err(Errno::EINTR)).unwrap_or(Err(Errno::EINTR))?)
}

/// Calls `pause` between the pieces; it returns whether they are still paced.
fn fill(temporary: &mut Temporary, bytes: u64, pause: impl Fn() -> bool) -> io::Result<()> {
    static ZEROS: [u8; PIECE_BYTES] = [0; PIECE_BYTES];
    let mut left = bytes;
    while left > 0 {
        let piece = &ZEROS[..usize::try_from(left).unwrap_or(usize::MAX).min(ZEROS.len())];
        temporary.write(piece)?;
        left -= piece.len() as u64;
        if left > 0 && pause() {
            // This starts the writeback, without the cost of a sync.
            let _ = posix_fadvise(temporary.file(), 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        }
    }
    Ok(())
}

fn join(thread: JoinHandle<io::Result<Temporary>>) -> io::Result<Temporary> {
    thread.join().unwrap_or_else(|_| Err(io::Error::other("a thread panicked")))
}

//! Snapshot files, which are written and received while the node keeps running.

use std::fs::{File, TryLockError};
use std::io::{self, BufReader, Read, Seek};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use common::modes::raft::snapshot::Snapshot;
use common::storage::Owner;
use common::storage::snapshot::{Content, Kind, SnapshotError};

use crate::disk::integrity::truncation::FileLength;
use crate::disk::temp_file::TempFile;

const READ_BYTES: usize = 256 * 1024;

/// Writes a snapshot file, and returns its length. An error leaves no partial file behind and
/// changes no other file, so after a full disk the write can be tried again.
pub(crate) fn write<C: Content>(
    directory: &Path,
    owner: Owner,
    snapshot: &C,
    sync: bool,
) -> io::Result<FileLength> {
    let name = C::KIND.name(snapshot.mark());
    let mut temporary = TempFile::create(directory, &name, sync)?;
    temporary.write(&C::KIND.header(owner))?;
    for frame in snapshot.frames() {
        temporary.write(&frame)?;
    }
    let length = temporary.length()?;
    temporary.rename(&name)?;
    Ok(length)
}

/// Opens the snapshot at `index` for sending to a peer, positioned after its header. The file can
/// be read to the end even if it is removed meanwhile.
pub(crate) fn frames(directory: &Path, owner: Owner, index: u64) -> Result<File, SnapshotError> {
    let mut file = File::open(directory.join(Kind::Raft.name(index)))?;
    // Take a shared lock, so that `FileReleaser` does not truncate the snapshot if it is deleted
    // during the transfer. `WouldBlock` means that the truncation has already begun. Other errors
    // are ignored: on a file system without locks, `FileReleaser` never truncates.
    if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
        return Err(io::Error::from(io::ErrorKind::NotFound).into());
    }
    Kind::Raft.check_header(&mut file, owner)?;
    Ok(file)
}

/// A snapshot that is being received from a peer. Dropping it before [`Self::finish`] removes its
/// file.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot {
    owner: Owner,
    temporary: TempFile,
}

impl IncomingSnapshot {
    /// Creates the temporary file, and writes this node's header to it.
    pub(crate) fn begin(directory: &Path, owner: Owner, sync: bool) -> io::Result<Self> {
        // Each transfer gets its own name, because the file of an aborted one may still be open.
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let name = format!("snapshot-incoming-{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let mut temporary = TempFile::create(directory, &name, sync)?;
        temporary.write(&Kind::Raft.header(owner))?;
        Ok(Self { owner, temporary })
    }

    /// Appends received bytes.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.temporary.write(bytes)
    }

    pub(crate) fn length(&self) -> io::Result<FileLength> {
        self.temporary.length()
    }

    /// Reads and checks the received snapshot, and makes it durable under its final name.
    pub(crate) fn finish(self) -> Result<Snapshot, SnapshotError> {
        let mut file = self.temporary.file();
        file.rewind()?;
        let mut input = BufReader::with_capacity(READ_BYTES, file);
        Kind::Raft.check_header(&mut input, self.owner)?;
        let snapshot = Snapshot::read(&mut input)?;
        if input.read(&mut [0])? > 0 {
            return Err(SnapshotError::Damaged("it has trailing data"));
        }
        self.temporary.rename(&Kind::Raft.name(snapshot.mark()))?;
        Ok(snapshot)
    }
}

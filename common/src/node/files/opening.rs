//! Finds a node's files, checks that they belong to it, and repairs the effects of a crash.

use std::io::{self, BufReader, Read};

use distdb_protocol::identity::NodeName;
use distdb_store::broadcast::Store;

use crate::consensus;
use crate::modes::{causal, raft};
use crate::node::files::commit::WalCommitRecords;
use crate::node::files::{NodeIdentityRecord, RECORD, Storage, identity_record};
use crate::node::{Found, Identity};
use crate::storage::extent::SnapshotCoverage;
use crate::storage::snapshot::{Content, Kind, SnapshotError};
use crate::storage::wal::{self, Wal};
use crate::storage::{Disk, Owner, StorageCorruption, StorageError, TEMPORARY, read};

/// The result of [`Storage::scan`]: like [`Found`], but without the log's records, which stay on
/// the disk. [`crate::node::Node::replay`] builds a node from it.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Scanned {
    /// The node's identity, or `None` if the node has never been part of a cluster.
    pub identity: Option<Identity>,
    /// The newest snapshot of raft mode.
    pub snapshot: Option<raft::snapshot::Snapshot>,
    /// The newest snapshot of causal mode.
    pub causal_snapshot: Option<distdb_store::causal::Snapshot>,
    /// The keys in broadcast mode. Empty unless the node has just been restored from a backup.
    pub broadcast: Store,
}

/// Returns the node name in `bytes`, the content of a [`RECORD`] file, or `None` if the content
/// can't be decoded.
pub fn name_in_record(bytes: &[u8]) -> Option<NodeName> {
    identity_record::read::<NodeIdentityRecord>(bytes)
        .ok()
        .map(|(_, stored)| stored.identity.broadcast.name)
}

/// The decoded records of one log frame.
type WalFrameRecords = WalCommitRecords<consensus::record::Record, causal::record::Record>;

impl<D: Disk> Storage<D> {
    /// Reads the files of the node called `name`, and repairs the effects of a crash. Returns the
    /// storage, the state that was read, and warnings about the repairs for the operator.
    ///
    /// `segment_bytes` is the size of a log segment. Whether log and snapshots belong together is
    /// checked later, by [`crate::node::Node::recover`].
    ///
    /// # Errors
    ///
    /// Fails if a file can't be read or repaired, is damaged, or belongs to another node.
    pub fn open(
        disk: D,
        name: &NodeName,
        segment_bytes: u64,
    ) -> Result<(Self, Found, Vec<String>), StorageError> {
        let mut records = Vec::new();
        let mut causal_records = Vec::new();
        let (storage, scanned, warnings) = Self::open_with(disk, name, segment_bytes, |commit| {
            records.extend(commit.raft);
            causal_records.extend(commit.causal);
        })?;
        let Scanned { identity, snapshot, causal_snapshot, broadcast } = scanned;
        let found =
            Found { identity, snapshot, records, causal_snapshot, causal_records, broadcast };
        Ok((storage, found, warnings))
    }

    /// Like [`Self::open`], but discards each log record after checking it. This saves memory,
    /// because the log may be as large as the whole state.
    ///
    /// # Errors
    ///
    /// Fails if a file can't be read or repaired, is damaged, or belongs to another node.
    pub fn scan(
        disk: D,
        name: &NodeName,
        segment_bytes: u64,
    ) -> Result<(Self, Scanned, Vec<String>), StorageError> {
        Self::open_with(disk, name, segment_bytes, drop)
    }

    /// Returns whether the write-ahead log is empty, as it is before the node's first start.
    ///
    /// # Errors
    ///
    /// Fails if the log can't be read.
    pub fn is_log_empty(&self) -> Result<bool, StorageError> {
        let mut is_empty = true;
        self.read_records(|_, _| {
            is_empty = false;
            Ok::<_, StorageError>(())
        })?;
        Ok(is_empty)
    }

    /// Reads the log again, and calls `each` with the records of every frame, in order. Stops at
    /// the first error.
    pub(in crate::node) fn read_records<E: From<StorageError>>(
        &self,
        mut each: impl FnMut(
            Option<consensus::record::Record>,
            Option<causal::record::Record>,
        ) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(log) = &self.log else { return Ok(()) };
        let mut failure = None;
        let read = log.read_again(&self.disk, &mut |payload| {
            let commit: WalFrameRecords = postcard::from_bytes(payload).ok()?;
            let extent = commit.extent();
            failure = each(commit.raft, commit.causal).err();
            failure.is_none().then_some(extent)
        });
        failure.map_or(read.map_err(E::from), Err)
    }

    fn open_with(
        disk: D,
        name: &NodeName,
        segment_bytes: u64,
        keep: impl FnMut(WalFrameRecords),
    ) -> Result<(Self, Scanned, Vec<String>), StorageError> {
        let mut storage = Self {
            disk,
            segment_bytes,
            owner: None,
            record_slot: None,
            record: None,
            log_version: 1,
            log: None,
            vote: None,
        };
        let mut files = storage.disk.files().map_err(StorageError::of("the directory"))?;
        let Some(stored) = storage.read_record(&files)? else {
            storage
                .remove_obsolete_files(&files, SnapshotCoverage::default())
                .map_err(StorageError::of("a temporary file"))?;
            return Ok((storage, Scanned::default(), Vec::new()));
        };
        if stored.identity.broadcast.name != *name {
            return Err(StorageError::OtherName(stored.identity.broadcast.name));
        }
        let Identity { broadcast, mode, .. } = &stored.identity;
        let owner = Owner { cluster: broadcast.cluster, node: broadcast.node };
        storage.owner = Some(owner);
        let mut found = Scanned::default();
        let mut warnings = Vec::new();
        let mut newest = SnapshotCoverage::default();
        if mode.has_log() && !stored.has_log {
            let created = storage.create_log(owner, &stored.identity);
            created.map_err(StorageError::of("the log"))?;
            files = storage.disk.files().map_err(StorageError::of("the directory"))?;
        }
        if mode.has_log() {
            found.snapshot = storage.read_snapshot(owner, &files)?;
            found.causal_snapshot = storage.read_snapshot(owner, &files)?;
            newest.raft = found.snapshot.as_ref().map_or(0, Content::mark);
            newest.causal = found.causal_snapshot.as_ref().map_or(0, Content::mark);
        }
        if stored.has_log {
            storage.read_log(owner, newest, keep, &mut warnings)?;
        }
        storage.remove_obsolete_files(&files, newest).map_err(StorageError::of("an old file"))?;
        found.identity = Some(stored.identity);
        Ok((storage, found, warnings))
    }

    fn read_record(
        &mut self,
        files: &[String],
    ) -> Result<Option<NodeIdentityRecord>, StorageError> {
        if files.iter().any(|file| file == RECORD) {
            let bytes = read(&self.disk, RECORD).map_err(StorageError::of(RECORD))?;
            let read = identity_record::read::<NodeIdentityRecord>(&bytes);
            let (version, mut stored) = read.map_err(|wrong| wrong.at(RECORD, 0))?;
            if stored.identity.mode.has_log() {
                self.log_version = version;
            } else {
                stored.identity.broadcast.members.raise_version(version);
            }
            self.record = Some(stored.clone());
            self.record_slot = Some(identity_record::slot_bytes(bytes.len()));
            return Ok(Some(stored));
        }
        if files.iter().any(|file| wal::number_of(file).is_some()) {
            return Err(
                StorageCorruption::Damaged("it is missing, although there is a log").at(RECORD, 0)
            );
        }
        Ok(None)
    }

    /// Reads the newest snapshot of type `S` among `files`. Returns `None` if there is none.
    fn read_snapshot<S: Content>(
        &self,
        owner: Owner,
        files: &[String],
    ) -> Result<Option<S>, StorageError> {
        let newest = files.iter().filter_map(|file| S::KIND.mark_of(file)).max();
        let Some(mark) = newest else { return Ok(None) };
        let file = S::KIND.name(mark);
        let reader = self.disk.reader(&file).map_err(StorageError::of(&file))?;
        let mut input =
            CountingReader { inner: BufReader::with_capacity(READ_BYTES, reader), bytes: 0 };
        let outcome = S::KIND.check_header(&mut input, owner);
        let outcome = outcome.and_then(|()| S::read(&mut input));
        let outcome = outcome.and_then(|snapshot| {
            let is_named_so = snapshot.mark() == mark;
            is_named_so
                .then_some(snapshot)
                .ok_or(SnapshotError::Damaged("its content does not match its file name"))
        });
        outcome.map(Some).map_err(|error| match error {
            SnapshotError::Io(source) => StorageError::Io { file, source },
            SnapshotError::Foreign(what) => StorageError::Foreign { file, what },
            SnapshotError::Damaged(what) => {
                StorageError::Damaged { file, offset: input.bytes, what }
            }
        })
    }

    fn read_log(
        &mut self,
        owner: Owner,
        newest: SnapshotCoverage,
        mut keep: impl FnMut(WalFrameRecords),
        warnings: &mut Vec<String>,
    ) -> Result<(), StorageError> {
        let mut vote = None;
        let mut each = |payload: &[u8]| {
            let mut commit: WalFrameRecords = postcard::from_bytes(payload).ok()?;
            let extent = commit.extent();
            // Skip a Raft record that only repeats the current term and vote, because it has
            // nothing to replay. Such repeats are written so that the term and vote survive when
            // older parts of the log are deleted.
            commit.raft.take_if(|record| vote.as_ref() == Some(record));
            if let Some(record) = &commit.raft {
                vote = Some(record.without_tail());
            }
            keep(commit);
            Some(extent)
        };
        let disk = &mut self.disk;
        let (log, torn) = Wal::open(disk, owner, self.segment_bytes, newest, &mut each)?;
        self.log = Some(log);
        self.vote = vote;
        warnings.extend(torn.map(|wal::TornWalFrame { file, offset }| {
            format!(
                "{file}: truncated at byte {offset}: the rest had not been synced before a crash"
            )
        }));
        Ok(())
    }

    /// Removes temporary files, and all snapshots but the newest of each kind.
    fn remove_obsolete_files(
        &mut self,
        files: &[String],
        newest: SnapshotCoverage,
    ) -> io::Result<()> {
        for file in files {
            let is_older =
                |kind: Kind, newest| kind.mark_of(file).is_some_and(|mark| mark < newest);
            let is_old = is_older(Kind::Raft, newest.raft) || is_older(Kind::Causal, newest.causal);
            if is_old || is_temporary(file) {
                self.disk.remove(file)?;
            }
        }
        Ok(())
    }
}

/// Returns whether `file` names an unfinished identity record, log segment or snapshot.
fn is_temporary(file: &str) -> bool {
    let is_snapshot = |name: &str| Kind::ALL.iter().any(|kind| name.starts_with(kind.prefix()));
    let named = file.strip_suffix(TEMPORARY);
    named.is_some_and(|n| n == RECORD || n.starts_with("wal-") || is_snapshot(n))
}

/// The size of the buffer for reading a snapshot.
const READ_BYTES: usize = 256 * 1024;

/// Counts the bytes read so far, so that an error can report the offset of the damage.
struct CountingReader<R> {
    inner: R,
    bytes: u64,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.bytes += read as u64;
        Ok(read)
    }
}

//! Finds a node's files, checks that they belong to it, and repairs the effects of a crash.

use std::io::{self, BufReader, Read};

use crate::broadcast::store::Store;
use crate::identity::NodeName;
use crate::node::files::commit::WalCommitRecords;
use crate::node::files::{NodeIdentityRecord, RECORD, Storage, identity_record};
use crate::node::{Found, Identity};
use crate::storage::extent::SnapshotCoverage;
use crate::storage::snapshot::{Content, Kind, SnapshotError};
use crate::storage::wal::{self, Wal};
use crate::storage::{Disk, Owner, StorageCorruption, StorageError, TEMPORARY, read};
use crate::{causal, raft, raft_mode};

/// What [`Storage::scan`] has found: the same as [`Found`], but the records of the log are still on
/// the disk. [`crate::node::Node::replay`] makes a node of it.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Scanned {
    /// `None` before the node has been part of a cluster.
    pub identity: Option<Identity>,
    /// The newest snapshot of Lab 3.
    pub snapshot: Option<raft_mode::snapshot::Snapshot>,
    /// The newest snapshot of Lab 2.
    pub causal_snapshot: Option<causal::snapshot::Snapshot>,
    /// The keys of Lab 1, if the node has just been restored from a backup.
    pub broadcast: Store,
}

/// The name of the node that wrote these bytes to [`RECORD`]; `None` if they are damaged.
pub fn name_in_record(bytes: &[u8]) -> Option<NodeName> {
    identity_record::read::<NodeIdentityRecord>(bytes)
        .ok()
        .map(|(_, held)| held.identity.broadcast.name)
}

/// The content of a frame of the log.
type WalFrameRecords = WalCommitRecords<raft::record::Record, causal::record::Record>;

impl<D: Disk> Storage<D> {
    /// Reads the files of the node called `name`, and repairs what a crash has left. Segments of
    /// the log have `segment_bytes`. [`crate::node::Node::recover`] checks whether log and snapshot
    /// belong together. Also returns lines for the operator about the repairs.
    ///
    /// # Errors
    ///
    /// [`StorageError`]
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

    /// Does the same as [`Self::open`], but only checks the records of the log: together they may
    /// be as large as the state.
    ///
    /// # Errors
    ///
    /// [`StorageError`]
    pub fn scan(
        disk: D,
        name: &NodeName,
        segment_bytes: u64,
    ) -> Result<(Self, Scanned, Vec<String>), StorageError> {
        Self::open_with(disk, name, segment_bytes, drop)
    }

    /// Whether the log has no frame, as before the node's first start.
    ///
    /// # Errors
    ///
    /// [`StorageError`]
    #[doc(hidden)]
    pub fn is_log_empty(&self) -> Result<bool, StorageError> {
        let mut is_empty = true;
        self.read_records(|_, _| {
            is_empty = false;
            Ok::<_, StorageError>(())
        })?;
        Ok(is_empty)
    }

    /// Passes the records of each frame to `each`, in order, until it fails.
    pub(in crate::node) fn read_records<E: From<StorageError>>(
        &self,
        mut each: impl FnMut(
            Option<raft::record::Record>,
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
        let owner = None;
        let log = None;
        let mut storage = Self { disk, segment_bytes, owner, record_slot: None, log, vote: None };
        let mut files = storage.disk.files().map_err(StorageError::of("the directory"))?;
        let Some(held) = storage.read_record(&files)? else {
            storage
                .clean(&files, SnapshotCoverage::default())
                .map_err(StorageError::of("a temporary file"))?;
            return Ok((storage, Scanned::default(), Vec::new()));
        };
        if held.identity.broadcast.name != *name {
            return Err(StorageError::OtherName(held.identity.broadcast.name));
        }
        let Identity { broadcast, mode, .. } = &held.identity;
        let owner = Owner { cluster: broadcast.cluster, node: broadcast.node };
        storage.owner = Some(owner);
        let mut found = Scanned::default();
        let mut warnings = Vec::new();
        let mut newest = SnapshotCoverage::default();
        if mode.has_log() && !held.has_log {
            let created = storage.create_log(owner, &held.identity);
            created.map_err(StorageError::of("the log"))?;
            files = storage.disk.files().map_err(StorageError::of("the directory"))?;
        }
        if mode.has_log() {
            found.snapshot = storage.read_snapshot(owner, &files)?;
            found.causal_snapshot = storage.read_snapshot(owner, &files)?;
            newest.raft = found.snapshot.as_ref().map_or(0, Content::mark);
            newest.causal = found.causal_snapshot.as_ref().map_or(0, Content::mark);
        }
        if held.has_log {
            storage.read_log(owner, newest, keep, &mut warnings)?;
        }
        storage.clean(&files, newest).map_err(StorageError::of("an old file"))?;
        found.identity = Some(held.identity);
        Ok((storage, found, warnings))
    }

    fn read_record(
        &mut self,
        files: &[String],
    ) -> Result<Option<NodeIdentityRecord>, StorageError> {
        if files.iter().any(|file| file == RECORD) {
            let bytes = read(&self.disk, RECORD).map_err(StorageError::of(RECORD))?;
            let read = identity_record::read::<NodeIdentityRecord>(&bytes);
            let (version, mut held) = read.map_err(|wrong| wrong.at(RECORD, 0))?;
            held.identity.broadcast.members.raise_version(version);
            self.record_slot = Some(identity_record::slot_bytes(bytes.len()));
            return Ok(Some(held));
        }
        if files.iter().any(|file| wal::number_of(file).is_some()) {
            return Err(
                StorageCorruption::Damaged("it is missing, although there is a log").at(RECORD, 0)
            );
        }
        Ok(None)
    }

    /// The newest snapshot of its kind.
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
            // A repetition of the previous vote says nothing new.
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

    /// Removes unfinished files, and all snapshots but the newest.
    fn clean(&mut self, files: &[String], newest: SnapshotCoverage) -> io::Result<()> {
        for file in files {
            let is_older = |kind: Kind, newest| kind.mark_of(file).is_some_and(|it| it < newest);
            let is_old = is_older(Kind::Raft, newest.raft) || is_older(Kind::Causal, newest.causal);
            if is_old || is_temporary(file) {
                self.disk.remove(file)?;
            }
        }
        Ok(())
    }
}

/// Whether it is one of our files that was not finished.
fn is_temporary(file: &str) -> bool {
    let is_snapshot = |name: &str| Kind::ALL.iter().any(|kind| name.starts_with(kind.prefix()));
    let named = file.strip_suffix(TEMPORARY);
    named.is_some_and(|n| n == RECORD || n.starts_with("wal-") || is_snapshot(n))
}

/// The bytes that are read at a time from a snapshot.
const READ_BYTES: usize = 256 * 1024;

/// Counts the bytes that are read.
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

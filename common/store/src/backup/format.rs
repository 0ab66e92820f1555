//! The binary format of a backup's sections. A section is a full backup, or one increment.
//!
//! ```text
//! section: "distdb-backup\n", u16 format, frame with the head, frames with items, empty frame
//! frame:   u32 length, the same inverted, u32 CRC, LZ4 block with its size in front
//! ```
//!
//! Numbers are little-endian; head and items are postcard. Each CRC continues from that of the
//! previous frame, so a missing or misplaced frame is detected, and the empty frame marks the end.
//! The length has its own check, because a damaged length must not look like a file that is still
//! growing.
//!
//! The head's frame continues with metadata, which version 0.2.0 neither writes nor reads. The list
//! of agents may follow, and after that the settings of the voters. A reader ignores what follows
//! the parts that it knows.
//!
//! In a file from `etcdctl snapshot save`, the section is followed by zeros up to a multiple of 512
//! bytes, and then by the SHA-256 of everything before. The hash is for etcd's tools; distdb relies
//! on the CRCs.

use std::io::{self, Read, Write};
use std::sync::Arc;

use distdb_protocol::clock::VectorClock;
use distdb_protocol::identity::{ClusterId, NodeName};
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::watching::EventKind;
use distdb_protocol::sizes::ITEM_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::backup::{Contents, VoterSettings};
use crate::broadcast;
use crate::causal::hybrid::Timestamp;
use crate::causal::version::Version;
use crate::kv::agents::BackedUpAgent;
use crate::kv::history::{Author, Event};
use crate::kv::journal::{JournalEntryPosition, STEPS_MAX};
use crate::kv::state::part::Part;
use crate::kv::store;

/// The first bytes of every backup.
pub const MAGIC: &[u8; 14] = b"distdb-backup\n";

const FORMAT: u16 = 1;

/// The format of a cluster whose access rules always apply. It is encoded like [`FORMAT`], but
/// release 0.7.0 refuses it, because that would open a cluster without rules to everybody.
const STRICT_FORMAT: u16 = 2;

/// A backup's items are compressed in blocks (frames). A frame ends with the item that brings its
/// uncompressed size to at least this many bytes.
const CHUNK_BYTES: usize = 64 * 1024;
const PLAIN_BYTES_MAX: usize = CHUNK_BYTES + ITEM_BYTES_MAX;

// Checks that the largest header of a backup fits into one compressed block. The header lists a
// position for each of up to `STEPS_MAX` log entries, plus one for its start. A position is five
// numbers of up to 10 bytes. `CHUNK_BYTES` is the allowance for the header's other fields.
const _: () = assert!((STEPS_MAX + 1) * 5 * 10 + CHUNK_BYTES < PLAIN_BYTES_MAX);

/// How many zero bytes an unreadable backup file must end in to count as torn by a power cut, and
/// not as corrupt. A shorter run of zeros could just be the end of a damaged checksum.
const TORN_ZEROS_MIN: u64 = 4;

/// The size limit of a compressed frame. It has a margin, because incompressible data grows a
/// little.
const FRAME_BYTES_MAX: usize = 2 * PLAIN_BYTES_MAX;

const ETCD_BLOCK_BYTES: u16 = 512;
const ETCD_HASH_BYTES: usize = 32;

/// Returns the zero padding for a backup of `length` bytes that is served as an etcd snapshot.
/// etcd's tools expect a multiple of 512 bytes, followed by a SHA-256.
pub fn etcd_padding(length: u64) -> &'static [u8] {
    let missing = length.next_multiple_of(ETCD_BLOCK_BYTES.into()) - length;
    &[0; ETCD_BLOCK_BYTES as usize][..usize::try_from(missing).expect("it is less than a block")]
}

/// Why a backup can't be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Io(io::Error),
    #[error("it is truncated")]
    Truncated,
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    #[error(
        "it has the unknown format {0}: it is damaged, or was written by a later version of distdb"
    )]
    Format(u16),
    #[error("{1}; it is intact up to revision {0}, which --at {0} restores")]
    After(u64, Box<Self>),
    /// The backup is intact, but does not cover the revision or time to restore.
    #[error("{0}")]
    Missing(String),
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::Truncated } else { Self::Io(error) }
    }
}

/// The header of a full or incremental backup. It describes the data as it is once that backup has
/// been applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub cluster: ClusterId,
    pub node: NodeName,
    pub mode: Mode,
    pub unix_ms: u64,
    pub(super) index: u64,
    pub revision: u64,
    pub(super) log_ms: u64,
    /// The revision up to which the history of changes is compacted, and a hash of that history.
    pub(super) history: (u64, u64),
    /// The clocks of causal mode: the vector clock, the Lamport clock and the hybrid logical clock.
    pub(super) causal: (VectorClock, u64, Timestamp),
    /// For an incremental backup, the revision at which the previous backup ends. `None` for a full
    /// backup.
    pub(super) since: Option<u64>,
    /// Whether this backup section has a complete copy of the causal keys, the broadcast keys, and
    /// the table rows (leases, locks and so on). If false, it has only their differences from the
    /// previous section.
    pub(super) is_whole: bool,
    /// The hash of all data as of the end of this full or incremental backup, which a restore
    /// verifies; see [`super::Contents::hash`].
    pub hash: u64,
    pub counts: Counts,
}

/// Everything that precedes the data of a full or incremental backup: its header, further metadata,
/// and the list of enrolled agents.
#[derive(Debug, Clone)]
pub struct Summary {
    pub head: Head,
    /// Whether the section has [`STRICT_FORMAT`].
    pub(super) is_strict: bool,
    pub(super) detail: Option<BackupSectionMetadata>,
    /// The names and roles of the agents that are enrolled in the cluster. `None` if the list has
    /// not changed since the previous backup section.
    pub(super) agents: Option<Arc<[BackedUpAgent]>>,
    /// Written together with `agents`, so `None` if neither has changed.
    pub(super) voters: Option<VoterSettings>,
}

/// The metadata that follows the header of a full or incremental backup. Don't add fields here. To
/// extend the file format, append a new structure after this one, which older readers ignore.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct BackupSectionMetadata {
    /// Fingerprints of the raft-mode keys after (`end`) and before (`start`) this backup. An
    /// incremental backup's `start` must match the previous backup's `end`. `start` is `None` if it
    /// is unknown.
    pub(super) end: KeysFingerprint,
    pub(super) start: Option<KeysFingerprint>,
    /// Two hashes of the backed-up data. `tables` covers leases, locks and other non-key rows.
    /// `others` covers the keys in causal and broadcast mode.
    pub(super) tables: u64,
    pub(super) others: u64,
    /// An upper bound for the time in which the node applied the changes in this incremental
    /// backup; `None` if unknown. It is the time since the client's previous backup request, by the
    /// node's monotonic clock.
    pub(super) interval_ms: Option<u64>,
    /// Whether the node made this backup without consulting a quorum, so that it may lack committed
    /// writes.
    pub(super) is_stale: bool,
    /// The Raft log entries that changed leases, locks or other non-key rows during this
    /// incremental backup, in order. Each says how many of the backup's rows belong to it, so that
    /// a restore can stop between two entries.
    ///
    /// Before them comes one extra element, which counts the rows that changed at an unknown
    /// earlier time.
    pub(super) marks: Vec<JournalEntryPosition>,
}

/// A fingerprint of the raft-mode keys at one revision. It is used to check that an incremental
/// backup starts from the state in which the previous backup ends.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct KeysFingerprint {
    pub(super) keys: u64,
    /// The time of the last change of any key, if history still has it.
    pub(super) changed_ms: Option<u64>,
}

impl Summary {
    pub(super) fn is_stale(&self) -> bool {
        self.detail.as_ref().is_some_and(|detail| detail.is_stale)
    }

    /// Whether this incremental backup begins with exactly the state in which the backup `before`
    /// ends. Returns `None` if their headers can't tell, so that a trial restore is needed.
    pub(super) fn continues(&self, before: &Self) -> Option<bool> {
        let Head { cluster, since, is_whole, .. } = self.head;
        if (cluster, since) != (before.head.cluster, Some(before.head.revision)) {
            return Some(false);
        }
        let start = self.detail.as_ref().and_then(|detail| detail.start);
        let Some((start, end)) = start.zip(before.detail.as_ref().map(|detail| detail.end)) else {
            // There are no hashes to compare. But suppose this backup holds only differences
            // (`!is_whole`). The node then computed them from the very backup that it had sent
            // before, so the two must fit. Otherwise the answer is unknown.
            return (!is_whole).then_some(true);
        };
        let times = start.changed_ms.zip(end.changed_ms);
        Some(start.keys == end.keys && times.is_none_or(|(start, end)| start == end))
    }
}

/// How many keys, leases and other objects the cluster had when a full or incremental backup was
/// taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub raft_keys: u64,
    pub causal_keys: u64,
    pub broadcast_keys: u64,
    /// The number of changes in history.
    pub changes: u64,
    pub leases: u64,
    /// The number of claims to locks.
    pub claims: u64,
    pub modes: u64,
    pub rules: u64,
}

/// One data item of a full or incremental backup. Backup files store each variant by its index, so
/// add variants only at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum BackupSectionItem {
    /// A piece of raft mode's state: a key, a change in history, or a table row such as a lease or
    /// a lock.
    Part(Part),
    /// Removes the lease, lock or other table row with this id, which is the hash of the row.
    Gone(u64),
    Change(BackedUpKeyChange),
    /// Removes all versions of a key in causal mode. If the key still exists, its current versions
    /// follow as `Version` items.
    Unset(Key),
    Version(Key, Version),
    Broadcast(broadcast::Write),
    /// A key in broadcast mode was deleted, and its tombstone was dropped. From cluster version 5
    /// on.
    Dropped(Key),
}

/// A change of a key in raft mode.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct BackedUpKeyChange {
    pub(super) key: Key,
    pub(super) kind: EventKind,
    pub(super) revision: u64,
    pub(super) author: Author,
    pub(super) log_ms: u64,
    pub(super) after: Option<store::Item>,
}

impl BackedUpKeyChange {
    pub(super) fn of(event: &Event) -> Self {
        let Event { key, kind, revision, author, log_ms, after, .. } = event.clone();
        Self { key, kind, revision, author, log_ms, after }
    }
}

/// Writes one full or incremental backup: its header, its data in compressed blocks, and an end
/// marker.
pub(super) struct BackupSectionWriter<W> {
    out: W,
    chunk: Vec<u8>,
    crc: u32,
}

impl<W: Write> BackupSectionWriter<W> {
    pub(super) fn begin(
        head: &Head,
        detail: &BackupSectionMetadata,
        agents: Option<&[BackedUpAgent]>,
        contents: &Contents,
        mut out: W,
    ) -> io::Result<Self> {
        out.write_all(MAGIC)?;
        let format = if contents.state.rules.is_strict { STRICT_FORMAT } else { FORMAT };
        out.write_all(&format.to_le_bytes())?;
        let mut chunk = postcard::to_stdvec(&(head, detail)).expect("a head has no unsized part");
        if let Some(agents) = agents {
            append_agents(agents, contents.voters.as_ref(), &mut chunk);
        }
        let mut writer = Self { out, chunk, crc: 0 };
        writer.flush()?;
        Ok(writer)
    }

    pub(super) fn add(&mut self, items: impl Iterator<Item = BackupSectionItem>) -> io::Result<()> {
        for item in items {
            let chunk = postcard::to_io(&item, std::mem::take(&mut self.chunk));
            self.chunk = chunk.expect("an item has no unsized part");
            if self.chunk.len() >= CHUNK_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    pub(super) fn end(mut self) -> io::Result<()> {
        self.flush()?;
        self.frame(&[])
    }

    fn flush(&mut self) -> io::Result<()> {
        assert!(self.chunk.len() <= PLAIN_BYTES_MAX, "each item is bounded");
        if !self.chunk.is_empty() {
            self.frame(&lz4_flex::block::compress_prepend_size(&self.chunk))?;
            self.chunk.clear();
        }
        Ok(())
    }

    fn frame(&mut self, payload: &[u8]) -> io::Result<()> {
        let length = u32::try_from(payload.len()).expect("a frame is bounded");
        self.crc = continue_crc(self.crc, payload);
        self.out.write_all([length, !length, self.crc].map(u32::to_le_bytes).as_flattened())?;
        self.out.write_all(payload)
    }
}

/// Appends the enrolled agents and `voters` to `chunk`, the header frame of a backup. The list of
/// agents is cut short if it does not fit, which happens only if most names are very long.
fn append_agents(
    mut agents: &[BackedUpAgent],
    voters: Option<&VoterSettings>,
    chunk: &mut Vec<u8>,
) {
    loop {
        let bytes = match voters {
            Some(voters) => postcard::to_stdvec(&(agents, voters)),
            None => postcard::to_stdvec(agents),
        };
        let bytes = bytes.expect("an agent has no unsized part");
        if chunk.len() + bytes.len() <= PLAIN_BYTES_MAX || agents.is_empty() {
            return chunk.extend(bytes);
        }
        agents = &agents[..agents.len() * 7 / 8];
    }
}

/// Reads the sections of a backup file, one after another.
#[derive(Debug)]
pub struct Reader<R> {
    input: R,
    crc: u32,
    /// The number of bytes read so far.
    offset: u64,
    /// The number of consecutive zeros at the end of the bytes read so far.
    zeros: u64,
}

impl<R: Read> Reader<R> {
    /// Creates a reader of `input`, which must be at the start of a section.
    pub fn new(input: R) -> Self {
        Self { input, crc: 0, offset: 0, zeros: 0 }
    }

    /// Returns the number of bytes read so far.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads through the next full or incremental backup in the file, verifying its checksums, and
    /// returns its header. Returns `None` at the end of the file.
    ///
    /// # Errors
    ///
    /// Fails if that backup is unreadable, truncated or damaged.
    #[cfg(test)]
    pub(crate) fn skim(&mut self) -> Result<Option<Head>, BackupError> {
        Ok(self.skim_summary()?.map(|summary| summary.head))
    }

    /// Reads only the head of the next section; `None` at the end of the file.
    ///
    /// # Errors
    ///
    /// Fails if the head is unreadable, truncated or damaged.
    pub fn head(mut self) -> Result<Option<Head>, BackupError> {
        Ok(self.summary()?.map(|summary| summary.head))
    }

    /// Verifies the checksums of a file that must have exactly one section, and returns its
    /// summary.
    ///
    /// # Errors
    ///
    /// Fails if the section is unreadable, truncated or damaged, or if other data follows it.
    pub fn only(&mut self) -> Result<Summary, BackupError> {
        let summary = self.skim_summary()?.ok_or(BackupError::Truncated)?;
        self.end().map(|()| summary)
    }

    fn skim_summary(&mut self) -> Result<Option<Summary>, BackupError> {
        let summary = self.summary()?;
        while summary.is_some() && self.frame()?.is_some() {}
        Ok(summary)
    }

    /// Reads the next incremental backup from a file that may still be growing, and passes its
    /// items to `each`.
    ///
    /// Returns `None` at the end of the file, or if the last backup is only partly written (it
    /// breaks off, or ends in zeros). The caller must then discard the items that it has received.
    pub(super) fn appended(
        &mut self,
        each: impl FnMut(BackupSectionItem),
    ) -> Result<Option<Summary>, BackupError> {
        let start = self.offset;
        let read = self.summary().and_then(|summary| {
            summary.map(|summary| self.items(each).map(|()| summary)).transpose()
        });
        match read {
            Err(BackupError::Truncated) => Ok(None),
            Err(BackupError::Damaged(_) | BackupError::Format(_))
                if self.ends_in_zeros(start)? =>
            {
                Ok(None)
            }
            read => read,
        }
    }

    /// Returns whether a failed read of a backup ran into a tail of zeros, as a power cut can leave
    /// at the end of the file. Consumes those zeros. `section` is the file offset at which the
    /// unreadable backup starts.
    fn ends_in_zeros(&mut self, section: u64) -> io::Result<bool> {
        let failed = self.offset;
        let is_in_tail = |reader: &Self| reader.offset - reader.zeros < failed;
        while is_in_tail(self) && !self.read(CHUNK_BYTES)?.is_empty() {}
        Ok(is_in_tail(self) && (self.zeros >= TORN_ZEROS_MIN || !self.has_data_after(section)))
    }

    /// Whether any non-zero byte was read after `offset`.
    pub(super) fn has_data_after(&self, offset: u64) -> bool {
        self.offset - self.zeros > offset
    }

    /// Checks that the backup file has no more data. The trailer of a file from
    /// `etcdctl snapshot save` (zero padding and a SHA-256) is allowed.
    ///
    /// # Errors
    ///
    /// Fails if other data follows, or if reading fails.
    pub fn end(&mut self) -> Result<(), BackupError> {
        let padding = etcd_padding(self.offset);
        let rest = self.read(padding.len() + ETCD_HASH_BYTES + 1)?;
        let is_snapshot =
            rest.strip_prefix(padding).is_some_and(|hash| hash.len() == ETCD_HASH_BYTES);
        (rest.is_empty() || is_snapshot)
            .then_some(())
            .ok_or(BackupError::Damaged("it has trailing data"))
    }

    /// Reads the head of the next section, with its metadata; `None` at the end of the file.
    pub(super) fn summary(&mut self) -> Result<Option<Summary>, BackupError> {
        let magic = self.read(MAGIC.len())?;
        if magic.is_empty() {
            return Ok(None);
        }
        if !MAGIC.starts_with(&magic) {
            return Err(BackupError::Damaged("it is not a distdb backup"));
        }
        let format = u16::from_le_bytes(self.word()?);
        match format {
            FORMAT | STRICT_FORMAT => self.crc = 0,
            other => return Err(BackupError::Format(other)),
        }
        let chunk = self.chunk()?.unwrap_or_default();
        let (head, rest) = postcard::take_from_bytes(&chunk)
            .map_err(|_| BackupError::Damaged("its header can't be read"))?;
        let (detail, rest) = postcard::take_from_bytes(rest).ok().unzip();
        let (agents, rest) =
            rest.and_then(|rest| postcard::take_from_bytes::<Vec<_>>(rest).ok()).unzip();
        let voters = rest.and_then(|rest| postcard::from_bytes(rest).ok());
        Ok(Some(Summary {
            head,
            is_strict: format == STRICT_FORMAT,
            detail,
            agents: agents.map(Arc::from),
            voters,
        }))
    }

    /// Reads the data items of the current backup section, and passes them to `each`. If this
    /// fails, the caller must discard the items that it has received.
    pub(super) fn items(
        &mut self,
        mut each: impl FnMut(BackupSectionItem),
    ) -> Result<(), BackupError> {
        while let Some(chunk) = self.chunk()? {
            let mut rest = chunk.as_slice();
            while !rest.is_empty() {
                let (item, behind) = postcard::take_from_bytes(rest)
                    .map_err(|_| BackupError::Damaged("an item can't be read"))?;
                each(item);
                rest = behind;
            }
        }
        Ok(())
    }

    fn chunk(&mut self) -> Result<Option<Vec<u8>>, BackupError> {
        let Some(frame) = self.frame()? else { return Ok(None) };
        let sized = lz4_flex::block::uncompressed_size(&frame).ok();
        let sized = sized.filter(|(bytes, _)| *bytes <= PLAIN_BYTES_MAX);
        let plain = sized.and_then(|(bytes, block)| lz4_flex::block::decompress(block, bytes).ok());
        plain.map(Some).ok_or(BackupError::Damaged("a frame can't be decompressed"))
    }

    /// Reads and verifies the next frame. Returns `None` for the empty frame that ends a section.
    fn frame(&mut self) -> Result<Option<Vec<u8>>, BackupError> {
        let [length, inverted, crc] =
            [self.word()?, self.word()?, self.word()?].map(u32::from_le_bytes);
        if length != !inverted || length as usize > FRAME_BYTES_MAX {
            return Err(BackupError::Damaged("the length of a frame is wrong"));
        }
        let payload = self.read(length as usize)?;
        if payload.len() < length as usize {
            return Err(BackupError::Truncated);
        }
        self.crc = continue_crc(self.crc, &payload);
        if self.crc != crc {
            return Err(BackupError::Damaged("a checksum is wrong"));
        }
        Ok((length > 0).then_some(payload))
    }

    fn word<const N: usize>(&mut self) -> Result<[u8; N], BackupError> {
        self.read(N)?.try_into().map_err(|_| BackupError::Truncated)
    }

    /// Reads `count` bytes, or fewer only at the end of the file.
    fn read(&mut self, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(count.min(CHUNK_BYTES));
        self.offset += self.input.by_ref().take(count as u64).read_to_end(&mut bytes)? as u64;
        let zeros = bytes.iter().rev().take_while(|byte| **byte == 0).count();
        self.zeros = zeros as u64 + if zeros == bytes.len() { self.zeros } else { 0 };
        Ok(bytes)
    }
}

fn continue_crc(crc: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(crc);
    hasher.update(bytes);
    hasher.finalize()
}

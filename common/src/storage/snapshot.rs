//! The format of snapshot files. A file header is followed by frames: one with the snapshot's head,
//! several with chunks of items, and an end marker with the number of items. Only the frames are
//! sent to other nodes; the receiver writes its own file header.
//!
//! Snapshots are read and written frame by frame, because they may be larger than the free memory.

use std::io::{self, Read};

use distdb_protocol::sizes::{ITEM_BYTES_MAX, LOG_KEPT_BYTES};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::storage::header;
use crate::storage::{FreeSpace, Owner, StorageCorruption};

/// The target size of one frame of a snapshot file. Items are added to a frame until it has at
/// least this size.
const CHUNK_BYTES: usize = 64 * 1024;

/// The largest frame of a snapshot file: just under the target size, plus one item of the largest
/// size.
const FRAME_BYTES_MAX: usize = CHUNK_BYTES + ITEM_BYTES_MAX;

/// After this many snapshots in a row by Raft, causal mode must take one too, and vice versa. The
/// two share the WAL, so a few old records of an idle protocol would keep segments from being
/// deleted.
///
/// The limit is not 1, because every snapshot of one busy protocol would then force one of the
/// other. That would double the number of snapshots.
pub(crate) const PASSED_MAX: u32 = 2;

/// Whether a protocol (Raft or causal mode) is holding up the deletion of shared WAL segments, and
/// so should take a snapshot.
///
/// `passed` is how many snapshots the other protocol has taken since this one's last. It must reach
/// `PASSED_MAX`, or just 1 if disk space is low.
pub(crate) fn is_passed(passed: u32, free_space: FreeSpace) -> bool {
    passed >= if free_space == FreeSpace::Free { PASSED_MAX } else { 1 }
}

/// The largest state that counts as small. A small state is snapshotted at the configured interval,
/// and a large one less often.
const SMALL_BYTES: u64 = 16 * 1024 * 1024;
/// With a short snapshot interval, fewer states count as small. A small state has at most this many
/// bytes for each log entry of the interval.
const SMALL_BYTES_PER_ENTRY: u64 = 16 * 1024;

/// The largest factor by which a large state may stretch the configured snapshot interval. The
/// limit keeps restarts short.
///
/// Snapshots of a large state are expensive, so they normally wait until the log is as large as the
/// state, or reaches its size limit. That way, snapshots usually write no more bytes than the log.
const LARGE_STATE_FACTOR: u64 = 16;

/// Whether it is time to snapshot a state of `state_bytes` bytes.
///
/// Since the last snapshot, the log has grown by `behind` entries and `behind_bytes` bytes. `after`
/// is the configured interval, in entries. A snapshot is due if any of these holds:
/// - `behind` has reached `after`, and the state is small or no larger than `behind_bytes`.
/// - `behind` has reached `after` times `LARGE_STATE_FACTOR`.
/// - `behind_bytes` has reached `log_bytes_max`, or a quarter of that if disk space is low.
/// - `behind_bytes` has reached both `state_bytes` and `LOG_KEPT_BYTES`.
/// - The disk is full, and `behind` is not 0.
pub(crate) fn is_due(
    state_bytes: u64,
    (behind, after): (u64, u64),
    (behind_bytes, log_bytes_max): (u64, u64),
    free_space: FreeSpace,
) -> bool {
    let is_small = state_bytes <= SMALL_BYTES.min(after.saturating_mul(SMALL_BYTES_PER_ENTRY));
    let log_bytes_max =
        if free_space == FreeSpace::Free { log_bytes_max } else { log_bytes_max / 4 };
    let is_outweighed = behind_bytes >= state_bytes.min(log_bytes_max);
    let is_light = is_small || is_outweighed;
    behind > 0 && free_space.is_full()
        || is_outweighed && behind_bytes >= log_bytes_max.min(LOG_KEPT_BYTES as u64)
        || behind >= after && (is_light || behind >= after.saturating_mul(LARGE_STATE_FACTOR))
}

/// The length of the file's header; the frames follow.
pub const HEADER_BYTES: usize = header::HEADER_BYTES;

/// Why a snapshot can't be read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// Reading failed.
    #[error(transparent)]
    Io(io::Error),
    /// The snapshot belongs to another node, or was written by a later release.
    #[error("{0}")]
    Foreign(&'static str),
    /// The snapshot ends too early, or a checksum is wrong.
    #[error("damaged: {0}")]
    Damaged(&'static str),
}

impl From<io::Error> for SnapshotError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            return Self::Damaged("it is truncated");
        }
        Self::Io(error)
    }
}

/// Which protocol's state a snapshot holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A snapshot of raft mode, which covers the Raft log up to an index.
    Raft,
    /// A snapshot of causal mode, which covers that mode's log up to a position.
    Causal,
}

impl Kind {
    /// All kinds of snapshot.
    pub const ALL: [Self; 2] = [Self::Raft, Self::Causal];

    /// The prefix of the file names of this kind of snapshot.
    pub(crate) fn prefix(self) -> &'static str {
        match self {
            Self::Raft => "snapshot-",
            Self::Causal => "causal-",
        }
    }

    fn of_file(self) -> header::StorageFileFormat {
        let (magic, format) = match self {
            Self::Raft => (*b"dist-sn", 1),
            Self::Causal => (*b"dist-cs", 1),
        };
        header::StorageFileFormat { magic, format }
    }

    /// Returns the file name for a snapshot up to the log position `mark`.
    pub fn name(self, mark: u64) -> String {
        format!("{}{mark:016x}", self.prefix())
    }

    /// Parses the log position from a file name; `None` if the file is not a snapshot of this kind.
    pub fn mark_of(self, file: &str) -> Option<u64> {
        // Accept only the exact spelling that `name` produces: any other file is not ours.
        let mark = u64::from_str_radix(file.strip_prefix(self.prefix())?, 16).ok()?;
        (self.name(mark) == file).then_some(mark)
    }

    /// Returns the header for a snapshot file that belongs to `owner`.
    pub fn header(self, owner: Owner) -> [u8; HEADER_BYTES] {
        header::encode(self.of_file(), owner, [0, 0])
    }

    /// Reads the header of a snapshot file, and checks that it has this kind and `owner`.
    ///
    /// # Errors
    ///
    /// Fails if the header can't be read, is damaged, or is that of another node or version.
    pub fn check_header(self, input: &mut impl Read, owner: Owner) -> Result<(), SnapshotError> {
        let mut bytes = [0; HEADER_BYTES];
        input.read_exact(&mut bytes)?;
        match header::decode(self.of_file(), owner, &bytes) {
            Ok(_) => Ok(()),
            Err(StorageCorruption::Foreign(what)) => Err(SnapshotError::Foreign(what)),
            Err(StorageCorruption::Damaged(what)) => Err(SnapshotError::Damaged(what)),
        }
    }
}

/// A state that can be saved to a snapshot file, and read from one.
pub trait Content: Sized {
    /// The protocol that the state belongs to.
    const KIND: Kind;

    /// The log position up to which the state includes all changes.
    fn mark(&self) -> u64;

    /// Encodes the state as the frames of a snapshot file, one at a time.
    fn frames(&self) -> impl Iterator<Item = Vec<u8>>;

    /// Decodes a state from the frames of a snapshot file.
    ///
    /// # Errors
    ///
    /// Fails if the frames can't be read, are damaged, or are inconsistent with each other.
    fn read(input: &mut impl Read) -> Result<Self, SnapshotError>;
}

/// Encodes a snapshot lazily, as a sequence of frames: one for `head`, then `items` in chunks, then
/// an end marker with the number of items.
pub(crate) fn frames<H: Serialize, I: Serialize, S: Iterator<Item = I>>(
    head: H,
    items: S,
) -> impl Iterator<Item = Vec<u8>> + use<H, I, S> {
    let head = frame(postcard::to_stdvec(&head).expect("a head has no unsized part"));
    let mut items = items;
    let mut count: Option<u64> = Some(0);
    let rest = std::iter::from_fn(move || {
        let so_far = count?;
        let mut chunk = Vec::new();
        let mut taken = 0;
        while chunk.len() < CHUNK_BYTES {
            let Some(item) = items.next() else { break };
            chunk = postcard::to_io(&item, chunk).expect("an item has no unsized part");
            taken += 1;
        }
        if taken == 0 {
            count = None;
            return Some([0_u32.to_le_bytes().as_slice(), &so_far.to_le_bytes()].concat());
        }
        count = Some(so_far + taken);
        Some(frame(chunk))
    });
    std::iter::once(head).chain(rest)
}

fn frame(payload: Vec<u8>) -> Vec<u8> {
    assert!(payload.len() <= FRAME_BYTES_MAX, "what can grow is in items, each of them bounded");
    let length = u32::try_from(payload.len()).expect("a frame is bounded");
    let crc = crc32fast::hash(&payload);
    let mut bytes = Vec::with_capacity(8 + payload.len());
    bytes.extend(length.to_le_bytes());
    bytes.extend(crc.to_le_bytes());
    bytes.extend(payload);
    bytes
}

/// Reads the frames of a snapshot. Passes each item to `each`, in order, and returns the head.
///
/// # Errors
///
/// Fails if the snapshot is unreadable or damaged. The caller must then discard the items that it
/// has already received.
pub(crate) fn read<H: DeserializeOwned, I: DeserializeOwned>(
    input: &mut impl Read,
    mut each: impl FnMut(I),
) -> Result<H, SnapshotError> {
    let mut payload = Vec::new();
    if !read_frame(input, &mut payload)? {
        return Err(SnapshotError::Damaged("its header is missing"));
    }
    let head = postcard::from_bytes(&payload)
        .map_err(|_| SnapshotError::Damaged("its header can't be read"))?;
    let mut count = 0_u64;
    while read_frame(input, &mut payload)? {
        let mut rest = payload.as_slice();
        while !rest.is_empty() {
            let (item, behind) = postcard::take_from_bytes(rest)
                .map_err(|_| SnapshotError::Damaged("an item can't be read"))?;
            each(item);
            count += 1;
            rest = behind;
        }
    }
    let mut expected = [0; 8];
    input.read_exact(&mut expected)?;
    if u64::from_le_bytes(expected) != count {
        return Err(SnapshotError::Damaged("items are missing"));
    }
    Ok(head)
}

/// Reads the next frame into `payload`. Returns `false` at the end marker, which is a length of
/// zero.
fn read_frame(input: &mut impl Read, payload: &mut Vec<u8>) -> Result<bool, SnapshotError> {
    let mut word = [0; 4];
    input.read_exact(&mut word)?;
    let length = u32::from_le_bytes(word) as usize;
    if length == 0 {
        return Ok(false);
    }
    if length > FRAME_BYTES_MAX {
        return Err(SnapshotError::Damaged("a frame is too long"));
    }
    input.read_exact(&mut word)?;
    payload.clear();
    // Grow the buffer as data arrives, so that a false length from a peer allocates no memory.
    if input.take(length as u64).read_to_end(payload)? < length {
        return Err(SnapshotError::Damaged("it is truncated"));
    }
    if crc32fast::hash(payload) != u32::from_le_bytes(word) {
        return Err(SnapshotError::Damaged("a checksum is wrong"));
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Outcome = Result<(String, Vec<(u64, String)>), SnapshotError>;

    fn bytes() -> Vec<u8> {
        let items = (0..5_000_u64).map(|n| (n, format!("value {n} of a snapshot")));
        frames("head".to_owned(), items).flatten().collect()
    }

    fn restored(bytes: &[u8]) -> Outcome {
        let mut items = Vec::new();
        let head = read(&mut &*bytes, |item| items.push(item))?;
        Ok((head, items))
    }

    #[test]
    fn a_snapshot_comes_back_whole_or_not_at_all() {
        let bytes = bytes();
        let (head, items) = restored(&bytes).expect("sound");
        assert_eq!((head.as_str(), items.len()), ("head", 5_000));
        for length in [0, 3, 20, bytes.len() / 2, bytes.len() - 1] {
            assert!(restored(&bytes[..length]).is_err(), "{length} bytes");
        }
        for at in (0..bytes.len()).step_by(997) {
            let mut damaged = bytes.clone();
            damaged[at] ^= 4;
            assert!(restored(&damaged).is_err(), "byte {at}");
        }
    }

    /// A peer that announces much and sends little takes little memory.
    #[test]
    fn a_frame_takes_the_memory_of_what_has_come() {
        let length = u32::try_from(FRAME_BYTES_MAX).expect("short").to_le_bytes();
        let bytes = [length.as_slice(), &[0; 1_000]].concat();
        let mut payload = Vec::new();
        let outcome = read_frame(&mut bytes.as_slice(), &mut payload);
        assert!(matches!(outcome, Err(SnapshotError::Damaged("it is truncated"))));
        assert!(payload.capacity() < 10_000, "{}", payload.capacity());
    }

    #[test]
    fn a_file_that_is_named_in_another_way_is_none_of_ours() {
        for kind in Kind::ALL {
            assert_eq!(kind.mark_of(&kind.name(0x5a)), Some(0x5a));
            for other in ["5a", "+00000000000005a", "000000000000005A", ""] {
                assert_eq!(kind.mark_of(&format!("{}{other}", kind.prefix())), None, "{other}");
            }
        }
    }
}

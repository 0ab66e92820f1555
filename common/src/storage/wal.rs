//! The write-ahead log (WAL): frames in preallocated segment files. A commit takes one frame and
//! one sync; a very large commit takes several.
//!
//! A segment is a file `wal-<number>`. It is allocated completely before its first frame, because a
//! file that does not grow syncs up to twice as fast. It begins with a header, which has its number
//! and the sequence number of its first frame, followed by [frames](super::frame). The header is
//! synced together with the first frame. Segments are never reused, so unwritten parts are zeros.
//!
//! Each frame is synced before the next one is written, so only the last frame can be torn.
//!
//! Opening the log repairs the effects of a crash: a torn frame is overwritten with zeros, and a
//! segment without a header is removed. The last frame is then written again and synced, because it
//! may exist only in the page cache: its sync may have failed, or the process may have died before
//! the sync.

#[cfg(test)]
mod random_crashes;
mod recovery;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;

use distdb_protocol::sizes::{CAUSAL_RECORD_BYTES_MAX, RAFT_RECORD_BYTES_MAX};
use postcard::ser_flavors::Size;
use serde::Serialize;

use crate::storage::extent::{SnapshotCoverage, WalIndexCoverage};
use crate::storage::frame::{self, ALIGNMENT, HEAD_BYTES, WalSegmentIdentity};
use crate::storage::header::{self, HEADER_BYTES, StorageFileFormat};
use crate::storage::snapshot;
use crate::storage::wal::recovery::WalRecovery;
use crate::storage::{Disk, FreeSpace, Needed, Owner, StorageError, is_full};

const KIND: StorageFileFormat = StorageFileFormat { magic: *b"dist-wl", format: 1 };

/// The size limit of one frame.
const RECORD_BYTES_MAX: usize = 256 * 1024 * 1024;

const _: () = assert!(RAFT_RECORD_BYTES_MAX + CAUSAL_RECORD_BYTES_MAX < RECORD_BYTES_MAX);

/// This fraction (one eighth) of a segment is reserved for Raft's votes, so that a node with a full
/// disk can still vote.
const VOTES_SHARE: u64 = 8;

/// Writes of new data are refused once the log's free space falls below this many segments plus
/// twice the pending write. That leaves space for deletions, and for the next snapshot, which new
/// data would make larger.
const TIGHT_SEGMENTS: u64 = 2;

/// A larger frame is encoded by the disk's background writer, which leaves the event loop to the
/// requests. On a slow disk, frames reach megabytes, and would delay every request.
const SHORT_BYTES_MAX: usize = 16 * 1024;

/// The write-ahead log of one data directory.
///
/// Invariants: there is at least one segment; the last one has the current format; a segment's
/// `extent` covers its frames; the last segment is zeros from `offset` on.
#[derive(Debug)]
pub(crate) struct Wal {
    owner: Owner,
    segment_bytes: u64,
    segments: VecDeque<WalSegment>,
    /// The size of the preallocated next segment; 0 if there is none yet.
    spare_bytes: u64,
    /// The space that the last `reserve` could not get, in bytes; 0 if the disk is not full.
    refused_bytes: u64,
    /// The offset in the last segment at which the next frame is written.
    offset: u64,
    /// The sequence number of the last frame.
    sequence: u64,
    /// The log positions that snapshots cover, so that frames up to them can be removed.
    released: SnapshotCoverage,
    /// A reusable buffer for encoding short frames.
    buffer: Vec<u8>,
}

/// The segment, offset and sequence number of a frame that is about to be written.
#[derive(Debug, Clone, Copy)]
struct WalFramePosition {
    location: WalSegmentIdentity,
    offset: usize,
    sequence: u64,
}

impl WalFramePosition {
    fn seal(self, frame: &mut Vec<u8>) {
        frame::seal(frame, self.location, self.offset, self.sequence);
    }
}

/// Returns the length of the frame for `payload` if it is long enough for [`Wal::append_long`], or
/// `None` for a short one.
pub(crate) fn long_length(payload: &impl Serialize) -> Option<usize> {
    let size = postcard::serialize_with_flavor(payload, Size::default());
    let length = HEAD_BYTES + size.expect("a record has no unsized part");
    (length > SHORT_BYTES_MAX).then(|| length.next_multiple_of(ALIGNMENT))
}

/// Overwrites `buffer` with an unsealed frame: zeros for the head, and then the encoded payload.
fn encode(payload: &impl Serialize, mut buffer: Vec<u8>) -> Vec<u8> {
    buffer.clear();
    buffer.resize(HEAD_BYTES, 0);
    postcard::to_io(payload, buffer).expect("a record has no unsized part")
}

#[derive(Debug, Clone, Copy)]
struct WalSegment {
    number: u64,
    bytes: u64,
    extent: WalIndexCoverage,
}

/// A callback that gets each frame's payload during recovery. It returns the log positions that the
/// payload holds, or `None` if the payload is invalid.
type WalPayloadVisitor<'a> = dyn FnMut(&[u8]) -> Option<WalIndexCoverage> + 'a;

/// The position of a frame that recovery removed, because a crash had interrupted its write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TornWalFrame {
    pub(crate) file: String,
    pub(crate) offset: usize,
}

/// The file name of the segment `number`.
fn name(number: u64) -> String {
    format!("wal-{number:016x}")
}

/// Parses the segment number from a file name; `None` if the file is not a segment.
pub(crate) fn number_of(file: &str) -> Option<u64> {
    // Accept only the exact spelling that `name` produces: any other file is not ours.
    let number = u64::from_str_radix(file.strip_prefix("wal-")?, 16).ok()?;
    (name(number) == file).then_some(number)
}

impl Wal {
    /// Creates a new log.
    pub(crate) fn create(
        disk: &mut impl Disk,
        owner: Owner,
        segment_bytes: u64,
    ) -> io::Result<Self> {
        let mut wal = Self::empty(owner, segment_bytes, SnapshotCoverage::default());
        disk.create(&name(1), segment_bytes)?;
        wal.begin(disk, 1, segment_bytes)?;
        disk.sync(&name(1))?;
        Ok(wal)
    }

    fn empty(owner: Owner, segment_bytes: u64, released: SnapshotCoverage) -> Self {
        Self {
            owner,
            segment_bytes,
            segments: VecDeque::new(),
            spare_bytes: 0,
            refused_bytes: 0,
            offset: 0,
            sequence: 0,
            released,
            buffer: Vec::new(),
        }
    }

    /// Opens an existing log, and repairs the effects of a crash. Also returns the torn frame that
    /// it removed, if any.
    ///
    /// `released` is what the snapshots cover, and `each` gets the payloads in order. After an
    /// error the files are unchanged, unless a write of the repair failed.
    pub(crate) fn open(
        disk: &mut impl Disk,
        owner: Owner,
        segment_bytes: u64,
        released: SnapshotCoverage,
        each: &mut WalPayloadVisitor<'_>,
    ) -> Result<(Self, Option<TornWalFrame>), StorageError> {
        let files = disk.files().map_err(StorageError::of("the directory"))?;
        let mut numbers: Vec<u64> = files.iter().filter_map(|file| number_of(file)).collect();
        numbers.sort_unstable();
        let mut recovery = WalRecovery::of(Self::empty(owner, segment_bytes, released));
        for number in numbers {
            recovery.segment(disk, number, each)?;
        }
        recovery.finish(disk)
    }

    /// Returns the files that a restart needs: all segments, including the preallocated one, and
    /// the snapshots that replace the removed segments.
    pub(crate) fn needed(&self) -> Needed {
        let SnapshotCoverage { raft, causal } = self.released;
        let snapshots = vec![(snapshot::Kind::Raft, raft), (snapshot::Kind::Causal, causal)];
        let spare =
            self.segments.back().filter(|_| self.spare_bytes > 0).map(|segment| segment.number + 1);
        let numbers = self.segments.iter().map(|segment| segment.number).chain(spare);
        Needed { files: numbers.map(name).collect(), snapshots }
    }

    /// Appends a frame and syncs it. `extent` has the log positions in the payload, which decide
    /// when [`Self::release`] can remove it. After an error, it is unknown what was written.
    pub(crate) fn append(
        &mut self,
        disk: &mut impl Disk,
        payload: &impl Serialize,
        extent: WalIndexCoverage,
    ) -> io::Result<()> {
        let mut frame = encode(payload, std::mem::take(&mut self.buffer));
        let length = frame.len().next_multiple_of(ALIGNMENT);
        self.append_with(disk, length, extent, |disk, file, position| {
            position.seal(&mut frame);
            disk.write(file, position.offset as u64, &frame)
        })?;
        self.buffer = frame;
        Ok(())
    }

    /// Like [`Self::append`], but lets the disk encode the frame in the background. `length` must
    /// come from [`long_length`].
    pub(crate) fn append_long(
        &mut self,
        disk: &mut impl Disk,
        payload: impl Serialize + Send + 'static,
        length: usize,
        extent: WalIndexCoverage,
    ) -> io::Result<()> {
        self.append_with(disk, length, extent, |disk, file, position| {
            let sealed = move || {
                let mut frame = encode(&payload, Vec::with_capacity(length));
                position.seal(&mut frame);
                assert_eq!(frame.len(), length, "the next frame begins there");
                frame
            };
            disk.write_encoded(file, position.offset as u64, length, Box::new(sealed))
        })
    }

    fn append_with<D: Disk>(
        &mut self,
        disk: &mut D,
        length: usize,
        extent: WalIndexCoverage,
        write: impl FnOnce(&mut D, &str, WalFramePosition) -> io::Result<()>,
    ) -> io::Result<()> {
        assert!(length <= RECORD_BYTES_MAX, "the core bounds what it persists at once");
        let segment = self.space_for(disk, length as u64)?;
        let offset = usize::try_from(self.offset).expect("a segment fits into memory");
        let location = WalSegmentIdentity { owner: self.owner, segment: segment.number };
        let position = WalFramePosition { location, offset, sequence: self.sequence + 1 };
        write(disk, &name(segment.number), position)?;
        disk.sync(&name(segment.number))?;
        self.sequence += 1;
        self.offset += length as u64;
        let last = self.segments.back_mut().expect("there is a segment");
        last.extent.add(extent);
        Ok(())
    }

    /// Returns the segment for the next frame: the last one if `frame_bytes` fit, else a new one.
    fn space_for(&mut self, disk: &mut impl Disk, frame_bytes: u64) -> io::Result<WalSegment> {
        let last = *self.segments.back().expect("there is a segment");
        if self.offset + frame_bytes <= last.bytes {
            return Ok(last);
        }
        self.begin_next(disk, frame_bytes)
    }

    /// Starts the next segment, which is large enough for a frame of `frame_bytes`.
    fn begin_next(&mut self, disk: &mut impl Disk, frame_bytes: u64) -> io::Result<WalSegment> {
        let number = self.segments.back().expect("there is a segment").number + 1;
        let needed = HEADER_BYTES as u64 + frame_bytes;
        let mut bytes = self.spare_bytes;
        if bytes < needed {
            bytes = self.segment_bytes.max(needed);
            disk.create(&name(number), bytes)?;
        }
        self.spare_bytes = 0;
        self.refused_bytes = 0;
        self.begin(disk, number, bytes)
    }

    fn begin(&mut self, disk: &mut impl Disk, number: u64, bytes: u64) -> io::Result<WalSegment> {
        let header = header::encode(KIND, self.owner, [number, self.sequence + 1]);
        disk.write(&name(number), 0, &header)?;
        let segment = WalSegment { number, bytes, extent: WalIndexCoverage::default() };
        self.segments.push_back(segment);
        self.offset = HEADER_BYTES as u64;
        Ok(segment)
    }

    /// Reserves space for a frame of `frame_bytes` and for votes, and returns what may be written.
    ///
    /// The next segment is allocated once the last is half full, or has too little space. If the
    /// disk is full, or the log exceeds `bytes_max`, the remaining space is only for writes that
    /// can't be refused.
    pub(crate) fn reserve(
        &mut self,
        disk: &mut impl Disk,
        frame_bytes: u64,
        bytes_max: u64,
    ) -> io::Result<FreeSpace> {
        self.remove_released(disk)?;
        let last = *self.segments.back().expect("there is a segment");
        let left = last.bytes - self.offset;
        let needed = HEADER_BYTES as u64 + frame_bytes + self.segment_bytes / VOTES_SHARE;
        // The disk counts as full until the size that was refused would fit. That write may never
        // be retried, so halve the size on each call.
        self.refused_bytes /= 2;
        let needed = needed.max(self.refused_bytes);
        let fits = needed <= left;
        let has_next = self.spare_bytes >= if fits { 1 } else { needed };
        let reserve = FreeSpace::Reserve(self.free_bytes() / 2);
        // Don't count the segments that snapshots cover: they are removed once a next segment
        // exists. If they counted, a full log could never get that segment, and so could never be
        // truncated. If the log exceeds `bytes_max`, report only a reserve, because writes of peers
        // would otherwise use up the space for the next snapshot.
        let kept = self.bytes() - self.covered_bytes();
        let free = bytes_max.max(self.segment_bytes).saturating_sub(kept);
        let free_space = match TIGHT_SEGMENTS * self.segment_bytes + 2 * frame_bytes {
            margin if free >= margin => FreeSpace::Free,
            _ if bytes_max >= kept.max(self.segment_bytes) => FreeSpace::Tight,
            _ => reserve,
        };
        if has_next || fits && self.offset + frame_bytes < last.bytes / 2 {
            self.refused_bytes = 0;
            return Ok(free_space);
        }
        let file = name(last.number + 1);
        let bytes = self.segment_bytes;
        let allocated = if bytes.max(if fits { 0 } else { needed }) > free {
            Err(io::ErrorKind::StorageFull.into()) // The rest of the last segment is the reserve.
        } else if fits {
            disk.prepare(&file, bytes).map(|is_there| if is_there { bytes } else { 0 })
        } else {
            let bytes = bytes.max(needed);
            disk.create(&file, bytes).map(|()| bytes)
        };
        match allocated {
            Ok(0) => {}
            Ok(bytes) => {
                self.spare_bytes = bytes;
                self.refused_bytes = 0;
            }
            Err(error) if is_full(&error) => self.refused_bytes = needed,
            Err(error) => return Err(error),
        }
        Ok(if self.refused_bytes > 0 { reserve } else { free_space })
    }

    /// Returns how many bytes a commit can add even if the disk is full, excluding the space for
    /// votes. That is at least the size passed to [`Self::reserve`], unless it reported a full
    /// disk.
    pub(crate) fn free_bytes(&self) -> u64 {
        let left = self.segments.back().map_or(0, |last| last.bytes - self.offset);
        let kept = HEADER_BYTES as u64 + self.segment_bytes / VOTES_SHARE;
        left.max(self.spare_bytes).saturating_sub(kept)
    }

    /// Records that a snapshot of `kind` covers the log up to `mark`, and removes the oldest
    /// segments whose frames are all covered. The last frame always stays, because it has Raft's
    /// term and vote.
    pub(crate) fn release(
        &mut self,
        disk: &mut impl Disk,
        kind: snapshot::Kind,
        mark: u64,
    ) -> io::Result<()> {
        self.released.raise(SnapshotCoverage::of(kind, mark));
        self.remove_released(disk)
    }

    fn remove_released(&mut self, disk: &mut impl Disk) -> io::Result<()> {
        let kept = if self.offset > HEADER_BYTES as u64 { 1 } else { 2 };
        while self.segments.len() > kept && self.is_first_released() {
            disk.remove(&name(self.segments[0].number))?;
            self.segments.pop_front();
        }
        Ok(())
    }

    fn is_first_released(&self) -> bool {
        let WalIndexCoverage { marks, .. } = self.segments[0].extent;
        let has_all = |segment: &WalSegment| {
            segment.extent.raft_behind.is_some_and(|index| index <= self.released.raft)
        };
        let is_raft_released = marks.raft <= self.released.raft;
        marks.causal <= self.released.causal
            && (is_raft_released || self.segments.iter().skip(1).any(has_all))
    }

    /// The total size of the segments whose frames are all covered by snapshots, in bytes.
    fn covered_bytes(&self) -> u64 {
        let SnapshotCoverage { raft, causal } = self.released;
        let is_covered = |segment: &&WalSegment| {
            let WalIndexCoverage { marks, .. } = segment.extent;
            marks.raft <= raft && marks.causal <= causal
        };
        self.segments.iter().filter(is_covered).map(|segment| segment.bytes).sum()
    }

    /// The size of the segments on the disk, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum::<u64>() + self.spare_bytes
    }
}

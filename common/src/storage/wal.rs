//! The write-ahead log: frames in preallocated segments. A commit is one frame and one sync; a long
//! one needs several.
//!
//! A segment is a file `wal-<number>`. It is allocated completely before its first frame, because a
//! file that does not grow syncs up to twice as fast. It begins with a header, which has its number
//! and the sequence of its first frame, followed by [frames](super::frame). The header is synced
//! together with the first frame. Segments are never reused: unwritten parts are zeros.
//!
//! Opening the log repairs the effects of a crash: a torn frame is overwritten with zeros, and a
//! segment without a header is removed. The last frame is then written again and synced, because it
//! may only be in memory: its sync may have failed, or the process may have died before it.

#[cfg(test)]
mod random_crashes;
mod recovery;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;

use postcard::ser_flavors::Size;
use serde::Serialize;

use crate::sizes::{CAUSAL_RECORD_BYTES_MAX, RAFT_RECORD_BYTES_MAX};
use crate::storage::extent::{SnapshotCoverage, WalIndexCoverage};
use crate::storage::frame::{self, ALIGNMENT, HEAD_BYTES, WalSegmentIdentity};
use crate::storage::header::{self, HEADER_BYTES, StorageFileFormat};
use crate::storage::snapshot;
use crate::storage::wal::recovery::WalRecovery;
use crate::storage::{Disk, FreeSpace, Needed, Owner, StorageError, is_full};

const KIND: StorageFileFormat = StorageFileFormat { magic: *b"dist-wl", format: 1 };

/// The longest record.
const RECORD_BYTES_MAX: usize = 256 * 1024 * 1024;

const _: () = assert!(RAFT_RECORD_BYTES_MAX + CAUSAL_RECORD_BYTES_MAX < RECORD_BYTES_MAX);

/// One part in so many of a segment is reserved for votes.
const VOTES_SHARE: u64 = 8;

/// Writes that store new data are refused if the log has less free space than this many segments
/// and twice the data under way. So there is still space for deletions. New data also makes the
/// next snapshot longer.
const TIGHT_SEGMENTS: u64 = 2;

/// A longer frame is encoded by the disk's writer. On a slow disk, a frame has megabytes, and the page
/// faults of so much fresh memory would delay every request.
const SHORT_BYTES_MAX: usize = 256 * 1024;

/// The log of one data directory.
///
/// Invariants: there is at least one segment; the last one has the current format; a segment's
/// `extent` covers its frames; the last segment is zeros from `offset` on.
#[derive(Debug)]
pub(crate) struct Wal {
    owner: Owner,
    segment_bytes: u64,
    segments: VecDeque<WalSegment>,
    /// The allocated bytes of the next segment: all or none.
    spare_bytes: u64,
    /// The bytes that did not fit at the last attempt.
    lacking: u64,
    /// The end of the last frame.
    offset: u64,
    /// The sequence of the last frame.
    sequence: u64,
    /// How far snapshots go.
    released: SnapshotCoverage,
    /// The short frame that is being made.
    buffer: Vec<u8>,
}

/// Where a frame goes.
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

/// The length of a payload's frame, if that is for [`Wal::append_long`].
pub(crate) fn long_length(payload: &impl Serialize) -> Option<usize> {
    let size = postcard::serialize_with_flavor(payload, Size::default());
    let length = HEAD_BYTES + size.expect("a record has no unsized part");
    (length > SHORT_BYTES_MAX).then(|| length.next_multiple_of(ALIGNMENT))
}

/// Fills the buffer with space for a frame's head, and the payload.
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

/// Reads a payload, and returns its extent; `None` if it is invalid.
type WalPayloadVisitor<'a> = dyn FnMut(&[u8]) -> Option<WalIndexCoverage> + 'a;

/// The position of a frame that was removed because it was never synced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TornWalFrame {
    pub(crate) file: String,
    pub(crate) offset: usize,
}

/// The name of a segment's file.
fn name(number: u64) -> String {
    format!("wal-{number:016x}")
}

/// The number in a segment's name.
pub(crate) fn number_of(file: &str) -> Option<u64> {
    // Only names that we would write: other files are not ours.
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
            lacking: 0,
            offset: 0,
            sequence: 0,
            released,
            buffer: Vec::new(),
        }
    }

    /// Opens a log, and repairs the effects of a crash. Snapshots go up to `released`. `each` gets
    /// the payloads in order, and returns their extents, or `None` for an invalid one. After an
    /// error nothing was changed, unless it was an error of a write.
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

    /// The segments, including the reserved next one, and the snapshots that the log needs.
    pub(crate) fn needed(&self) -> Needed {
        let SnapshotCoverage { raft, causal } = self.released;
        let snapshots = vec![(snapshot::Kind::Raft, raft), (snapshot::Kind::Causal, causal)];
        let spare = self.segments.back().filter(|_| self.spare_bytes > 0).map(|it| it.number + 1);
        let numbers = self.segments.iter().map(|it| it.number).chain(spare);
        Needed { files: numbers.map(name).collect(), snapshots }
    }

    /// Appends a frame and syncs it. `extent` decides when it can be deleted; see
    /// [`Self::release`]. After an error it is unknown what was written.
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

    /// Like [`Self::append`], for a payload whose frame has this [`long_length`].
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

    /// Returns the segment for a frame of so many bytes: the last one, or a new one.
    fn space_for(&mut self, disk: &mut impl Disk, frame_bytes: u64) -> io::Result<WalSegment> {
        let last = *self.segments.back().expect("there is a segment");
        if self.offset + frame_bytes <= last.bytes {
            return Ok(last);
        }
        self.begin_next(disk, frame_bytes)
    }

    /// Begins the next segment, large enough for a frame of so many bytes.
    fn begin_next(&mut self, disk: &mut impl Disk, frame_bytes: u64) -> io::Result<WalSegment> {
        let number = self.segments.back().expect("there is a segment").number + 1;
        let needed = HEADER_BYTES as u64 + frame_bytes;
        let mut bytes = self.spare_bytes;
        if bytes < needed {
            bytes = self.segment_bytes.max(needed);
            disk.create(&name(number), bytes)?;
        }
        self.spare_bytes = 0;
        self.lacking = 0;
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

    /// Reserves space for a frame of so many bytes, and for votes: allocates the next segment when
    /// the last is half full, or too short. If the disk is full, or the log exceeds `bytes_max`,
    /// the remaining space is only for what must be written anyway.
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
        // The disk has free space again when the refused size would fit. That write may never come
        // again, so the size is halved each time.
        self.lacking /= 2;
        let needed = needed.max(self.lacking);
        let fits = needed <= left;
        let has_next = self.spare_bytes >= if fits { 1 } else { needed };
        let reserve = FreeSpace::Reserve(self.free_bytes() / 2);
        // Segments that snapshots cover go once there is a next one. So the log always gets a next
        // segment for the last one, or a full log could never be cut. Beyond the bound
        // it is only a reserve: writes of peers would use up the space for the next snapshot.
        let kept = self.bytes() - self.covered_bytes();
        let free = bytes_max.max(self.segment_bytes).saturating_sub(kept);
        let free_space = match TIGHT_SEGMENTS * self.segment_bytes + 2 * frame_bytes {
            margin if free >= margin => FreeSpace::Free,
            _ if bytes_max >= kept.max(self.segment_bytes) => FreeSpace::Tight,
            _ => reserve,
        };
        if has_next || fits && self.offset + frame_bytes < last.bytes / 2 {
            self.lacking = 0;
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
                self.lacking = 0;
            }
            Err(error) if is_full(&error) => self.lacking = needed,
            Err(error) => return Err(error),
        }
        Ok(if self.lacking > 0 { reserve } else { free_space })
    }

    /// How many bytes a commit may add even if the disk is full, without the reserve for votes. At
    /// least what was passed to [`Self::reserve`], unless that reported a full disk.
    pub(crate) fn free_bytes(&self) -> u64 {
        let left = self.segments.back().map_or(0, |last| last.bytes - self.offset);
        let kept = HEADER_BYTES as u64 + self.segment_bytes / VOTES_SHARE;
        left.max(self.spare_bytes).saturating_sub(kept)
    }

    /// There is a snapshot of this kind up to `mark`: removes the oldest segments if snapshots
    /// cover all their frames, but never the last frame, which has term and vote.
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

    /// The size of the segments with nothing that snapshots lack, in bytes.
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

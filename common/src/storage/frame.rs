//! A frame of the write-ahead log: the data of one commit, behind a *head* that shows whether the
//! frame was written completely.
//!
//! ```text
//! u32 length · u32 crc of the payload · u64 sequence · u64 ones · u32 blank · u32 crc of the head
//! · payload
//! ```
//!
//! Frames begin at multiples of eight bytes, and the payload is padded with zeros. The head's CRC
//! also covers the frame's position: owner, segment and offset. So a copy of a frame inside a
//! stored value is not mistaken for a frame. The field `ones` has all bits set, for rule 2 below.
//!
//! # Torn or damaged
//!
//! A frame is written over zeros, and the next frame only after this one was synced. If the power
//! fails during the write, any of the frame's sectors may still be zeros. Nothing that depends on
//! the frame has been acknowledged yet, so it is *torn*, and recovery removes it. Any other
//! unreadable data was synced, and may have been acknowledged. It is *damaged*, and the node must
//! not start.
//!
//! These rules distinguish the two:
//!
//! 1. After a torn frame there are only zeros.
//! 2. A torn frame has at least one sector of zeros that should hold data. The head is never all
//!    zeros in either sector that it may span, and its field `blank` counts the frame's sectors
//!    that should be zeros. If more are zeros, the frame is torn. If exactly that many are, all
//!    sectors were written, so a wrong checksum means damage.
//! 3. If the head itself is missing, the end of the frame is unknown. The frame then counts as
//!    damaged if a later frame is found anywhere after it.
//!
//! One kind of damage is mistaken for a torn frame: the disk later replaces a whole sector of the
//! last synced frame with zeros. A flipped bit or any other content counts as damage.

use std::io::{self, BufRead, Read};

use crate::storage::Owner;

pub(super) const HEAD_BYTES: usize = 32;
pub(super) const ALIGNMENT: usize = 8;
/// The unit that a disk writes completely or not at all.
pub(super) const SECTOR_BYTES: usize = 512;

/// Identifies the WAL segment that a frame is in. The checksum of the frame's head covers it.
#[derive(Debug, Clone, Copy)]
pub(super) struct WalSegmentIdentity {
    pub(super) owner: Owner,
    pub(super) segment: u64,
}

impl WalSegmentIdentity {
    /// The checksum of a frame's head at `offset`.
    fn crc(self, offset: usize, head: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&head[..HEAD_BYTES - 4]);
        for word in [self.owner.cluster.0, self.owner.node.0, self.segment, offset as u64] {
            hasher.update(&word.to_le_bytes());
        }
        hasher.finalize()
    }
}

/// Completes a WAL frame for writing: pads it, and fills in its header. On entry, `frame` must
/// consist of [`HEAD_BYTES`] placeholder bytes for the header, followed by the payload.
pub(super) fn seal(
    frame: &mut Vec<u8>,
    location: WalSegmentIdentity,
    offset: usize,
    sequence: u64,
) {
    let length = u32::try_from(frame.len() - HEAD_BYTES).expect("a record is bounded");
    frame.resize(frame.len().next_multiple_of(ALIGNMENT), 0);
    let crc = crc32fast::hash(&frame[HEAD_BYTES..]);
    frame[..4].copy_from_slice(&length.to_le_bytes());
    frame[4..8].copy_from_slice(&crc.to_le_bytes());
    frame[8..16].copy_from_slice(&sequence.to_le_bytes());
    frame[16..24].fill(0xff);
    frame[24..28].fill(0);
    let blank = blank_sectors(frame, offset);
    frame[24..28].copy_from_slice(&blank.to_le_bytes());
    let crc = location.crc(offset, frame);
    frame[28..32].copy_from_slice(&crc.to_le_bytes());
}

/// The result of reading the next frame (the data of one commit) from a write-ahead log segment.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WalFrameReadOutcome<'a> {
    /// A complete frame, with its payload.
    Frame(&'a [u8]),
    /// There are no more frames: only zeros follow, up to the end of the segment.
    End,
    /// The remains of a frame whose write was interrupted before it was synced.
    Torn,
    /// Synced data that can't be read.
    Damaged(&'static str),
}

/// The decoded head of a frame, whose checksum has been verified.
struct WalFrameHeader {
    length: usize,
    crc: u32,
    sequence: u64,
    blank: u32,
}

/// Reads the frames of a segment one at a time, because a segment may be larger than the free
/// memory.
pub(super) struct WalFrameReader<R> {
    input: R,
    location: WalSegmentIdentity,
    /// The offset in the segment at which the last complete frame ends.
    offset: usize,
    /// The bytes of the last complete frame.
    last: Vec<u8>,
    /// The bytes that were read from the WAL segment after its last complete frame. The zeros at
    /// the end of the segment are left out.
    rest: Vec<u8>,
    /// The number of zero bytes that follow `rest` in the WAL segment. They are only counted, to
    /// save memory.
    zeros: usize,
}

impl<R: BufRead> WalFrameReader<R> {
    /// Creates a reader of `input`, which must be positioned at `offset` in the segment.
    pub(super) fn new(input: R, location: WalSegmentIdentity, offset: usize) -> Self {
        Self { input, location, offset, last: Vec::new(), rest: Vec::new(), zeros: 0 }
    }

    /// Returns the offset at which the last complete frame ends.
    pub(super) fn offset(&self) -> usize {
        self.offset
    }

    /// The length of the segment, once it has been read to its end.
    pub(super) fn length(&self) -> usize {
        self.offset + self.rest.len() + self.zeros
    }

    /// Returns the last complete frame, and how many bytes of data follow it. Trailing zeros are
    /// not counted.
    pub(super) fn into_end(self) -> (Vec<u8>, usize) {
        (self.last, trimmed_len(&self.rest))
    }

    /// Reads the next frame, which must have the sequence number `expected`. After any outcome but
    /// a complete frame, the caller must not read on.
    pub(super) fn next(&mut self, expected: u64) -> io::Result<WalFrameReadOutcome<'_>> {
        self.rest.clear();
        if !self.read(HEAD_BYTES)? {
            return Ok(WalFrameReadOutcome::End);
        }
        let found =
            decode_head(&self.rest, self.location, self.offset).filter(|_| !is_blank(&self.rest));
        let Some(head) = found else { return self.classify_bad_head(expected) };
        if !self.read(head.length.next_multiple_of(ALIGNMENT))? {
            return Ok(WalFrameReadOutcome::Damaged("a frame extends past the end of the file"));
        }
        if crc32fast::hash(&self.rest[HEAD_BYTES..]) != head.crc {
            return self.classify_bad_payload(&head);
        }
        if head.sequence != expected {
            return Ok(WalFrameReadOutcome::Damaged("a frame is out of sequence"));
        }
        std::mem::swap(&mut self.last, &mut self.rest);
        self.offset += self.last.len();
        Ok(WalFrameReadOutcome::Frame(&self.last[HEAD_BYTES..][..head.length]))
    }

    /// Classifies a frame with a valid head but a wrong payload checksum as torn or damaged.
    fn classify_bad_payload(
        &mut self,
        head: &WalFrameHeader,
    ) -> io::Result<WalFrameReadOutcome<'static>> {
        let end = self.rest.len();
        self.read_rest()?;
        if self.rest.len() > end {
            return Ok(WalFrameReadOutcome::Damaged(
                "a frame in the middle of the log is incomplete",
            ));
        }
        if blank_sectors(&self.rest, self.offset) > head.blank {
            return Ok(WalFrameReadOutcome::Torn);
        }
        Ok(WalFrameReadOutcome::Damaged("the checksum of a frame is wrong"))
    }

    /// Classifies a position without a valid head as the end of the log, a torn frame, or damage.
    fn classify_bad_head(&mut self, expected: u64) -> io::Result<WalFrameReadOutcome<'static>> {
        if self.read_rest()? {
            return Ok(WalFrameReadOutcome::End);
        }
        if blank_sectors(&self.rest[..HEAD_BYTES], self.offset) == 0 {
            return Ok(WalFrameReadOutcome::Damaged("the checksum of a frame header is wrong"));
        }
        if self.has_frame(ALIGNMENT, expected + 1) {
            return Ok(WalFrameReadOutcome::Damaged(
                "a frame in the middle of the log is incomplete",
            ));
        }
        Ok(WalFrameReadOutcome::Torn)
    }

    /// Appends the next `bytes` bytes to `rest`. Returns `false` if the segment ends first.
    fn read(&mut self, bytes: usize) -> io::Result<bool> {
        Ok(self.input.by_ref().take(bytes as u64).read_to_end(&mut self.rest)? == bytes)
    }

    /// Reads the remainder of the WAL segment, and returns whether only zeros follow the last
    /// complete frame. Trailing zeros are counted and not stored, so an undamaged segment needs
    /// memory for at most one partly written frame.
    pub(super) fn read_rest(&mut self) -> io::Result<bool> {
        loop {
            let chunk = match self.input.fill_buf() {
                Ok([]) => return Ok(is_blank(&self.rest)),
                Ok(chunk) => chunk,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            let bytes = chunk.len();
            let written = trimmed_len(chunk);
            if written > 0 {
                self.rest.resize(self.rest.len() + std::mem::take(&mut self.zeros), 0);
                self.rest.extend(&chunk[..written]);
            }
            self.zeros += bytes - written;
            self.input.consume(bytes);
        }
    }

    /// Whether a frame with at least this `sequence` number begins anywhere in the unparsed rest of
    /// the segment, after its first `skipped` bytes.
    pub(super) fn has_frame(&self, skipped: usize, sequence: u64) -> bool {
        // The search tries every aligned offset, and random bytes pass a frame header's checksum
        // once in 2^32 tries. To avoid false matches, also require a sequence number that could
        // occur in a segment of this length.
        let sequences = sequence..sequence.saturating_add((self.length() / HEAD_BYTES) as u64);
        (skipped..self.rest.len()).step_by(ALIGNMENT).any(|at| {
            // `rest` omits the zeros at the end of the segment, but a frame header may extend into
            // them. So pad the candidate header with zeros.
            let mut found = [0; HEAD_BYTES];
            let kept = HEAD_BYTES.min(self.rest.len() - at);
            found[..kept].copy_from_slice(&self.rest[at..][..kept]);
            sequences.contains(&u64_at(&found, 8))
                && decode_head(&found, self.location, self.offset + at).is_some()
        })
    }
}

/// The length of `bytes` without its trailing zeros.
fn trimmed_len(bytes: &[u8]) -> usize {
    if is_blank(bytes) {
        // All zeros is the usual case, and this check is much faster than the search below.
        return 0;
    }
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Decodes the head at the start of `bytes`; `None` unless its checksum is valid for this position.
fn decode_head(
    bytes: &[u8],
    location: WalSegmentIdentity,
    offset: usize,
) -> Option<WalFrameHeader> {
    let bytes = bytes.first_chunk::<HEAD_BYTES>()?;
    (u32_at(bytes, 28) == location.crc(offset, bytes)).then(|| WalFrameHeader {
        length: u32_at(bytes, 0) as usize,
        crc: u32_at(bytes, 4),
        sequence: u64_at(bytes, 8),
        blank: u32_at(bytes, 24),
    })
}

fn u32_at(head: &[u8; HEAD_BYTES], at: usize) -> u32 {
    u32::from_le_bytes(*head[at..].first_chunk().expect("in the head"))
}

fn u64_at(head: &[u8; HEAD_BYTES], at: usize) -> u64 {
    u64::from_le_bytes(*head[at..].first_chunk().expect("in the head"))
}

/// Counts the sectors of `bytes` that are all zeros. `offset` is the position of `bytes` in the
/// segment, so the first and the last sector may be partial.
fn blank_sectors(bytes: &[u8], offset: usize) -> u32 {
    let first = (SECTOR_BYTES - offset % SECTOR_BYTES).min(bytes.len());
    let (first, rest) = bytes.split_at(first);
    let sectors = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES));
    u32::try_from(sectors.filter(|sector| is_blank(sector)).count()).expect("a record is bounded")
}

pub(super) fn is_blank(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 4_096] = [0; 4_096];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

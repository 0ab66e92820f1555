//! A frame of the log: the data of one commit, with everything needed to see whether it is
//! complete.
//!
//! ```text
//! u32 length · u32 crc of the payload · u64 sequence · u64 ones · u32 blank · u32 crc of the head
//! · payload
//! ```
//!
//! Frames begin at multiples of eight bytes; the payload is padded with zeros. The crc of the head
//! also covers the frame's position: owner, segment and offset. So a copy of a frame inside a value
//! is not mistaken for a frame. Rule 2 explains why the field `ones` is needed.
//!
//! # Torn or damaged
//!
//! A frame is written over zeros, and the next one only after it was synced. If the power fails
//! during the write, any of its sectors may be missing, and are still zeros. Nothing that depends
//! on the frame was promised yet: it is *torn*, and is removed. In every other case, unreadable
//! data was synced and perhaps promised: it is *damaged*, and the node must not start.
//!
//! These rules distinguish the two:
//!
//! 1. After a torn frame there are only zeros.
//! 2. In a torn frame at least one sector is zeros that should not be. The head is never all zeros
//!    in either sector that it may be in; `blank` is the number of sectors in the frame that should
//!    be zeros. If there are more, the frame is torn. If there are exactly as many, all were
//!    written, so it is damaged.
//! 3. If the head itself is missing, the end of the frame is unknown. If there is a later frame
//!    anywhere after it, it is damaged.
//!
//! One case looks like a torn frame but is not: a synced last frame, if the disk later replaces a
//! whole sector with zeros. A flipped bit or any other content counts as damage.

use std::io::{self, BufRead, Read};

use crate::storage::Owner;

pub(super) const HEAD_BYTES: usize = 32;
pub(super) const ALIGNMENT: usize = 8;
/// The unit that a disk writes completely or not at all.
pub(super) const SECTOR_BYTES: usize = 512;

/// The segment that a frame is in.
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

/// Completes a frame: `frame` has space for the head, followed by the payload.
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

/// What was found at an offset of a segment.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WalFrameReadOutcome<'a> {
    /// A complete frame, with its payload.
    Frame(&'a [u8]),
    /// Nothing: zeros up to the end of the segment.
    End,
    /// The rest of a frame that was never synced.
    Torn,
    /// Synced data that can't be read.
    Damaged(&'static str),
}

/// The head of a frame with a correct checksum.
struct WalFrameHeader {
    length: usize,
    crc: u32,
    sequence: u64,
    blank: u32,
}

/// Reads the frames of a segment one at a time: a segment may be larger than the free memory.
pub(super) struct WalFrameReader<R> {
    input: R,
    location: WalSegmentIdentity,
    /// The end of the last complete frame.
    offset: usize,
    /// The last complete frame.
    last: Vec<u8>,
    /// What was read after it, without the zeros that end the segment.
    rest: Vec<u8>,
    /// The number of those zeros.
    zeros: usize,
}

impl<R: BufRead> WalFrameReader<R> {
    /// `input` is at `offset` of the segment.
    pub(super) fn new(input: R, location: WalSegmentIdentity, offset: usize) -> Self {
        Self { input, location, offset, last: Vec::new(), rest: Vec::new(), zeros: 0 }
    }

    /// The end of the last complete frame.
    pub(super) fn offset(&self) -> usize {
        self.offset
    }

    /// The length of the segment, once it has been read to its end.
    pub(super) fn length(&self) -> usize {
        self.offset + self.rest.len() + self.zeros
    }

    /// The last complete frame, and the number of bytes after it up to the last that is not zero.
    pub(super) fn into_end(self) -> (Vec<u8>, usize) {
        (self.last, written(&self.rest))
    }

    /// Reads the next frame, which must have the `expected` sequence. Only a complete frame has
    /// anything after it.
    pub(super) fn next(&mut self, expected: u64) -> io::Result<WalFrameReadOutcome<'_>> {
        self.rest.clear();
        if !self.read(HEAD_BYTES)? {
            return Ok(WalFrameReadOutcome::End);
        }
        let found = head(&self.rest, self.location, self.offset).filter(|_| !is_blank(&self.rest));
        let Some(head) = found else { return self.without_head(expected) };
        if !self.read(head.length.next_multiple_of(ALIGNMENT))? {
            return Ok(WalFrameReadOutcome::Damaged("a frame extends past the end of the file"));
        }
        if crc32fast::hash(&self.rest[HEAD_BYTES..]) != head.crc {
            return self.without_payload(&head);
        }
        if head.sequence != expected {
            return Ok(WalFrameReadOutcome::Damaged("a frame is out of sequence"));
        }
        std::mem::swap(&mut self.last, &mut self.rest);
        self.offset += self.last.len();
        Ok(WalFrameReadOutcome::Frame(&self.last[HEAD_BYTES..][..head.length]))
    }

    /// Decides what is here if the head is valid, but the payload is not.
    fn without_payload(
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

    /// Decides what is here if there is no valid head.
    fn without_head(&mut self, expected: u64) -> io::Result<WalFrameReadOutcome<'static>> {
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

    /// Reads so many bytes. Returns whether the segment has them.
    fn read(&mut self, bytes: usize) -> io::Result<bool> {
        Ok(self.input.by_ref().take(bytes as u64).read_to_end(&mut self.rest)? == bytes)
    }

    /// Reads up to the end of the segment. Returns whether there are only zeros after the last
    /// complete frame. Unless the segment is damaged, at most one torn frame is kept in memory.
    pub(super) fn read_rest(&mut self) -> io::Result<bool> {
        loop {
            let chunk = match self.input.fill_buf() {
                Ok([]) => return Ok(is_blank(&self.rest)),
                Ok(chunk) => chunk,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            let bytes = chunk.len();
            let written = written(chunk);
            if written > 0 {
                self.rest.resize(self.rest.len() + std::mem::take(&mut self.zeros), 0);
                self.rest.extend(&chunk[..written]);
            }
            self.zeros += bytes - written;
            self.input.consume(bytes);
        }
    }

    /// Whether a frame with at least this sequence begins anywhere in the rest, after `skipped`
    /// bytes of it.
    pub(super) fn has_frame(&self, skipped: usize, sequence: u64) -> bool {
        // Random bytes have a correct checksum once in 2^32 cases, but then never a valid sequence
        // as well.
        let sequences = sequence..sequence.saturating_add((self.length() / HEAD_BYTES) as u64);
        (skipped..self.rest.len()).step_by(ALIGNMENT).any(|at| {
            // A head may end with some of the zeros.
            let mut found = [0; HEAD_BYTES];
            let kept = HEAD_BYTES.min(self.rest.len() - at);
            found[..kept].copy_from_slice(&self.rest[at..][..kept]);
            sequences.contains(&long(&found, 8))
                && head(&found, self.location, self.offset + at).is_some()
        })
    }
}

/// The number of bytes up to the last that is not zero.
fn written(bytes: &[u8]) -> usize {
    if is_blank(bytes) {
        return 0; // This is the usual case, and the comparison is much faster than the search.
    }
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// The head at the beginning of `bytes`, if it is valid at this position.
fn head(bytes: &[u8], location: WalSegmentIdentity, offset: usize) -> Option<WalFrameHeader> {
    let bytes = bytes.first_chunk::<HEAD_BYTES>()?;
    (short(bytes, 28) == location.crc(offset, bytes)).then(|| WalFrameHeader {
        length: short(bytes, 0) as usize,
        crc: short(bytes, 4),
        sequence: long(bytes, 8),
        blank: short(bytes, 24),
    })
}

fn short(head: &[u8; HEAD_BYTES], at: usize) -> u32 {
    u32::from_le_bytes(*head[at..].first_chunk().expect("in the head"))
}

fn long(head: &[u8; HEAD_BYTES], at: usize) -> u64 {
    u64::from_le_bytes(*head[at..].first_chunk().expect("in the head"))
}

/// The number of sectors that are zeros, from `offset` on. The first and last one may be only
/// partly covered.
fn blank_sectors(bytes: &[u8], offset: usize) -> u32 {
    let first = (SECTOR_BYTES - offset % SECTOR_BYTES).min(bytes.len());
    let (first, rest) = bytes.split_at(first);
    let sectors = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES));
    u32::try_from(sectors.filter(|sector| is_blank(sector)).count()).expect("a record is bounded")
}

/// Whether all bytes are zeros.
pub(super) fn is_blank(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 4_096] = [0; 4_096];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

//! A frame of the log: the data of one commit, with everything needed to see whether it is
//! complete.
//!
//! ```text
//! u32 length · u32 crc of the payload · u64 sequence · u64 ones · u32 blank · u32 crc of the head · payload
//! ```
//!
//! Frames begin at multiples of eight bytes; the payload is padded with zeros. The crc of the head
//! also covers the frame's place: owner, segment and offset. So a copy of a frame inside a value is
//! not taken for one. Rule 2 says why the ones are not zeros.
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

use std::ops::Range;

use crate::storage::Owner;

pub(super) const HEAD_BYTES: usize = 32;
pub(super) const ALIGNMENT: usize = 8;
/// The unit that a disk writes completely or not at all.
pub(super) const SECTOR_BYTES: usize = 512;

/// The segment that a frame is in.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    pub(super) owner: Owner,
    pub(super) segment: u64,
}

impl Place {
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

/// Completes a frame: `frame` has room for the head, followed by the payload.
pub(super) fn seal(frame: &mut Vec<u8>, place: Place, offset: usize, sequence: u64) {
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
    let crc = place.crc(offset, frame);
    frame[28..32].copy_from_slice(&crc.to_le_bytes());
}

/// What was found at an offset of a segment.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// A complete frame.
    Frame { payload: Range<usize>, end: usize },
    /// Nothing: zeros up to the end of the segment.
    End,
    /// The rest of a frame that was never synced.
    Torn,
    /// Synced data that can't be read.
    Damaged(&'static str),
}

/// The head of a frame with a correct checksum.
struct Head {
    length: usize,
    crc: u32,
    sequence: u64,
    blank: u32,
}

/// Reads what is at `offset` of a segment. A frame there must have the `expected` sequence.
pub(super) fn read(bytes: &[u8], place: Place, offset: usize, expected: u64) -> Found {
    let rest = &bytes[offset.min(bytes.len())..];
    if rest.len() < HEAD_BYTES || is_blank(rest) {
        return Found::End;
    }
    let Some(head) = head(rest, place, offset) else {
        return without_head(bytes, place, offset, expected);
    };
    let start = offset + HEAD_BYTES;
    let end = (start + head.length).next_multiple_of(ALIGNMENT);
    let Some(payload) = bytes.get(start..end) else {
        return Found::Damaged("a frame extends past the end of the file");
    };
    if crc32fast::hash(payload) == head.crc {
        if head.sequence != expected {
            return Found::Damaged("a frame is out of sequence");
        }
        let payload = start..start + head.length;
        return Found::Frame { payload, end };
    }
    if !is_blank(&bytes[end..]) {
        return Found::Damaged("a frame in the middle of the log is incomplete");
    }
    if blank_sectors(&bytes[offset..end], offset) > head.blank {
        return Found::Torn;
    }
    Found::Damaged("the checksum of a frame is wrong")
}

/// The head at the beginning of `bytes`, if it is valid at this place.
fn head(bytes: &[u8], place: Place, offset: usize) -> Option<Head> {
    let bytes = bytes.first_chunk::<HEAD_BYTES>()?;
    (short(bytes, 28) == place.crc(offset, bytes)).then(|| Head {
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

/// Decides what is at `offset` if there is data but no valid head.
fn without_head(bytes: &[u8], place: Place, offset: usize, expected: u64) -> Found {
    let head = &bytes[offset..offset + HEAD_BYTES];
    if blank_sectors(head, offset) == 0 {
        return Found::Damaged("the checksum of a frame header is wrong");
    }
    if has_frame(bytes, place, offset + ALIGNMENT, expected + 1) {
        return Found::Damaged("a frame in the middle of the log is incomplete");
    }
    Found::Torn
}

/// Whether a frame with at least this sequence begins anywhere from `offset` on.
pub(super) fn has_frame(bytes: &[u8], place: Place, offset: usize, sequence: u64) -> bool {
    // Random bytes have a correct checksum once in 2^32 cases, but then never a valid sequence as
    // well.
    let sequences = sequence..sequence.saturating_add((bytes.len() / HEAD_BYTES) as u64);
    let mut offsets = (offset.next_multiple_of(ALIGNMENT)..bytes.len()).step_by(ALIGNMENT);
    offsets.any(|at| {
        let found = bytes[at..].first_chunk::<HEAD_BYTES>();
        found.is_some_and(|found| {
            sequences.contains(&long(found, 8)) && head(found, place, at).is_some()
        })
    })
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

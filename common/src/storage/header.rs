//! The header that identifies the kind and the owner of a WAL segment or a snapshot file.

use crate::storage::{Owner, StorageCorruption};

pub(crate) const HEADER_BYTES: usize = 64;

/// The magic bytes and the format version that identify a kind of file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StorageFileFormat {
    pub(crate) magic: [u8; 7],
    pub(crate) format: u8,
}

/// Encodes a file header: magic, format version, cluster id, node id, two `numbers` whose meaning
/// depends on the kind of file, a CRC-32, and zeros as padding.
pub(crate) fn encode(
    kind: StorageFileFormat,
    owner: Owner,
    numbers: [u64; 2],
) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    bytes[..7].copy_from_slice(&kind.magic);
    bytes[7] = kind.format;
    let words = [owner.cluster.0, owner.node.0, numbers[0], numbers[1]];
    for (at, word) in (8..).step_by(8).zip(words) {
        bytes[at..at + 8].copy_from_slice(&word.to_le_bytes());
    }
    let crc = crc32fast::hash(&bytes[..40]);
    bytes[40..44].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Checks that a file header has this `kind` and `owner`. Returns the header's two numeric fields,
/// whose meaning depends on the kind of file.
pub(crate) fn decode(
    kind: StorageFileFormat,
    owner: Owner,
    bytes: &[u8; HEADER_BYTES],
) -> Result<[u64; 2], StorageCorruption> {
    if bytes[..7] != kind.magic {
        return Err(StorageCorruption::Damaged("it is not a distdb file"));
    }
    // Check the format before the checksum, which a later format may store elsewhere.
    if bytes[7] != kind.format {
        return Err(StorageCorruption::Foreign("this version of distdbd can't read its format"));
    }
    let word = |at: usize| u64::from_le_bytes(*bytes[at..].first_chunk().expect("in the header"));
    let numbers = [word(24), word(32)];
    let sound = encode(kind, owner, numbers);
    if *bytes == sound {
        return Ok(numbers);
    }
    if bytes[40..44] == crc32fast::hash(&bytes[..40]).to_le_bytes() && bytes[44..] == [0; 20] {
        return Err(StorageCorruption::Foreign("it belongs to another node"));
    }
    Err(StorageCorruption::Damaged("the header's checksum is wrong"))
}

//! The record: one small file with the node's identity.
//!
//! It has two copies of the same record, which are overwritten one after the other. So an update
//! needs no room, and a crash damages at most one of them. Nothing that depends on an update is
//! promised before both are durable, so the first intact copy counts.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cluster::members::{MEMBER_BYTES_MAX, MEMBERS_MAX, REMOVED_BYTES_MAX, REMOVED_MAX};
use crate::invitation::{INVITATION_BYTES_MAX, INVITATIONS_MAX};
use crate::storage::Wrong;

const MAGIC: [u8; 7] = *b"distdb\0";
const FORMAT: u8 = 3;
const HEADER_BYTES: usize = MAGIC.len() + 1 + 4 + 4;

/// The room for a copy: the most members possible, with the longest names and addresses, and the
/// most removed members and invitations.
const COPY_BYTES: usize = 128 * 1024;

/// The offsets of the copies.
pub(super) const COPIES: [u64; 2] = [0, COPY_BYTES as u64];

const _: () = assert!(
    HEADER_BYTES
        + (MEMBERS_MAX + 1) * MEMBER_BYTES_MAX
        + REMOVED_MAX * REMOVED_BYTES_MAX
        + INVITATIONS_MAX * INVITATION_BYTES_MAX
        <= COPY_BYTES
);

/// Encodes `record` as magic, format, CRC-32, length, postcard.
pub(super) fn encode<R: Serialize>(record: &R) -> Vec<u8> {
    let body = postcard::to_stdvec(record).expect("a record has no unsized part");
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
    bytes.extend(MAGIC);
    bytes.push(FORMAT);
    bytes.extend(crc32fast::hash(&body).to_le_bytes());
    bytes.extend(u32::try_from(body.len()).expect("it is short").to_le_bytes());
    bytes.extend(body);
    assert!(bytes.len() <= COPY_BYTES, "the members are bounded");
    bytes
}

/// The content of the file: the copy, twice.
pub(super) fn file(copy: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; 2 * COPY_BYTES];
    bytes[..copy.len()].copy_from_slice(copy);
    bytes[COPY_BYTES..][..copy.len()].copy_from_slice(copy);
    bytes
}

/// Reads the first intact copy in a file.
pub(super) fn read<R: DeserializeOwned>(file: &[u8]) -> Result<R, Wrong> {
    match (decode(file), file.get(COPY_BYTES..)) {
        (Err(Wrong::Damaged(what)), Some(second)) => {
            decode(second).map_err(|_| Wrong::Damaged(what))
        }
        (first, _) => first,
    }
}

/// Decodes a copy. Damaged ones are refused, never repaired.
fn decode<R: DeserializeOwned>(bytes: &[u8]) -> Result<R, Wrong> {
    let is_ours = bytes.starts_with(&MAGIC);
    let Some((format, rest)) = bytes.get(MAGIC.len()..).and_then(<[u8]>::split_first) else {
        return Err(Wrong::Damaged("it is too short"));
    };
    if !is_ours {
        return Err(Wrong::Foreign("it is not a distdb node file"));
    }
    if *format != FORMAT {
        return Err(Wrong::Foreign("this version of distdbd can't read its format"));
    }
    let damaged = Wrong::Damaged("its checksum or its length is wrong");
    let (crc, rest) = rest.split_first_chunk::<4>().ok_or(damaged)?;
    let (length, rest) = rest.split_first_chunk::<4>().ok_or(damaged)?;
    let body = rest.get(..u32::from_le_bytes(*length) as usize).ok_or(damaged)?;
    if crc32fast::hash(body) != u32::from_le_bytes(*crc) {
        return Err(damaged);
    }
    postcard::from_bytes(body).map_err(|_| damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// D8: every flipped bit and every missing byte is noticed.
    #[test]
    fn every_flipped_bit_is_noticed() {
        let bytes = encode(&(7_u64, "node1"));
        assert_eq!(decode::<(u64, String)>(&bytes), Ok((7, "node1".to_owned())));
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode::<(u64, String)>(&damaged).is_err(), "bit {bit}");
        }
        for length in 0..bytes.len() {
            assert!(decode::<(u64, String)>(&bytes[..length]).is_err(), "length {length}");
        }
    }
}

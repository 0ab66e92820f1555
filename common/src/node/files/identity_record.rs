//! The format of the `node` file, which holds the node's identity record.
//!
//! The file has two copies of the record, which are overwritten one after the other. So an update
//! needs no free space, and a crash damages at most one copy. The node promises nothing that
//! depends on an update until both copies are durable, so a reader can use the first intact copy.
//!
//! Each copy has one half of the file, called its slot. Hundreds of members with very long names
//! and addresses can outgrow a slot. The file is then replaced by a larger one, which needs free
//! space once.
//!
//! Format 4 is format 3 with the cluster version before the record. Clusters with a log have their
//! version there, and repeat it here only from version 6 on.

use distdb_protocol::invitation::{INVITATION_BYTES_MAX, INVITATIONS_MAX};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cluster::hello::PROTOCOL;
use crate::cluster::members::{MEMBER_BYTES_MAX, MEMBERS_MAX, REMOVED_BYTES_MAX, REMOVED_MAX};
use crate::storage::StorageCorruption;

const MAGIC: [u8; 7] = *b"distdb\0";
const FORMAT: u8 = 3;
const FORMAT_WITH_VERSION: u8 = 4;
const HEADER_BYTES: usize = MAGIC.len() + 1 + 4 + 4;

/// The space for one copy of the node's identity record, which includes the member list. A new
/// `node` file holds two copies. This is enough for any 128 members, and for 256 members with 100
/// bytes of name and address each.
const COPY_BYTES: usize = 128 * 1024;

/// The space for each of the two copies of the identity record in the `node` file, once the record
/// no longer fits into [`COPY_BYTES`].
const LARGE_COPY_BYTES: usize = 2 * COPY_BYTES;

/// Returns the maximum size of a node's identity record in a cluster of `members` members. It
/// assumes the longest names and addresses, and full tables of removed members and invitations.
const fn bytes_max(members: usize) -> usize {
    HEADER_BYTES
        + (members + 1) * MEMBER_BYTES_MAX
        + REMOVED_MAX * REMOVED_BYTES_MAX
        + INVITATIONS_MAX * INVITATION_BYTES_MAX
}

const _: () = assert!(bytes_max(128) <= COPY_BYTES && bytes_max(MEMBERS_MAX) <= LARGE_COPY_BYTES);

/// Returns the space for each of the two copies of the identity record, in a `node` file of
/// `file_bytes` bytes. This is also the offset of the second copy.
pub(super) fn slot_bytes(file_bytes: usize) -> usize {
    if file_bytes > 2 * COPY_BYTES { LARGE_COPY_BYTES } else { COPY_BYTES }
}

/// Encodes one copy of `record` for a cluster at `version`: magic bytes, format number, CRC-32,
/// length, and the body in postcard encoding.
pub(super) fn encode<R: Serialize>(record: &R, version: u32) -> Vec<u8> {
    let (format, body) = match version {
        1 => (FORMAT, postcard::to_stdvec(record)),
        _ => (FORMAT_WITH_VERSION, postcard::to_stdvec(&(version, record))),
    };
    let body = body.expect("a record has no unsized part");
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
    bytes.extend(MAGIC);
    bytes.push(format);
    bytes.extend(crc32fast::hash(&body).to_le_bytes());
    bytes.extend(u32::try_from(body.len()).expect("it is short").to_le_bytes());
    bytes.extend(body);
    assert!(bytes.len() <= LARGE_COPY_BYTES, "the members are bounded");
    bytes
}

/// Returns the content of a new `node` file: the encoded identity record `copy`, twice. Each copy
/// is padded with zeros to half of the file.
pub(super) fn file(copy: &[u8]) -> Vec<u8> {
    let slot = slot_bytes(2 * copy.len());
    let mut bytes = vec![0; 2 * slot];
    bytes[..copy.len()].copy_from_slice(copy);
    bytes[slot..][..copy.len()].copy_from_slice(copy);
    bytes
}

/// Returns the cluster version and the record from the first intact copy in `file`.
pub(super) fn read<R: DeserializeOwned>(file: &[u8]) -> Result<(u32, R), StorageCorruption> {
    match (decode(file), file.get(slot_bytes(file.len())..)) {
        (Err(StorageCorruption::Damaged(what)), Some(second)) => {
            decode(second).map_err(|_| StorageCorruption::Damaged(what))
        }
        (first, _) => first,
    }
}

/// Decodes one copy of the identity record from the `node` file. Returns the cluster version and
/// the record. A damaged copy is an error, and is never repaired.
fn decode<R: DeserializeOwned>(bytes: &[u8]) -> Result<(u32, R), StorageCorruption> {
    let is_ours = bytes.starts_with(&MAGIC);
    let Some((format, rest)) = bytes.get(MAGIC.len()..).and_then(<[u8]>::split_first) else {
        return Err(StorageCorruption::Damaged("it is too short"));
    };
    if !is_ours {
        return Err(StorageCorruption::Foreign("it is not a distdb node file"));
    }
    if ![FORMAT, FORMAT_WITH_VERSION].contains(format) {
        return Err(StorageCorruption::Foreign("this version of distdbd can't read its format"));
    }
    let damaged = StorageCorruption::Damaged("its checksum or its length is wrong");
    let (crc, rest) = rest.split_first_chunk::<4>().ok_or(damaged)?;
    let (length, rest) = rest.split_first_chunk::<4>().ok_or(damaged)?;
    let body = rest.get(..u32::from_le_bytes(*length) as usize).ok_or(damaged)?;
    if crc32fast::hash(body) != u32::from_le_bytes(*crc) {
        return Err(damaged);
    }
    let (version, body) = match *format {
        FORMAT => (1, body),
        _ => postcard::take_from_bytes(body).map_err(|_| damaged)?,
    };
    if version > PROTOCOL {
        return Err(StorageCorruption::Foreign(
            "the cluster was upgraded to a later version, and can't be downgraded; install the \
             newer distdbd",
        ));
    }
    Ok((version, postcard::from_bytes(body).map_err(|_| damaged)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// D8: every flipped bit and every missing byte is noticed.
    #[test]
    fn every_flipped_bit_is_noticed() {
        for version in [1, 2] {
            let bytes = encode(&(7_u64, "node1"), version);
            assert_eq!(decode::<(u64, String)>(&bytes), Ok((version, (7, "node1".to_owned()))));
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

    #[test]
    fn only_version_1_has_the_released_format() {
        let parts = |bytes: Vec<u8>| (bytes[MAGIC.len()], bytes[HEADER_BYTES..].to_vec());
        assert_eq!(parts(encode(&7_u8, 1)), (3, vec![7]));
        assert_eq!(parts(encode(&7_u8, 2)), (4, vec![2, 7]));
    }

    #[test]
    fn a_later_version_is_refused_and_not_taken_for_damage() {
        let read = read::<u8>(&file(&encode(&7_u8, PROTOCOL + 1)));
        assert!(
            matches!(read, Err(StorageCorruption::Foreign(why)) if why.contains("newer distdbd"))
        );
    }
}

//! The checksum of a scan's items, which the gateway reports as etcd's hash.
//!
//! The checksum is the CRC-32 of the items, encoded as length-delimited `KeyValue` messages of
//! etcd's API. Operators compare it between members of different versions, so its definition must
//! never change.

use crate::ops::item::Item;
use crate::ops::scan::Page;

impl Page {
    /// Replaces the page's items with their CRC-32. `initial` is the CRC so far, from earlier
    /// pages. The last item is kept, without its value, so that the client knows where the next
    /// page starts.
    #[doc(hidden)]
    pub fn into_checksum(mut self, initial: u32) -> Self {
        let mut hasher = crc32fast::Hasher::new_with_initial(initial);
        let mut bytes = Vec::new();
        for item in &self.items {
            bytes.clear();
            let start = encode(item, &mut bytes);
            hasher.update(&bytes[start..]);
            hasher.update(&bytes[..start]);
        }
        let last = self.items.pop().map(|item| Item { value: None, value_b64: None, ..item });
        Self { items: last.into_iter().collect(), checksum: Some(hasher.finalize()), ..self }
    }
}

/// Appends `item` to `to` as etcd's protobuf message `KeyValue`, followed by the message's length
/// as a varint. Returns the offset of that varint in `to`.
fn encode(item: &Item, to: &mut Vec<u8>) -> usize {
    bytes_field(1, item.key.as_bytes(), to);
    number_field(2, item.create_revision, to);
    number_field(3, item.mod_revision, to);
    number_field(4, item.version, to);
    bytes_field(5, item.value_bytes(), to);
    number_field(6, item.lease.map_or(0, |lease| lease.0), to);
    let length = to.len();
    varint(length as u64, to);
    length
}

fn bytes_field(number: u8, bytes: &[u8], to: &mut Vec<u8>) {
    const LENGTH_DELIMITED: u8 = 2;
    if !bytes.is_empty() {
        to.push((number << 3) | LENGTH_DELIMITED);
        varint(bytes.len() as u64, to);
        to.extend_from_slice(bytes);
    }
}

fn number_field(number: u8, value: u64, to: &mut Vec<u8>) {
    if value != 0 {
        to.push(number << 3);
        varint(value, to);
    }
}

fn varint(mut value: u64, to: &mut Vec<u8>) {
    while value >= 0x80 {
        to.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    to.push(value.to_le_bytes()[0]);
}

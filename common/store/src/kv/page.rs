//! Splits a range of keys into pages, each of which fits into one answer.

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::bytes::ESCAPE_BYTES;
use distdb_protocol::ops::keys::{Range, at_most};
use distdb_protocol::ops::reply::{Item, List};
use distdb_protocol::sizes::{
    ANSWER_BYTES_MAX, ANSWER_ENVELOPE_BYTES, KEY_BYTES_MAX, RAFT_VALUE_JSON_BYTES_MAX,
};
use distdb_protocol::value::Value;

/// The most keys on a page, so that one list does not delay other clients for long.
pub const PAGE_ITEMS_MAX: usize = 10_000;

/// A soft limit on the raw bytes of keys and values in one page of results. The item that crosses
/// the limit is the page's last. The page then fits into one reply, even if JSON escaping makes it
/// six times as long.
pub const PAGE_BYTES_MAX: usize = 96 * 1024;

/// The JSON overhead of one item beyond its key and value: field names and numbers.
pub(crate) const ITEM_LINE_BYTES: usize = 192;

/// A soft limit on the JSON size of one page of a `list` reply, in bytes. It is the sum of two
/// worst cases: fully escaped keys and values, and the field names of the maximum number of items.
pub const LIST_BYTES_MAX: usize = ESCAPE_BYTES * PAGE_BYTES_MAX + PAGE_ITEMS_MAX * ITEM_LINE_BYTES;

const _: () = assert!(
    LIST_BYTES_MAX + RAFT_VALUE_JSON_BYTES_MAX + 5 * KEY_BYTES_MAX
        < ANSWER_BYTES_MAX - ANSWER_ENVELOPE_BYTES
);

/// A key with its value and metadata, from which one item of a `list` reply is built.
#[derive(Debug, Clone)]
pub struct Row<'a> {
    pub key: &'a Key,
    pub value: Value,
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision at which the key was last written.
    pub mod_revision: u64,
    /// The number of writes to the key since it was created.
    pub version: u64,
    /// The lease that the key is attached to. Only keys in raft mode can have one.
    pub lease: Option<LeaseId>,
}

impl From<Row<'_>> for Item {
    fn from(row: Row<'_>) -> Self {
        row.into_item(true)
    }
}

impl Row<'_> {
    /// Converts the row into an item of a reply, which has the value only if `with_value` is set.
    #[inline]
    pub(crate) fn into_item(self, with_value: bool) -> Item {
        let Row { key, value, create_revision, mod_revision, version, lease } = self;
        let value = with_value.then_some(value);
        Item { lease, ..Item::new(key.clone(), value, create_revision, mod_revision, version) }
    }
}

/// Builds the first page of `range`. `rows` must start where the range does, and be sorted by key.
pub fn page<'a>(range: &Range, rows: impl Iterator<Item = Row<'a>>) -> List {
    let below_end =
        |row: &Row<'_>| range.end.as_ref().is_none_or(|end| row.key.as_str() < end.as_str());
    let rows = rows.take_while(|row| below_end(row) && range.visible.reaches(row.key.as_str()));
    let mut rows = rows.filter(|row| range.visible.shows(row.key.as_str()));
    let limit = at_most(range.limit);
    if range.count_only {
        // As in etcd, a count covers the whole range, and ignores the request's `limit`.
        let count = rows.count() as u64;
        return List { items: Vec::new(), count, more: false, next: None, context: None };
    }
    let mut items = Vec::new();
    let mut bytes = 0;
    while items.len() < PAGE_ITEMS_MAX.min(limit) && bytes < LIST_BYTES_MAX {
        let Some(row) = rows.next() else { break };
        let value = if range.keys_only { 0 } else { row.value.as_bytes().len() };
        bytes += line_bytes(row.key, value);
        items.push(row.into_item(!range.keys_only));
    }
    let next = rows.next().map(|row| row.key.clone());
    let count = items.len() as u64;
    List { items, count, more: next.is_some(), next, context: None }
}

/// An upper bound on the JSON size of an item with this key and a value of `value_bytes` bytes.
pub fn line_bytes(key: &Key, value_bytes: usize) -> usize {
    ITEM_LINE_BYTES + ESCAPE_BYTES * (key.as_str().len() + value_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As in etcd: a request can get a page and the total number of keys.
    #[test]
    fn a_count_goes_beyond_the_limit() {
        let keys: Vec<_> = ["a", "b", "c"].map(|key| Key::try_from(key).expect("a key")).into();
        let rows = keys.iter().map(|key| Row {
            key,
            value: Value::default(),
            create_revision: 1,
            mod_revision: 1,
            version: 1,
            lease: None,
        });
        let range = Range { limit: Some(2), count_only: true, ..Range::default() };
        assert_eq!(page(&range, rows).count, 3);
    }
}

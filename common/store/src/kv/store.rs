//! The keys of the replicated state, with their values and revisions.

use std::ops::Deref;

use bytes::Bytes;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::range_watch::KeyMeta;
use distdb_protocol::value::Value;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use triomphe::ThinArc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::bytes_shared;
use crate::key_map::{KeyMap, KeyMapSubtreeSummary, SummarizedMapValue};
use crate::kv::page::Row;
use crate::kv::reserve;

/// The approximate memory for a key beyond its name and value, in bytes.
pub(super) const ITEM_BYTES: u64 = 256;

/// The value of a key with its metadata. Both are in one allocation, since there may be millions of
/// items. The store, history and answers share that allocation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item(ThinArc<Head, u8>);

/// The metadata of a key: its revisions, its version and its lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision at which the key was last written.
    pub mod_revision: u64,
    /// The number of writes to the key since it was created.
    pub version: u64,
    /// The lease that the key is attached to.
    pub lease: Option<LeaseId>,
}

/// The arguments of [`Store::put`].
#[derive(Debug, Clone, Copy)]
pub struct Writing<'a> {
    pub value: &'a [u8],
    /// The lease to attach the key to.
    pub lease: Option<LeaseId>,
    pub revision: u64,
}

/// The current keys in raft mode, in byte order. Cloning is O(1), and clones share all unchanged
/// data, so a clone serves as a snapshot.
///
/// Invariant: `bytes`, `coordination_bytes` and `hash` are computed from `items`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Store {
    items: KeyMap<Item>,
    bytes: u64,
    coordination_bytes: u64,
    hash: u64,
}

impl Store {
    /// The value of a key; `None` if it does not exist.
    pub fn get(&self, key: &Key) -> Option<&Item> {
        self.items.get(key)
    }

    /// Stores a value. Returns the old item and the new one.
    pub fn put(&mut self, key: &Key, writing: Writing<'_>) -> (Option<Item>, Item) {
        let Writing { value, lease, revision } = writing;
        let mut after = None;
        let before = self.items.set(key, |before| {
            let (create_revision, version) =
                before.map_or((revision, 1), |item| (item.create_revision, item.version + 1));
            let head = Head { create_revision, mod_revision: revision, version, lease };
            after = Some(Item::new(head, value));
            after.clone()
        });
        self.update_size_and_hash(key, before.as_ref(), after.as_ref());
        (before, after.expect("it was just stored"))
    }

    /// Inserts an item from a snapshot, keeping its revisions. The key must not exist yet.
    pub fn load(&mut self, key: Key, item: Item) {
        self.update_size_and_hash(&key, None, Some(&item));
        let before = self.items.set(&key, |_| Some(item));
        debug_assert!(before.is_none(), "a key is loaded once");
    }

    /// Removes a key, and returns its item if it existed.
    pub fn remove(&mut self, key: &Key) -> Option<Item> {
        let before = self.items.set(key, |_| None);
        self.update_size_and_hash(key, before.as_ref(), None);
        before
    }

    fn update_size_and_hash(&mut self, key: &Key, before: Option<&Item>, after: Option<&Item>) {
        let in_reserve =
            |item: Option<&Item>| item.map_or(0, |item| coordination_weight(key, item));
        self.coordination_bytes = self.coordination_bytes + in_reserve(after) - in_reserve(before);
        let of =
            |item: Option<&Item>| item.map_or((0, 0), |item| (weight(key, item), hash(key, item)));
        let before = of(before);
        let after = of(after);
        self.bytes = self.bytes + after.0 - before.0;
        self.hash = self.hash.wrapping_add(after.1).wrapping_sub(before.1);
    }

    /// Returns the keys with `prefix` from `start` on, in order, with their items.
    pub fn range<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&str>,
    ) -> impl Iterator<Item = (&'a Key, &'a Item)> {
        self.items.range(prefix, start)
    }

    pub(super) fn items(&self) -> &KeyMap<Item> {
        &self.items
    }

    /// Returns all keys in order, with their items.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &Item)> {
        self.range("", None)
    }

    /// The number of keys.
    pub fn keys(&self) -> u64 {
        self.items.len() as u64
    }

    /// The size of keys and values, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The approximate memory of the keys that [`reserve::covers`], in bytes.
    pub fn coordination_bytes(&self) -> u64 {
        self.coordination_bytes
    }

    /// Returns a hash of the contents. Stores with different contents collide with a probability of
    /// 2^-64.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Panics if an invariant of this type is broken. Reads every key and value.
    pub(super) fn check_invariants(&self) {
        self.check_cheap_invariants();
        let mut bytes = 0;
        let mut sum = 0_u64;
        for (key, item) in self.iter() {
            bytes += weight(key, item);
            sum = sum.wrapping_add(hash(key, item));
        }
        assert_eq!(self.bytes, bytes, "`bytes` is the size of all keys and values");
        let covered: u64 = self.iter().map(|(key, item)| coordination_weight(key, item)).sum();
        assert_eq!(self.coordination_bytes, covered, "it is the size of the covered keys");
        assert_eq!(self.hash, sum, "`hash` is the sum of the items' hashes");
    }

    /// Checks the invariants that take constant time.
    pub(super) fn check_cheap_invariants(&self) {
        assert_eq!(self.keys() == 0, self.bytes == 0, "only an empty store has no size");
    }
}

impl Item {
    /// Creates an item with a copy of `value`.
    pub fn new(head: Head, value: &[u8]) -> Self {
        Self(ThinArc::from_header_and_slice(head, value))
    }

    /// Returns the item with its `key`, as a row for a page of a list.
    pub fn row<'a>(&self, key: &'a Key) -> Row<'a> {
        Row {
            key,
            value: self.value(),
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            lease: self.lease,
        }
    }

    /// Returns the item's revisions, version and lease, for a watch event.
    pub fn meta(&self) -> KeyMeta {
        let Head { create_revision, mod_revision, version, lease } = **self;
        KeyMeta::from_fields(create_revision, mod_revision, version, lease)
    }

    /// Returns the value without copying its bytes.
    pub fn value(&self) -> Value {
        let bytes = Bytes::from_owner(self.clone());
        Value::try_from(bytes).expect("what is stored was a value")
    }

    /// The value's bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.0.slice
    }
}

impl SummarizedMapValue for Item {
    fn summary(&self) -> KeyMapSubtreeSummary {
        let modified = self.mod_revision;
        let created = self.create_revision;
        KeyMapSubtreeSummary {
            bytes: self.bytes().len() as u64,
            modified,
            created,
            ..KeyMapSubtreeSummary::ONE
        }
    }
}

impl AsRef<[u8]> for Item {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

impl Deref for Item {
    type Target = Head;

    fn deref(&self) -> &Head {
        &self.0.header.header
    }
}

/// The serialized form of an [`Item`]: its value, and then its metadata.
#[derive(Serialize, Deserialize)]
struct SnapshotItem<'a>(#[serde(serialize_with = "bytes_shared::serialize")] &'a [u8], Head);

impl Serialize for Item {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        SnapshotItem(self.bytes(), Head::clone(self)).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Item {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        SnapshotItem::deserialize(from).map(|SnapshotItem(value, head)| Self::new(head, value))
    }
}

fn weight(key: &Key, item: &Item) -> u64 {
    (key.as_bytes().len() + item.bytes().len()) as u64
}

fn coordination_weight(key: &Key, item: &Item) -> u64 {
    if reserve::covers(key, item.bytes().len()) { weight(key, item) + ITEM_BYTES } else { 0 }
}

fn hash(key: &Key, item: &Item) -> u64 {
    let key_hash = xxh3_64_with_seed(key.as_bytes(), item.mod_revision);
    let history = key_hash ^ item.create_revision.rotate_left(32) ^ item.version.rotate_left(16);
    let lease = item.lease.map_or(0, |lease| lease.0.rotate_left(8));
    xxh3_64_with_seed(item.bytes(), history ^ lease)
}

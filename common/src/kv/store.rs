//! The keys of the replicated state, with their values and revisions.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::identity::LeaseId;
use crate::key::Key;
use crate::kv::bytes_shared;
use crate::kv::page::Row;
use crate::value::Value;

/// The value of a key, with its revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// In as little memory as possible: there may be millions.
    #[serde(with = "bytes_shared")]
    value: Arc<[u8]>,
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision of its last write.
    pub mod_revision: u64,
    /// The number of writes since it was created.
    pub version: u64,
    /// The lease that removes it.
    pub lease: Option<LeaseId>,
}

/// The data of a write.
#[derive(Debug, Clone, Copy)]
pub struct Writing<'a> {
    pub value: &'a [u8],
    /// The lease that removes the key.
    pub lease: Option<LeaseId>,
    pub revision: u64,
}

/// Keys in the order of their bytes. A clone takes no time, and shares all unchanged data: that is
/// a snapshot.
///
/// Invariant: `bytes` and `hash` are computed from `items`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Store {
    items: OrdMap<Key, Item>,
    bytes: u64,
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
        let value: Arc<[u8]> = Arc::from(value);
        let Some(item) = self.items.get_mut(key) else {
            let (create_revision, mod_revision, version) = (revision, revision, 1);
            let item = Item { value, create_revision, mod_revision, version, lease };
            self.load(key.clone(), item.clone());
            return (None, item);
        };
        let (create_revision, version) = (item.create_revision, item.version + 1);
        let after = Item { value, create_revision, mod_revision: revision, version, lease };
        let before = std::mem::replace(item, after.clone());
        self.bytes = self.bytes + weight(key, &after) - weight(key, &before);
        self.hash = self.hash.wrapping_add(hash(key, &after)).wrapping_sub(hash(key, &before));
        (Some(before), after)
    }

    /// Stores an item unchanged. Its key must not exist yet.
    pub fn load(&mut self, key: Key, item: Item) {
        self.bytes += weight(&key, &item);
        self.hash = self.hash.wrapping_add(hash(&key, &item));
        let before = self.items.insert(key, item);
        debug_assert!(before.is_none(), "a key is loaded once");
    }

    /// Removes a key. Returns its item.
    pub fn remove(&mut self, key: &Key) -> Option<Item> {
        let before = self.items.remove(key)?;
        self.bytes -= weight(key, &before);
        self.hash = self.hash.wrapping_sub(hash(key, &before));
        Some(before)
    }

    /// The keys with `prefix` that are not below `start`.
    pub fn range<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&str>,
    ) -> impl Iterator<Item = (&'a Key, &'a Item)> {
        let from = start.map_or(prefix, |start| start.max(prefix));
        let bounds = (Bound::Included(from), Bound::Unbounded);
        self.items
            .range::<_, str>(bounds)
            .take_while(move |(key, _)| key.as_str().starts_with(prefix))
    }

    /// All keys.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &Item)> {
        self.items.iter()
    }

    /// The number of keys.
    pub fn keys(&self) -> u64 {
        self.items.len() as u64
    }

    /// The size of keys and values, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Equal for stores with the same content; for others, equal only with a probability of 2^-64.
    pub fn hash(&self) -> u64 {
        self.hash
    }
}

impl Item {
    /// Its row on a page.
    pub(crate) fn row<'a>(&self, key: &'a Key) -> Row<'a> {
        Row {
            key,
            value: self.value(),
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            lease: self.lease,
        }
    }

    /// The value, which shares the bytes.
    pub fn value(&self) -> Value {
        let bytes = Bytes::from_owner(Arc::clone(&self.value));
        Value::try_from(bytes).expect("what is stored was a value")
    }

    /// The value's bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.value
    }
}

fn weight(key: &Key, item: &Item) -> u64 {
    (key.as_str().len() + item.value.len()) as u64
}

fn hash(key: &Key, item: &Item) -> u64 {
    let place = xxh3_64_with_seed(key.as_str().as_bytes(), item.mod_revision);
    let history = place ^ item.create_revision.rotate_left(32) ^ item.version.rotate_left(16);
    let lease = item.lease.map_or(0, |lease| lease.0.rotate_left(8));
    xxh3_64_with_seed(&item.value, history ^ lease)
}

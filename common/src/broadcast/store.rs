//! The keys of a node, each with its latest write. Deletions are remembered.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::clock::version::Version;
use crate::key::Key;
use crate::key_map::{KeyMap, SummarizedMapValue};
use crate::value::Value;

/// A write of a key: what is stored, broadcast and synced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    pub key: Key,
    pub entry: Entry,
}

/// The latest write of a key, without the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The write's position in logical time.
    pub version: Version,
    /// The clock of the write that created the key.
    pub created: u64,
    /// The number of writes since then, as far as the writer knew.
    pub writes: u64,
    /// `None` if the key was deleted. Deletions are remembered: without them, a peer that has not
    /// heard of one would bring the key back.
    pub value: Option<Value>,
}

/// The effect of merging a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Merged {
    /// The key holds it now; this is the old value.
    Won(Option<Value>),
    /// Nothing changed: the key holds this write already, or a later one.
    Lost,
}

/// The keys of a node, in the order of their bytes. A clone takes no time.
///
/// Invariants: an entry's version only grows; `keys`, `tombstones`, `bytes` and `hash` are computed
/// from `entries`.
#[derive(Debug, Default, Clone)]
pub struct Store {
    entries: KeyMap<Entry>,
    keys: u64,
    tombstones: u64,
    bytes: u64,
    hash: u64,
}

impl SummarizedMapValue for Entry {}

impl Store {
    /// The entry of a key, even if that is a deletion.
    pub fn entry(&self, key: &Key) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// The entry of a key that exists.
    pub fn live(&self, key: &Key) -> Option<(&Entry, &Value)> {
        let entry = self.entries.get(key)?;
        entry.value.as_ref().map(|value| (entry, value))
    }

    /// Forgets everything.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Stores `write` unless the key holds a later one. Commutative, associative and idempotent:
    /// stores that have merged the same writes are equal, in whatever order they came.
    pub fn merge(&mut self, write: Write) -> Merged {
        let Write { key, entry } = write;
        let key_bytes = key.as_str().len();
        let of =
            |entry: &Entry| (entry_hash(&key, entry), BroadcastStoreTotals::of(key_bytes, entry));
        let version = entry.version;
        let added = of(&entry);
        let is_later = |held: &&Entry| version <= held.version;
        let before =
            self.entries.set(&key, |held| Some(held.filter(is_later).cloned().unwrap_or(entry)));
        if before.as_ref().filter(is_later).is_some() {
            return Merged::Lost;
        }
        let removed = before.as_ref().map(of).unwrap_or_default();
        self.hash = self.hash.wrapping_add(added.0).wrapping_sub(removed.0);
        self.shift(added.1, removed.1);
        Merged::Won(before.and_then(|before| before.value))
    }

    fn shift(&mut self, added: BroadcastStoreTotals, removed: BroadcastStoreTotals) {
        self.keys = self.keys + added.keys - removed.keys;
        self.tombstones = self.tombstones + added.tombstones - removed.tombstones;
        self.bytes = self.bytes + added.bytes - removed.bytes;
    }

    /// The existing keys that begin with `prefix` and are not below `start`.
    pub fn range<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&str>,
    ) -> impl Iterator<Item = (&'a Key, &'a Entry, &'a Value)> {
        self.entries
            .range(prefix, start)
            .filter_map(|(key, entry)| Some((key, entry, entry.value.as_ref()?)))
    }

    /// All entries after `after`, deletions included.
    pub fn entries_after(&self, after: Option<&Key>) -> impl Iterator<Item = (&Key, &Entry)> {
        let from = self.entries.range("", after.map(Key::as_str));
        from.skip_while(move |(key, _)| Some(*key) == after)
    }

    /// The keys whose entries differ from those in an earlier clone.
    pub(crate) fn changed_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a Key> {
        self.entries.differing(&earlier.entries).into_iter()
    }

    /// Whether it is the result of merging writes into an earlier store. A node that syncs again
    /// may have less.
    pub(crate) fn has_all_of(&self, earlier: &Self) -> bool {
        let version = |store: &Self, key| store.entry(key).map(|entry| entry.version);
        self.changed_since(earlier).all(|key| version(self, key) > version(earlier, key))
    }

    /// The number of existing keys.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// The number of remembered deletions.
    pub fn tombstones(&self) -> u64 {
        self.tombstones
    }

    /// The size of keys and values, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Equal for stores with the same entries; for others, equal only with a probability of 2^-64.
    /// It is a sum over the entries, so each write updates it at once, in any order.
    pub fn hash(&self) -> u64 {
        self.hash
    }
}

/// What an entry adds to the totals of a store.
#[derive(Default)]
struct BroadcastStoreTotals {
    keys: u64,
    tombstones: u64,
    bytes: u64,
}

impl BroadcastStoreTotals {
    fn of(key_bytes: usize, entry: &Entry) -> Self {
        let value_bytes = entry.value.as_ref().map_or(0, |value| value.as_bytes().len());
        Self {
            keys: u64::from(entry.value.is_some()),
            tombstones: u64::from(entry.value.is_none()),
            bytes: (key_bytes + value_bytes) as u64,
        }
    }
}

fn entry_hash(key: &Key, entry: &Entry) -> u64 {
    let Version { clock, node, incarnation } = entry.version;
    let writer = xxh3_64_with_seed(&node.0.to_le_bytes(), incarnation.0);
    let seed = xxh3_64_with_seed(key.as_str().as_bytes(), clock ^ writer);
    match &entry.value {
        Some(value) => xxh3_64_with_seed(value.as_bytes(), seed),
        None => xxh3_64_with_seed(b"deleted", !seed),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::identity::{Incarnation, NodeId};

    fn write(key: &str, clock: u64, node: u64, value: Option<&str>) -> Write {
        let version = Version { clock, node: NodeId(node), incarnation: Incarnation(1) };
        let value = value.map(|v| Value::try_from(v.as_bytes().to_vec()).expect("short"));
        let entry = Entry { version, created: clock, writes: 1, value };
        Write { key: Key::try_from(key).expect("a key"), entry }
    }

    /// Few keys, clocks and nodes, so that writes conflict. The value is derived from the version,
    /// since real clusters use each version only once.
    fn writes() -> impl Strategy<Value = Vec<Write>> {
        let one = (0_u64..4, 0_u64..6, 0_u64..3).prop_map(|(key, clock, node)| {
            let text = format!("{clock}.{node}");
            let value = (clock % 3 != 0).then_some(text.as_str());
            write(&format!("k{key}"), clock, node, value)
        });
        prop::collection::vec(one, 0..40)
    }

    fn merged(writes: impl IntoIterator<Item = Write>) -> Store {
        let mut store = Store::default();
        for write in writes {
            store.merge(write);
        }
        store
    }

    fn counted(store: &Store) -> (u64, u64, u64) {
        let live = store
            .entries_after(None)
            .map(|(_, entry)| entry)
            .filter(|entry| entry.value.is_some())
            .count() as u64;
        let hash = store.entries_after(None).map(|(k, e)| entry_hash(k, e));
        (live, store.entries.len() as u64 - live, hash.fold(0, u64::wrapping_add))
    }

    proptest! {
        /// S7: whatever the order and however often, the same writes make the same state.
        #[test]
        fn merging_is_commutative_and_idempotent(
            (writes, shuffled) in writes().prop_flat_map(|w| (Just(w.clone()), Just(w).prop_shuffle())),
        ) {
            let once = merged(writes.clone());
            let twice = merged(shuffled.into_iter().chain(writes));
            prop_assert_eq!(&once.entries, &twice.entries);
            prop_assert_eq!(once.hash(), twice.hash());
        }

        /// A sync merges one store into another; the chunks may be grouped in any way.
        #[test]
        fn merging_is_associative(a in writes(), b in writes(), c in writes()) {
            let flat = |store: Store| {
                let write = |(key, entry): (&Key, &Entry)| Write { key: key.clone(), entry: entry.clone() };
                store.entries.range("", None).map(write).collect::<Vec<_>>().into_iter()
            };
            let bc = merged(flat(merged(b.clone())).chain(flat(merged(c.clone()))));
            let left = merged(flat(merged(a.iter().cloned().chain(b))).chain(flat(merged(c))));
            let right = merged(flat(merged(a)).chain(flat(bc)));
            prop_assert_eq!(left.entries, right.entries);
        }

        #[test]
        fn counts_and_hash_are_those_of_the_entries(writes in writes()) {
            let store = merged(writes);
            let counts = (store.keys(), store.tombstones(), store.hash());
            prop_assert_eq!(counts, counted(&store));
        }
    }

    /// S5: a deletion is remembered, so an older write does not bring the key back.
    #[test]
    fn a_deleted_key_stays_deleted() {
        let mut store = merged([write("k", 2, 1, None)]);
        assert_eq!(store.merge(write("k", 1, 9, Some("old"))), Merged::Lost);
        assert_eq!((store.keys(), store.tombstones()), (0, 1));
    }

    #[test]
    fn a_range_holds_the_keys_of_its_prefix() {
        let keys = ["a", "b", "b/1", "b/2", "b0", "c"];
        let store = merged(keys.map(|key| write(key, 1, 1, Some("v"))));
        let found = |prefix, start| {
            store.range(prefix, start).map(|(key, ..)| key.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(found("b/", None), ["b/1", "b/2"]);
        assert_eq!(found("b", Some("b/2")), ["b/2", "b0"]);
        assert_eq!(found("b", Some("a")), ["b", "b/1", "b/2", "b0"]);
        assert_eq!(found("", None).len(), 6);
    }
}

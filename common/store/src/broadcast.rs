//! The stored data of broadcast mode: the keys of a node, each with its latest write. Deletions are
//! remembered as tombstones.

use distdb_protocol::clock::version::Version;
use distdb_protocol::key::Key;
use distdb_protocol::value::Value;
use imbl::OrdSet;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::hash_tree::{Bucket, HashTree};
use crate::key_map::{KeyMap, SummarizedMapValue};

/// A write of one key in broadcast mode. Nodes send it to their peers when it is made, and in the
/// chunks of a sync or repair.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    pub key: Key,
    pub entry: Entry,
}

/// The hash of a node's copy of the keys, in two parts: the live keys and the tombstones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyHashes {
    pub values: u64,
    pub tombstones: u64,
}

/// The latest write of a key, without the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The write's position in logical time.
    pub version: Version,
    /// The Lamport clock of the write that created the key.
    pub created: u64,
    /// How many times the key has been written since its creation. Concurrent writes that this
    /// entry's writer had not seen are not counted.
    pub writes: u64,
    /// `None` if the key was deleted. The entry stays as a tombstone, because a peer that has
    /// missed the deletion would otherwise bring the key back.
    pub value: Option<Value>,
}

/// The effect of merging a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Merged {
    /// The write was stored. Contains the key's previous value, if it had one.
    Won(Option<Value>),
    /// Nothing changed: the key holds this write already, or a later one.
    Lost,
}

/// The keys of a node, in byte order. A clone shares its data with the original.
///
/// Invariants: an entry's version only grows, until its tombstone is dropped. `tombstones`,
/// `bytes`, the hashes and `tree` are computed from `entries`.
#[derive(Debug, Default, Clone)]
pub struct Store {
    entries: KeyMap<Entry>,
    /// The deleted keys, by the clock of their deletion.
    tombstones: OrdSet<(u64, Key)>,
    dropped_through: u64,
    bytes: u64,
    /// The part of `bytes` that the keys of the tombstones take.
    tombstone_bytes: u64,
    hash_of_values: u64,
    hash_of_tombstones: u64,
    tree: HashTree,
}

impl SummarizedMapValue for Entry {}

impl Store {
    /// Returns the entry of `key`, which may be a tombstone.
    pub fn entry(&self, key: &Key) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// Returns the entry and the value of `key`, or `None` if the key is absent or deleted.
    pub fn live(&self, key: &Key) -> Option<(&Entry, &Value)> {
        let entry = self.entries.get(key)?;
        entry.value.as_ref().map(|value| (entry, value))
    }

    /// Removes all entries, including tombstones.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Stores `write` unless its key already has the same or a later version.
    ///
    /// Merging is commutative, associative and idempotent: stores that have merged the same writes
    /// are equal, whatever the order.
    pub fn merge(&mut self, write: Write) -> Merged {
        let Write { key, entry } = write;
        let version = entry.version;
        let added = EntryTotals::of(&key, &entry);
        let is_later = |held: &&Entry| version <= held.version;
        let before =
            self.entries.set(&key, |held| Some(held.filter(is_later).cloned().unwrap_or(entry)));
        if before.as_ref().filter(is_later).is_some() {
            return Merged::Lost;
        }
        let replaced_hash = before.as_ref().map_or(0, |before| self.subtract(&key, before));
        self.tree.add(Bucket::of(&key), added.hash.wrapping_sub(replaced_hash));
        self.bytes += added.bytes;
        if added.is_tombstone {
            self.tombstone_bytes += added.bytes;
            self.hash_of_tombstones = self.hash_of_tombstones.wrapping_add(added.hash);
            self.tombstones.insert((version.clock, key));
        } else {
            self.hash_of_values = self.hash_of_values.wrapping_add(added.hash);
        }
        Merged::Won(before.and_then(|before| before.value))
    }

    /// Removes the entry of `key` without leaving a tombstone.
    pub fn remove(&mut self, key: &Key) {
        if let Some(before) = self.entries.set(key, |_| None) {
            let removed_hash = self.subtract(key, &before);
            self.tree.add(Bucket::of(key), removed_hash.wrapping_neg());
        }
    }

    /// Subtracts an entry from the size, the hashes and the index of tombstones. Returns the
    /// entry's hash, which the caller must subtract from `tree`.
    fn subtract(&mut self, key: &Key, entry: &Entry) -> u64 {
        let removed = EntryTotals::of(key, entry);
        self.bytes -= removed.bytes;
        if removed.is_tombstone {
            self.tombstone_bytes -= removed.bytes;
            self.hash_of_tombstones = self.hash_of_tombstones.wrapping_sub(removed.hash);
            self.tombstones.remove(&(entry.version.clock, key.clone()));
        } else {
            self.hash_of_values = self.hash_of_values.wrapping_sub(removed.hash);
        }
        removed.hash
    }

    /// Whether the store has a tombstone whose clock is at most `clock`.
    pub fn has_tombstones_through(&self, clock: u64) -> bool {
        self.tombstones.get_min().is_some_and(|(oldest, _)| *oldest <= clock)
    }

    /// Drops up to `count_max` of the oldest tombstones whose clock is at most `through`. Returns
    /// how many were dropped.
    pub fn drop_tombstones(&mut self, through: u64, count_max: usize) -> usize {
        let due = self.tombstones.iter().take_while(|(clock, _)| *clock <= through);
        let due: Vec<(u64, Key)> = due.take(count_max).cloned().collect();
        for (clock, key) in &due {
            self.remove(key);
            self.dropped_through = self.dropped_through.max(*clock);
        }
        due.len()
    }

    /// The highest Lamport clock among the tombstones that this store has garbage-collected.
    pub fn dropped_through(&self) -> u64 {
        self.dropped_through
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

    /// Returns the entries after the key `after` in key order, including tombstones. `None` starts
    /// at the first key.
    pub fn entries_after(&self, after: Option<&Key>) -> impl Iterator<Item = (&Key, &Entry)> {
        let from = self.entries.range("", after.map(Key::as_str));
        from.skip_while(move |(key, _)| Some(*key) == after)
    }

    /// The keys whose entries differ from those in an earlier clone.
    pub(crate) fn changed_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a Key> {
        self.entries.differing(&earlier.entries).into_iter()
    }

    /// Whether this store still reflects every write in `earlier`, an older clone of it. An
    /// incremental backup requires that.
    ///
    /// A key may have been overwritten, or its tombstone garbage-collected. The result can be
    /// `false` if the node has cleared its store to restart its initial sync.
    pub(crate) fn has_all_of(&self, earlier: &Self) -> bool {
        self.changed_since(earlier).all(|key| match (self.entry(key), earlier.entry(key)) {
            (Some(now), Some(then)) => now.version > then.version,
            (None, Some(then)) => then.version.clock <= self.dropped_through,
            (_, None) => true,
        })
    }

    /// The number of existing keys.
    pub fn keys(&self) -> u64 {
        self.entries.len() as u64 - self.tombstones()
    }

    /// The number of tombstones: deleted keys that the store still remembers.
    pub fn tombstones(&self) -> u64 {
        self.tombstones.len() as u64
    }

    /// The size of keys and values, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The part of [`Self::bytes`] that deleted keys take.
    pub fn tombstone_bytes(&self) -> u64 {
        self.tombstone_bytes
    }

    /// Returns a hash of all entries. Stores with different entries have the same hash only with a
    /// probability of 2^-64.
    ///
    /// The hash is a sum over the entries, so each write updates it in one step, in any order.
    pub fn hash(&self) -> u64 {
        self.hash_of_values.wrapping_add(self.hash_of_tombstones)
    }

    /// Returns the hash tree over all entries, including tombstones. Repairs compare it with a
    /// peer's to find the keys that differ.
    pub fn tree(&self) -> &HashTree {
        &self.tree
    }

    /// The two summands of [`Self::hash`]: the hash of the values, and that of the tombstones.
    pub fn hashes(&self) -> CopyHashes {
        CopyHashes { values: self.hash_of_values, tombstones: self.hash_of_tombstones }
    }

    /// Checks the size, the hashes and the index of tombstones against the entries, in one pass
    /// over the keys. The error describes the first invariant that is violated.
    pub fn check_invariants(&self) -> Result<(), &'static str> {
        let mut tombstones = OrdSet::<(u64, Key)>::new();
        let mut bytes = 0;
        let mut hashes = CopyHashes::default();
        let mut tree = HashTree::default();
        for (key, entry) in self.entries_after(None) {
            let totals = EntryTotals::of(key, entry);
            bytes += totals.bytes;
            tree.add(Bucket::of(key), totals.hash);
            if totals.is_tombstone {
                hashes.tombstones = hashes.tombstones.wrapping_add(totals.hash);
                tombstones.insert((entry.version.clock, key.clone()));
            } else {
                hashes.values = hashes.values.wrapping_add(totals.hash);
            }
        }
        let is_index_exact = self.tombstones.iter().eq(tombstones.iter());
        let invariants = [
            (is_index_exact, "the index of tombstones lists exactly the deleted keys"),
            (self.bytes == bytes, "the size is that of the entries"),
            (self.hashes() == hashes, "the hashes are those of the entries"),
            (self.tree == tree, "the hash tree is that of the entries"),
        ];
        let broken = invariants.into_iter().find(|(holds, _)| !holds);
        broken.map_or(Ok(()), |(_, invariant)| Err(invariant))
    }
}

/// What an entry adds to the totals of a store.
struct EntryTotals {
    is_tombstone: bool,
    bytes: u64,
    hash: u64,
}

impl EntryTotals {
    fn of(key: &Key, entry: &Entry) -> Self {
        let value_bytes = entry.value.as_ref().map_or(0, |value| value.as_bytes().len());
        Self {
            is_tombstone: entry.value.is_none(),
            bytes: (key.as_str().len() + value_bytes) as u64,
            hash: entry_hash(key, entry),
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
    use distdb_protocol::identity::{Incarnation, NodeId};
    use proptest::prelude::*;

    use super::*;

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
            prop_assert_eq!(store.check_invariants(), Ok(()));
        }

        #[test]
        fn dropping_tombstones_changes_no_value(writes in writes(), through in 0_u64..6) {
            let before = merged(writes);
            let mut after = before.clone();
            while after.drop_tombstones(through, 1) > 0 {}
            let is_kept = |(_, entry): &(&Key, &Entry)| {
                entry.value.is_some() || entry.version.clock > through
            };
            let kept: Vec<_> = before.entries_after(None).filter(is_kept).collect();
            prop_assert_eq!(after.entries_after(None).collect::<Vec<_>>(), kept);
            prop_assert_eq!((after.keys(), after.tombstones(), after.hash()), counted(&after));
            prop_assert_eq!(after.hashes().values, before.hashes().values);
            prop_assert!(after.has_all_of(&before));
            prop_assert_eq!(after.check_invariants(), Ok(()));
        }
    }

    #[test]
    fn a_corrupted_store_is_caught() {
        let intact = merged([write("deleted", 1, 1, None), write("live", 2, 1, Some("v"))]);
        let check_after = |corrupt: fn(&mut Store)| {
            let mut store = intact.clone();
            corrupt(&mut store);
            store.check_invariants()
        };
        assert_eq!(check_after(|_| {}), Ok(()));
        assert_eq!(
            check_after(|store| store.tombstones.clear()),
            Err("the index of tombstones lists exactly the deleted keys")
        );
        assert_eq!(check_after(|store| store.bytes += 1), Err("the size is that of the entries"));
        assert_eq!(
            check_after(|store| store.hash_of_values ^= 1),
            Err("the hashes are those of the entries")
        );
        assert_eq!(
            check_after(|store| store.tree.add(Bucket(0), 1)),
            Err("the hash tree is that of the entries")
        );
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

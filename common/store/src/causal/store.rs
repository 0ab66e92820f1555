//! The keys of causal mode, each with its current versions.
//!
//! The store is an optimised OR-set of versions (Bieniusa et al. 2012). There are no tombstones: if
//! a version is missing but the node's clock covers its dot, the version was replaced or deleted.
//! So a node learns of deletions however long it was away, and there is no garbage to collect.

use std::ops::Bound;
use std::sync::Arc;

use distdb_protocol::key::Key;
use imbl::OrdSet;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::causal::patch::{Cursor, Patch};
use crate::causal::version::Version;
use crate::causal::write::Write;
use crate::hash_tree::{Bucket, HashTree};
use crate::key_map::{KeyMap, SummarizedMapValue};

/// The most bytes that a version's metadata takes in a snapshot: its write id, timestamps, counters
/// and length prefixes.
const VERSION_BYTES: u64 = 64;

/// The versions of a key, in the order of their dots. A clone shares them.
pub type Versions = Arc<[Version]>;

/// A sorted map from keys to their current versions. A clone is cheap and shares all unchanged
/// data, so it serves as a snapshot.
///
/// Invariants: each key has at least one version, and no dot twice; `differing`, `bytes`,
/// `versions` and `tree` are computed from `keys`.
#[derive(Debug, Clone, Default)]
pub struct Store {
    keys: KeyMap<KeyVersions>,
    /// The keys whose versions do not all have the same value.
    differing: OrdSet<Key>,
    bytes: u64,
    versions: u64,
    tree: HashTree,
}

/// The versions of one key, with their cached hash.
///
/// Invariant: `hash` is computed from key and versions.
#[derive(Debug, Clone, PartialEq)]
struct KeyVersions {
    versions: Versions,
    hash: u64,
}

/// A key's versions before and after a change.
#[derive(Debug, Clone)]
pub struct Changed {
    /// The key's versions before the change; `None` if the key did not exist.
    pub before: Option<Versions>,
    /// The key's versions after the change; `None` if the key no longer exists.
    pub after: Option<Versions>,
}

impl SummarizedMapValue for KeyVersions {}

impl Store {
    /// The versions of a key; empty if it does not exist.
    pub fn get(&self, key: &Key) -> &[Version] {
        self.keys.get(key).map_or(&[], |entry| &entry.versions)
    }

    /// Applies a write: removes the versions that it replaces, and adds its own.
    pub fn apply(&mut self, write: &Write) -> Changed {
        let stays =
            |version: &&Version| !write.replaces.contains(&version.dot) && version.dot != write.dot;
        self.set(&write.key, |all| {
            all.iter().filter(stays).cloned().chain(Version::of(write)).collect()
        })
    }

    /// Sets the versions of a key; an empty list removes the key.
    pub fn load(&mut self, key: Key, versions: Vec<Version>) -> Changed {
        self.set(&key, |_| versions)
    }

    /// Applies a patch. The store must not already have the versions that the patch adds.
    pub fn change(&mut self, patch: &Patch) {
        for of_key in patch.gone.chunk_by(|(key, _), (next, _)| key == next) {
            let key = &of_key[0].0;
            let stays = |version: &&Version| {
                of_key.binary_search_by_key(&version.dot, |(_, dot)| *dot).is_err()
            };
            self.set(key, |all| all.iter().filter(stays).cloned().collect());
        }
        for of_key in patch.added.chunk_by(|(key, _), (next, _)| key == next) {
            let key = &of_key[0].0;
            let added = of_key.iter().map(|(_, version)| version);
            self.set(key, |all| all.iter().cloned().chain(added.cloned()).collect());
        }
    }

    /// Replaces a key's versions by those that `next` computes from the old ones, and updates the
    /// sizes, the hash tree and `differing`.
    fn set(&mut self, key: &Key, next: impl FnOnce(&[Version]) -> Vec<Version>) -> Changed {
        let key_hash = hash_of_key(key);
        let mut after = None;
        let before = self.keys.set(key, |before| {
            let versions = next(before.map_or(&[], |entry| &entry.versions));
            after = (!versions.is_empty()).then(|| KeyVersions::new(key_hash, versions));
            after.clone()
        });
        let hash = |entry: &Option<KeyVersions>| entry.as_ref().map_or(0, |entry| entry.hash);
        self.tree.add(Bucket::at_hash(key_hash), hash(&after).wrapping_sub(hash(&before)));
        if let Some(before) = &before {
            self.bytes -= weight(key, &before.versions);
            self.versions -= before.versions.len() as u64;
        }
        if let Some(after) = &after {
            self.bytes += weight(key, &after.versions);
            self.versions += after.versions.len() as u64;
        }
        match (
            before.as_ref().is_some_and(KeyVersions::differs),
            after.as_ref().is_some_and(KeyVersions::differs),
        ) {
            (false, true) => drop(self.differing.insert(key.clone())),
            (true, false) => drop(self.differing.remove(key)),
            (false, false) | (true, true) => {}
        }
        let versions = |entry: Option<KeyVersions>| entry.map(|entry| entry.versions);
        Changed { before: versions(before), after: versions(after) }
    }

    /// Iterates over the keys with `prefix` and their versions, from `start` on.
    pub fn from<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&str>,
    ) -> impl Iterator<Item = (&'a Key, &'a [Version])> + use<'a> {
        self.keys.range(prefix, start).map(|(key, entry)| (key, &*entry.versions))
    }

    /// Iterates over the keys with `prefix` and their versions, beginning after the key `after`.
    pub fn range<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a Key>,
    ) -> impl Iterator<Item = (&'a Key, &'a [Version])> {
        self.from(prefix, after.map(Key::as_str)).skip_while(move |(key, _)| Some(*key) == after)
    }

    /// Iterates over all versions in the store, each with its key, in key order. Begins after the
    /// cursor `after`, or at the first version if it is `None`.
    pub fn behind<'a>(
        &'a self,
        after: Option<&'a Cursor>,
    ) -> impl Iterator<Item = (&'a Key, &'a Version)> {
        let keys = self.keys.range("", after.map(|cursor| cursor.key.as_str()));
        let all =
            keys.flat_map(|(key, entry)| entry.versions.iter().map(move |version| (key, version)));
        all.skip_while(move |(key, version)| {
            after.is_some_and(|cursor| cursor.reaches(key, version))
        })
    }

    /// Finds the next key that has conflicting values. The search begins at `start`.
    pub fn next_differing(&self, start: Bound<&str>) -> Option<&Key> {
        self.differing.range::<_, str>((start, Bound::Unbounded)).next()
    }

    /// Iterates over all keys and their versions, in the order of the keys.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &[Version])> {
        self.from("", None)
    }

    /// The keys whose versions differ from those in an earlier clone.
    pub(crate) fn changed_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a Key> {
        self.keys.differing(&earlier.keys).into_iter()
    }

    /// The number of keys.
    pub fn keys(&self) -> u64 {
        self.keys.len() as u64
    }

    /// The size of keys and values, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The most bytes that the store takes in a snapshot.
    pub fn saved_bytes(&self) -> u64 {
        self.bytes + self.versions * VERSION_BYTES
    }

    /// Returns the hash tree over the keys, with which two nodes find where they differ.
    pub fn tree(&self) -> &HashTree {
        &self.tree
    }

    /// Returns a hash of all keys and versions. Different stores have the same hash only with a
    /// probability of 2^-64.
    pub fn hash(&self) -> u64 {
        self.tree.root()
    }

    /// Checks that each key has a version, and that the store's derived data matches its keys: the
    /// sizes, the `differing` set and the root of the hash tree. Each key's cached hash is trusted,
    /// not recomputed.
    pub fn check_summaries(&self) -> Result<(), String> {
        let mut expected = Self::default();
        for (key, entry) in self.keys.range("", None) {
            if entry.versions.is_empty() {
                return Err(format!("{key} is stored without a version"));
            }
            expected.bytes += weight(key, &entry.versions);
            expected.versions += entry.versions.len() as u64;
            expected.tree.add(Bucket::at_hash(hash_of_key(key)), entry.hash);
            if entry.differs() {
                expected.differing.insert(key.clone());
            }
        }
        let totals = |store: &Self| (store.bytes, store.versions, store.hash());
        let recorded = totals(self);
        let actual = totals(&expected);
        if recorded != actual {
            return Err(format!("bytes, versions and hash are {actual:?}, not {recorded:?}"));
        }
        if self.differing != expected.differing {
            return Err("the set of keys with differing values is wrong".to_owned());
        }
        Ok(())
    }
}

impl KeyVersions {
    fn new(key_hash: u64, mut versions: Vec<Version>) -> Self {
        versions.sort_unstable_by_key(|version| version.dot);
        let hash = versions.iter().fold(key_hash, |hash, version| {
            let Version { dot, lamport, time, created, writes, value } = version;
            let numbers = [hash, dot.node.0, dot.counter, *lamport, time.bits(), *created, *writes];
            let seed = xxh3_64(numbers.map(u64::to_le_bytes).as_flattened());
            xxh3_64_with_seed(value, seed)
        });
        Self { versions: versions.into(), hash }
    }

    fn differs(&self) -> bool {
        self.versions[1..].iter().any(|version| version.value != self.versions[0].value)
    }
}

/// The hash that selects a key's bucket in the hash tree.
fn hash_of_key(key: &Key) -> u64 {
    xxh3_64(key.as_str().as_bytes())
}

fn weight(key: &Key, versions: &[Version]) -> u64 {
    let values: usize = versions.iter().map(|version| version.value.len()).sum();
    (key.as_str().len() + values) as u64
}

#[cfg(test)]
mod tests {
    use distdb_protocol::clock::{Dot, VectorClock};
    use distdb_protocol::identity::NodeId;
    use distdb_protocol::value::Value;
    use proptest::prelude::*;

    use super::*;
    use crate::causal::hybrid::Timestamp;

    /// The simplest possible node: its store, and its clock.
    #[derive(Clone, Default)]
    struct MinimalReplica {
        store: Store,
        clock: VectorClock,
    }

    impl MinimalReplica {
        fn versions(&self) -> Vec<Dot> {
            self.store.get(&key()).iter().map(|version| version.dot).collect()
        }

        /// A write by `node` that replaces all versions here.
        fn write(&mut self, node: u64, value: Option<&str>) -> Write {
            let node = NodeId(node);
            let dot = Dot { node, counter: self.clock.get(node) + 1 };
            let value = value.map(|text| Value::try_from(text.as_bytes().to_vec()).expect("short"));
            let time = Timestamp::of_ms(1);
            let key = key();
            let replaces = self.versions();
            let write = Write {
                dot,
                past: Vec::new(),
                lamport: 1,
                time,
                key,
                replaces,
                value,
                created: 1,
                writes: 1,
                request: None,
                actor: None,
            };
            self.apply(&write);
            write
        }

        fn apply(&mut self, write: &Write) {
            if !self.clock.contains(write.dot) {
                self.clock.advance(write.dot);
                self.store.apply(write);
            }
        }

        fn joined(&self, other: &Self) -> Self {
            let mut joined = self.clone();
            let theirs =
                other.store.behind(None).map(|(key, version)| (key.clone(), version.clone()));
            let theirs = (theirs.collect(), &other.clock);
            joined.store.change(&Patch::join((self.store.behind(None), &self.clock), theirs));
            joined.clock.merge(&other.clock);
            joined
        }
    }

    fn key() -> Key {
        Key::try_from("k").expect("a key")
    }

    /// Three replicas after some writes, deletions and merges.
    fn replicas(steps: &[(u8, u8, u8)]) -> [MinimalReplica; 3] {
        let mut all: [MinimalReplica; 3] = Default::default();
        for (kind, one, other) in steps {
            let one = usize::from(one % 3);
            let other = usize::from(other % 3);
            match kind % 4 {
                0 | 1 => drop(all[one].write(one as u64, Some("v"))),
                2 => drop(all[one].write(one as u64, None)),
                _ => all[one] = all[one].joined(&all[other]),
            }
        }
        all
    }

    fn same(one: &MinimalReplica, other: &MinimalReplica) -> bool {
        one.clock == other.clock
            && one.versions() == other.versions()
            && one.store.hash() == other.store.hash()
    }

    proptest! {
        /// L9: states can be merged in any order, and any number of times, with the same result.
        #[test]
        fn a_join_is_a_join(steps in prop::collection::vec(any::<(u8, u8, u8)>(), 0..24)) {
            let [a, b, c] = replicas(&steps);
            prop_assert!(same(&a.joined(&b), &b.joined(&a)));
            prop_assert!(same(&a.joined(&b).joined(&c), &a.joined(&b.joined(&c))));
            prop_assert!(same(&a.joined(&a), &a));
            prop_assert!(same(&a.joined(&b).joined(&a), &a.joined(&b)));
        }

        /// Concurrent writes commute: each node may apply them in its own order.
        #[test]
        fn concurrent_writes_commute(before in prop::collection::vec(any::<(u8, u8, u8)>(), 0..12), kinds: (bool, bool)) {
            let [a, b, _] = replicas(&before);
            let start = a.joined(&b);
            let (mut one, mut other) = (start.clone(), start);
            let first = one.write(0, kinds.0.then_some("x"));
            let second = other.write(1, kinds.1.then_some("y"));
            one.apply(&second);
            other.apply(&first);
            prop_assert!(same(&one, &other));
            // A state transfer has the same result as messages.
            prop_assert!(same(&one.joined(&other), &one));
        }

        #[test]
        fn bytes_and_hash_are_those_of_the_keys(steps in prop::collection::vec(any::<(u8, u8, u8)>(), 0..24)) {
            let [a, ..] = replicas(&steps);
            let mut anew = Store::default();
            for (key, versions) in a.store.iter() {
                anew.load(key.clone(), versions.to_vec());
            }
            prop_assert_eq!((anew.bytes(), anew.hash()), (a.store.bytes(), a.store.hash()));
            prop_assert_eq!(a.store.check_summaries(), Ok(()));
            prop_assert_eq!(anew.differing, a.store.differing);
        }
    }

    #[test]
    fn a_tombstone_or_a_wrong_summary_is_caught() {
        let corruptions: [fn(&mut Store); 5] = [
            |store| store.bytes += 1,
            |store| store.versions += 1,
            |store| store.tree.add(Bucket::of(&key()), 1),
            |store| drop(store.differing.insert(key())),
            |store| drop(store.keys.set(&key(), |_| Some(KeyVersions::new(0, Vec::new())))),
        ];
        for (number, corrupt) in corruptions.into_iter().enumerate() {
            let mut replica = MinimalReplica::default();
            replica.write(1, Some("v"));
            assert_eq!(replica.store.check_summaries(), Ok(()));
            corrupt(&mut replica.store);
            assert!(replica.store.check_summaries().is_err(), "corruption {number}");
        }
    }

    /// L11: a node that was away while a key was deleted does not bring it back, however long it
    /// was away, although nothing is left of the key.
    #[test]
    fn what_was_deleted_meanwhile_stays_so() {
        let mut stays = MinimalReplica::default();
        let put = stays.write(1, Some("v"));
        let mut away = MinimalReplica::default();
        away.apply(&put);
        stays.write(1, None);
        assert_eq!(stays.store.keys(), 0);
        for joined in [stays.joined(&away), away.joined(&stays)] {
            assert_eq!(joined.store.keys(), 0);
        }
    }
}

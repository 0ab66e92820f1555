//! The part of history that snapshots contain.

use std::collections::BTreeMap;

use distdb_protocol::key::Key;
use distdb_protocol::ops::watching::EventKind;
use serde::{Deserialize, Serialize};

use super::{Author, Event, History, HistoryChangeLocation, index_by_time, set_back_between};
use crate::kv::store::{Item, Store};

/// One change from the history of keys, as stored in a snapshot. Only the old value is stored. On
/// loading, the new value is recovered from the key's next change, or from the key's current value.
#[derive(Debug, Serialize, Deserialize)]
pub struct Kept {
    key: Key,
    kind: EventKind,
    revision: u64,
    author: Author,
    log_ms: u64,
    before: Option<Item>,
    previous: u64,
}

/// Two histories are equal if their snapshots would be. Changes that are compacted, but still in
/// memory, are ignored.
impl PartialEq for History {
    fn eq(&self, other: &Self) -> bool {
        self.head() == other.head() && self.saved().eq(other.saved())
    }
}

impl History {
    /// Returns the changes to store in a snapshot.
    pub fn kept(&self) -> impl Iterator<Item = Kept> + use<> {
        let floor = self.floor;
        self.events.clone().into_iter().map(move |event| {
            let Event { key, kind, revision, author, log_ms, before, previous, .. } = event;
            let before = before.filter(|_| revision > floor);
            Kept { key, kind, revision, author, log_ms, before, previous }
        })
    }

    /// Returns the changes as a snapshot would preserve them, for comparing two histories. Changes
    /// before the compaction revision are left out, and those exactly at it lose their old values.
    fn saved(&self) -> impl Iterator<Item = Event> {
        self.since(self.floor).cloned().map(|mut event| {
            event.before.take_if(|_| event.revision == self.floor);
            event
        })
    }

    /// Returns the compaction revision and the history's hash, which a snapshot stores in its
    /// header.
    pub fn head(&self) -> (u64, u64) {
        (self.floor, self.digest)
    }

    /// Rebuilds the history from the changes in a snapshot, which stores only their old values. A
    /// change's new value is taken from the old value of the key's next change, or from `store` if
    /// the key has no later change.
    pub fn restore((floor, digest): (u64, u64), kept: Vec<Kept>, store: &Store) -> Self {
        let mut next: BTreeMap<Key, Option<Item>> = BTreeMap::new();
        let mut history = Self { floor, digest, ..Self::default() };
        let locations = locations_of(&kept);
        for (kept, location) in kept.into_iter().zip(locations).rev() {
            let Kept { key, kind, revision, author, log_ms, before, previous } = kept;
            let after = match next.get(&key) {
                Some(after) => after.clone(),
                None => {
                    let after = store.get(&key).cloned();
                    if after.is_none() {
                        history.set_deleted(&key, Some(revision));
                    }
                    after
                }
            };
            next.insert(key.clone(), before.clone());
            let mut event =
                Event { key, kind, revision, author, log_ms, before, after, previous, location };
            event.add_to_index(&mut history.index);
            history.bytes += event.weight();
            history.events.push_front(event);
        }
        let mut last_ms = 0;
        for event in &history.events {
            index_by_time(&mut history.times, event);
            let set_back = set_back_between(last_ms, event.author.unix_ms, event.revision);
            history.set_back = set_back.or(history.set_back);
            last_ms = event.author.unix_ms;
        }
        history
    }
}

/// Computes each change's position among the changes of the same revision. Lookups by key need
/// these positions, and snapshots don't store them.
fn locations_of(kept: &[Kept]) -> Vec<HistoryChangeLocation> {
    let mut locations = vec![HistoryChangeLocation::default(); kept.len()];
    for (at, (last, next)) in kept.iter().zip(kept.iter().skip(1)).enumerate() {
        if last.revision == next.revision {
            locations[at + 1] = locations[at].next(next.key < last.key);
        }
    }
    locations
}

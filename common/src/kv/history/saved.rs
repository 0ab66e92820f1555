//! The part of history that snapshots contain.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Author, Event, History, HistoryChangeLocation, note, set_back_between};
use crate::key::Key;
use crate::kv::store::{Item, Store};
use crate::ops::watching::EventKind;

/// A change in a snapshot. Its new value is the old one of the key's next change.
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

/// Changes that a node has yet to remove do not count, nor does anything that snapshots do not
/// contain.
impl PartialEq for History {
    fn eq(&self, other: &Self) -> bool {
        self.head() == other.head() && self.saved().eq(other.saved())
    }
}

impl History {
    /// The changes for a snapshot.
    pub fn kept(&self) -> impl Iterator<Item = Kept> + use<> {
        let floor = self.floor;
        self.events.clone().into_iter().map(move |event| {
            let Event { key, kind, revision, author, log_ms, before, previous, .. } = event;
            let before = before.filter(|_| revision > floor);
            Kept { key, kind, revision, author, log_ms, before, previous }
        })
    }

    /// The changes from the floor on, with only the fields that a snapshot contains.
    fn saved(&self) -> impl Iterator<Item = Event> {
        self.since(self.floor).cloned().map(|mut event| {
            event.before.take_if(|_| event.revision == self.floor);
            event
        })
    }

    /// The other data for a snapshot: floor and digest.
    pub fn head(&self) -> (u64, u64) {
        (self.floor, self.digest)
    }

    /// Restores the history of a snapshot. The new value of each change is the old one of the key's
    /// next change, or the current one in the store.
    pub fn restore((floor, digest): (u64, u64), kept: Vec<Kept>, store: &Store) -> Self {
        let mut next: BTreeMap<Key, Option<Item>> = BTreeMap::new();
        let mut history = Self { floor, digest, ..Self::default() };
        let places = places_of(&kept);
        for (kept, location) in kept.into_iter().zip(places).rev() {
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
            event.enter(&mut history.index);
            history.bytes += event.weight();
            history.events.push_front(event);
        }
        let mut last_ms = 0;
        for event in &history.events {
            note(&mut history.times, event);
            let set_back = set_back_between(last_ms, event.author.unix_ms, event.revision);
            history.set_back = set_back.or(history.set_back);
            last_ms = event.author.unix_ms;
        }
        history
    }
}

/// The place of each change within its revision.
fn places_of(kept: &[Kept]) -> Vec<HistoryChangeLocation> {
    let mut places = vec![HistoryChangeLocation::default(); kept.len()];
    for (at, (last, next)) in kept.iter().zip(kept.iter().skip(1)).enumerate() {
        if last.revision == next.revision {
            places[at + 1] = places[at].next(next.key < last.key);
        }
    }
    places
}

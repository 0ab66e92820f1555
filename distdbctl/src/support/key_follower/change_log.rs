//! The changes that watches have delivered, until they are applied to a copy of the keys.
//!
//! A transaction reaches each watch separately, and one watch may lag behind another. So changes
//! wait here until all watches are known to have passed their revision.

use std::collections::BTreeMap;

use common::client::watch::{Changes, Event};
use common::key::Key;
use common::ops::watching::{EventKind, WatchEvent};

use crate::support::key_snapshot::copy::KeyCopy;
use crate::term::answer;

/// The most bytes that wait. With more changes than this, a new read costs little in comparison.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// The memory that a change takes beside its key and its value.
const CHANGE_BYTES: usize = 128;

/// Invariant: unless `needs_read`, `changes` has all that was delivered after `complete_after`.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    /// By revision and key; `None` for a removal.
    changes: BTreeMap<(u64, Key), Option<Vec<u8>>>,
    bytes: usize,
    complete_after: u64,
    /// Whether something has happened since the last read that the changes don't describe.
    needs_read: bool,
}

impl ChangeLog {
    pub(super) fn on_event(&mut self, event: &Event) {
        match event {
            Event::Begun(watch, begun) => {
                // Earlier watches may have been those of another cluster.
                if *watch == 0 {
                    *self = Self::default();
                }
                if begun.mode.is_none() {
                    self.complete_after = self.complete_after.max(begun.from.saturating_sub(1));
                }
                self.needs_read = true;
            }
            // Their revisions say nothing about the order of a change and a read.
            Event::Changes(_, Changes { mode: Some(_), .. }) => self.needs_read = true,
            Event::Changes(_, Changes { events, .. }) => {
                for event in events {
                    self.add(event);
                }
            }
            Event::Progress(..)
            | Event::Behind(..)
            | Event::Interrupted(_)
            | Event::Silent
            | Event::Responding => {}
        }
    }

    /// The keys were read, those in raft mode at this revision.
    pub(super) fn on_read(&mut self, revision: Option<u64>) {
        self.needs_read = false;
        self.take_up_to(revision.unwrap_or(0));
    }

    pub(super) fn require_read(&mut self) {
        self.needs_read = true;
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Whether the changes lead on from a copy of this revision.
    pub(super) fn continues(&self, revision: u64) -> bool {
        !self.needs_read && self.complete_after <= revision
    }

    /// Brings a copy that the changes continue to a revision that all watches have reached.
    pub(super) fn apply(&mut self, copy: &mut KeyCopy, reached: u64) {
        for (revision, key, value) in self.take_up_to(reached) {
            if Some(revision) <= copy.revision {
                continue;
            }
            match value {
                Some(value) => copy.values.insert(key, value),
                None => copy.values.remove(&key),
            };
        }
        copy.revision = copy.revision.max(Some(reached));
    }

    fn add(&mut self, event: &WatchEvent) {
        let Ok(value) = answer::value(&event.value, &event.value_b64) else {
            self.needs_read = true;
            return;
        };
        let value = match event.kind {
            EventKind::Put => Some(value.unwrap_or_default()),
            EventKind::Delete | EventKind::Expire => None,
        };
        let at = (event.revision, event.key.clone());
        // The watches of a key and of its prefix both deliver it.
        if self.changes.contains_key(&at) {
            return;
        }
        self.bytes += bytes_of(&event.key, value.as_deref());
        self.changes.insert(at, value);
        if self.bytes > BYTES_MAX {
            self.take_up_to(event.revision);
        }
    }

    fn take_up_to(&mut self, revision: u64) -> Vec<(u64, Key, Option<Vec<u8>>)> {
        self.complete_after = self.complete_after.max(revision);
        let mut taken = Vec::new();
        while let Some(first) = self.changes.first_entry()
            && first.key().0 <= revision
        {
            let ((at, key), value) = first.remove_entry();
            self.bytes -= bytes_of(&key, value.as_deref());
            taken.push((at, key, value));
        }
        taken
    }
}

fn bytes_of(key: &Key, value: Option<&[u8]>) -> usize {
    CHANGE_BYTES + key.as_bytes().len() + value.map_or(0, <[u8]>::len)
}

#[cfg(test)]
mod tests;

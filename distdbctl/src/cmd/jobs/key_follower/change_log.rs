//! Buffers the changes that watches deliver, until they can be applied to a copy of the keys.
//!
//! A transaction reaches each watch separately, and one watch may lag behind another. So a change
//! is buffered until all watches are known to have passed its revision.

use std::collections::BTreeMap;

use distdb_protocol::client::watch::{Changes, Event};
use distdb_protocol::key::Key;
use distdb_protocol::ops::watching::{EventKind, WatchEvent};

use crate::connect::key_snapshot::copy::KeyCopy;
use crate::output::answer;

/// The size limit of the buffered watch events. Beyond it, all keys are read again instead, which
/// costs little compared with so many changes.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// The estimated memory overhead of one change, in addition to its key and value.
const CHANGE_BYTES: usize = 128;

/// The changes that watches have delivered, buffered until they can be applied to the local copy of
/// the keys.
///
/// Invariant: unless `needs_read` is set, `changes` holds every delivered change with a revision
/// above `complete_after`.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    /// The new values, by revision and key; `None` for a deletion.
    changes: BTreeMap<(u64, Key), Option<Vec<u8>>>,
    bytes: usize,
    complete_after: u64,
    /// Whether the keys must be read again, because `changes` does not describe all that has
    /// happened since the last read.
    needs_read: bool,
}

impl ChangeLog {
    pub(super) fn on_event(&mut self, event: &Event) {
        match event {
            Event::Begun(watch, begun) => {
                // The watches always start together, so the start of the first one (index 0) marks
                // a restart of all. Drop the buffered changes then: the cluster may have been
                // replaced by one with unrelated revisions.
                if *watch == 0 {
                    *self = Self::default();
                }
                if begun.mode.is_none() {
                    self.complete_after = self.complete_after.max(begun.from.saturating_sub(1));
                }
                self.needs_read = true;
            }
            // `mode` is set for keys in broadcast or causal mode. Their changes have no revision
            // that orders them against a read, so read the keys again instead of buffering the
            // changes.
            Event::Changes(_, Changes { mode: Some(_), .. }) => self.needs_read = true,
            Event::Changes(_, Changes { events, .. }) => {
                for event in events {
                    self.add(event);
                }
            }
            Event::Omitted(_, omitted) => self.needs_read |= omitted.forbidden,
            Event::Progress(..)
            | Event::Behind(..)
            | Event::Interrupted(_)
            | Event::Silent
            | Event::Responding => {}
        }
    }

    /// Records that the keys were read again, and drops the buffered changes that this read
    /// includes. `revision` is the revision at which the keys in raft mode were read.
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

    /// Whether the buffer holds every change after `revision`, so that a local copy of the keys at
    /// that revision can be updated without reading from the node.
    pub(super) fn continues(&self, revision: u64) -> bool {
        !self.needs_read && self.complete_after <= revision
    }

    /// Applies the buffered changes up to the revision `reached` to `copy`. All watches must have
    /// reached that revision, and [`Self::continues`] must hold for the copy's revision.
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
        // Skip a duplicate: the watches of a key and of its prefix both deliver its changes.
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

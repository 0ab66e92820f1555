//! Tracks what a watch has delivered in modes without history. When such a watch resumes, the node
//! sends all current keys, and the watch delivers only those that have changed or were deleted.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64;

use crate::key::Key;
use crate::modes::Mode;
use crate::ops::bytes;
use crate::ops::watching::{EventKind, WatchEvent};

#[derive(Debug, Default)]
pub(super) struct WatchDeliveredKeys {
    /// For each key, a hash of the value that the watch delivered last. It shows whether the key
    /// has changed when the node sends all keys again after a reconnection.
    keys: BTreeMap<Key, u64>,
    /// The replication modes for which the node has not finished sending the current keys. A watch
    /// in causal or broadcast mode resumes with all current keys, since there is no history to
    /// replay.
    awaited: Vec<Mode>,
    /// The keys received so far in the full list that the node sends when a watch resumes. If a key
    /// that the watch knew before is not in the complete list, it was deleted in the meantime.
    received: BTreeSet<Key>,
}

impl WatchDeliveredKeys {
    /// Called when a watch starts or resumes. `awaited` lists the replication modes for which the
    /// node is about to send all current keys, because they have no history to replay.
    pub(super) fn begin(&mut self, awaited: Vec<Mode>) {
        self.awaited = awaited;
        self.received = BTreeSet::new();
    }

    /// Edits `events` so that the application sees only real changes after a reconnection.
    ///
    /// Causal and broadcast mode keep no history, so the node resends all current keys. This drops
    /// the events for keys whose value is unchanged. After the last batch, it adds a delete event
    /// for each known key that the node did not resend.
    pub(super) fn keep_new_events(
        &mut self,
        events: &mut Vec<WatchEvent>,
        (mode, more, revision): (Mode, bool, u64),
    ) {
        let is_awaited = self.awaited.contains(&mode);
        events.retain(|event| {
            if !self.awaited.is_empty() {
                self.received.insert(event.key.clone());
            }
            match event.kind {
                EventKind::Put => {
                    let hash = hash_of(event);
                    self.keys.insert(event.key.clone(), hash) != Some(hash) || !is_awaited
                }
                EventKind::Delete | EventKind::Expire => {
                    self.keys.remove(&event.key);
                    true
                }
            }
        });
        if more || !is_awaited {
            return;
        }
        self.awaited.retain(|awaited| *awaited != mode);
        if self.awaited.is_empty() {
            let received = std::mem::take(&mut self.received);
            let gone = self.keys.extract_if(.., |key, _| !received.contains(key));
            events.extend(gone.map(|(key, _)| deleted(key, revision)));
        }
    }
}

fn hash_of(event: &WatchEvent) -> u64 {
    let value = bytes::join(event.value.clone(), event.value_b64.clone()).ok().flatten();
    value.map_or(0, |value| xxh3_64(value.as_bytes()))
}

fn deleted(key: Key, revision: u64) -> WatchEvent {
    let kind = EventKind::Delete;
    WatchEvent {
        kind,
        key,
        value: None,
        value_b64: None,
        previous: None,
        previous_b64: None,
        revision,
        by: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: &str) -> WatchEvent {
        let key = Key::try_from(key).unwrap();
        let value = Some(value.to_owned().into());
        WatchEvent { kind: EventKind::Put, value, ..deleted(key, 1) }
    }

    #[test]
    fn a_resumed_watch_delivers_only_what_has_changed() {
        let mut delivered = WatchDeliveredKeys::default();
        let mode = Mode::Causal;
        delivered.begin(Vec::new());
        delivered.keep_new_events(
            &mut vec![put("a", "1"), put("b", "1"), put("c", "1")],
            (mode, false, 1),
        );
        delivered.begin(vec![mode]);
        let mut events = vec![put("a", "1"), put("c", "2")];
        delivered.keep_new_events(&mut events, (mode, true, 9));
        assert_eq!(events, [put("c", "2")]);
        let mut events = vec![put("d", "1")];
        delivered.keep_new_events(&mut events, (mode, false, 9));
        assert_eq!(events, [put("d", "1"), deleted(Key::try_from("b").unwrap(), 9)]);
    }
}

//! Range watches, whose events carry the full metadata of keys, and requests for their progress.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::identity::LeaseId;
use crate::ops::Id;
use crate::ops::codec::request_struct;
use crate::ops::item::Item;
use crate::ops::span::Span;
use crate::ops::watch_event::{EventKinds, WatchEvent};

request_struct! {
    /// Follows the changes of a key or a range, in raft mode only.
    #[non_exhaustive]
    WatchRange(span: Span) {
        /// The first revision; default: the next change.
        from: Option<u64> = None,
        /// Adds the previous key to events.
        previous: bool = false,
        /// The interval of progress notifications on an idle watch.
        progress as "progress_ms": Option<Duration> = None,
        #[serde(skip)]
        events: Option<EventKinds> = None,
        /// It continues a watch that has just ended, so `from` may be recently compacted.
        #[serde(skip)]
        continues: bool = false,
    }
}

/// What a key has beside its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyMeta {
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision of its last write.
    pub mod_revision: u64,
    /// The number of writes since it was created.
    pub version: u64,
    /// Its lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
}

/// An event of `watch_range`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RangeEvent {
    #[serde(flatten)]
    pub event: WatchEvent,
    /// For a put: the revisions and the lease of the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub meta: Option<KeyMeta>,
    /// The same before the change, if the watch has `previous` and the key existed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_meta: Option<KeyMeta>,
}

impl RangeEvent {
    /// The key after a put.
    pub fn item(&self) -> Option<Item> {
        let WatchEvent { value, value_b64, .. } = &self.event;
        Some(Item { value: value.clone(), value_b64: value_b64.clone(), ..self.bare(self.meta?) })
    }

    /// The key before the change.
    pub fn previous_item(&self) -> Option<Item> {
        let value = self.event.previous.clone();
        let value_b64 = self.event.previous_b64.clone();
        Some(Item { value, value_b64, ..self.bare(self.previous_meta?) })
    }

    fn bare(&self, KeyMeta { create_revision, mod_revision, version, lease }: KeyMeta) -> Item {
        let key = self.event.key.clone();
        Item { lease, ..Item::new(key, None, create_revision, mod_revision, version) }
    }
}

impl From<WatchEvent> for RangeEvent {
    fn from(event: WatchEvent) -> Self {
        Self { event, meta: None, previous_meta: None }
    }
}

request_struct! {
    /// Asks how far watches of the same connection have got in raft mode.
    #[derive(Default)]
    #[non_exhaustive]
    Progress() {
        /// Their ids; default: all. Ended watches are ignored.
        watches: Option<Vec<Id>> = None,
    }
}

/// The answer to `progress`. It comes after the events that it speaks of.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progressed {
    /// These watches were sent all their changes up to this revision.
    pub revision: u64,
    /// The node's current revision. It is greater while one of the watches is catching up.
    pub latest: u64,
    /// Whether the node is in contact with the cluster. If not, there may be later changes.
    pub fresh: bool,
}

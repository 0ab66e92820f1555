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
        /// The first revision whose changes the watch reports; by default, it starts with the next
        /// change.
        from: Option<u64> = None,
        /// Adds the key's previous value and metadata to events.
        previous: bool = false,
        /// The interval of progress notifications on an idle watch.
        progress as "progress_ms": Option<Duration> = None,
        #[serde(skip)]
        events: Option<EventKinds> = None,
        /// Set this if the watch replaces one that has just ended. It lets `from` be a revision
        /// that was compacted recently. A node keeps compacted history for a short time, so that an
        /// interrupted watch can resume without a gap.
        #[serde(skip)]
        continues: bool = false,
    }
}

/// The metadata of a key: its revisions, version and lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyMeta {
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision of the key's last write.
    pub mod_revision: u64,
    /// The number of writes since the key was created.
    pub version: u64,
    /// The lease that the key is attached to.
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
    /// The key's revisions and lease before the change. Present if the watch was started with
    /// `previous`, and the key existed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_meta: Option<KeyMeta>,
}

impl RangeEvent {
    /// Returns the key with its value and metadata after a put, or `None` for other events.
    pub fn item(&self) -> Option<Item> {
        let WatchEvent { value, value_b64, .. } = &self.event;
        Some(Item {
            value: value.clone(),
            value_b64: value_b64.clone(),
            ..self.item_without_value(self.meta?)
        })
    }

    /// Returns the key with its value and metadata before the change, if the event includes them.
    pub fn previous_item(&self) -> Option<Item> {
        let value = self.event.previous.clone();
        let value_b64 = self.event.previous_b64.clone();
        Some(Item { value, value_b64, ..self.item_without_value(self.previous_meta?) })
    }

    fn item_without_value(
        &self,
        KeyMeta { create_revision, mod_revision, version, lease }: KeyMeta,
    ) -> Item {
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
    /// The `progress` request, for raft mode only. It asks for the revision up to which the node
    /// has sent all events to this connection's watches.
    #[derive(Default)]
    #[non_exhaustive]
    Progress() {
        /// The ids of the watches; default: all. Ended watches are ignored.
        watches: Option<Vec<Id>> = None,
    }
}

/// The answer to `progress`. It is sent after all events up to the revision that it reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progressed {
    /// The node has sent all events up to this revision to the watches that the request asked
    /// about.
    pub revision: u64,
    /// The node's current revision. It is ahead of the field `revision` while a watch is still
    /// catching up on older events.
    pub latest: u64,
    /// Whether the node is in contact with the cluster. If not, the cluster may have newer changes
    /// that this node does not know.
    pub fresh: bool,
}

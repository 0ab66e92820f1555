//! The changes that watches report.

use serde::{Deserialize, Serialize};

use crate::key::Key;
use crate::ops::access::By;
use crate::ops::bytes::{Base64Bytes, TextBytes};

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchEvent {
    #[serde(rename = "type")]
    pub kind: EventKind,
    pub key: Key,
    /// For a put: the new value, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<TextBytes>,
    /// For a put: the new value, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<Base64Bytes>,
    /// The previous value, if the watch asked for it and there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<TextBytes>,
    /// The previous value, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_b64: Option<Base64Bytes>,
    pub revision: u64,
    #[serde(flatten)]
    pub by: Option<By>,
}

/// What happened to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    Put,
    /// The key was deleted.
    Delete,
    /// The key was deleted because its lease ended.
    Expire,
}

impl EventKind {
    /// Returns `Put` if the key has a value `after` the change, and `Delete` otherwise.
    pub fn of<T>(after: Option<&T>) -> Self {
        if after.is_some() { Self::Put } else { Self::Delete }
    }

    /// Returns the kind's name in the protocol.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Expire => "expire",
        }
    }
}

/// A set of kinds of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventKinds(u8);

impl EventKinds {
    /// The set of all event kinds.
    pub const ALL: Self = Self(0b111);

    /// Whether `kind` is in the set.
    pub fn contains(self, kind: EventKind) -> bool {
        self.0 & Self::bit(kind) != 0
    }

    /// Iterates over the kinds in the set.
    pub fn iter(self) -> impl Iterator<Item = EventKind> {
        let all = [EventKind::Put, EventKind::Delete, EventKind::Expire];
        all.into_iter().filter(move |kind| self.contains(*kind))
    }

    fn bit(kind: EventKind) -> u8 {
        match kind {
            EventKind::Put => 0b001,
            EventKind::Delete => 0b010,
            EventKind::Expire => 0b100,
        }
    }
}

impl FromIterator<EventKind> for EventKinds {
    fn from_iter<I: IntoIterator<Item = EventKind>>(kinds: I) -> Self {
        Self(kinds.into_iter().fold(0, |bits, kind| bits | Self::bit(kind)))
    }
}

//! The lines that a node sends for a watch.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::identity::ClusterId;
use crate::modes::Mode;
use crate::ops::bytes::{Base64Bytes, TextBytes, escaped_bytes};
use crate::ops::codec::JsonObjectWriter;
use crate::ops::failure::Failure;
use crate::ops::omitted::Omitted;
use crate::ops::range_watch::{KeyMeta, RangeEvent};
pub use crate::ops::watch_event::{EventKind, EventKinds, WatchEvent};
use crate::ops::{Id, frame};
use crate::sizes::{self, CONTENTS_BYTES_MAX};

/// The first reply to a watch, which confirms that the watch has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchBegun {
    /// The watch reports all changes from this revision on.
    pub from: u64,
    /// The replication modes whose existing keys the watch sends first, as put events. If the
    /// request has `from`, these are the watched modes that keep no history; otherwise there are
    /// none.
    ///
    /// One mode's keys may take several `WatchLine::Events` messages. All but the last have `more`
    /// set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub state: Vec<Mode>,
    /// The replication mode that this watch's revisions belong to; `None` means raft mode. Outside
    /// raft mode, revisions are local to each node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,
    /// The node's current revision.
    #[serde(default)]
    pub revision: Option<u64>,
    /// The cluster id, once the node has one.
    #[serde(default)]
    pub cluster: Option<ClusterId>,
}

/// A line that a watch sends after its first reply: events, progress, or its end.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum WatchLine {
    /// The changes of one revision. They are split over several lines if one line would be too
    /// long.
    Events {
        /// The id of the watch.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<Id>,
        /// The changes of keys, in the order in which they were made. Each key occurs at most once.
        events: Events,
        revision: u64,
        /// Whether more events of this revision follow in the next line. If the watch breaks before
        /// that line arrives, the client must resume at this revision, not after it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        more: bool,
        /// The replication mode of the changed keys, given only if that mode keeps no history.
        ///
        /// Without history, the client can't resume the watch from `revision`. And if it reads too
        /// slowly, it gets only each key's newest value, with several keys in one line.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        mode: Option<Mode>,
        /// What the watch leaves out from this line on, if that has changed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        omitted: Option<Box<Omitted>>,
    },
    /// All changes up to this revision were delivered.
    Progress {
        /// The id of the watch.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<Id>,
        progress: u64,
        /// What the watch leaves out from this line on, if that has changed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        omitted: Option<Box<Omitted>>,
    },
    /// The watch has ended.
    End {
        /// The id of the watch.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<Id>,
        /// Always true. The presence of this field identifies the JSON line as the end of a watch.
        end: bool,
        /// The revision to pass as `from` to a new watch, so that it misses no change. This works
        /// only in replication modes that keep history.
        resume: u64,
        /// Why the watch ended; `None` if the client ended it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        error: Option<Failure>,
    },
}

/// The list of events in one watch line. Watches that receive the same events share the list and
/// its encoded JSON.
#[derive(Debug, Clone)]
pub struct Events(Arc<SharedWatchEvents>);

#[derive(Debug, Default)]
struct SharedWatchEvents {
    list: Vec<WatchEvent>,
    /// For each event in `list`, the key's metadata after and before the change. Filled only for a
    /// `watch_range` request.
    metas: Vec<KeyMetaChange>,
    encoded: OnceLock<EncodedWatchEvents>,
    /// The events' JSON with all values embedded, for clients that read plain JSON lines. Needed
    /// only if `encoded` has moved long values out into binary attachments.
    inline: OnceLock<Vec<u8>>,
}

/// A list of watch events, encoded for the binary framing of the client protocol: JSON, with long
/// values moved out into `attachments`. Without attachments, the JSON also serves clients that read
/// plain lines.
#[derive(Debug, Default)]
struct EncodedWatchEvents {
    json: Vec<u8>,
    attachments: Vec<Bytes>,
    /// The bytes that were saved in `json` by moving long values out to `attachments`. Add this to
    /// the length of `json` to get the length of the events as plain JSON.
    saved_bytes: usize,
}

impl EncodedWatchEvents {
    fn push(&mut self, event: &RangeEvent) {
        let first = self.attachments.len();
        self.json.push(if self.json.is_empty() { b'[' } else { b',' });
        frame::collect(&mut self.attachments, || serde_json::to_writer(&mut self.json, event))
            .expect("strings and numbers serialize");
        let WatchEvent { value, value_b64, previous, previous_b64, .. } = &event.event;
        let texts = value.iter().chain(previous).map(TextBytes::as_bytes);
        let texts = texts.filter(|text| frame::is_long(text.len())).map(escaped_bytes);
        let others = value_b64.iter().chain(previous_b64).map(Base64Bytes::byte_count);
        let others = others.filter(|bytes| frame::is_long(*bytes)).map(sizes::base64);
        for (bytes, number) in texts.chain(others).zip(first..) {
            let digits = 1 + number.checked_ilog10().unwrap_or(0) as usize;
            self.saved_bytes += bytes + "\"\"".len() - digits;
        }
    }

    fn close(mut self) -> Self {
        if self.json.is_empty() {
            self.json.push(b'[');
        }
        self.json.push(b']');
        self.json.shrink_to_fit();
        self
    }

    fn line_bytes(&self) -> usize {
        self.json.len() + self.saved_bytes
    }
}

/// A key's metadata around one change, as `[after, before]`.
#[doc(hidden)]
pub type KeyMetaChange = [Option<KeyMeta>; 2];

impl Events {
    /// Wraps `list` so that several watches can share it.
    pub fn new(list: Vec<WatchEvent>) -> Self {
        Self(Arc::new(SharedWatchEvents { list, ..SharedWatchEvents::default() }))
    }

    /// Iterates over the events in the form that a `watch_range` request reports: each with its
    /// key's metadata after and before the change.
    pub fn complete(&self) -> impl Iterator<Item = RangeEvent> {
        self.0.list.iter().enumerate().map(|(at, event)| {
            let [meta, previous_meta] = self.0.metas.get(at).copied().unwrap_or_default();
            RangeEvent { event: event.clone(), meta, previous_meta }
        })
    }

    /// Returns the length of the events' JSON in a line, in bytes.
    #[doc(hidden)]
    pub fn bytes(&self) -> usize {
        self.encoded().line_bytes()
    }

    fn encoded(&self) -> &EncodedWatchEvents {
        self.0.encoded.get_or_init(|| {
            let mut encoded = EncodedWatchEvents::default();
            for event in self.complete() {
                encoded.push(&event);
            }
            encoded.close()
        })
    }

    /// Writes the events as the field `name`. The JSON is encoded once, for all watches that share
    /// the events.
    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        let EncodedWatchEvents { json, attachments, .. } = self.encoded();
        if attachments.is_empty() {
            return to.raw(name, json);
        }
        if let Some(first) = frame::attach_all(attachments) {
            assert_eq!(first, 0, "a line of a watch has no other values");
            return to.raw(name, json);
        }
        let encode = || serde_json::to_vec(self).expect("strings and numbers serialize");
        to.raw(name, self.0.inline.get_or_init(encode));
    }
}

impl Deref for Events {
    type Target = [WatchEvent];

    fn deref(&self) -> &[WatchEvent] {
        &self.0.list
    }
}

impl PartialEq for Events {
    fn eq(&self, other: &Self) -> bool {
        self.0.list == other.0.list && self.complete().eq(other.complete())
    }
}

impl Serialize for Events {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.metas.is_empty() {
            return self.0.list.serialize(serializer);
        }
        serializer.collect_seq(self.complete())
    }
}

impl<'de> Deserialize<'de> for Events {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<RangeEvent>::deserialize(deserializer).map(Self::from_iter)
    }
}

impl FromIterator<RangeEvent> for Events {
    fn from_iter<I: IntoIterator<Item = RangeEvent>>(events: I) -> Self {
        let parts =
            events.into_iter().map(|event| (event.event, [event.meta, event.previous_meta]));
        let (list, metas) = parts.unzip();
        Self(Arc::new(SharedWatchEvents { list, metas, ..SharedWatchEvents::default() }))
    }
}

/// Collects watch events for one message to a client, until the message reaches its size limit. The
/// protocol sends each message as one line of JSON.
#[derive(Debug, Default)]
pub struct Piece {
    list: Vec<WatchEvent>,
    metas: Vec<KeyMetaChange>,
    /// The events of `list` as a JSON array. The closing bracket is missing, so that more events
    /// can be appended.
    encoded: EncodedWatchEvents,
}

impl Piece {
    /// Adds an event to the watch line that is being built. The first event is always accepted.
    ///
    /// # Errors
    ///
    /// Returns the event if it would make the line too long.
    pub fn push(&mut self, event: WatchEvent) -> Result<(), Box<WatchEvent>> {
        self.push_with(event, None)
    }

    /// Adds an event to the message that is being built. Returns the event if the message is full.
    ///
    /// `metas` is the key's metadata after and before the change. Pass it for all events of a
    /// message, or for none.
    #[doc(hidden)]
    pub fn push_with(
        &mut self,
        event: WatchEvent,
        metas: Option<KeyMetaChange>,
    ) -> Result<(), Box<WatchEvent>> {
        let [meta, previous_meta] = metas.unwrap_or_default();
        let event = RangeEvent { event, meta, previous_meta };
        let encoded = &mut self.encoded;
        let json = encoded.json.len();
        let attachments = encoded.attachments.len();
        let saved_bytes = encoded.saved_bytes;
        encoded.push(&event);
        if encoded.line_bytes() >= CONTENTS_BYTES_MAX && !self.list.is_empty() {
            encoded.json.truncate(json);
            encoded.attachments.truncate(attachments);
            encoded.saved_bytes = saved_bytes;
            return Err(Box::new(event.event));
        }
        self.list.push(event.event);
        self.metas.extend(metas);
        Ok(())
    }

    /// Returns true until an event is pushed, and again after `take`.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns the length of the collected events' JSON, in bytes.
    pub fn bytes(&self) -> usize {
        self.encoded.line_bytes()
    }

    /// Removes and returns the events that were collected for one watch line.
    pub fn take(&mut self) -> Events {
        let Self { list, metas, encoded } = std::mem::take(self);
        Events(Arc::new(SharedWatchEvents {
            list,
            metas,
            encoded: encoded.close().into(),
            inline: OnceLock::new(),
        }))
    }
}

/// Reassembles the events of a revision that was split over several watch lines.
#[derive(Debug, Default)]
pub struct Joined {
    events: Vec<WatchEvent>,
}

impl Joined {
    /// Collects the events of one watch line. Returns `None` while `more` says that the revision
    /// continues in another line. After the last line, returns all events of the revision.
    pub fn take(&mut self, events: &Events, more: bool) -> Option<Vec<WatchEvent>> {
        self.events.extend_from_slice(events);
        (!more).then(|| std::mem::take(&mut self.events))
    }
}

impl WatchLine {
    /// Appends the line's JSON, without its newline.
    pub fn append_to(&self, line: &mut Vec<u8>) {
        let Self::Events { id, events, revision, more, mode, omitted } = self else {
            serde_json::to_writer(line, self).expect("strings and numbers serialize");
            return;
        };
        JsonObjectWriter::append(line, |line| {
            line.some("id", id.as_ref());
            events.put("events", line);
            line.json("revision", "", revision);
            line.some("more", more.then_some(more));
            line.some("mode", mode.as_ref());
            line.some("omitted", omitted.as_deref());
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::Key;
    use crate::ops::bytes::TextBytes;

    /// The JSON of a shared list is the same as that of an ordinary list.
    #[test]
    fn a_line_is_what_its_type_says() {
        let event = |key: &str| WatchEvent {
            kind: EventKind::Put,
            key: Key::try_from(key).expect("a key"),
            value: Some(TextBytes::from("v".to_owned())),
            value_b64: None,
            previous: None,
            previous_b64: None,
            revision: 7,
            by: None,
        };
        let mut piece = Piece::default();
        for key in ["a", "b"] {
            piece.push(event(key)).expect("it fits");
        }
        let events = piece.take();
        for (id, more, mode) in [
            (None, false, None),
            (Some(Id::Unsigned(3)), true, Some(Mode::Causal)),
            (Some(Id::Text("x\"y".into())), false, None),
        ] {
            let omitted = more.then(Box::default);
            let line =
                WatchLine::Events { id, events: events.clone(), revision: 7, more, mode, omitted };
            let mut written = Vec::new();
            line.append_to(&mut written);
            assert_eq!(written, serde_json::to_vec(&line).expect("serializes"));
        }
    }
}

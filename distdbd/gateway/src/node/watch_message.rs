//! Decodes the lines that the daemon sends on a feed, which is a connection that carries watches.
//!
//! When several watches of a connection match one change, the daemon sends consecutive lines that
//! differ only in their request ids. Only the first is decoded; the others share its events.

use std::sync::Arc;

use bytes::Bytes;
use distdb_protocol::key::Key;
use distdb_protocol::ops::bytes::{Base64Bytes, TextBytes, join};
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::frame;
use distdb_protocol::ops::range_watch::KeyMeta;
use distdb_protocol::ops::watching::EventKind;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::proto::{Event, EventType, KeyValue};

/// The size limit of the watch decoder's cache. The decoder caches its last message, in case the
/// next one has the same events. A longer message is not cached, because an idle connection would
/// hold that memory indefinitely.
const KEPT_BYTES_MAX: usize = 128 * 1024;

/// Any message that the daemon sends on a watch connection: a reply, or a `WatchLine` with events.
/// One struct has the fields of both, because serde would parse an untagged enum several times.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct WatchFeedMessage {
    pub(super) id: Option<u64>,
    pub(super) result: Option<Box<RawValue>>,
    pub(super) error: Option<Failure>,
    #[serde(default, deserialize_with = "read_events")]
    pub(super) events: Option<Arc<Vec<Event>>>,
    #[serde(default)]
    pub(super) revision: u64,
    #[serde(default)]
    pub(super) more: bool,
    #[serde(default)]
    pub(super) end: bool,
    pub(super) resume: Option<u64>,
}

/// Decodes the daemon's messages on a watch connection, and caches the last one. When several
/// watches match one change, the daemon sends messages that differ only in the request id. With the
/// cache, their events are decoded only once.
#[derive(Debug, Default)]
pub(super) struct WatchFeedDecoder(Option<(Vec<u8>, WatchFeedMessage)>);

impl WatchFeedDecoder {
    pub(super) fn decode(&mut self, line: Vec<u8>) -> serde_json::Result<WatchFeedMessage> {
        if let Some((last_line, last)) = &self.0
            && let Some(((id, rest), (_, last_rest))) = split_id(&line).zip(split_id(last_line))
            && rest == last_rest
        {
            return Ok(WatchFeedMessage { id: Some(id), ..last.clone() });
        }
        let message: WatchFeedMessage =
            frame::read(&line, serde_json::from_slice).map_err(serde_json::Error::custom)??;
        let is_kept = message.events.is_some() && line.len() <= KEPT_BYTES_MAX;
        self.0 = is_kept.then(|| (line, message.clone()));
        Ok(message)
    }
}

/// Splits a message from the daemon into the request id at the start of its JSON, and all bytes
/// after the id. For a binary frame, those include the raw data that follows the JSON.
fn split_id(message: &[u8]) -> Option<(u64, &[u8])> {
    let json_at = if frame::is_frame(message) { frame::HEAD_BYTES + size_of::<u32>() } else { 0 };
    let rest = message.get(json_at..)?.strip_prefix(br#"{"id":"#)?;
    let (digits, rest) = rest.split_at(rest.iter().position(|byte| *byte == b',')?);
    Some((str::from_utf8(digits).ok()?.parse().ok()?, rest))
}

/// The parts of the daemon's `RangeEvent` that are needed to build an etcd watch event.
/// `RangeEvent` itself is slower to decode: serde copies its `#[serde(flatten)]` fields twice.
#[derive(Deserialize)]
struct FlatRangeEvent {
    #[serde(rename = "type")]
    kind: EventKind,
    key: Key,
    value: Option<TextBytes>,
    value_b64: Option<Base64Bytes>,
    previous: Option<TextBytes>,
    previous_b64: Option<Base64Bytes>,
    revision: u64,
    meta: Option<KeyMeta>,
    previous_meta: Option<KeyMeta>,
}

fn read_events<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Arc<Vec<Event>>>, D::Error> {
    let events = Vec::<FlatRangeEvent>::deserialize(from)?;
    Ok(Some(Arc::new(events.into_iter().map(event_of).collect())))
}

fn event_of(event: FlatRangeEvent) -> Event {
    let key = Bytes::copy_from_slice(event.key.as_bytes());
    let pair = |key, meta: KeyMeta, text, base64| KeyValue {
        key,
        create_revision: meta.create_revision.cast_signed(),
        mod_revision: meta.mod_revision.cast_signed(),
        version: meta.version.cast_signed(),
        value: join(text, base64).ok().flatten().map(Bytes::from).unwrap_or_default(),
        lease: meta.lease.map_or(0, |lease| lease.0.cast_signed()),
    };
    let prev_kv =
        event.previous_meta.map(|meta| pair(key.clone(), meta, event.previous, event.previous_b64));
    let kv = match event.meta {
        Some(meta) => pair(key, meta, event.value, event.value_b64),
        None => KeyValue { key, mod_revision: event.revision.cast_signed(), ..KeyValue::default() },
    };
    let kind = if event.kind == EventKind::Put { EventType::PUT } else { EventType::DELETE };
    Event { kind, kv: Some(kv), prev_kv }
}

#[cfg(test)]
mod tests {
    use distdb_protocol::ops::Id;
    use distdb_protocol::ops::watching::{Events, WatchLine};

    use super::*;

    #[test]
    fn lines_and_frames_share_their_events_if_only_their_ids_differ() {
        for length in [1, 1_000] {
            let mut decoder = WatchFeedDecoder::default();
            let [first, same, other] = [(9, "a"), (10, "a"), (11, "b")].map(|(id, letter)| {
                let message =
                    decoder.decode(line(id, &letter.repeat(length))).expect("it is valid");
                assert_eq!(message.id, Some(id));
                message.events.expect("it has one")
            });
            assert!(Arc::ptr_eq(&first, &same));
            assert_ne!(first, other);
        }
    }

    fn line(id: u64, value: &str) -> Vec<u8> {
        let event = serde_json::json!({
            "type": "put", "key": "k", "value": value, "revision": 2,
            "meta": { "create_revision": 2, "mod_revision": 2, "version": 1 },
        });
        let events: Events = serde_json::from_str(&format!("[{event}]")).expect("JSON");
        let id = Some(Id::Unsigned(id));
        let mut bytes = Vec::new();
        let line =
            WatchLine::Events { id, events, revision: 2, more: false, mode: None, omitted: None };
        frame::append(&mut bytes, |bytes| line.append_to(bytes));
        bytes
    }
}

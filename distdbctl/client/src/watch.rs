//! What to watch, and what a watch delivers.

use distdb_protocol::client::Error;
use distdb_protocol::client::watch::{self, PROGRESS, Watches};
use distdb_protocol::ops::admin;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::range_watch::WatchRange;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::{EventKind, WatchEvent};

use crate::key_value::{joined, to_key, to_prefix};

/// The keys to watch.
///
/// To miss nothing between a list and a watch, begin the watch at the list's revision plus one.
///
/// Causal and broadcast mode keep no history. After a reconnection their watches deliver each key
/// that differs from what they have delivered before. For a complete copy of such keys, use no
/// list, and begin the watch at revision 1.
#[derive(Debug, Clone)]
#[must_use]
pub struct Watch(Result<admin::Watch, Error>, Option<Span>);

impl Watch {
    /// One key.
    pub fn key(key: &str) -> Self {
        Self(to_key(key).map(Selection::Key).map(admin::Watch::new), None)
    }

    /// All keys that begin with `prefix`.
    pub fn prefix(prefix: &str) -> Self {
        Self(to_prefix(prefix).map(Selection::Prefix).map(admin::Watch::new), None)
    }

    /// The keys in raft mode from `start` up to, but not including, `end`.
    pub fn between(start: &str, end: &str) -> Self {
        Self::span(crate::txn::between(start, end))
    }

    /// The keys of a span in raft mode. Events name binary keys with escapes.
    #[doc(hidden)]
    pub fn span(span: Span) -> Self {
        Self(Ok(admin::Watch::new(span.cover())), Some(span))
    }

    /// Begins at this revision, instead of with the next change. Keys in a mode without history
    /// then begin with their current values.
    pub fn from(self, revision: u64) -> Self {
        Self(self.0.map(|watch| admin::Watch { from: Some(revision), ..watch }), self.1)
    }

    /// Gives each event the value that it replaced.
    pub fn previous(self) -> Self {
        Self(self.0.map(|watch| admin::Watch { previous: true, ..watch }), self.1)
    }

    pub(crate) fn into_request(self) -> Result<(Selection, Request), Error> {
        let watch = admin::Watch { progress: Some(PROGRESS), ..self.0? };
        let Some(mut range) = self.1.map(WatchRange::new) else {
            return Ok((watch.selection.clone(), Request::Watch(watch)));
        };
        range.from = watch.from;
        range.previous = watch.previous;
        range.progress = watch.progress;
        Ok((watch.selection, Request::WatchRange(range)))
    }
}

/// The changes of one revision. A revision of more than 64 MiB comes in several parts.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// In the order in which they were made; never empty.
    pub events: Vec<Event>,
    /// A later watch from this revision plus one misses no change of raft mode.
    pub revision: u64,
}

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    pub kind: EventKind,
    pub key: String,
    /// The new value; `None` if the key was removed.
    pub value: Option<Vec<u8>>,
    /// The value before, if it was asked for and there was one.
    pub previous: Option<Vec<u8>>,
    pub revision: u64,
}

impl Event {
    /// The new value, if there is one and it is UTF-8.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(self.value.as_ref()?).ok()
    }

    fn of(event: WatchEvent) -> Self {
        let WatchEvent { kind, key, value, value_b64, previous, previous_b64, revision, .. } =
            event;
        let value = joined(value, value_b64);
        let previous = joined(previous, previous_b64);
        Self { kind, key: key.to_string(), value, previous, revision }
    }
}

/// The part of a running watch that both drivers share.
#[derive(Debug)]
pub(crate) struct WatchSubscription {
    pub(crate) watches: Watches,
    selection: Selection,
    /// A read that must not be refused before the watch goes on.
    pub(crate) check: Option<Request>,
    pub(crate) is_current: bool,
    pub(crate) has_failed: bool,
}

impl WatchSubscription {
    pub(crate) fn new(watches: Watches, selection: Selection) -> Self {
        Self { watches, selection, check: None, is_current: true, has_failed: false }
    }

    /// Returns what the user is to get of an event.
    pub(crate) fn on_event(&mut self, event: watch::Event) -> Option<Changes> {
        use watch::Event::{Begun, Behind, Interrupted, Progress, Responding, Silent};
        match event {
            watch::Event::Changes(_, changes) if !changes.events.is_empty() => {
                let events = changes.events.into_iter().map(Event::of).collect();
                return Some(Changes { events, revision: changes.revision });
            }
            Behind(_, seen) => self.check = Some(watch::has_reached(&self.selection, seen)),
            Interrupted(_) | Silent => self.is_current = false,
            Progress(..) | Responding => self.is_current = true,
            Begun(..) | watch::Event::Changes(..) => {}
        }
        None
    }

    /// The outcome of `check`. A node that is merely behind or cut off is waited for.
    pub(crate) fn on_checked<T>(&mut self, outcome: Result<T, Error>) -> Result<(), Error> {
        self.check = None;
        outcome.err().filter(|it| it.code() == Some(ErrorCode::BadRequest)).map_or(Ok(()), Err)
    }

    /// Nothing follows an error.
    pub(crate) fn conclude<T>(&mut self, outcome: Result<T, Error>) -> Result<T, Error> {
        self.has_failed |= outcome.is_err();
        outcome
    }
}

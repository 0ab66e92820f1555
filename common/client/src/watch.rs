//! What to watch, and what a watch delivers.

use distdb_protocol::client::Error;
use distdb_protocol::client::prefix::is_folder;
use distdb_protocol::client::watch::{self, PROGRESS, Watches};
use distdb_protocol::ops::admin;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::omitted::Omitted;
use distdb_protocol::ops::range_watch::WatchRange;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::{EventKind, WatchEvent};

use crate::key_value::{to_key, to_prefix, value_bytes};

/// The keys and options of a watch, for [`Client::watch`](crate::Client::watch).
///
/// To miss no change between a list and a watch, start the watch at the list's revision plus one,
/// with [`Watch::from`].
///
/// Keys in causal or broadcast mode have no history, so missed changes can't be replayed. After a
/// reconnection, the watch instead delivers each such key that differs from what it last delivered.
/// To mirror these keys, don't list them first: start the watch at revision 1, and it begins with
/// their current values.
#[derive(Debug, Clone)]
#[must_use]
pub struct Watch {
    request: Result<admin::Watch, Error>,
    /// The keys, if they are a range rather than a key or a prefix.
    span: Option<Span>,
    accepts_part: bool,
}

impl Watch {
    /// Describes a watch of one key. A `key` that ends in a slash stands for all keys below it, as
    /// in `distdbctl watch`.
    pub fn key(key: &str) -> Self {
        if is_folder(key) {
            return Self::prefix(key);
        }
        Self::of(to_key(key).map(Selection::Key))
    }

    /// Describes a watch of all keys that begin with `prefix`.
    pub fn prefix(prefix: &str) -> Self {
        Self::of(to_prefix(prefix).map(Selection::Prefix))
    }

    /// Describes a watch of the keys in raft mode from `start` up to, but not including, `end`.
    pub fn between(start: &str, end: &str) -> Self {
        Self::span(crate::txn::between(start, end))
    }

    /// Describes a watch of the key range `span`, covering only keys in raft mode. In its events,
    /// keys that are not text appear in escaped form.
    #[doc(hidden)]
    pub fn span(span: Span) -> Self {
        let cover = Self::of(Ok(span.cover()));
        Self { span: Some(span), ..cover }
    }

    fn of(selection: Result<Selection, Error>) -> Self {
        Self { request: selection.map(admin::Watch::new), span: None, accepts_part: false }
    }

    /// Starts the watch at `revision`, instead of at the next change.
    ///
    /// For keys in causal or broadcast mode, which keep no history, the watch then starts with
    /// their current values.
    pub fn from(self, revision: u64) -> Self {
        let request = self.request.map(|watch| admin::Watch { from: Some(revision), ..watch });
        Self { request, ..self }
    }

    /// Requests the value that each change replaced, in [`Event::previous`].
    pub fn previous(self) -> Self {
        let request = self.request.map(|watch| admin::Watch { previous: true, ..watch });
        Self { request, ..self }
    }

    /// Watches the keys that the user may read, instead of failing if others are forbidden.
    pub fn partial(self) -> Self {
        Self { accepts_part: true, ..self }
    }

    /// Returns the keys that the user must be allowed to read; `None` if a part is accepted.
    pub(crate) fn required_keys(&self) -> Option<Span> {
        let watch = self.request.as_ref().ok().filter(|_| !self.accepts_part)?;
        Some(self.span.clone().unwrap_or_else(|| watch.selection.clone().into()))
    }

    pub(crate) fn into_request(self) -> Result<(Selection, Request), Error> {
        let watch = admin::Watch { progress: Some(PROGRESS), ..self.request? };
        let Some(mut range) = self.span.map(WatchRange::new) else {
            return Ok((watch.selection.clone(), Request::Watch(watch)));
        };
        range.from = watch.from;
        range.previous = watch.previous;
        range.progress = watch.progress;
        Ok((watch.selection, Request::WatchRange(range)))
    }
}

/// The changes that one revision made to the watched keys.
///
/// A revision of more than 64 MiB is delivered as several `Changes`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// The changes, in the order in which they were made. The list is never empty.
    pub events: Vec<Event>,
    /// The revision to resume after: a new watch from this revision plus one misses no change in
    /// raft mode.
    pub revision: u64,
}

impl Changes {
    /// Builds the changes that a watch would deliver, for example in a test.
    ///
    /// ```
    /// use distdb_client::{Changes, Event};
    ///
    /// let changes = Changes::new(vec![Event::put("new", "v", 7), Event::delete("old", 7)], 7);
    /// assert_eq!(changes.events[0].text(), Some("v"));
    /// assert_eq!(changes.events[1].value, None);
    /// ```
    pub fn new(events: Vec<Event>, revision: u64) -> Self {
        Self { events, revision }
    }
}

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The kind of change.
    pub kind: EventKind,
    /// The key that was changed.
    pub key: String,
    /// The new value; `None` if the key was removed.
    pub value: Option<Vec<u8>>,
    /// The value before the change, if the key existed and [`Watch::previous`] was set.
    pub previous: Option<Vec<u8>>,
    /// The revision of the change.
    pub revision: u64,
}

impl Event {
    /// Builds the event of a put, for [`Changes::new`].
    pub fn put(key: impl Into<String>, value: impl Into<Vec<u8>>, revision: u64) -> Self {
        Self { kind: EventKind::Put, value: Some(value.into()), ..Self::delete(key, revision) }
    }

    /// Builds the event of a deletion, for [`Changes::new`].
    pub fn delete(key: impl Into<String>, revision: u64) -> Self {
        Self { kind: EventKind::Delete, key: key.into(), value: None, previous: None, revision }
    }

    /// Returns the new value as a string, or `None` if the key was removed or the value is not
    /// valid UTF-8.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(self.value.as_ref()?).ok()
    }

    fn of(event: WatchEvent) -> Self {
        let WatchEvent { kind, key, value, value_b64, previous, previous_b64, revision, .. } =
            event;
        let value = value_bytes(value, value_b64);
        let previous = value_bytes(previous, previous_b64);
        Self { kind, key: key.to_string(), value, previous, revision }
    }
}

/// The state of a running watch, shared by the blocking and the tokio client.
#[derive(Debug)]
pub(crate) struct WatchSubscription {
    pub(crate) watches: Watches,
    selection: Selection,
    /// The keys that the user must be allowed to read; `None` if the caller accepts a part.
    required: Option<Span>,
    pub(crate) omitted: Option<Omitted>,
    /// A read request that must be sent before the watch continues. It is set when the watch finds
    /// its node behind a revision that it has already seen.
    ///
    /// The reply tells whether the node is merely lagging, or the cluster was restored from an
    /// older backup.
    pub(crate) check: Option<Request>,
    pub(crate) is_current: bool,
    pub(crate) has_failed: bool,
}

impl WatchSubscription {
    pub(crate) fn new(watches: Watches, selection: Selection, required: Option<Span>) -> Self {
        Self {
            watches,
            selection,
            required,
            omitted: None,
            check: None,
            is_current: true,
            has_failed: false,
        }
    }

    /// Records what the watch leaves out. Fails if that includes keys that the caller requires.
    pub(crate) fn on_omitted(&mut self, omitted: Omitted) -> Result<(), Error> {
        if let Some(span) = &self.required {
            omitted.refuse_forbidden(span)?;
        }
        self.omitted = Some(omitted);
        Ok(())
    }

    /// Updates the subscription's state for `event`. Returns `Some` only if the event carries key
    /// changes to deliver to the user.
    pub(crate) fn on_event(&mut self, event: watch::Event) -> Result<Option<Changes>, Error> {
        use watch::Event::{Begun, Behind, Interrupted, Progress, Responding, Silent};
        match event {
            watch::Event::Changes(_, changes) if !changes.events.is_empty() => {
                let events = changes.events.into_iter().map(Event::of).collect();
                return Ok(Some(Changes { events, revision: changes.revision }));
            }
            watch::Event::Omitted(_, omitted) => self.on_omitted(omitted)?,
            Behind(_, seen) => self.check = Some(watch::has_reached(&self.selection, seen)),
            Interrupted(_) | Silent => self.is_current = false,
            Progress(..) | Responding => self.is_current = true,
            Begun(..) | watch::Event::Changes(..) => {}
        }
        Ok(None)
    }

    /// Decides whether a watch can continue on a node that lacks a revision which the watch has
    /// seen. `outcome` is the reply to `self.check`, a read that demands this revision.
    ///
    /// `BadRequest` ends the watch: the cluster doesn't have the revision, as after a restore from
    /// an older backup. Other errors are ignored, because the node may just be lagging or cut off.
    pub(crate) fn on_checked<T>(&mut self, outcome: Result<T, Error>) -> Result<(), Error> {
        self.check = None;
        outcome
            .err()
            .filter(|error| error.code() == Some(ErrorCode::BadRequest))
            .map_or(Ok(()), Err)
    }

    /// Passes `outcome` through, and marks the watch as failed if it is an error.
    pub(crate) fn record_failure<T>(&mut self, outcome: Result<T, Error>) -> Result<T, Error> {
        self.has_failed |= outcome.is_err();
        outcome
    }
}

//! Requests and results for keys and values.

use std::time::Duration;

use distdb_protocol::client::prefix::is_accidental;
use distdb_protocol::client::{Error, ErrorKind};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::{Key, KeyError, check_prefix};
use distdb_protocol::ops::bytes::{Base64Bytes, TextBytes};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::{self, Moment, Read};
use distdb_protocol::ops::omitted::Omitted;
use distdb_protocol::ops::reply;
use distdb_protocol::ops::request::{Call, OnceId, Request};
use distdb_protocol::ops::span::Span;
use distdb_protocol::time::millis;
use distdb_protocol::value::Value;

/// A key with its value and metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The key.
    pub key: String,
    /// The value. It is empty in a list with [`Range::keys_only`].
    pub value: Vec<u8>,
    /// The revision at which the key was created.
    pub create_revision: u64,
    /// The revision at which the key was last written.
    pub mod_revision: u64,
    /// The number of writes to the key since it was created.
    pub version: u64,
    /// The lease that the key is attached to. The key is removed when that lease ends.
    pub lease: Option<LeaseId>,
    /// Whether the key is in causal mode and has concurrent values that a client has to resolve.
    ///
    /// If so, `value` is only one of the `siblings`. Only `get` reports conflicts; lists don't.
    pub conflict: bool,
    /// All values of a conflict, or the elements of a set. Only `get` of a key in causal mode fills
    /// this in.
    pub siblings: Vec<Vec<u8>>,
}

impl Entry {
    /// Builds the entry of a key that was written once, at revision 1, for example in a test. Set
    /// its fields for any other state.
    ///
    /// ```
    /// let mut entry = distdb_client::Entry::new("color", "blue");
    /// entry.mod_revision = 7;
    /// assert_eq!(entry.text(), Some("blue"));
    /// ```
    pub fn new(key: impl Into<String>, value: impl Into<Vec<u8>>) -> Self {
        Self {
            key: key.into(),
            value: value.into(),
            create_revision: 1,
            mod_revision: 1,
            version: 1,
            lease: None,
            conflict: false,
            siblings: Vec::new(),
        }
    }

    /// Returns the value as a string, or `None` if it is not valid UTF-8.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.value).ok()
    }

    pub(crate) fn of(item: reply::Item) -> Self {
        let reply::Item { key, value, value_b64, create_revision, mod_revision, version, lease } =
            item;
        let value = value_bytes(value, value_b64).unwrap_or_default();
        let key = key.to_string();
        Self {
            key,
            value,
            create_revision,
            mod_revision,
            version,
            lease,
            conflict: false,
            siblings: Vec::new(),
        }
    }

    pub(crate) fn of_get(got: reply::Get) -> Option<Self> {
        let siblings = got
            .siblings
            .into_iter()
            .filter_map(|sibling| value_bytes(sibling.value, sibling.value_b64));
        Some(Self { conflict: got.conflict, siblings: siblings.collect(), ..Self::of(got.item?) })
    }
}

/// A write with conditions or other options, for [`Client::write`](crate::Client::write).
///
/// If a condition does not hold, the write fails with [`ErrorCode::ConditionFailed`].
#[derive(Debug, Clone)]
#[must_use]
pub struct Put(pub(crate) Result<(keys::Put, Option<OnceId>), Error>);

impl Put {
    /// Creates a write that stores `value` under `key`.
    pub fn new(key: &str, value: impl AsRef<[u8]>) -> Self {
        let put = |key| Ok((keys::Put::new(key, to_value(value.as_ref())?), None));
        Self(to_key(key).and_then(put))
    }

    /// Applies the write only if the key does not exist.
    pub fn if_absent(self) -> Self {
        self.with(|put| put.conditions.if_absent = true)
    }

    /// Applies the write only if the key was last written at `mod_revision`.
    ///
    /// A `mod_revision` of 0 requires that the key does not exist.
    pub fn if_revision(self, mod_revision: u64) -> Self {
        self.with(|put| put.conditions.if_revision = Some(mod_revision))
    }

    /// Guards the write with a lock's fencing token: the write is refused if the lock has since
    /// passed to a later holder.
    ///
    /// The token comes from [`LockGuard::token`](crate::LockGuard::token).
    pub fn fence(self, token: u64) -> Self {
        self.with(|put| put.conditions.fence = Some(token))
    }

    /// Attaches the key to `lease`, so that the key is removed when the lease ends.
    pub fn lease(self, lease: LeaseId) -> Self {
        self.with(|put| put.lease = Some(lease))
    }

    /// Makes the key expire `ttl` after the write.
    pub fn ttl(self, ttl: Duration) -> Self {
        self.with(|put| put.ttl_ms = Some(millis(ttl)))
    }

    /// Requests the value that the write replaces, in [`Written::previous`].
    pub fn previous(self) -> Self {
        self.with(|put| put.previous = true)
    }

    /// Sets an idempotency key, which must have 1 to 256 bytes.
    ///
    /// If any client repeats the write with the same `id` within 24 hours, it is not applied again.
    pub fn once(self, id: &str) -> Self {
        Self(self.0.and_then(|(put, _)| Ok((put, Some(to_idempotency_key(id)?)))))
    }

    fn with(mut self, change: impl FnOnce(&mut keys::Put)) -> Self {
        if let Ok((put, _)) = &mut self.0 {
            change(put);
        }
        self
    }

    pub(crate) fn into_call(self) -> Result<Call, Error> {
        self.0.map(|(put, once)| Call { once, ..Call::new(Request::Put(put)) })
    }
}

/// The result of a [`Put`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Written {
    /// The revision of the write.
    pub revision: u64,
    /// The value that was replaced, if the key existed and [`Put::previous`] was set.
    pub previous: Option<Vec<u8>>,
}

impl Written {
    pub(crate) fn of(written: reply::Written) -> Self {
        let previous = value_bytes(written.previous, written.previous_b64);
        Self { revision: written.revision, previous }
    }
}

/// A range of keys to list, with options for reading it.
///
/// A string converts into the range of all keys that have it as their prefix.
#[derive(Debug, Clone)]
#[must_use]
pub struct Range {
    request: keys::Range,
    accepts_part: bool,
}

impl Range {
    /// Creates the range of all keys that begin with `prefix`.
    pub fn prefix(prefix: &str) -> Self {
        let request = keys::Range { prefix: prefix.to_owned(), ..keys::Range::new() };
        Self { request, accepts_part: false }
    }

    /// Creates the range of all keys from `start` up to, but not including, `end`.
    pub fn between(start: &str, end: &str) -> Self {
        let mut range = Self::prefix("");
        range.request.start = Some(start.to_owned());
        range.request.end = Some(end.to_owned());
        range
    }

    /// Lists at most `limit` keys. A `limit` of 0 means no limit.
    pub fn limit(mut self, limit: u64) -> Self {
        self.request.limit = Some(limit).filter(|limit| *limit > 0);
        self
    }

    /// Lists only the keys and their metadata, without the values.
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// Lists the keys as they were at `revision`, including the changes of that revision.
    pub fn at(mut self, revision: u64) -> Self {
        self.request.at = Some(Moment::Revision(revision));
        self
    }

    /// Reads the connected node's local copy, which works without a quorum but may be out of date.
    pub fn stale(mut self) -> Self {
        self.request.read = Some(Read::Stale);
        self
    }

    /// Lists the keys that the user may read, instead of failing if others are forbidden.
    pub fn partial(self) -> Self {
        Self { accepts_part: true, ..self }
    }
}

impl<S: AsRef<str>> From<S> for Range {
    fn from(prefix: S) -> Self {
        Self::prefix(prefix.as_ref())
    }
}

/// The paging state of a list, shared by the blocking and the tokio client.
#[derive(Debug)]
pub(crate) struct ListPager {
    /// The request for the next page; `None` after the last page or an error.
    next: Option<Request>,
    /// The items of the current page that have not been returned yet.
    items: std::vec::IntoIter<reply::Item>,
    pub(crate) revision: u64,
    /// The keys that the user must be allowed to read; `None` if the caller accepts a part.
    required: Option<Span>,
    pub(crate) omitted: Option<Omitted>,
}

impl ListPager {
    pub(crate) fn new(Range { request, accepts_part }: Range) -> Self {
        let span = Span::bounded(&request.prefix, request.start.as_deref(), request.end.as_deref());
        Self {
            revision: if let Some(Moment::Revision(at)) = request.at { at } else { 0 },
            next: Some(Request::List(request)),
            items: Vec::new().into_iter(),
            required: if accepts_part { None } else { Some(span) },
            omitted: None,
        }
    }

    /// Takes the request for the list's next page. Returns `None` while the current page still has
    /// items, and after the last page. The caller must pass the answer to [`ListPager::on_page`],
    /// or the list ends here.
    pub(crate) fn take_next_request(&mut self) -> Option<Request> {
        self.next.take_if(|_| self.items.len() == 0)
    }

    pub(crate) fn on_page(
        &mut self,
        mut request: Request,
        (reply, line): (reply::ReplyLine<reply::List>, Vec<u8>),
    ) -> Result<(), Error> {
        if let Some(omitted) = &reply.header.omitted {
            if let Some(span) = &self.required {
                omitted.refuse_forbidden(span)?;
            }
            self.omitted.get_or_insert_default().add_page(omitted);
        }
        if self.revision == 0 {
            self.revision = reply.header.term.and(reply.header.revision).unwrap_or(0);
        }
        self.items = reply.result.map(|page| page.items).unwrap_or_default().into_iter();
        self.next = distdb_protocol::client::pages::go_on(&mut request, &line)?.then_some(request);
        Ok(())
    }

    pub(crate) fn pop(&mut self) -> Option<Entry> {
        self.items.next().map(Entry::of)
    }
}

/// Returns the bytes of a value, which an answer carries either as text or as base64.
pub(crate) fn value_bytes(text: Option<TextBytes>, base64: Option<Base64Bytes>) -> Option<Vec<u8>> {
    let text = text.map(|text| text.as_str().as_bytes().to_vec());
    text.or_else(|| base64.map(|bytes| bytes.as_bytes().to_vec()))
}

pub(crate) fn to_key(key: &str) -> Result<Key, Error> {
    Key::try_from(key).map_err(|error| bad_key(&error))
}

pub(crate) fn to_prefix(prefix: &str) -> Result<String, Error> {
    check_prefix(prefix).map(|()| prefix.to_owned()).map_err(|error| bad_key(&error))
}

/// Validates the prefix of a deletion, and refuses those that an empty variable leaves of `"{dir}"`
/// and `"{dir}/"`.
pub(crate) fn to_deleted_prefix(prefix: &str) -> Result<String, Error> {
    if !is_accidental(prefix) {
        return to_prefix(prefix);
    }
    let why = if prefix.is_empty() {
        "an empty prefix would remove every key; if that is intended, use delete_all"
    } else {
        r#"the prefix is only a slash; if that is intended, use delete_range("/", "0")"#
    };
    Err(invalid(ErrorCode::BadRequest, why))
}

pub(crate) fn to_value(value: &[u8]) -> Result<Value, Error> {
    Value::try_from(value.to_vec()).map_err(|error| invalid(ErrorCode::TooLarge, error))
}

pub(crate) fn to_idempotency_key(id: &str) -> Result<OnceId, Error> {
    let wrong = || invalid(ErrorCode::BadRequest, "an idempotency key has 1 to 256 bytes");
    OnceId::new(id.into()).ok_or_else(wrong)
}

fn bad_key(error: &KeyError) -> Error {
    let is_long = matches!(error, KeyError::TooLong(_));
    invalid(if is_long { ErrorCode::TooLarge } else { ErrorCode::BadRequest }, error)
}

pub(crate) fn invalid(code: ErrorCode, why: impl ToString) -> Error {
    Error::new(ErrorKind::Node(code), why.to_string())
}

//! Operations on keys.

use serde::{Deserialize, Serialize};

use crate::access::Visible;
use crate::clock::context::Context;
use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::acks::Acks;
use crate::ops::codec::{
    FieldGroup, JsonField, JsonFieldReader, JsonObjectWriter, field_via_serde, request_struct,
};
use crate::ops::compare::Conditions;
use crate::ops::failure::Failure;
use crate::value::Value;

request_struct! {
    /// Stores a value.
    Put(key: Key, value: Value) {
        /// In causal mode: how many members must have stored the write before the client gets its
        /// reply.
        #[serde(skip)]
        acks: Acks = Acks::default(),
        /// In causal mode: the `context` of an earlier reply, which identifies the writes that the
        /// client has seen. The put replaces only those values, and keeps concurrent ones. Without
        /// it, the put replaces all values that the node has for the key.
        #[serde(skip)]
        context: Option<Context> = None,
        conditions: Conditions = Conditions::default(),
        /// The key is deleted when this lease ends.
        lease: Option<LeaseId> = None,
        /// Attaches the key to a new lease with this TTL.
        ttl_ms: Option<u64> = None,
        /// If true, the reply includes the value that the key had before this put.
        previous: bool = false,
    }
}

request_struct! {
    /// Reads a key.
    Get(key: Key) {
        #[serde(skip)]
        read: Option<Read> = None,
        /// In causal mode: the `context` of an earlier reply, which identifies the writes that the
        /// client has seen. The node answers only once it has those writes.
        #[serde(skip)]
        context: Option<Context> = None,
        /// In raft mode: the node answers only once it has applied this revision. Used only if
        /// `read` is `session` or `seen`.
        #[serde(skip)]
        min_revision: Option<u64> = None,
        /// Reads the key as it was at an earlier revision or time.
        #[serde(skip)]
        at: Option<Moment> = None,
    }
}

request_struct! {
    /// Removes keys.
    Delete(selection: Selection) {
        #[serde(skip)]
        acks: Acks = Acks::default(),
        /// In causal mode: the `context` of an earlier reply, which identifies the writes that the
        /// client has seen. Only those values are deleted; concurrent ones are kept.
        #[serde(skip)]
        context: Option<Context> = None,
        /// The conditions that must hold for the deletion to happen. A deletion by prefix accepts
        /// only one of them: `fence`, a lock's fencing token.
        conditions: Conditions = Conditions::default(),
        /// Returns the deleted value. Not allowed when deleting a prefix.
        previous: bool = false,
    }
}

request_struct! {
    /// Reads keys with `prefix` that are at least `start` and below `end`, in byte order.
    #[derive(Default)]
    Range() {
        /// Selects the keys with this prefix; if empty, all keys.
        prefix: String = String::new(),
        /// The first key of the range.
        start: Option<String> = None,
        /// The end of the range, which is excluded.
        end: Option<String> = None,
        /// The maximum number of items; 0 means no limit.
        limit: Option<u64> = None,
        /// Omits the values.
        keys_only: bool = false,
        /// Returns only the number of keys.
        count_only: bool = false,
        #[serde(skip)]
        read: Option<Read> = None,
        /// In causal mode: the `context` of an earlier reply, which identifies the writes that the
        /// client has seen. The node answers only once it has those writes.
        #[serde(skip)]
        context: Option<Context> = None,
        /// In raft mode: the node answers only once it has applied this revision. Used only if
        /// `read` is `session` or `seen`.
        #[serde(skip)]
        min_revision: Option<u64> = None,
        /// Reads the keys as they were at an earlier revision or time.
        #[serde(skip)]
        at: Option<Moment> = None,
        #[serde(skip)]
        #[doc(hidden)]
        visible: Visible = Visible::default(),
    }
}

request_struct! {
    /// Adds to a counter.
    Incr(key: Key) {
        /// The amount to add; negative to subtract.
        delta: i64 = 1,
        #[serde(skip)]
        acks: Acks = Acks::default(),
        /// In causal mode: the `context` of an earlier reply, which identifies the writes that the
        /// client has seen. The node answers only once it has those writes.
        #[serde(skip)]
        context: Option<Context> = None,
    }
}

request_struct! {
    /// Adds an element to a set, or removes it.
    Element(key: Key, value: Value) {
        #[serde(skip)]
        acks: Acks = Acks::default(),
        /// In causal mode: the `context` of an earlier reply, which identifies the writes that the
        /// client has seen. The node answers only once it has those writes.
        #[serde(skip)]
        context: Option<Context> = None,
    }
}

request_struct! {
    /// Lists the keys in causal mode whose concurrent values (siblings) a client has to resolve.
    #[derive(Default)]
    Conflicts() {
        /// Selects the keys with this prefix; if empty, all keys.
        prefix: String = String::new(),
        /// The key at which the listing starts. To get the next page, send the previous answer's
        /// `next`.
        start: Option<String> = None,
        /// The maximum number of keys; 0 means no limit.
        limit: Option<u64> = None,
        /// In causal mode: the `context` of an earlier reply, which identifies the writes that the
        /// client has seen. The node answers only once it has those writes.
        #[serde(skip)]
        context: Option<Context> = None,
        #[serde(skip)]
        #[doc(hidden)]
        visible: Visible = Visible::default(),
    }
}

request_struct! {
    /// Replaces the concurrent values (siblings) of a key in causal mode with one value.
    Resolve(key: Key, value: Value) {
        /// The `context` of an earlier reply, which identifies the writes that the client has seen.
        /// The request replaces only the values from those writes, and keeps the key's other
        /// values.
        #[serde(skip)]
        context: Option<Context> = None,
    }
}

request_struct! {
    /// Lists all kept versions of a key.
    History(key: Key) {
        /// The first revision to list; default: the oldest that is kept.
        from: Option<u64> = None,
        /// The maximum number of versions; 0 means no limit.
        limit: Option<u64> = None,
        read: Option<Read> = None,
    }
}

request_struct! {
    /// Lists the kept changes of the text keys with a prefix, the newest first.
    PrefixHistory(prefix: String) {
        /// Lists only changes older than this one. To get the next page, send the previous answer's last one.
        before: Option<ChangeId> = None,
        /// The maximum number of changes; 0 means no limit.
        limit: Option<u64> = None,
        read: Option<Read> = None,
        #[serde(skip)]
        #[doc(hidden)]
        visible: Visible = Visible::default(),
    }
}

/// Names one change in the history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeId {
    pub revision: u64,
    pub key: Key,
}

field_via_serde!(ChangeId);

request_struct! {
    /// Lists the keys that differ between the revisions `from` and `to`.
    Diff(from: u64) {
        /// Selects the keys with this prefix; if empty, all keys.
        prefix: String = String::new(),
        /// The newer revision; default: the latest.
        to: Option<u64> = None,
        /// The key at which the listing starts. To get the next page, send the previous answer's
        /// `next`.
        start: Option<String> = None,
        /// The maximum number of keys; 0 means no limit.
        limit: Option<u64> = None,
        read: Option<Read> = None,
        #[serde(skip)]
        #[doc(hidden)]
        visible: Visible = Visible::default(),
    }
}

/// How fresh a read must be. For keys in raft mode, the default is linearizable. For keys in
/// broadcast mode, the level is ignored: the node reads its own copy, and the reply's header says
/// `served: local`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Read {
    /// The read sees every write that was acknowledged before it began.
    Linearizable,
    /// The read sees at least the revision in the request's `min_revision`. A node that is behind
    /// waits until it has applied that revision.
    Session,
    /// The node answers at once from its own copy, which may be out of date.
    Stale,
    /// The read sees at least the revision in the request's `min_revision`. The client must have
    /// got that revision from an earlier reply. If even the leader has not reached it, the read
    /// fails instead of waiting.
    Seen,
}

field_via_serde!(Read);

/// One key, or all keys with a prefix.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Selection {
    Key(Key),
    Prefix(String),
}

impl Selection {
    /// Returns whether `key` is one of the selected keys.
    pub fn contains(&self, key: &Key) -> bool {
        match self {
            Self::Key(one) => one == key,
            Self::Prefix(prefix) => key.as_str().starts_with(prefix.as_str()),
        }
    }
}

/// - `key` (string): One key. This or `prefix` is required.
/// - `prefix` (string): All keys that begin with it.
impl JsonField for Selection {
    fn take(from: &mut JsonFieldReader<'_>, _: &str) -> Result<Option<Self>, Failure> {
        match (from.take("key")?, from.take("prefix")?) {
            (Some(_), Some(_)) => Err(one_of("key", "prefix")),
            (Some(key), None) => Ok(Some(Self::Key(key))),
            (None, Some(prefix)) => Ok(Some(Self::Prefix(prefix))),
            (None, None) => Err(from.missing("key` or `prefix")),
        }
    }

    fn put(&self, _: &str, to: &mut JsonObjectWriter) {
        match self {
            Self::Key(key) => key.put("key", to),
            Self::Prefix(prefix) => prefix.put("prefix", to),
        }
    }
}

/// A point in history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The keys as they were just after this revision was written.
    Revision(u64),
    /// The state at this time, in Unix milliseconds, by the leader's clock.
    UnixMs(u64),
}

/// - `revision` (number): In raft mode: reads the keys as they were at this revision.
/// - `at_ms` (number): Reads the keys as they were at this time, in Unix milliseconds.
impl JsonField for Moment {
    fn take(from: &mut JsonFieldReader<'_>, _: &str) -> Result<Option<Self>, Failure> {
        match (from.take("revision")?, from.take("at_ms")?) {
            (Some(_), Some(_)) => Err(one_of("revision", "at_ms")),
            (Some(revision), None) => Ok(Some(Self::Revision(revision))),
            (None, at_ms) => Ok(at_ms.map(Self::UnixMs)),
        }
    }

    fn put(&self, _: &str, to: &mut JsonObjectWriter) {
        match self {
            Self::Revision(revision) => revision.put("revision", to),
            Self::UnixMs(ms) => ms.put("at_ms", to),
        }
    }
}

impl JsonField for Conditions {
    fn take(from: &mut JsonFieldReader<'_>, _: &str) -> Result<Option<Self>, Failure> {
        Self::read(from).map(Some)
    }

    fn put(&self, _: &str, to: &mut JsonObjectWriter) {
        self.write(to);
    }
}

/// Removes old history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compact {
    /// Removes the history before this revision.
    To(u64),
    /// Removes the history that is older than this many milliseconds.
    Older(u64),
}

/// - `revision` (number): The first revision to keep. This or `keep_ms` is required.
/// - `keep_ms` (number): Keeps changes up to this age.
impl FieldGroup for Compact {
    fn read(from: &mut JsonFieldReader<'_>) -> Result<Self, Failure> {
        match (from.take("revision")?, from.take("keep_ms")?) {
            (Some(revision), None) => Ok(Self::To(revision)),
            (None, Some(ms)) => Ok(Self::Older(ms)),
            (Some(_), Some(_)) => Err(one_of("revision", "keep_ms")),
            (None, None) => Err(from.missing("revision` or `keep_ms")),
        }
    }

    fn write(&self, to: &mut JsonObjectWriter) {
        match self {
            Self::To(revision) => revision.put("revision", to),
            Self::Older(ms) => ms.put("keep_ms", to),
        }
    }
}

/// Returns the failure for a request that has two mutually exclusive fields.
pub(super) fn one_of(one: &str, other: &str) -> Failure {
    Failure::bad_request(format!("`{one}` and `{other}` can't be used together"))
}

impl Put {
    /// Returns whether the put needs raft mode, because it has conditions or a lease, or returns
    /// the previous value.
    pub fn takes_consensus(&self) -> bool {
        !self.conditions.is_empty()
            || self.lease.is_some()
            || self.ttl_ms.is_some()
            || self.previous
    }
}

impl Delete {
    /// Returns whether the deletion needs raft mode, because it has conditions or returns the
    /// previous value.
    pub fn takes_consensus(&self) -> bool {
        !self.conditions.is_empty() || self.previous
    }
}

/// Converts a request's `limit` to a maximum count. 0 and `None` mean no limit.
pub fn at_most(limit: Option<u64>) -> usize {
    match limit {
        None | Some(0) => usize::MAX,
        Some(limit) => usize::try_from(limit).unwrap_or(usize::MAX),
    }
}

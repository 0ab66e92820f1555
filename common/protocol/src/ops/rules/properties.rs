//! Properties of requests, for the code that handles or forwards them. They are derived from a
//! request's view (see [`crate::ops::view`]) and its options.

use xxhash_rust::xxh3::xxh3_64;

use crate::clock::context::Context;
use crate::key::Key;
use crate::ops::acks::Acks;
use crate::ops::keys::{Delete, Get, Put, Read, Selection};
use crate::ops::request::{Kind, Request};
use crate::ops::span::Span;
use crate::ops::view::{Action, KeyAccess, Keys, ReplyShape, RequestAnswerer, RequestImpact};
use crate::sizes::VALUE_BYTES_MAX;
use crate::value::Value;

impl Request {
    /// Creates an unconditional `put` request, with no lease or other option.
    pub fn put(key: Key, value: Value) -> Self {
        Self::Put(Put::new(key, value))
    }

    /// Creates a `get` request with no option other than the read level.
    pub fn get(key: Key, read: Option<Read>) -> Self {
        Self::Get(Get { read, ..Get::new(key) })
    }

    /// Creates a `delete` request without options.
    pub fn delete(selection: Selection) -> Self {
        Self::Delete(Delete::new(selection))
    }

    /// Returns whether the request changes keys, leases, locks or modes.
    pub fn is_write(&self) -> bool {
        self.kind() == Kind::Write && self.may_change()
    }

    /// Returns whether the request can change any state, so that a lost answer leaves its outcome
    /// unknown.
    pub fn may_change(&self) -> bool {
        self.view().may_cause(RequestImpact::Change)
    }

    /// Returns whether the request starts a watch, with or without a filter.
    pub fn is_watch(&self) -> bool {
        self.kind() == Kind::Own && self.answer() == ReplyShape::Events
    }

    /// Returns whether the request may stay open indefinitely, like a watch or a wait for a lock.
    pub fn is_long(&self) -> bool {
        self.answer() >= ReplyShape::Awaited
    }

    /// Returns whether the request can make the stored data grow. Other requests, such as
    /// deletions, can be accepted even on a full disk.
    pub fn stores(&self) -> bool {
        self.view().may_cause(RequestImpact::Growth)
    }

    /// Returns whether the request's reply may be large, as for a read or a listing. Watches and
    /// other requests that stay open don't count. A node limits how many large replies a client can
    /// leave unread.
    pub fn tells(&self) -> bool {
        matches!(self.answer(), ReplyShape::Long | ReplyShape::List)
    }

    /// Returns whether the answer is a list that may be long.
    pub fn lists(&self) -> bool {
        self.answer() == ReplyShape::List
    }

    fn answer(&self) -> ReplyShape {
        self.view().answer()
    }

    /// Returns whether the receiving node answers the request without contacting other nodes.
    pub fn is_local(&self) -> bool {
        let reads_keys = self.options().min_revision.is_some();
        reads_keys && self.read() == Some(Read::Stale)
            || self.view().server == RequestAnswerer::Node
    }

    /// Returns whether the request needs raft mode, because it uses conditions, transactions,
    /// history, leases or locks.
    pub fn takes_consensus(&self) -> bool {
        self.view().server == RequestAnswerer::Raft
    }

    /// Returns the requested read level, if the request has one.
    pub fn read(&self) -> Option<Read> {
        *self.options().read?
    }

    /// Returns the revision that the node must have applied before it serves this read, so that the
    /// client never sees older data than before.
    #[doc(hidden)]
    pub fn min_revision(&self) -> Option<u64> {
        *self.options().min_revision?
    }

    /// Returns how many members must have a causal write before it is acknowledged.
    pub fn acks(&self) -> Acks {
        self.options().acks.copied().unwrap_or_default()
    }

    /// Returns the request's causal context, if any. It identifies the writes that the client has
    /// seen, which the node must have before it answers.
    pub fn context(&self) -> Option<&Context> {
        self.options().context?.as_ref()
    }

    /// Returns the request's `context` field for modification, or `None` if the operation has no
    /// such field.
    pub fn context_mut(&mut self) -> Option<&mut Option<Context>> {
        self.options_mut().context
    }

    /// Returns the keys and prefixes that the request touches, so that the caller can look up their
    /// replication modes. A lock's name counts as a key. A range is returned as a prefix that all
    /// its keys share.
    pub fn selections(&self) -> Vec<Selection> {
        let mut all = Vec::new();
        self.view().each(|access| {
            all.extend((access.action != Action::Await).then(|| access.keys.cover()));
        });
        all
    }

    /// Returns the request's key, if the request concerns exactly one key.
    pub fn key(&self) -> Option<&Key> {
        self.view().only().filter(|access| access.action != Action::Await)?.keys.key()
    }

    /// Returns the request's key range, if it is an operation on a single range.
    pub fn span(&self) -> Option<&Span> {
        if let Keys::Span(span) = self.view().only()?.keys { Some(span) } else { None }
    }

    /// Returns whether the request has a value longer than [`VALUE_BYTES_MAX`]. Such a value is
    /// accepted only for keys in raft mode.
    #[doc(hidden)]
    pub fn has_long_value(&self) -> bool {
        let is_long = |value: &Value| value.as_bytes().len() > VALUE_BYTES_MAX;
        self.view()
            .any(|access| access.value.is_some_and(is_long) || access.expected.is_some_and(is_long))
    }

    /// Returns whether the request names a binary (non-text) key, or a range whose bounds are given
    /// as raw bytes.
    #[doc(hidden)]
    pub fn is_binary(&self) -> bool {
        self.view().any(|access| access.is_binary())
    }

    /// Returns the value that the request writes, if it is a single write.
    pub fn value(&self) -> Option<&Value> {
        self.view().only().filter(KeyAccess::writes)?.value
    }

    /// Returns a hash of the request, to detect a client that reuses a request id for a different
    /// write. The timeout and the causal context are not hashed.
    pub fn hash(&self) -> u64 {
        xxh3_64(&postcard::to_stdvec(self).expect("a write has no unsized part"))
    }
}

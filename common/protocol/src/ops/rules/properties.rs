//! Properties of requests, for the code that handles or forwards them. All derive from their views
//! and their options.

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
    /// A put without options.
    pub fn put(key: Key, value: Value) -> Self {
        Self::Put(Put::new(key, value))
    }

    /// A get without options.
    pub fn get(key: Key, read: Option<Read>) -> Self {
        Self::Get(Get { read, ..Get::new(key) })
    }

    /// A delete without options.
    pub fn delete(selection: Selection) -> Self {
        Self::Delete(Delete::new(selection))
    }

    /// Whether it changes keys, leases, locks or modes.
    pub fn is_write(&self) -> bool {
        self.kind() == Kind::Write && self.may_change()
    }

    /// Whether it may have changed something if its answer was lost.
    pub fn may_change(&self) -> bool {
        self.view().may_cause(RequestImpact::Change)
    }

    /// Whether it begins a watch, with or without a filter.
    pub fn is_watch(&self) -> bool {
        self.kind() == Kind::Own && self.answer() == ReplyShape::Events
    }

    /// Whether it may take any amount of time.
    pub fn is_long(&self) -> bool {
        self.answer() >= ReplyShape::Awaited
    }

    /// Whether it needs more space. Requests that free space are accepted even on a full disk.
    pub fn stores(&self) -> bool {
        self.view().may_cause(RequestImpact::Growth)
    }

    /// Whether the answer may be long, and comes soon. A client gets only a few of these until it
    /// has read them.
    pub fn tells(&self) -> bool {
        matches!(self.answer(), ReplyShape::Long | ReplyShape::List)
    }

    /// Whether the answer may be a long list.
    pub fn lists(&self) -> bool {
        self.answer() == ReplyShape::List
    }

    fn answer(&self) -> ReplyShape {
        self.view().answer()
    }

    /// Whether the node answers it alone.
    pub fn is_local(&self) -> bool {
        let reads_keys = self.options().min_revision.is_some();
        reads_keys && self.read() == Some(Read::Stale)
            || self.view().server == RequestAnswerer::Node
    }

    /// Whether only raft mode can do it with keys: conditions, transactions, history, leases and
    /// locks.
    pub fn takes_consensus(&self) -> bool {
        self.view().server == RequestAnswerer::Raft
    }

    /// How fresh a read must be.
    pub fn read(&self) -> Option<Read> {
        *self.options().read?
    }

    /// The revision that the node must have reached, for the read of a session.
    #[doc(hidden)]
    pub fn min_revision(&self) -> Option<u64> {
        *self.options().min_revision?
    }

    /// In causal mode: how many members must have the write before it is acknowledged.
    pub fn acks(&self) -> Acks {
        self.options().acks.copied().unwrap_or_default()
    }

    /// In causal mode: what the client has seen, and the node must have seen too.
    pub fn context(&self) -> Option<&Context> {
        self.options().context?.as_ref()
    }

    /// The context, for changing it; `None` if the operation has no context.
    pub fn context_mut(&mut self) -> Option<&mut Option<Context>> {
        self.options_mut().context
    }

    /// The keys that it concerns. A lock belongs to a mode like a key. For a range, it is a prefix
    /// that all its keys have.
    pub fn selections(&self) -> Vec<Selection> {
        let mut all = Vec::new();
        self.view().each(|it| all.extend((it.action != Action::Await).then(|| it.keys.cover())));
        all
    }

    /// The only key that it concerns, if it is only one.
    pub fn key(&self) -> Option<&Key> {
        self.view().only().filter(|access| access.action != Action::Await)?.keys.key()
    }

    /// The keys of an operation on a range.
    pub fn span(&self) -> Option<&Span> {
        if let Keys::Span(span) = self.view().only()?.keys { Some(span) } else { None }
    }

    /// Whether it has a value that only raft mode accepts, from cluster version 2 on.
    #[doc(hidden)]
    pub fn has_long_value(&self) -> bool {
        let is_long = |value: &Value| value.as_bytes().len() > VALUE_BYTES_MAX;
        self.view().any(|it| it.value.is_some_and(is_long) || it.expected.is_some_and(is_long))
    }

    /// Whether it names a binary key, or a range in bytes.
    #[doc(hidden)]
    pub fn is_binary(&self) -> bool {
        self.view().any(|access| access.is_binary())
    }

    /// The value that it writes.
    pub fn value(&self) -> Option<&Value> {
        self.view().only().filter(KeyAccess::writes)?.value
    }

    /// Distinguishes writes with the same tag by their effect and keys. Timeout and context do not
    /// count.
    pub fn hash(&self) -> u64 {
        xxh3_64(&postcard::to_stdvec(self).expect("a write has no unsized part"))
    }
}

//! What one part of a request does to keys and leases. See [`crate::ops::view`].

use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::compare::{Conditions, Target};
use crate::ops::keys::Selection;
use crate::ops::scan::Scan;
use crate::ops::span::Span;
use crate::ops::transaction::Step;
use crate::value::Value;

/// A request, or one of its conditions or steps, acts on some keys.
#[derive(Debug, Clone, Copy)]
pub struct KeyAccess<'a> {
    pub keys: Keys<'a>,
    pub action: Action,
    /// Whether the answer contains the keys or their values.
    pub returns: bool,
    /// Whether the answer depends on what the keys hold. It does if it returns them.
    pub reveals: bool,
    /// Whether their values must be numbers.
    pub is_numeric: bool,
    /// How they are filtered and sorted.
    pub scan: Option<&'a Scan>,
    /// The lease that the keys get.
    pub lease: Option<LeaseId>,
    /// The value that is stored.
    pub value: Option<&'a Value>,
    /// The value with which theirs are compared.
    pub expected: Option<&'a Value>,
}

/// Some keys. The name of a lock counts as a key.
#[derive(Debug, Clone, Copy)]
pub enum Keys<'a> {
    One(&'a Key),
    Prefix(&'a str),
    /// The keys of a span that are in raft mode.
    Span(&'a Span),
}

/// What is done to keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Read,
    Compare,
    /// The request waits until the key exists.
    Await,
    Store,
    Remove,
    /// The keys stay as they are: it concerns a lock or a setting of that name.
    Name,
}

impl<'a> KeyAccess<'a> {
    pub(super) fn new(action: Action, keys: impl Into<Keys<'a>>) -> Self {
        let (returns, reveals) = match action {
            Action::Read => (true, true),
            Action::Compare | Action::Await => (false, true),
            Action::Store | Action::Remove | Action::Name => (false, false),
        };
        Self {
            keys: keys.into(),
            action,
            returns,
            reveals,
            is_numeric: false,
            scan: None,
            lease: None,
            value: None,
            expected: None,
        }
    }

    pub(super) fn store(key: &'a Key, value: Option<&'a Value>, lease: Option<LeaseId>) -> Self {
        Self { value, lease, ..Self::new(Action::Store, key) }
    }

    pub(super) fn scan(scan: &'a Scan) -> Self {
        Self { scan: Some(scan), ..Self::new(Action::Read, &scan.span) }
    }

    /// Adds to a counter, and answers with the sum.
    pub(super) fn count(key: &'a Key) -> Self {
        Self { reveals: true, is_numeric: true, ..Self::new(Action::Store, key) }
    }

    pub(super) fn compare(keys: impl Into<Keys<'a>>, target: &'a Target) -> Self {
        let expected = if let Target::Value(value) = target { Some(value) } else { None };
        let is_numeric = matches!(target, Target::Number(_));
        Self { expected, is_numeric, ..Self::new(Action::Compare, keys) }
    }

    /// `None` for a nested transaction, whose steps have their own.
    pub(super) fn of_step(step: &'a Step) -> Option<Self> {
        Some(match step {
            Step::Put(it) => {
                Self::store(&it.key, it.value.as_ref(), it.lease).returning(it.previous)
            }
            Step::DeleteRange(it) => Self::new(Action::Remove, &it.span).returning(it.previous),
            Step::Scan(it) => Self::scan(it),
            Step::Incr(it) => Self::count(&it.key),
            Step::Transact(_) => return None,
        })
    }

    pub(super) fn returning(self, previous: bool) -> Self {
        Self { returns: previous, reveals: self.reveals || previous, ..self }
    }

    pub(super) fn only_if(self, conditions: &'a Conditions) -> Self {
        let reveals = self.reveals || !conditions.is_fence();
        Self { reveals, expected: conditions.if_value.as_ref(), ..self }
    }

    /// Whether it stores a copy of the key's value, which its own size does not show.
    pub fn copies(&self) -> bool {
        self.action == Action::Store && self.value.is_none() && !self.is_numeric
    }

    /// Whether it names a binary key, or a range in bytes.
    pub(in crate::ops) fn is_binary(&self) -> bool {
        matches!(self.keys, Keys::Span(Span::Bytes { .. }))
            || self.keys.key().is_some_and(Key::is_binary)
            || self.scan.is_some_and(|scan| scan.after.as_ref().is_some_and(Key::is_binary))
    }

    /// Whether it may change the keys.
    pub fn writes(&self) -> bool {
        match self.action {
            Action::Store | Action::Remove => true,
            Action::Read | Action::Compare | Action::Await | Action::Name => false,
        }
    }
}

impl<'a> Keys<'a> {
    /// The key, if it is only one.
    pub fn key(self) -> Option<&'a Key> {
        match self {
            Self::One(key) => Some(key),
            Self::Prefix(_) => None,
            Self::Span(span) => span.key(),
        }
    }

    /// The key, or a prefix that all of them have.
    pub fn cover(self) -> Selection {
        match self {
            Self::One(key) => Selection::Key(key.clone()),
            Self::Prefix(prefix) => Selection::Prefix(prefix.to_owned()),
            Self::Span(span) => span.cover(),
        }
    }
}

impl<'a> From<&'a Key> for Keys<'a> {
    fn from(key: &'a Key) -> Self {
        Self::One(key)
    }
}

impl<'a> From<&'a Span> for Keys<'a> {
    fn from(span: &'a Span) -> Self {
        Self::Span(span)
    }
}

impl<'a> From<&'a Selection> for Keys<'a> {
    fn from(selection: &'a Selection) -> Self {
        match selection {
            Selection::Key(key) => Self::One(key),
            Selection::Prefix(prefix) => Self::Prefix(prefix),
        }
    }
}

//! What one part of a request does to keys and leases. See [`crate::ops::view`].

use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::compare::{Conditions, Target};
use crate::ops::keys::Selection;
use crate::ops::scan::Scan;
use crate::ops::span::Span;
use crate::ops::transaction::Step;
use crate::value::Value;

/// One access to keys, made by a request or by one of its conditions or steps.
#[derive(Debug, Clone, Copy)]
pub struct KeyAccess<'a> {
    pub keys: Keys<'a>,
    pub action: Action,
    /// Whether the answer contains the keys or their values.
    pub returns: bool,
    /// Whether the reply reveals the contents of these keys, if only by saying whether a condition
    /// on them held. Always true if the reply contains the keys (`returns`).
    pub reveals: bool,
    /// Whether the access treats the values as numbers, as `incr` and a numeric condition do.
    pub is_numeric: bool,
    /// The scan request, with its filters and sort order, if the keys are accessed by a scan.
    pub scan: Option<&'a Scan>,
    /// For a put: the lease to attach the key to, if any.
    pub lease: Option<LeaseId>,
    /// For a write: the new value, if the request contains it.
    pub value: Option<&'a Value>,
    /// For a condition on values: the value with which the stored values are compared.
    pub expected: Option<&'a Value>,
}

/// The keys that an access concerns. The name of a lock counts as a key.
#[derive(Debug, Clone, Copy)]
pub enum Keys<'a> {
    One(&'a Key),
    Prefix(&'a str),
    /// A single key or a range of keys. Only keys in raft mode are accessed; keys in other
    /// replication modes are skipped.
    Span(&'a Span),
}

/// What a request, or one part of a transaction, does with the keys that it names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Read,
    Compare,
    /// The request waits until the key exists.
    Await,
    Store,
    Remove,
    /// The request uses the key only as the name of a lock or a setting. No stored key is read or
    /// changed.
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

    /// Describes what an `incr` request does to `key`: it stores a number, and the reply reveals
    /// that number.
    pub(super) fn count(key: &'a Key) -> Self {
        Self { reveals: true, is_numeric: true, ..Self::new(Action::Store, key) }
    }

    /// Describes an operation that reads the keys in a queue's `folder`, and stores `value` there,
    /// or removes keys if there is no value.
    pub(super) fn in_folder(folder: &'a str, value: Option<&'a Value>) -> Self {
        let action = if value.is_some() { Action::Store } else { Action::Remove };
        Self { reveals: true, value, ..Self::new(action, Keys::Prefix(folder)) }
    }

    pub(super) fn compare(keys: impl Into<Keys<'a>>, target: &'a Target) -> Self {
        let expected = if let Target::Value(value) = target { Some(value) } else { None };
        let is_numeric = matches!(target, Target::Number(_));
        Self { expected, is_numeric, ..Self::new(Action::Compare, keys) }
    }

    /// Describes which keys one step of a transaction touches, and how. Returns `None` if the step
    /// is a nested transaction; the caller visits the steps inside it separately.
    pub(super) fn of_step(step: &'a Step) -> Option<Self> {
        Some(match step {
            Step::Put(put) => {
                Self::store(&put.key, put.value.as_ref(), put.lease).returning(put.previous)
            }
            Step::DeleteRange(delete) => {
                Self::new(Action::Remove, &delete.span).returning(delete.previous)
            }
            Step::Scan(scan) => Self::scan(scan),
            Step::Incr(incr) => Self::count(&incr.key),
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

    /// Returns whether this is a put with `keep_value`, which writes the key's current value again.
    /// Such a put needs more storage than the size of its request suggests.
    pub fn copies(&self) -> bool {
        self.action == Action::Store && self.value.is_none() && !self.is_numeric
    }

    /// Returns whether this key access uses binary (non-text) keys: as its key, as the bounds of
    /// its range, or as the key after which a scan continues.
    pub(in crate::ops) fn is_binary(&self) -> bool {
        matches!(self.keys, Keys::Span(Span::Bytes { .. }))
            || self.keys.key().is_some_and(Key::is_binary)
            || self.scan.is_some_and(|scan| scan.after.as_ref().is_some_and(Key::is_binary))
    }

    /// Returns whether the access may change its keys.
    pub fn writes(&self) -> bool {
        match self.action {
            Action::Store | Action::Remove => true,
            Action::Read | Action::Compare | Action::Await | Action::Name => false,
        }
    }
}

impl<'a> Keys<'a> {
    /// Returns the key if this is a single key, and `None` for a prefix or a range.
    pub fn key(self) -> Option<&'a Key> {
        match self {
            Self::One(key) => Some(key),
            Self::Prefix(_) => None,
            Self::Span(span) => span.key(),
        }
    }

    /// Returns a selection that includes all of these keys: the key itself if there is only one, or
    /// else a prefix that they share.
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

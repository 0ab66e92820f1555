//! A record of what clients requested and observed in one test run, for the consistency checkers.
//!
//! Times are since the start of the run, by the simulator's virtual clock or a monotonic one. An
//! operation that took effect did so at one moment between its invocation and its return. One with
//! an unknown outcome may take effect at any moment after its invocation, or never.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// One request of one client for one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    pub client: usize,
    pub key: String,
    pub action: Action,
    /// When the client sent the request. The time may be recorded slightly early, but never late.
    pub invoked: Duration,
    pub outcome: Outcome,
}

/// What a client's operation does with its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Put(String),
    Get,
    Delete,
    /// Compare and swap: stores `to` if the key holds `from`, and fails otherwise. The consistency
    /// checkers do not treat a failed swap as a read, since it reveals little about the key's
    /// value.
    Swap {
        from: String,
        to: String,
    },
}

impl Action {
    /// Returns the value that the action stores; `None` for a get or a delete.
    pub fn value(&self) -> Option<&str> {
        match self {
            Self::Put(value) | Self::Swap { to: value, .. } => Some(value),
            Self::Get | Self::Delete => None,
        }
    }
}

/// The result of an operation, as far as its client knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The operation took effect.
    Known(Answer),
    /// The operation certainly took no effect.
    Failed,
    /// The operation may have taken effect, or may still do so.
    Unknown,
}

/// The reply that a client got.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// When the client received the reply: the true time, or shortly after it.
    pub returned: Duration,
    pub observed: Observed,
    /// The revision of the write, for a put or for a delete that removed something. For a get that
    /// found the key, the key's `mod_revision`.
    pub revision: Option<u64>,
}

/// What a successful operation revealed about its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observed {
    /// A put or a swap has succeeded. Neither returns a value.
    Stored,
    /// A get returned this value; `None` if the key did not exist.
    Got(Option<String>),
    /// A delete has succeeded, and reported whether the key existed.
    Deleted { existed: bool },
}

impl Operation {
    /// The reply that the client got, if any.
    pub fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Known(answer) => Some(answer),
            Outcome::Failed | Outcome::Unknown => None,
        }
    }

    /// Returns when the client got its reply; `Duration::MAX` if it never did.
    pub fn returned(&self) -> Duration {
        self.answer().map_or(Duration::MAX, |answer| answer.returned)
    }

    /// Returns the value that a successful get found; `None` in all other cases.
    pub(crate) fn value_seen(&self) -> Option<&str> {
        match &self.answer()?.observed {
            Observed::Got(value) => value.as_deref(),
            Observed::Stored | Observed::Deleted { .. } => None,
        }
    }
}

/// The operations of a run, in the order in which they were recorded.
///
/// Invariants: no two writes of a key store the same value, so a value identifies its write; an
/// answer fits the action and does not precede it; no key exists before the first operation.
#[derive(Debug, Default)]
pub struct History {
    operations: Vec<Operation>,
    values: BTreeSet<(String, String)>,
}

/// A handle for an operation that has begun. Unless it is passed to [`History::finish`], the
/// operation's outcome stays unknown.
#[derive(Debug)]
pub struct Ticket(usize);

impl History {
    /// Records that a client is about to send a request.
    pub fn invoke(&mut self, client: usize, key: &str, action: Action, now: Duration) -> Ticket {
        if let Some(value) = action.value() {
            let is_new = self.values.insert((key.to_owned(), value.to_owned()));
            assert!(is_new, "{value} is put on {key} a second time");
        }
        let outcome = Outcome::Unknown;
        self.operations.push(Operation {
            client,
            key: key.to_owned(),
            action,
            invoked: now,
            outcome,
        });
        Ticket(self.operations.len() - 1)
    }

    /// Records the outcome of an operation.
    pub fn finish(&mut self, ticket: Ticket, outcome: Outcome) {
        let operation = &mut self.operations[ticket.0];
        if let Outcome::Known(answer) = &outcome {
            let fits = match answer.observed {
                Observed::Stored => operation.action.value().is_some(),
                Observed::Got(_) => operation.action == Action::Get,
                Observed::Deleted { .. } => operation.action == Action::Delete,
            };
            assert!(fits, "{answer:?} answers another question than {operation:?}");
            assert!(operation.invoked <= answer.returned, "{answer:?} precedes {operation:?}");
        }
        operation.outcome = outcome;
    }

    /// Returns all operations, in the order in which they were invoked.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// Returns the operations, grouped by key.
    pub fn by_key(&self) -> BTreeMap<&str, Vec<&Operation>> {
        let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
        for operation in &self.operations {
            keys.entry(&operation.key).or_default().push(operation);
        }
        keys
    }
}

//! What clients did and saw in one run, for the checkers.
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
    /// At or shortly before the true time.
    pub invoked: Duration,
    pub outcome: Outcome,
}

/// What is asked of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Put(String),
    Get,
    Delete,
    /// Compare and swap: stores `to` if the key holds `from`. If not, it has failed; it is not a
    /// read, since it reveals little of what it found.
    Swap {
        from: String,
        to: String,
    },
}

impl Action {
    /// The value that it stores, if any.
    pub fn value(&self) -> Option<&str> {
        match self {
            Self::Put(value) | Self::Swap { to: value, .. } => Some(value),
            Self::Get | Self::Delete => None,
        }
    }
}

/// What came of an operation, as far as its client knows.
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
    /// At or shortly after the true time.
    pub returned: Duration,
    pub observed: Observed,
    /// Of the write, for a put and a delete that removed something; `mod_revision` for a get that
    /// found the key.
    pub revision: Option<u64>,
}

/// What an operation saw of its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observed {
    /// By a put or a swap: they return no value.
    Stored,
    /// By a get; `None` if the key did not exist.
    Got(Option<String>),
    /// By a delete.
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

    /// When the client got its answer; the maximum if it never did.
    pub fn returned(&self) -> Duration {
        self.answer().map_or(Duration::MAX, |answer| answer.returned)
    }

    /// The value that a get returned.
    pub fn value_seen(&self) -> Option<&str> {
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

/// An operation that has begun. If it is dropped, the outcome is unknown.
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

    /// All operations.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// The operations of each key.
    pub fn by_key(&self) -> BTreeMap<&str, Vec<&Operation>> {
        let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
        for operation in &self.operations {
            keys.entry(&operation.key).or_default().push(operation);
        }
        keys
    }
}

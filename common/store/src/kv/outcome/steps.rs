//! The outcomes of the steps of a general transaction.

use distdb_protocol::key::Key;
use distdb_protocol::ops::scan::Page;
use distdb_protocol::ops::transaction::{DEPTH_MAX, StepDone};
use serde::{Deserialize, Serialize};

use crate::kv::store::{Head, Item};

/// The outcome of one step of a general transaction.
///
/// The steps of nested transactions are stored in the same flat list, so that decoding needs no
/// recursion. The encoding is stored, so add variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepOutcome {
    Put {
        previous: Option<Rows>,
    },
    Deleted {
        deleted: u64,
        previous: Option<Rows>,
    },
    Scanned(Rows),
    /// The new value of a counter.
    Counted(i64),
    /// A nested transaction. The outcomes of its steps follow it in the list; `steps` is their
    /// number.
    Branch {
        succeeded: bool,
        steps: usize,
    },
}

/// One [`Page`] of keys in a command's result. This is the internal form, which nodes cache for
/// retries and send to each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rows {
    pub items: Vec<(Key, Item)>,
    /// Whether the values are left out.
    pub keys_only: bool,
    pub count: Option<u64>,
    pub more: bool,
    pub cut: bool,
    pub revision: Option<u64>,
}

impl StepOutcome {
    pub(super) fn rows(&self) -> Option<&Rows> {
        match self {
            Self::Put { previous } | Self::Deleted { previous, .. } => previous.as_ref(),
            Self::Scanned(rows) => Some(rows),
            Self::Counted(_) | Self::Branch { .. } => None,
        }
    }

    /// Whether the step changed the state.
    pub fn has_changed(&self) -> bool {
        match self {
            Self::Put { .. } | Self::Counted(_) => true,
            Self::Deleted { deleted, .. } => *deleted > 0,
            Self::Scanned(_) | Self::Branch { .. } => false,
        }
    }
}

impl Rows {
    /// Replaces each value by an empty one, and keeps the keys and their metadata.
    pub(crate) fn drop_values(&mut self) {
        for (_, item) in &mut self.items {
            *item = Item::new(Head::clone(item), &[]);
        }
    }

    /// Converts the rows into the page that the client gets, without values if `keys_only` is set.
    pub(crate) fn into_page(self) -> Page {
        let Self { items, keys_only, count, more, cut, revision } = self;
        let items = items.iter().map(|(key, item)| item.row(key).into_item(!keys_only)).collect();
        Page::from_fields(items, count, more, cut, revision, None, None)
    }
}

/// Converts a flat list of step outcomes into the client's results, in which each nested
/// transaction contains its own.
pub(super) fn nest(outcomes: Vec<StepOutcome>) -> Vec<StepDone> {
    branch(&mut outcomes.into_iter(), usize::MAX, 1)
}

fn branch(rest: &mut std::vec::IntoIter<StepOutcome>, steps: usize, depth: usize) -> Vec<StepDone> {
    let mut results = Vec::new();
    // Stop at `DEPTH_MAX`, so that malformed results from a faulty leader can't overflow the stack.
    // Valid transactions are never nested deeper.
    while results.len() < steps
        && depth <= DEPTH_MAX
        && let Some(outcome) = rest.next()
    {
        results.push(match outcome {
            StepOutcome::Put { previous } => {
                StepDone::Put { previous: previous.map(Rows::into_page) }
            }
            StepOutcome::Deleted { deleted, previous } => {
                StepDone::DeleteRange { deleted, previous: previous.map(Rows::into_page) }
            }
            StepOutcome::Scanned(rows) => StepDone::Scan(rows.into_page()),
            StepOutcome::Counted(value) => StepDone::Incr { value },
            StepOutcome::Branch { succeeded, steps } => {
                StepDone::Transact { succeeded, results: branch(rest, steps, depth + 1) }
            }
        });
    }
    results
}

//! Checks linearizability: that all operations that took effect can be put in a single order. In
//! that order, each operation sees the result of the one before it, and none comes before an
//! operation that had returned before it began.
//!
//! Source: Herlihy and Wing 1990, "Linearizability: A Correctness Condition for Concurrent
//! Objects". It is checked on a [`History`], so it works for simulated and real clusters. For
//! example, it detects two disconnected replicas in broadcast mode.
//!
//! 1. A history is linearizable if the history of each key is (Herlihy and Wing §3.1; Horn and
//!    Kroening 2015, "Faster Linearizability Checking via P-Compositionality"). So each key is
//!    checked alone.
//! 2. An operation without an answer may still have happened: it may take effect at any time after
//!    its invocation. `reduction.rs` decides which of these matter.
//! 3. `search.rs` looks for an order, and `explain.rs` shows why there is none.
//!
//! Two operations count as concurrent if one returns at exactly the time when the other begins,
//! because the simulator's clock stands still while nodes work.
//!
//! # Not done
//!
//! - Operations on several keys: prefix deletes, lists, transactions. [`super::revisions`] checks
//!   across keys.

mod explain;
mod reduction;
mod search;

#[cfg(test)]
mod random;
#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::history::{History, Operation};

pub use explain::{Explanation, Row};

use explain::explain;
use reduction::ReducedHistory;
use search::{LinearizationResult, search};

/// A generous limit on the search steps for one key. Finding an order usually takes about one step
/// for each operation, and a run has thousands of operations.
pub const STEPS_MAX: u64 = 1_000_000;

/// The result of checking a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The operations of every key have a valid order.
    Linearizable,
    /// The operations of one key have no valid order.
    Violated(Box<Explanation>),
    /// The search ran out of steps for these keys. All other keys are linearizable.
    Inconclusive { keys: Vec<String> },
}

/// Checks whether `history` is linearizable, with at most `steps_max` search steps for each key.
pub fn check(history: &History, steps_max: u64) -> Verdict {
    let mut inconclusive = Vec::new();
    for (key, operations) in history.by_key() {
        let believed = vec![true; operations.len()];
        match judge(&operations, &believed, Duration::ZERO, &mut steps_max.clone()) {
            LinearizationResult::Order => {}
            LinearizationResult::NoOrder => {
                let explanation = explain(key, &operations, steps_max);
                return Verdict::Violated(Box::new(explanation));
            }
            LinearizationResult::OutOfSteps => inconclusive.push(key.to_owned()),
        }
    }
    if inconclusive.is_empty() {
        Verdict::Linearizable
    } else {
        Verdict::Inconclusive { keys: inconclusive }
    }
}

/// Searches for an order of one key's operations that explains the answers marked in `believed`.
/// See [`ReducedHistory::of`] for the arguments.
fn judge(
    operations: &[&Operation],
    believed: &[bool],
    from: Duration,
    steps_left: &mut u64,
) -> LinearizationResult {
    let reduced = ReducedHistory::of(operations, believed, from);
    reduced.map_or(LinearizationResult::NoOrder, |reduced| search(&reduced, steps_left))
}

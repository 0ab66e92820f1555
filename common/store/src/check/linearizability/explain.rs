//! Explains why a key's operations are not linearizable, in a form that a person can follow.
//!
//! The fewer answers an order must explain, the easier it is to find one. So answers are dropped
//! for as long as there is still no order; those that remain contradict each other. In turn, this
//! drops:
//!
//! 1. the latest answers, as if the clients had left before these arrived. This leaves the shortest
//!    prefix;
//! 2. everything before a moment at which no operation was active, as if the history began there
//!    with any value in the key. This leaves the shortest suffix of that prefix;
//! 3. every other answer that the contradiction does not need.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::check::operation_table::table;
use crate::history::{Action, Operation, Outcome};

use super::judge;
use super::search::LinearizationResult;

/// The most operations that the report of a linearizability violation lists. The latest operations
/// are kept, because the violation is among them.
const ROWS_MAX: usize = 40;

/// The budget of search steps for the last phase of shrinking a linearizability counterexample.
/// That phase repeats the search for each answer that it tries to drop, so it is the most
/// expensive. This many steps take a few seconds in a debug build.
const CORE_STEPS_MAX: u64 = 100_000;

/// Explains why one key's operations are not linearizable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    pub key: String,
    /// Identifies the first answer that makes the history non-linearizable: which client received
    /// it, and when.
    pub last: (usize, Duration),
    /// Values that were read although no write can have stored them.
    pub invented: Vec<String>,
    /// The operations that together violate linearizability, plus others that give context, in the
    /// order of invocation.
    pub rows: Vec<Row>,
    /// The number of earlier rows that are not shown.
    pub left_out: usize,
}

/// An operation that an [`Explanation`] shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub operation: Operation,
    /// Whether this operation's answer is one of the few that together violate linearizability.
    pub is_core: bool,
    /// Whether this operation wrote a value that was read by one of the operations that violate
    /// linearizability.
    pub is_origin: bool,
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (client, returned) = self.last;
        writeln!(
            f,
            "key {}: the answer to client {client} at {:.3} ms fits no order of the operations.",
            self.key,
            returned.as_secs_f64() * 1_000.0,
        )?;
        for invented in &self.invented {
            writeln!(f, "No put that may have taken effect wrote {invented:.20}.")?;
        }
        writeln!(f, "The answers marked * contradict each other; the other rows are context.")?;
        if self.left_out > 0 {
            writeln!(f, "{} earlier rows are left out.", self.left_out)?;
        }
        f.write_str(&table(self.rows.iter().map(|row| (&row.operation, row.is_core)).collect()))
    }
}

/// Reduces the non-linearizable `operations` of `key` to a small set of contradicting answers.
pub(super) fn explain(key: &str, operations: &[&Operation], steps_max: u64) -> Explanation {
    let case = Counterexample { operations, steps_max };
    let prefix = case.shortest_prefix();
    let last = operations[*prefix.last().expect("without answers there is an order")];
    let (suffix, from) = case.shortest_suffix(prefix);
    let core: Vec<_> =
        case.core(suffix, from).into_iter().map(|position| operations[position]).collect();
    let values: BTreeSet<_> = core.iter().filter_map(|operation| seen(operation)).collect();
    let put: BTreeSet<_> = operations.iter().filter_map(|one| written(one)).collect();
    let rows = operations.iter().map(|operation| Row {
        operation: Operation::clone(operation),
        is_core: core.iter().any(|one| std::ptr::eq(*one, *operation)),
        is_origin: operation.action.value().is_some_and(|value| values.contains(value)),
    });
    let is_shown = |row: &Row| {
        let operation = &row.operation;
        let overlaps = operation.invoked <= last.returned()
            && operation.answer().is_some_and(|answer| answer.returned >= last.invoked);
        overlaps || row.is_origin || row.is_core
    };
    let mut rows: Vec<_> = rows.filter(is_shown).collect();
    rows.sort_by_key(|row| row.operation.invoked);
    let left_out = rows.len().saturating_sub(ROWS_MAX);
    Explanation {
        key: key.to_owned(),
        last: (last.client, last.returned()),
        invented: values.difference(&put).map(|value| (*value).to_owned()).collect(),
        rows: rows.split_off(left_out),
        left_out,
    }
}

/// The value that `operation` observed in the key, if any.
fn seen(operation: &Operation) -> Option<&str> {
    match &operation.action {
        Action::Swap { from, .. } if operation.answer().is_some() => Some(from),
        Action::Swap { .. } | Action::Put(_) | Action::Get | Action::Delete => {
            operation.value_seen()
        }
    }
}

/// The value that `operation` stored, or may have stored.
fn written(operation: &Operation) -> Option<&str> {
    operation.action.value().filter(|_| operation.outcome != Outcome::Failed)
}

/// A non-linearizable history of one key, which is being shrunk for the error report.
///
/// In the methods, `answers` lists answered operations by their index in `operations`.
#[derive(Debug, Clone, Copy)]
struct Counterexample<'a> {
    operations: &'a [&'a Operation],
    steps_max: u64,
}

impl Counterexample<'_> {
    /// Finds the shortest prefix of the history that is not linearizable. Returns the indexes of
    /// its answered operations, in the order in which the answers arrived.
    fn shortest_prefix(&self) -> Vec<usize> {
        let positions = 0..self.operations.len();
        let mut answers: Vec<_> =
            positions.filter(|position| self.operations[*position].answer().is_some()).collect();
        answers.sort_by_key(|position| self.operations[*position].returned());
        let mut fine = 0;
        let mut wrong = answers.len();
        while wrong - fine > 1 {
            let middle = fine.midpoint(wrong);
            if self.contradict(&answers[..middle], Duration::ZERO, &mut self.steps_max.clone()) {
                wrong = middle;
            } else {
                fine = middle;
            }
        }
        answers.truncate(wrong);
        answers
    }

    /// Shrinks a linearizability counterexample by dropping as many of its earliest operations as
    /// possible. `answers` lists its answered operations by index. Returns the remaining indexes,
    /// and the time at which the shortened history begins.
    fn shortest_suffix(&self, mut answers: Vec<usize>) -> (Vec<usize>, Duration) {
        let operation = |position: &usize| self.operations[*position];
        answers.sort_by_key(|position| operation(position).invoked);
        let mut beginnings = vec![Duration::ZERO];
        let mut busy_until = Duration::ZERO;
        for position in &answers {
            if busy_until < operation(position).invoked {
                beginnings.push(operation(position).invoked);
            }
            busy_until = busy_until.max(operation(position).returned());
        }
        let mut wrong = 0;
        let mut fine = beginnings.len();
        while fine - wrong > 1 {
            let middle = wrong.midpoint(fine);
            if self.contradict(&answers, beginnings[middle], &mut self.steps_max.clone()) {
                wrong = middle;
            } else {
                fine = middle;
            }
        }
        answers.retain(|position| operation(position).returned() >= beginnings[wrong]);
        (answers, beginnings[wrong])
    }

    /// Shrinks a linearizability counterexample to the `answers` that the violation needs. Tries to
    /// drop large chunks first, since nearly all answers can be dropped. Stops early if the budget
    /// of search steps runs out.
    fn core(&self, mut answers: Vec<usize>, from: Duration) -> Vec<usize> {
        let mut steps_left = CORE_STEPS_MAX.min(self.steps_max);
        let mut part = answers.len().div_ceil(2);
        while part > 0 && steps_left > 0 {
            let mut at = 0;
            while at < answers.len() {
                let end = answers.len().min(at + part);
                let rest = [&answers[..at], &answers[end..]].concat();
                if self.contradict(&rest, from, &mut steps_left) {
                    answers = rest;
                } else {
                    at = end;
                }
            }
            part /= 2;
        }
        answers
    }

    fn contradict(&self, answers: &[usize], from: Duration, steps_left: &mut u64) -> bool {
        let mut believed = vec![false; self.operations.len()];
        for position in answers {
            believed[*position] = true;
        }
        judge(self.operations, &believed, from, steps_left) == LinearizationResult::NoOrder
    }
}

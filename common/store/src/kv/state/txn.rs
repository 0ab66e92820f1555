//! Executes the simple transactions (`txn`), by converting them to general
//! ones.
//!
//! Simple transactions keep their own limits and their own order of errors: the modes of all
//! compared keys are checked first, and then each operation can fail in order. Results are never
//! truncated. Members of different versions apply the same entries, so none of this may change.

use distdb_protocol::ops::keys::at_most;
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{Step, Transaction};
use distdb_protocol::ops::txn::Txn;

use crate::kv::outcome::{OpOutcome, Outcome, Refused, Rows, StepOutcome};
use crate::kv::state::scan::RequestWorkBudget;
use crate::kv::state::transaction::RunningTransaction;
use crate::kv::state::{EntryApplyContext, State};

/// The most keys that one `txn` request may delete by prefix. A transaction that exceeds this is
/// rolled back. The limit bounds the work that is wasted, which each retry would repeat.
const DELETED_MAX: usize = 10_000;

/// The most keys that a list in a simple transaction returns.
const LIST_MAX: usize = 1_000;

impl State {
    pub(super) fn txn(
        &mut self,
        txn: &Txn,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let general = to_general_transaction(txn)?;
        for comparison in &general.compares {
            self.check_span(&comparison.span)?;
        }
        let budget = RequestWorkBudget {
            deletions: DELETED_MAX,
            counts: false,
            ..RequestWorkBudget::of(usize::MAX)
        };
        let mut run = RunningTransaction::new(budget, &step.author);
        let succeeded = self.plan(&general, true, &mut run)?;
        let mut steps = general.branch(succeeded).iter();
        let mut bytes_left = step.outcome_max;
        // `true` makes `execute_path` save the state for a rollback. That is always needed here,
        // because any step can fail after writing, if its result makes the reply too large.
        let results = self.execute_path(run, true, |state, outcome| {
            let result = state
                .to_simple_outcome(steps.next().expect("each outcome has its step"), outcome)?;
            bytes_left = bytes_left.checked_sub(result.line_bytes()).ok_or(Refused::TooLarge)?;
            Ok(result)
        })?;
        Ok(Outcome::Txn { succeeded, results, revision: self.revision })
    }

    fn to_simple_outcome(&self, step: &Step, outcome: StepOutcome) -> Result<OpOutcome, Refused> {
        let value = |previous: Option<Rows>| Some(previous?.items.first()?.1.value());
        Ok(match (outcome, step) {
            (StepOutcome::Put { previous }, _) => OpOutcome::Put { previous: value(previous) },
            (StepOutcome::Deleted { deleted, previous }, _) => {
                OpOutcome::Delete { deleted, previous: value(previous) }
            }
            (StepOutcome::Counted(value), _) => OpOutcome::Incr { value },
            (StepOutcome::Scanned(Rows { mut items, .. }), Step::Scan(scan)) => match &scan.span {
                Span::Key(key) => {
                    self.check_raft(key.as_str())?;
                    OpOutcome::Get { key: key.clone(), item: items.pop().map(|(_, item)| item) }
                }
                Span::Range { .. } | Span::Bytes { .. } => {
                    let goes_on = items.len() as u64 == scan.limit;
                    let next = items.pop_if(|_| goes_on).map(|(key, _)| key);
                    OpOutcome::List { items, next }
                }
            },
            (StepOutcome::Scanned(_) | StepOutcome::Branch { .. }, _) => {
                unreachable!("only scans have rows, and a txn is not nested")
            }
        })
    }
}

/// Converts a simple transaction to a general one. Each list reads one extra key, which tells the
/// client where the range continues.
fn to_general_transaction(txn: &Txn) -> Result<Transaction, Refused> {
    let mut general = txn.to_general().map_err(|_| Refused::Unreadable)?;
    for step in general.then.iter_mut().chain(&mut general.otherwise) {
        if let Step::Scan(scan) = step {
            scan.limit = at_most(Some(scan.limit)).min(LIST_MAX) as u64 + 1;
        }
    }
    Ok(general)
}

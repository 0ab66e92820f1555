//! Executes transactions, both general ones and the simple ones that `txn.rs` converts.
//!
//! The conditions choose a *path*: the steps to execute, at all levels of nesting. The path is
//! validated, and then executed. If a step is refused, the old state is restored.
//!
//! # Long results
//!
//! All results together must fit into one answer, which is also what nodes remember and forward. A
//! page that does not fit is *cut*, and names a revision at which a scan finds the rest. That is
//! the revision before the transaction, if no earlier step writes to the page's keys. Otherwise it
//! is the transaction's own revision, if no later step writes to them. If neither holds, the
//! transaction is refused.

use std::cmp::Ordering;

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::compare::{Relation, Target};
use distdb_protocol::ops::fenced::FencedTransaction;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{DeleteRange, Scan};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{Assign, Comparison, Step, Transaction};
use distdb_protocol::ops::watching::EventKind;
use distdb_protocol::value::Value;

use crate::kv::history::Author;
use crate::kv::outcome::{OUTCOME_BYTES_MAX, Outcome, Refused, Rows, StepOutcome};
use crate::kv::state::scan::RequestWorkBudget;
use crate::kv::state::{EntryApplyContext, State};
use crate::kv::store::Item;

/// Limits how many keys a transaction may examine, because all later writes wait while it runs. The
/// limit is the store's number of keys times this factor, but at least `LOOKS_MIN`.
const LOOKS_PER_KEY: u64 = 4;

/// A transaction may always examine this many keys, however small the store is.
const LOOKS_MIN: u64 = 1_000_000;

/// One item in the flat list of steps that a transaction will execute. The list is built by
/// evaluating the conditions first, and has only the branches that they select.
#[derive(Debug, Clone, Copy)]
enum TransactionPathItem<'a> {
    /// Starts the chosen branch of a nested transaction. The branch's steps follow in the path;
    /// `steps` is their number.
    Branch {
        succeeded: bool,
        steps: usize,
    },
    Step(&'a Step),
}

/// The state of a transaction during its execution.
pub(super) struct RunningTransaction<'a> {
    path: Vec<TransactionPathItem<'a>>,
    /// The index in `path` of the step that is being executed.
    at: usize,
    author: &'a Author,
    budget: RequestWorkBudget,
    has_written: bool,
}

impl<'a> RunningTransaction<'a> {
    pub(super) fn new(budget: RequestWorkBudget, author: &'a Author) -> Self {
        Self { path: Vec::new(), at: 0, author, budget, has_written: false }
    }
}

impl State {
    /// Evaluates a read-only transaction on a clone of the state, without a log entry.
    pub fn evaluate(&self, transaction: &Request) -> Result<Outcome, Refused> {
        let turns = &mut Vec::new();
        let mut step = EntryApplyContext {
            index: 0,
            author: Author::default(),
            owner: None,
            turns,
            outcome_max: OUTCOME_BYTES_MAX,
        };
        self.clone().execute_request(transaction, &mut step)
    }

    pub(super) fn delete_range(
        &mut self,
        delete: &DeleteRange,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let only = Transaction::of([Step::DeleteRange(delete.clone())]);
        match self.execute_general(&only, true, self.begin_transaction(step))?.1.pop() {
            Some(StepOutcome::Deleted { deleted, previous }) => {
                Ok(Outcome::RangeDeleted { deleted, previous, revision: self.revision })
            }
            other => unreachable!("a deletion has the outcome {other:?}"),
        }
    }

    pub(super) fn transact(
        &mut self,
        transaction: &Transaction,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        transaction.check().map_err(|_| Refused::Unreadable)?;
        let (succeeded, results) =
            self.execute_general(transaction, true, self.begin_transaction(step))?;
        Ok(Outcome::Transacted { succeeded, results, revision: self.revision })
    }

    pub(super) fn transact_fenced(
        &mut self,
        fenced: &FencedTransaction,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        fenced.check().map_err(|_| Refused::Unreadable)?;
        self.check_fence(fenced.fence)?;
        let run = self.begin_transaction(step);
        let mut counts_hold = true;
        for expected in &fenced.counts {
            self.check_span(&expected.span)?;
            counts_hold &= self.count(&expected.span, None) == expected.count;
        }
        let (succeeded, results) = self.execute_general(&fenced.transaction, counts_hold, run)?;
        Ok(Outcome::Transacted { succeeded, results, revision: self.revision })
    }

    fn begin_transaction<'a>(&self, step: &'a EntryApplyContext<'_>) -> RunningTransaction<'a> {
        let bytes = usize::try_from(step.outcome_max).expect("an outcome fits into memory");
        let looks = Some(LOOKS_MIN.max(LOOKS_PER_KEY * self.store.keys()));
        RunningTransaction::new(
            RequestWorkBudget { looks, ..RequestWorkBudget::of(bytes) },
            &step.author,
        )
    }

    fn execute_general<'a>(
        &mut self,
        transaction: &'a Transaction,
        may_succeed: bool,
        mut run: RunningTransaction<'a>,
    ) -> Result<(bool, Vec<StepOutcome>), Refused> {
        let succeeded = self.plan(transaction, may_succeed, &mut run)?;
        // Validate all puts first: as in etcd, a put's error takes precedence over a read's.
        for step in steps_of(&run.path) {
            if let Step::Put(put) = step {
                self.check_put(put)?;
            }
        }
        // Decide whether to prepare for a rollback. A failing step writes nothing itself, so a
        // rollback is needed only if a step can fail after an earlier step has written.
        let may_undo = steps_of(&run.path).skip_while(|step| !step.writes()).skip(1).any(may_fail);
        Ok((succeeded, self.execute_path(run, may_undo, |_, outcome| Ok(outcome))?))
    }

    /// Evaluates the conditions of `transaction`, and stores the steps of the selected branches in
    /// `run.path`. Returns whether the top-level conditions hold.
    ///
    /// Pass `may_succeed` as `false` if a condition that the caller checks itself has failed. The
    /// else-branch is then selected without evaluating the top-level conditions.
    pub(super) fn plan<'a>(
        &self,
        transaction: &'a Transaction,
        may_succeed: bool,
        run: &mut RunningTransaction<'a>,
    ) -> Result<bool, Refused> {
        let succeeded = may_succeed && self.conditions_hold(transaction, &mut run.budget)?;
        self.append_branch(transaction.branch(succeeded), &mut run.budget, &mut run.path)?;
        Ok(succeeded)
    }

    /// Whether all conditions hold. Evaluation stops at the first false one, so those after it
    /// can't cause an error.
    fn conditions_hold(
        &self,
        transaction: &Transaction,
        budget: &mut RequestWorkBudget,
    ) -> Result<bool, Refused> {
        for comparison in &transaction.compares {
            if !self.holds_for_all(comparison, budget)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn holds_for_all(
        &self,
        comparison: &Comparison,
        budget: &mut RequestWorkBudget,
    ) -> Result<bool, Refused> {
        self.check_span(&comparison.span)?;
        let mut is_empty = true;
        for (_, item) in self.within(&comparison.span, None) {
            budget.look_at(1)?;
            is_empty = false;
            if !condition_holds(Some(item), comparison.relation, &comparison.target)? {
                return Ok(false);
            }
        }
        Ok(!is_empty || condition_holds(None, comparison.relation, &comparison.target)?)
    }

    /// If `span` names a single key, checks that the key is in raft mode. A range of keys always
    /// passes, because it matches only raft-mode keys.
    pub(super) fn check_span(&self, span: &Span) -> Result<(), Refused> {
        span.key().map_or(Ok(()), |key| self.check_raft(key.as_str()))
    }

    /// Flattens the steps in `branch`, and appends them to `path`, the list of steps to execute.
    /// For a nested transaction, this evaluates its conditions, and appends only the steps that
    /// they select.
    fn append_branch<'a>(
        &self,
        branch: &'a [Step],
        budget: &mut RequestWorkBudget,
        path: &mut Vec<TransactionPathItem<'a>>,
    ) -> Result<(), Refused> {
        for step in branch {
            let Step::Transact(inner) = step else {
                path.push(TransactionPathItem::Step(step));
                continue;
            };
            let succeeded = self.conditions_hold(inner, budget)?;
            let branch = inner.branch(succeeded);
            path.push(TransactionPathItem::Branch { succeeded, steps: branch.len() });
            self.append_branch(branch, budget, path)?;
        }
        Ok(())
    }

    /// Atomically executes a transaction's selected steps, `run.path`. `finish` converts each
    /// step's outcome; if it returns an error, the transaction fails.
    ///
    /// If `may_undo` is `true`, the state is saved for a rollback. It must be `true` whenever a
    /// failure can follow a write.
    pub(super) fn execute_path<T>(
        &mut self,
        mut run: RunningTransaction<'_>,
        may_undo: bool,
        mut finish: impl FnMut(&Self, StepOutcome) -> Result<T, Refused>,
    ) -> Result<Vec<T>, Refused> {
        // Clone only if a rollback may be needed: the clone is O(1), but makes the next write copy
        // some tree nodes.
        let before =
            may_undo.then(|| (self.store.clone(), self.history.clone(), self.leases.clone()));
        let results = (0..run.path.len()).map(|at| {
            run.at = at;
            let outcome = self.execute_step(&mut run)?;
            finish(self, outcome)
        });
        let results: Result<Vec<_>, _> = results.collect();
        match (&results, before) {
            (Ok(_), _) => self.revision += u64::from(run.has_written),
            (Err(_), Some(before)) => (self.store, self.history, self.leases) = before,
            (Err(_), None) => assert!(!run.has_written, "no step after a write can fail"),
        }
        results
    }

    fn execute_step(&mut self, run: &mut RunningTransaction<'_>) -> Result<StepOutcome, Refused> {
        let revision = self.revision + 1;
        let outcome = match run.path[run.at] {
            TransactionPathItem::Branch { succeeded, steps } => {
                StepOutcome::Branch { succeeded, steps }
            }
            TransactionPathItem::Step(Step::Put(put)) => {
                let (held, lease) = self.check_put(put)?;
                let previous = self.previous(put.previous, || put.key.clone().into(), run)?;
                let value = put.value.as_ref().map(Value::as_bytes);
                let value = value.or(held.as_ref().map(Item::bytes)).unwrap_or_default();
                self.store_at(put.key.clone(), value, lease, revision, run.author);
                StepOutcome::Put { previous }
            }
            TransactionPathItem::Step(Step::DeleteRange(DeleteRange {
                span, previous, ..
            })) => {
                self.check_span(span)?;
                let previous = self.previous(*previous, || span.clone(), run)?;
                let keys = self.keys_to_delete(&span.with_binary(), &mut run.budget)?;
                let deleted = keys.len() as u64;
                for key in keys {
                    self.remove_at(key, EventKind::Delete, revision, run.author);
                }
                StepOutcome::Deleted { deleted, previous }
            }
            TransactionPathItem::Step(Step::Scan(scan)) => {
                StepOutcome::Scanned(self.read_for_step(scan, run)?)
            }
            TransactionPathItem::Step(Step::Incr(incr)) => {
                StepOutcome::Counted(self.add_at(&incr.key, incr.delta, revision, run.author)?)
            }
            TransactionPathItem::Step(Step::Transact(_)) => {
                unreachable!("a path has its branch instead")
            }
        };
        run.has_written |= outcome.has_changed();
        Ok(outcome)
    }

    fn keys_to_delete(
        &self,
        span: &Span,
        budget: &mut RequestWorkBudget,
    ) -> Result<Vec<Key>, Refused> {
        let keys = self.within(span, None).map(|(key, _)| key.clone());
        let keys: Vec<Key> = keys.take(budget.deletions.saturating_add(1)).collect();
        let counted = if span.key().is_some() { 0 } else { keys.len() };
        budget.deletions = budget.deletions.checked_sub(counted).ok_or(Refused::TooManyKeys)?;
        Ok(keys)
    }

    /// Checks that a transaction's put can be executed. Returns
    /// `(current item, lease after the put)`. The current item is returned only if the put needs
    /// it, for `keep_value` or `keep_lease`.
    fn check_put(&self, put: &Assign) -> Result<(Option<Item>, Option<LeaseId>), Refused> {
        self.check_raft(put.key.as_str())?;
        let keeps = put.keep_value || put.keep_lease;
        let held = keeps.then(|| self.store.get(&put.key).ok_or(Refused::NoKey)).transpose()?;
        let kept = held.filter(|_| put.keep_lease).and_then(|item| item.lease);
        let given = put.lease.map(|lease| self.existing_lease(lease)).transpose()?;
        Ok((held.cloned(), given.or(kept)))
    }

    fn previous(
        &self,
        wants_previous: bool,
        span: impl FnOnce() -> Span,
        run: &mut RunningTransaction<'_>,
    ) -> Result<Option<Rows>, Refused> {
        wants_previous.then(|| self.read_for_step(&Scan::new(span()), run)).transpose()
    }

    /// Reads a range of keys for one operation of a transaction, before that operation writes
    /// anything.
    ///
    /// If the rows don't all fit into the reply, the result names a revision at which the client
    /// can fetch the rest.
    fn read_for_step(
        &self,
        scan: &Scan,
        run: &mut RunningTransaction<'_>,
    ) -> Result<Rows, Refused> {
        let mut rows = self.rows(scan, &mut run.budget)?;
        if scan.keys_only {
            rows.drop_values();
        }
        if rows.cut {
            let (earlier, later) = run.path.split_at(run.at);
            let before = !run.has_written || !writes_to(earlier, &scan.span);
            let after = !writes_to(later, &scan.span);
            let own = before.then_some(self.revision).or(after.then_some(self.revision + 1));
            rows.revision = Some(scan.revision.or(own).ok_or(Refused::TooLarge)?);
        }
        Ok(rows)
    }
}

fn steps_of<'a>(path: &'a [TransactionPathItem<'a>]) -> impl Iterator<Item = &'a Step> {
    path.iter().filter_map(|item| {
        if let TransactionPathItem::Step(step) = item { Some(*step) } else { None }
    })
}

/// Whether `step` can fail after earlier steps of its transaction have run. Puts are validated in
/// advance, but only one that needs neither a lease nor the key's old item is sure to succeed.
///
/// For example, a lease that was created for a key's TTL ends if an earlier step deletes that key.
/// A put that names this lease then fails.
fn may_fail(step: &Step) -> bool {
    let Step::Put(put) = step else { return true };
    put.previous || put.keep_value || put.keep_lease || put.lease.is_some()
}

fn writes_to(path: &[TransactionPathItem<'_>], span: &Span) -> bool {
    let mut written = steps_of(path).filter(|step| step.writes()).filter_map(Step::span);
    written.any(|written| written.overlaps(span))
}

/// Evaluates a condition on a key's item; `held` is `None` if the key does not exist.
fn condition_holds(
    held: Option<&Item>,
    relation: Relation,
    target: &Target,
) -> Result<bool, Refused> {
    let number = |of: fn(&Item) -> u64| held.map_or(0, of);
    Ok(match target {
        Target::Value(value) => {
            held.is_some_and(|item| relation.holds(item.bytes(), value.as_bytes()))
        }
        Target::Version(version) => relation.holds(&number(|item| item.version), version),
        Target::Create(at) => relation.holds(&number(|item| item.create_revision), at),
        Target::Mod(at) => relation.holds(&number(|item| item.mod_revision), at),
        Target::Lease(lease) => relation.holds(&held.and_then(|item| item.lease), lease),
        Target::Number(number) => {
            // A missing key counts as 0, as for `incr`.
            let order = number.order_of(held.map_or(b"0", Item::bytes));
            relation.holds(&order.ok_or(Refused::NotANumber)?, &Ordering::Equal)
        }
    })
}

//! The executor of all transactions.
//!
//! The conditions choose a *path*: the steps to execute, at all levels of nesting. The path is
//! validated, and then executed. If a step is refused, the old state is restored.
//!
//! # Long results
//!
//! All results together must fit into one answer, which is also what nodes remember and forward. A
//! page that does not fit is *cut*, and names a revision at which a scan finds the rest: the one
//! before the transaction if no earlier step writes to its keys, or else that of the transaction if
//! no later step does. If there is no such revision, the transaction is refused.

use std::cmp::Ordering;

use crate::identity::LeaseId;
use crate::key::Key;
use crate::kv::history::Author;
use crate::kv::outcome::{OUTCOME_BYTES_MAX, Outcome, Refused, Rows, StepOutcome};
use crate::kv::state::scan::RequestWorkBudget;
use crate::kv::state::{EntryApplyContext, State};
use crate::kv::store::Item;
use crate::ops::compare::{Relation, Target};
use crate::ops::fenced::FencedTransaction;
use crate::ops::request::Request;
use crate::ops::scan::{DeleteRange, Scan};
use crate::ops::span::Span;
use crate::ops::transaction::{Assign, Comparison, Step, Transaction};
use crate::ops::watching::EventKind;
use crate::value::Value;

/// A transaction may look at each key of the store so often. Later writes wait while it does.
const LOOKS_PER_KEY: u64 = 4;

/// A transaction may look at this many keys, however small the store is.
const LOOKS_MIN: u64 = 1_000_000;

/// A part of a path.
#[derive(Debug, Clone, Copy)]
enum TransactionPathItem<'a> {
    /// The branch of a nested transaction, with the number of its steps, which follow.
    Branch {
        succeeded: bool,
        steps: usize,
    },
    Step(&'a Step),
}

/// A transaction that is being done.
pub(super) struct RunningTransaction<'a> {
    path: Vec<TransactionPathItem<'a>>,
    /// The position of the current step.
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
    /// The outcome of a transaction that only reads.
    pub(crate) fn evaluate(&self, transaction: &Request) -> Result<Outcome, Refused> {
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
        match self.do_general(&only, true, self.begin(step))?.1.pop() {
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
        let (succeeded, results) = self.do_general(transaction, true, self.begin(step))?;
        Ok(Outcome::Transacted { succeeded, results, revision: self.revision })
    }

    pub(super) fn transact_fenced(
        &mut self,
        fenced: &FencedTransaction,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        fenced.check().map_err(|_| Refused::Unreadable)?;
        self.check_fence(fenced.fence)?;
        let run = self.begin(step);
        let mut counts_hold = true;
        for expected in &fenced.counts {
            self.check_span(&expected.span)?;
            counts_hold &= self.count(&expected.span, None) == expected.count;
        }
        let (succeeded, results) = self.do_general(&fenced.transaction, counts_hold, run)?;
        Ok(Outcome::Transacted { succeeded, results, revision: self.revision })
    }

    fn begin<'a>(&self, step: &'a EntryApplyContext<'_>) -> RunningTransaction<'a> {
        let bytes = usize::try_from(step.outcome_max).expect("an outcome fits into memory");
        let looks = Some(LOOKS_MIN.max(LOOKS_PER_KEY * self.store.keys()));
        RunningTransaction::new(
            RequestWorkBudget { looks, ..RequestWorkBudget::of(bytes) },
            &step.author,
        )
    }

    fn do_general<'a>(
        &mut self,
        transaction: &'a Transaction,
        may_succeed: bool,
        mut run: RunningTransaction<'a>,
    ) -> Result<(bool, Vec<StepOutcome>), Refused> {
        let succeeded = self.plan(transaction, may_succeed, &mut run)?;
        // As in etcd, the failure of a put comes before that of a read.
        for step in steps_of(&run.path) {
            if let Step::Put(put) = step {
                self.check_put(put)?;
            }
        }
        // A step is refused before it writes.
        let may_undo = steps_of(&run.path).skip_while(|step| !step.writes()).skip(1).any(may_fail);
        Ok((succeeded, self.do_path(run, may_undo, |_, outcome| Ok(outcome))?))
    }

    /// Chooses the path. Returns whether the conditions hold.
    pub(super) fn plan<'a>(
        &self,
        transaction: &'a Transaction,
        may_succeed: bool,
        run: &mut RunningTransaction<'a>,
    ) -> Result<bool, Refused> {
        let succeeded = may_succeed && self.succeeds(transaction, &mut run.budget)?;
        self.follow(transaction.branch(succeeded), &mut run.budget, &mut run.path)?;
        Ok(succeeded)
    }

    /// Whether the conditions hold. A false one guards those after it.
    fn succeeds(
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
        it: &Comparison,
        budget: &mut RequestWorkBudget,
    ) -> Result<bool, Refused> {
        self.check_span(&it.span)?;
        let mut is_empty = true;
        for (_, item) in self.within(&it.span, None) {
            budget.look_at(1)?;
            is_empty = false;
            if !relates(Some(item), it.relation, &it.target)? {
                return Ok(false);
            }
        }
        Ok(!is_empty || relates(None, it.relation, &it.target)?)
    }

    /// A range has only keys in raft mode; a key that is named must be in it.
    pub(super) fn check_span(&self, span: &Span) -> Result<(), Refused> {
        span.key().map_or(Ok(()), |key| self.check_raft(key.as_str()))
    }

    /// Adds a branch to the path.
    fn follow<'a>(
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
            let succeeded = self.succeeds(inner, budget)?;
            let branch = inner.branch(succeeded);
            path.push(TransactionPathItem::Branch { succeeded, steps: branch.len() });
            self.follow(branch, budget, path)?;
        }
        Ok(())
    }

    /// Does all steps or none. `finish` makes the result of each, and may refuse it.
    pub(super) fn do_path<T>(
        &mut self,
        mut run: RunningTransaction<'_>,
        may_undo: bool,
        mut finish: impl FnMut(&Self, StepOutcome) -> Result<T, Refused>,
    ) -> Result<Vec<T>, Refused> {
        // A clone takes no time, but makes the next write copy some nodes of the trees.
        let before =
            may_undo.then(|| (self.store.clone(), self.history.clone(), self.leases.clone()));
        let results = (0..run.path.len()).map(|at| {
            run.at = at;
            let outcome = self.do_step(&mut run)?;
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

    fn do_step(&mut self, run: &mut RunningTransaction<'_>) -> Result<StepOutcome, Refused> {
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
                StepOutcome::Scanned(self.read_in(scan, run)?)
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

    /// The item of which a put keeps something, and the lease that the key gets.
    fn check_put(&self, put: &Assign) -> Result<(Option<Item>, Option<LeaseId>), Refused> {
        self.check_raft(put.key.as_str())?;
        let keeps = put.keep_value || put.keep_lease;
        let held = keeps.then(|| self.store.get(&put.key).ok_or(Refused::NoKey)).transpose()?;
        let kept = held.filter(|_| put.keep_lease).and_then(|item| item.lease);
        let given = put.lease.map(|lease| self.running(lease)).transpose()?;
        Ok((held.cloned(), given.or(kept)))
    }

    fn previous(
        &self,
        wants_previous: bool,
        span: impl FnOnce() -> Span,
        run: &mut RunningTransaction<'_>,
    ) -> Result<Option<Rows>, Refused> {
        wants_previous.then(|| self.read_in(&Scan::new(span()), run)).transpose()
    }

    /// Reads for the current step, before that writes anything.
    fn read_in(&self, scan: &Scan, run: &mut RunningTransaction<'_>) -> Result<Rows, Refused> {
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
    path.iter()
        .filter_map(|it| if let TransactionPathItem::Step(step) = it { Some(*step) } else { None })
}

/// Whether a step may be refused even though all puts were checked before the first step.
/// An earlier step may end the lease of a put, if that was made for a single key.
fn may_fail(step: &Step) -> bool {
    let Step::Put(put) = step else { return true };
    put.previous || put.keep_value || put.keep_lease || put.lease.is_some()
}

fn writes_to(path: &[TransactionPathItem<'_>], span: &Span) -> bool {
    let mut written = steps_of(path).filter(|step| step.writes()).filter_map(Step::span);
    written.any(|written| written.overlaps(span))
}

/// Whether a condition holds for a key with this item.
fn relates(held: Option<&Item>, relation: Relation, target: &Target) -> Result<bool, Refused> {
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

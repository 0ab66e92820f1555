//! Applies nested transactions and range operations to the [`Model`]. The model has no size limits.

use std::cmp::Reverse;

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::scan::{DeleteRange, Scan, Sort};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{Assign, Comparison, Step, Transaction};
use distdb_store::kv::outcome::{Outcome, Refused, Rows, StepOutcome};
use distdb_store::kv::store::{Head, Item};

use super::{Keys, Model, ModelOutcome};

/// A step to do, or the outcome of a nested transaction's conditions.
type ChosenStep<'a> = Result<&'a Step, StepOutcome>;

impl Model {
    pub(super) fn transact(&mut self, transaction: &Transaction) -> ModelOutcome {
        let mut path = Vec::new();
        let succeeded = self.choose(transaction, &mut path)?;
        for chosen in &path {
            if let Ok(Step::Put(put)) = chosen {
                self.to_store(put)?;
            }
        }
        let mut results = Vec::new();
        for chosen in path.into_iter().skip(1) {
            results.push(chosen.map_or_else(Ok, |step| self.step(step))?);
        }
        let writes = |outcome: &StepOutcome| {
            use StepOutcome::{Counted, Deleted, Put};
            matches!(outcome, Put { .. } | Counted(_) | Deleted { deleted: 1.., .. })
        };
        if results.iter().any(writes) {
            self.close_with_deletions();
        }
        Ok(Outcome::Transacted { succeeded, results, revision: self.revision() })
    }

    pub(super) fn delete_range(&mut self, delete: &DeleteRange) -> ModelOutcome {
        let (deleted, previous) = self.remove_span(delete)?;
        if deleted > 0 {
            self.close_with_deletions();
        }
        Ok(Outcome::RangeDeleted { deleted, previous, revision: self.revision() })
    }

    fn choose<'a>(
        &self,
        transaction: &'a Transaction,
        path: &mut Vec<ChosenStep<'a>>,
    ) -> Result<bool, Refused> {
        let mut succeeded = true;
        for comparison in &transaction.compares {
            succeeded = succeeded && self.holds_for_all(comparison)?;
        }
        let branch = if succeeded { &transaction.then } else { &transaction.otherwise };
        path.push(Err(StepOutcome::Branch { succeeded, steps: branch.len() }));
        for step in branch {
            if let Step::Transact(inner) = step {
                self.choose(inner, path)?;
            } else {
                path.push(Ok(step));
            }
        }
        Ok(succeeded)
    }

    fn holds_for_all(&self, comparison: &Comparison) -> Result<bool, Refused> {
        comparison.span.key().map_or(Ok(()), |key| self.check_mode(key))?;
        let all = within(&self.keys, &comparison.span);
        let mut holds =
            !all.is_empty() || Self::relates(None, comparison.relation, &comparison.target)?;
        for (_, item) in &all {
            holds = holds && Self::relates(Some(item), comparison.relation, &comparison.target)?;
        }
        Ok(holds)
    }

    fn step(&mut self, step: &Step) -> Result<StepOutcome, Refused> {
        Ok(match step {
            Step::Put(put) => {
                let (value, lease) = self.to_store(put)?;
                let previous = self.previous(put.previous, put.key.clone().into());
                self.store(&put.key, &value, lease);
                StepOutcome::Put { previous }
            }
            Step::DeleteRange(delete) => {
                let (deleted, previous) = self.remove_span(delete)?;
                StepOutcome::Deleted { deleted, previous }
            }
            Step::Scan(scan) => StepOutcome::Scanned(self.scan(scan)?),
            Step::Incr(incr) => StepOutcome::Counted(self.add(&incr.key, incr.delta)?),
            Step::Transact(_) => unreachable!("its branch was chosen"),
        })
    }

    fn to_store(&self, put: &Assign) -> Result<(Vec<u8>, Option<LeaseId>), Refused> {
        self.check_mode(&put.key)?;
        let held = || self.keys.get(&put.key).ok_or(Refused::NoKey);
        let value = match &put.value {
            Some(value) => value.as_bytes(),
            None => held()?.bytes(),
        };
        let lease = if put.keep_lease { held()?.lease } else { put.lease };
        Ok((value.to_vec(), lease.map(|lease| self.running(lease)).transpose()?))
    }

    fn remove_span(&mut self, delete: &DeleteRange) -> Result<(u64, Option<Rows>), Refused> {
        delete.span.key().map_or(Ok(()), |key| self.check_mode(key))?;
        let previous = self.previous(delete.previous, delete.span.clone());
        let all = within(&self.keys, &delete.span.with_binary());
        Ok((all.iter().filter_map(|(key, _)| self.remove(key)).count() as u64, previous))
    }

    fn previous(&self, is_asked: bool, span: Span) -> Option<Rows> {
        is_asked.then(|| self.scan(&Scan::new(span)).expect("the present can be read"))
    }

    fn scan(&self, scan: &Scan) -> Result<Rows, Refused> {
        let latest = self.revision();
        let floor = self.floor;
        let keys = match scan.revision {
            None => &self.keys,
            Some(at) if at > latest => return Err(Refused::FutureRevision { latest }),
            Some(at) if at < floor => return Err(Refused::Compacted { floor }),
            Some(at) => &*self.states[usize::try_from(at - 1).expect("it is in memory")],
        };
        let mut items = within(keys, &scan.span);
        let count = scan.after.is_none().then_some(items.len() as u64);
        if scan.descending {
            items.sort_by_key(|row| Reverse(rank(scan.sort, row)));
        } else {
            items.sort_by_key(|row| rank(scan.sort, row));
        }
        match &scan.after {
            None => {}
            Some(after) if scan.sort == Sort::Key => {
                items.retain(|(key, _)| key != after && (key < after) == scan.descending);
            }
            Some(after) => {
                let at = items.iter().position(|(key, _)| key == after).ok_or(Refused::NoKey)?;
                items.drain(..=at);
            }
        }
        let most = |bound: u64| if bound == 0 { u64::MAX } else { bound };
        let created = scan.min_create_revision..=most(scan.max_create_revision);
        let modified = scan.min_mod_revision..=most(scan.max_mod_revision);
        items.retain(|(_, item)| created.contains(&item.create_revision) && !scan.count_only);
        items.retain(|(_, item)| modified.contains(&item.mod_revision));
        let more = items.len() as u64 > most(scan.limit);
        items.truncate(usize::try_from(most(scan.limit)).unwrap_or(usize::MAX));
        for (_, item) in items.iter_mut().filter(|_| scan.keys_only) {
            *item = Item::new(Head::clone(item), b"");
        }
        Ok(Rows { items, keys_only: scan.keys_only, count, more, cut: false, revision: None })
    }
}

fn rank(sort: Sort, (key, item): &(Key, Item)) -> (u64, Vec<u8>) {
    match sort {
        Sort::Key => (0, key.as_bytes().into()),
        Sort::Version => (item.version, Vec::new()),
        Sort::Create => (item.create_revision, Vec::new()),
        Sort::Mod => (item.mod_revision, Vec::new()),
        Sort::Value => (0, item.bytes().to_vec()),
    }
}

fn within(keys: &Keys, span: &Span) -> Vec<(Key, Item)> {
    let its = keys.iter().filter(|(key, _)| span.has(key));
    its.map(|(key, item)| (key.clone(), item.clone())).collect()
}

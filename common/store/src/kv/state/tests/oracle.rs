//! The executor of `txn` in 0.3.0. Logs have its entries, so it defines their outcomes.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use distdb_protocol::key::Key;
use distdb_protocol::ops::compare::{Compare, Relation, Target};
use distdb_protocol::ops::keys::{Delete, Get, Incr, Put, Range, Selection, at_most};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::txn::Txn;
use distdb_protocol::ops::watching::EventKind;

use crate::kv::history::Author;
use crate::kv::outcome::{OpOutcome, Outcome, Refused};
use crate::kv::state::{EntryApplyContext, State};
use crate::kv::store::Item;

/// The most keys that a transaction removes by prefix: a refused transaction is undone, and may be
/// tried often.
const DELETED_MAX: u64 = 10_000;

/// The most keys in a list of a transaction.
const LIST_MAX: usize = 1_000;

impl State {
    pub(super) fn released_txn(
        &mut self,
        txn: &Txn,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        if !is_valid(txn) {
            return Err(Refused::Unreadable);
        }
        for compare in &txn.compares {
            self.check_raft(compare.key.as_str())?;
        }
        // A false condition guards those after it, as with && elsewhere.
        let mut verdicts = txn.compares.iter().map(|compare| self.holds(compare));
        let succeeded = verdicts.find(|verdict| *verdict != Ok(true)).unwrap_or(Ok(true))?;
        let ops = if succeeded { &txn.then } else { &txn.otherwise };
        // A clone takes no time. If an operation is refused, the old state is restored.
        let before = (self.store.clone(), self.history.clone(), self.leases.clone());
        let revision = self.revision + 1;
        match self.do_all(ops, revision, step) {
            Ok((results, has_written)) => {
                self.revision += u64::from(has_written);
                Ok(Outcome::Txn { succeeded, results, revision: self.revision })
            }
            Err(why) => {
                (self.store, self.history, self.leases) = before;
                Err(why)
            }
        }
    }

    fn do_all(
        &mut self,
        ops: &[Request],
        revision: u64,
        step: &EntryApplyContext<'_>,
    ) -> Result<(Vec<OpOutcome>, bool), Refused> {
        let mut results = Vec::new();
        let mut has_written = false;
        let mut bytes = 0;
        let mut deletable = DELETED_MAX;
        for op in ops {
            let result = self.do_one(op, revision, &step.author, &mut deletable)?;
            has_written |= result.has_changed();
            bytes += result.line_bytes();
            if bytes > step.outcome_max {
                return Err(Refused::TooLarge);
            }
            results.push(result);
        }
        Ok((results, has_written))
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the transaction was checked")]
    fn do_one(
        &mut self,
        op: &Request,
        revision: u64,
        author: &Author,
        deletable: &mut u64,
    ) -> Result<OpOutcome, Refused> {
        Ok(match op {
            Request::Put(Put { key, value, lease, previous, .. }) => {
                self.check_raft(key.as_str())?;
                let lease = lease.map(|lease| self.existing_lease(lease)).transpose()?;
                let before = self.store_at(key.clone(), value.as_bytes(), lease, revision, author);
                let before = before.filter(|_| *previous);
                OpOutcome::Put { previous: before.as_ref().map(Item::value) }
            }
            Request::Delete(Delete { selection: Selection::Key(key), previous, .. }) => {
                self.check_raft(key.as_str())?;
                let before = self.remove_at(key.clone(), EventKind::Delete, revision, author);
                let deleted = u64::from(before.is_some());
                let before = before.filter(|_| *previous);
                OpOutcome::Delete { deleted, previous: before.as_ref().map(Item::value) }
            }
            Request::Delete(Delete { selection: Selection::Prefix(prefix), .. }) => {
                let most = usize::try_from(*deletable).unwrap_or(usize::MAX);
                let keys = self.store.range(prefix, None).map(|(key, _)| key.clone());
                let keys: Vec<Key> = keys.take(most.saturating_add(1)).collect();
                let deleted = keys.len() as u64;
                *deletable = deletable.checked_sub(deleted).ok_or(Refused::TooManyKeys)?;
                for key in keys {
                    self.remove_at(key, EventKind::Delete, revision, author);
                }
                OpOutcome::Delete { deleted, previous: None }
            }
            Request::Get(Get { key, .. }) => {
                self.check_raft(key.as_str())?;
                OpOutcome::Get { key: key.clone(), item: self.store.get(key).cloned() }
            }
            Request::List(Range { prefix, limit, .. }) => self.list(prefix, *limit),
            Request::Incr(Incr { key, delta, .. }) => {
                OpOutcome::Incr { value: self.add_at(key, *delta, revision, author)? }
            }
            _ => return Err(Refused::Unreadable),
        })
    }

    fn list(&self, prefix: &str, limit: Option<u64>) -> OpOutcome {
        let limit = at_most(limit).min(LIST_MAX);
        let mut rows = self.store.range(prefix, None);
        let items = rows.by_ref().take(limit).map(|(key, item)| (key.clone(), item.clone()));
        let items: Vec<(Key, Item)> = items.collect();
        OpOutcome::List { items, next: rows.next().map(|(key, _)| key.clone()) }
    }

    fn holds(&self, compare: &Compare) -> Result<bool, Refused> {
        relates(self.store.get(&compare.key), compare.relation, &compare.target)
    }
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

fn is_valid(txn: &Txn) -> bool {
    let stores_once = |ops: &[Request]| {
        let mut stored = BTreeSet::new();
        let mut stores = ops.iter().filter(|op| matches!(op, Request::Put(_) | Request::Incr(_)));
        stores.all(|op| stored.insert(op.key().cloned()))
    };
    txn.compares.len().max(txn.ops().count()) <= 256
        && txn.ops().all(is_plain)
        && stores_once(&txn.then)
        && stores_once(&txn.otherwise)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "a txn takes no others")]
fn is_plain(op: &Request) -> bool {
    *op == match op.clone() {
        Request::Put(Put { key, value, lease, previous, .. }) => {
            Request::Put(Put { lease, previous, ..Put::new(key, value) })
        }
        Request::Delete(Delete { selection, previous, .. }) => {
            let previous = previous && matches!(selection, Selection::Key(_));
            Request::Delete(Delete { previous, ..Delete::new(selection) })
        }
        Request::Get(Get { key, .. }) => Request::Get(Get::new(key)),
        Request::List(Range { prefix, limit, .. }) => {
            Request::List(Range { prefix, limit, ..Range::new() })
        }
        Request::Incr(Incr { key, delta, .. }) => Request::Incr(Incr { delta, ..Incr::new(key) }),
        _ => return false,
    }
}

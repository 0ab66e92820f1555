//! Checks the order of revisions. A write's revision is its position in a single order of all
//! writes, across all keys. So revisions must not contradict each other, the values, or real time.
//!
//! Source: the data model of etcd, where each change of the store has its own revision, and the
//! whole store is linearizable. This check is cheaper than [`super::linearizability`], and unlike
//! that one, it finds a wrong order between two keys. But it says little about operations that
//! found nothing, since these have no revision. So it does not replace the other check.
//!
//! 1. No two writes share a revision. All answers give a put the same revision. A get returns the
//!    value of the put with its revision. A put without an answer gets its revision from the gets
//!    that saw it.
//! 2. In the order of revisions, a delete that removed something finds an existing key.
//! 3. A write that began after an answer for any key has a higher revision than that answer.
//! 4. A get that began after an answer for the same key has no lower revision than that answer.
//!
//! # Not done
//!
//! - Transactions, whose writes share a revision.
//! - Broadcast mode, where two nodes may use the same revision.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::Violation;
use crate::check::operation_table::table;
use crate::history::{History, Observed, Operation, Outcome};

/// Checks that the revisions in the answers of `history` are consistent with one order of all
/// writes.
///
/// # Errors
///
/// Returns the first contradiction that it finds.
pub fn check(history: &History) -> Result<(), Violation> {
    let judge = || {
        let order = HistoryByRevision::of(history)?;
        order.check_deletes()?;
        order.compare_with_real_time()
    };
    judge().map_err(|what| Violation { property: "revisions ordered", what })
}

/// An operation with the revision that its answer reported. For a get, that is the revision of the
/// put whose value it read.
#[derive(Debug, Clone, Copy)]
struct OperationAtRevision<'a> {
    revision: u64,
    operation: &'a Operation,
}

/// A put that did not fail, and so may have taken effect. `revision` is `None` until the put's own
/// answer, or a get of its value, reveals it.
#[derive(Debug, Clone, Copy)]
struct PossiblePut<'a> {
    revision: Option<u64>,
    operation: &'a Operation,
}

/// The operations of a history, arranged by the revisions that their answers show.
#[derive(Debug, Default)]
struct HistoryByRevision<'a> {
    writes: BTreeMap<u64, &'a Operation>,
    gets: Vec<OperationAtRevision<'a>>,
    /// The puts that may have taken effect, by key and value.
    puts: BTreeMap<(&'a str, &'a str), PossiblePut<'a>>,
}

impl<'a> HistoryByRevision<'a> {
    fn of(history: &'a History) -> Result<Self, String> {
        let mut order = Self::default();
        for operation in history.operations() {
            order.take(operation)?;
        }
        for get in order.gets.clone() {
            order.match_get_to_put(get)?;
        }
        Ok(order)
    }

    /// Indexes `operation` by the revision that its answer reports, if any. Fails if two writes
    /// report the same revision.
    fn take(&mut self, operation: &'a Operation) -> Result<(), String> {
        let answer = operation.answer();
        let revision = answer.and_then(|answer| answer.revision);
        if let Some(value) = operation.action.value()
            && operation.outcome != Outcome::Failed
        {
            self.puts.insert((&operation.key, value), PossiblePut { revision, operation });
        }
        let (Some(answer), Some(revision)) = (answer, revision) else {
            return Ok(());
        };
        match &answer.observed {
            Observed::Stored | Observed::Deleted { existed: true } => {
                if let Some(other) = self.writes.insert(revision, operation) {
                    return Err(violation("two writes share a revision", &[other, operation]));
                }
            }
            Observed::Got(Some(_)) => self.gets.push(OperationAtRevision { revision, operation }),
            Observed::Got(None) | Observed::Deleted { existed: false } => {}
        }
        Ok(())
    }

    /// Checks that `get` reports the same revision as the put whose value it read. If that put's
    /// revision is unknown, the put is assigned the revision that `get` reports.
    fn match_get_to_put(&mut self, get: OperationAtRevision<'a>) -> Result<(), String> {
        let Some(value) = get.operation.value_seen() else {
            return Ok(());
        };
        let Some(put) = self.puts.get_mut(&(get.operation.key.as_str(), value)) else {
            return Err(violation(
                "a get returned a value that no put can have stored",
                &[get.operation],
            ));
        };
        let revision = *put.revision.get_or_insert(get.revision);
        if revision != get.revision {
            let what = format!("a put is at revision {revision} and at {}", get.revision);
            return Err(violation(&what, &[put.operation, get.operation]));
        }
        let write = *self.writes.entry(revision).or_insert(put.operation);
        if !std::ptr::eq(write, put.operation) {
            let rows = [write, put.operation, get.operation];
            return Err(violation("a get returned the revision of another write", &rows));
        }
        Ok(())
    }

    /// Checks that each delete that reported removing a key directly follows a put of that key, in
    /// revision order. A key is skipped if one of its puts has an unknown revision, since that put
    /// could be the missing one.
    fn check_deletes(&self) -> Result<(), String> {
        let undated = self.puts.values().filter(|put| put.revision.is_none());
        let undated: BTreeSet<&str> = undated.map(|put| put.operation.key.as_str()).collect();
        let mut latest: BTreeMap<&str, &Operation> = BTreeMap::new();
        for write in self.writes.values() {
            let before = latest.insert(&write.key, write);
            let is_put = |operation: &Operation| operation.action.value().is_some();
            let is_fine = is_put(write) || before.is_some_and(is_put);
            if !is_fine && !undated.contains(write.key.as_str()) {
                let rows: Vec<_> = before.into_iter().chain([*write]).collect();
                return Err(violation("a delete removed a key that did not exist", &rows));
            }
        }
        Ok(())
    }

    fn compare_with_real_time(&self) -> Result<(), String> {
        let writes = self.writes.iter();
        let writes = writes
            .map(|(revision, operation)| OperationAtRevision { revision: *revision, operation });
        let writes: Vec<_> = writes.collect();
        let all = [writes.as_slice(), &self.gets].concat();
        if let Some((one, other)) = find_inversion(all.clone(), writes, |one, other| one < other) {
            return Err(violation(
                "a write's revision is not above one returned earlier",
                &[one, other],
            ));
        }
        let keys: BTreeSet<&str> = self.gets.iter().map(|get| get.operation.key.as_str()).collect();
        for key in keys {
            let is_of_key = |stamped: &&OperationAtRevision<'_>| stamped.operation.key == key;
            let all = all.iter().filter(is_of_key).copied().collect();
            let gets = self.gets.iter().filter(is_of_key).copied().collect();
            if let Some((one, other)) = find_inversion(all, gets, |one, other| one <= other) {
                return Err(violation(
                    "a get's revision is below one returned earlier",
                    &[one, other],
                ));
            }
        }
        Ok(())
    }
}

/// Finds two operations whose revisions contradict real time: one from `earlier` returned before
/// one from `later` began, yet `is_in_order` is false for their revisions.
fn find_inversion<'a>(
    mut earlier: Vec<OperationAtRevision<'a>>,
    mut later: Vec<OperationAtRevision<'a>>,
    is_in_order: impl Fn(u64, u64) -> bool,
) -> Option<(&'a Operation, &'a Operation)> {
    earlier.sort_by_key(|stamped| stamped.operation.returned());
    later.sort_by_key(|stamped| stamped.operation.invoked);
    let mut earlier = earlier.into_iter().peekable();
    let mut highest: Option<OperationAtRevision<'a>> = None;
    for one in later {
        let has_returned = |stamped: &OperationAtRevision<'_>| {
            stamped.operation.returned() < one.operation.invoked
        };
        while let Some(before) = earlier.next_if(has_returned) {
            if highest.is_none_or(|highest| highest.revision < before.revision) {
                highest = Some(before);
            }
        }
        if let Some(highest) = highest
            && !is_in_order(highest.revision, one.revision)
        {
            return Some((highest.operation, one.operation));
        }
    }
    None
}

fn violation(what: &str, operations: &[&Operation]) -> String {
    let rows = operations.iter().map(|operation| (*operation, false)).collect();
    format!("{what}\n{}", table(rows))
}

#[cfg(test)]
mod tests {
    use crate::check::test_histories::{delete, get, history, put, unknown_put};

    use super::*;

    fn assert_refused(history: &History, what: &str) {
        let violation = check(history).expect_err("it is no order");
        assert!(violation.what.starts_with(what), "{violation}");
    }

    /// All valid cases: reads in between, a removal, a put that only a get has seen.
    #[test]
    fn an_order_is_accepted() {
        let history = history([
            put("a", 0, 10).at(1),
            put("b", 5, 30).at(3),
            put("x", 12, 20).of("other").at(2),
            get("b", 20, 30).at(3),
            delete(true, 40, 50).at(4),
            unknown_put("c", 40),
            get("c", 60, 70).at(5),
            get(None, 40, 80),
            delete(false, 40, 80),
        ]);
        assert_eq!(check(&history), Ok(()));
    }

    #[test]
    fn two_writes_never_share_a_revision() {
        let history = history([put("a", 0, 10).at(1), put("b", 0, 10).of("other").at(1)]);
        assert_refused(&history, "two writes share a revision");
    }

    #[test]
    fn a_get_shows_a_value_with_the_revision_of_its_put() {
        let double = history([put("a", 0, 10).at(1), get("a", 20, 30).at(2)]);
        assert_refused(&double, "a put is at revision 1 and at 2");
        let unknown = [unknown_put("a", 0), get("a", 20, 30).at(1), get("a", 40, 50).at(2)];
        assert_refused(&history(unknown), "a put is at revision 1 and at 2");
        let other = [put("a", 0, 10).at(1), unknown_put("b", 0), get("b", 20, 30).at(1)];
        assert_refused(&history(other), "a get returned the revision of another write");
        assert_refused(
            &history([get("a", 0, 10).at(1)]),
            "a get returned a value that no put can have",
        );
    }

    #[test]
    fn a_delete_finds_what_it_removes() {
        let twice = [put("a", 0, 10).at(1), delete(true, 0, 20).at(2), delete(true, 0, 20).at(3)];
        assert_refused(&history(twice.clone()), "a delete removed a key that did not exist");
        let [put, first, second] = twice;
        assert_eq!(check(&history([put, unknown_put("b", 0), first, second])), Ok(()));
    }

    /// Checks of single keys can't find this.
    #[test]
    fn writes_of_two_keys_are_in_the_order_of_real_time() {
        let history = history([put("a", 0, 10).at(2), put("b", 20, 30).of("other").at(1)]);
        assert_refused(&history, "a write's revision is not above one returned earlier");
    }

    #[test]
    fn a_get_does_not_show_a_write_that_begins_later() {
        let history = history([get("a", 0, 10).at(1), put("a", 20, 30).at(1)]);
        assert_refused(&history, "a write's revision is not above one returned earlier");
    }

    /// Stale reads, of a write and of a removal, and a step back between two gets.
    #[test]
    fn a_get_is_not_below_what_was_answered() {
        let what = "a get's revision is below one returned earlier";
        let ab = [put("a", 0, 10).at(1), put("b", 5, 10).at(2)];
        let [a, b] = ab.clone();
        assert_refused(&history([a, b, get("a", 20, 30).at(1)]), what);
        let [a, b] = ab;
        assert_refused(&history([a, b, get("b", 5, 6).at(2), get("a", 7, 8).at(1)]), what);
        let removed = [put("a", 0, 10).at(1), delete(true, 0, 10).at(2), get("a", 20, 30).at(1)];
        assert_refused(&history(removed), what);
    }
}

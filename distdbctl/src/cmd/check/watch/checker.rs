//! Compares what watches delivered with what was written.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::key::Key;

use super::{DeliveredWatchEvents, DeliveredWatchLine};
use crate::cmd::check::report::ConsistencyViolation;
use crate::cmd::check::writer::RecordedWrite;

/// The writes that the clients of the watch check have sent. Every watch must deliver the
/// acknowledged writes, and may deliver the writes whose outcome is unknown.
#[derive(Debug, Default)]
pub(super) struct ExpectedWatchWrites {
    /// The key and value (`None` for a deletion) of each acknowledged write, by revision. Every
    /// watch under test must deliver these writes.
    acknowledged: BTreeMap<u64, (Key, Option<String>)>,
    /// The key and value of each put that was not acknowledged, but may have taken effect.
    unknown: BTreeSet<(Key, String)>,
    /// The key of each delete that was not acknowledged, but may have taken effect.
    unknown_deletes: BTreeSet<Key>,
}

impl ExpectedWatchWrites {
    pub(super) fn of(writes: &[RecordedWrite]) -> Self {
        let mut known = Self::default();
        for RecordedWrite { revision, key, value } in writes {
            match (revision, value) {
                (Some(revision), value) => {
                    known.acknowledged.insert(*revision, (key.clone(), value.clone()));
                }
                (None, Some(value)) => {
                    known.unknown.insert((key.clone(), value.clone()));
                }
                (None, None) => {
                    known.unknown_deletes.insert(key.clone());
                }
            }
        }
        known
    }

    /// Whether the watch event with this `revision`, `key` and `value` matches a write that a test
    /// client has sent. A `value` of `None` stands for a deletion.
    fn explains(&self, revision: u64, key: &Key, value: Option<&String>) -> bool {
        if let Some((written_key, stored)) = self.acknowledged.get(&revision) {
            return written_key == key && stored.as_ref() == value;
        }
        match value {
            Some(value) => self.unknown.contains(&(key.clone(), value.clone())),
            None => self.unknown_deletes.contains(key),
        }
    }
}

pub(super) fn judge(
    names: &[String],
    known: &ExpectedWatchWrites,
    delivered: &[DeliveredWatchEvents],
    last: u64,
) -> Result<(), ConsistencyViolation> {
    for (watch, delivered) in delivered.iter().enumerate() {
        let wrong = |what: String| ConsistencyViolation {
            property: "watches",
            what: format!("the watch started on {} {what}", names[watch]),
            ..ConsistencyViolation::default()
        };
        judge_one(names, known, &delivered.lines, last).map_err(wrong)?;
    }
    // Check that all watches have delivered the same revisions. An unacknowledged write may or may
    // not have taken effect, but the watches must agree on that.
    let changes = |delivered: &DeliveredWatchEvents| -> BTreeSet<u64> {
        let changes = delivered.lines.iter().filter_map(|line| match line {
            DeliveredWatchLine::Change { revision, .. } => Some(*revision),
            DeliveredWatchLine::Progress { .. } => None,
        });
        changes.collect()
    };
    let sets: Vec<_> = delivered.iter().map(changes).collect();
    for (watch, set) in sets.iter().enumerate().skip(1) {
        if let Some(revision) = set.symmetric_difference(&sets[0]).next() {
            let one = &names[0];
            let other = &names[watch];
            let what = format!(
                "only one of the watches started on {one} and {other} delivered \
                 revision {revision}"
            );
            return Err(ConsistencyViolation {
                property: "watches",
                what,
                ..ConsistencyViolation::default()
            });
        }
    }
    Ok(())
}

fn judge_one(
    names: &[String],
    known: &ExpectedWatchWrites,
    lines: &[DeliveredWatchLine],
    last: u64,
) -> Result<(), String> {
    let name = |node: &usize| &names[*node];
    let mut due = known.acknowledged.keys().copied().peekable();
    let mut before = 0;
    let mut promised = 0;
    for line in lines {
        match line {
            DeliveredWatchLine::Change { revision, node, key, value } => {
                let shown = value.as_deref().unwrap_or("deleted");
                let at = format!("revision {revision} ({key} {shown}), at {}", name(node));
                if *revision <= before {
                    return Err(format!("delivered {at}, after {before}: twice, or out of order"));
                }
                if *revision <= promised {
                    return Err(format!("delivered {at}, after the progress mark {promised}"));
                }
                if let Some(missed) = due.next_if(|due| due < revision) {
                    return Err(format!("skipped revision {missed}, and delivered {at}"));
                }
                if !known.explains(*revision, key, value.as_ref()) {
                    return Err(format!("delivered {at}, which nobody wrote"));
                }
                due.next_if_eq(revision);
                before = *revision;
            }
            DeliveredWatchLine::Progress { revision, node } => {
                if let Some(missed) = due.next_if(|due| due <= revision) {
                    let at = format!("progress mark {revision} at {}", name(node));
                    return Err(format!("delivered the {at} before revision {missed}"));
                }
                promised = promised.max(*revision);
            }
        }
    }
    match due.next() {
        Some(missed) => {
            Err(format!("never delivered revision {missed}, although the last is {last}"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> Key {
        Key::try_from("k").expect("a key")
    }

    fn change(revision: u64, value: &str) -> DeliveredWatchLine {
        DeliveredWatchLine::Change { revision, node: 0, key: key(), value: Some(value.to_owned()) }
    }

    fn mark(revision: u64) -> DeliveredWatchLine {
        DeliveredWatchLine::Progress { revision, node: 0 }
    }

    /// Checks the lines of two watches against three acknowledged puts, at revisions 1, 2 and 4,
    /// and one put of unknown outcome.
    fn judged(one: Vec<DeliveredWatchLine>, other: Vec<DeliveredWatchLine>) -> Result<(), String> {
        let write = |revision, value: &str| RecordedWrite {
            revision,
            key: key(),
            value: Some(value.to_owned()),
        };
        let writes =
            [write(Some(1), "a"), write(Some(2), "b"), write(None, "x"), write(Some(4), "c")];
        let delivered = [one, other].map(|lines| DeliveredWatchEvents { lines });
        let names = ["node1".to_owned(), "node2".to_owned()];
        judge(&names, &ExpectedWatchWrites::of(&writes), &delivered, 4)
            .map_err(|violation| violation.what)
    }

    fn all() -> Vec<DeliveredWatchLine> {
        vec![change(1, "a"), mark(1), change(2, "b"), mark(2), change(4, "c"), mark(9)]
    }

    fn refused(lines: Vec<DeliveredWatchLine>, why: &str) {
        let delivered = judged(all(), lines).expect_err(why);
        assert!(delivered.contains(why), "{delivered}");
    }

    #[test]
    fn all_once_in_order_is_accepted() {
        assert_eq!(judged(all(), all()), Ok(()));
        let with_unknown = || vec![change(1, "a"), change(2, "b"), change(3, "x"), change(4, "c")];
        assert_eq!(judged(with_unknown(), with_unknown()), Ok(()));
        refused(with_unknown(), "delivered revision 3");
    }

    #[test]
    fn gaps_repetitions_and_inventions_are_refused() {
        refused(vec![change(1, "a"), change(4, "c")], "skipped revision 2");
        refused(vec![change(1, "a"), change(2, "b")], "never delivered revision 4");
        refused(vec![change(1, "a"), change(2, "b"), change(2, "b")], "twice");
        refused(vec![change(1, "a"), change(2, "b"), change(1, "a")], "out of order");
        refused(vec![change(1, "a"), change(2, "x")], "nobody wrote");
        refused(vec![change(1, "a"), change(2, "b"), change(3, "y")], "nobody wrote");
    }

    #[test]
    fn progress_is_never_ahead() {
        refused(vec![change(1, "a"), mark(2), change(2, "b")], "before revision 2");
        let late = vec![change(1, "a"), change(2, "b"), mark(3), change(3, "x")];
        refused(late, "after the progress mark 3");
    }
}

//! The journal: recent changes that a continuous backup needs, and that history does not keep.
//!
//! History has the changes of keys until they are compacted, but nothing about the other tables:
//! leases, locks, `once` ids, modes and access rules. The journal has a *step* for each recent log
//! entry that changed these tables, with the rows that it changed. While a backup is connected, the
//! journal also has a *backlog* of the changes of keys that the backup has yet to fetch.
//!
//! The journal is neither replicated nor saved: a node that restarts rebuilds it from the log after
//! its last snapshot.

use std::sync::Arc;

use distdb_protocol::access::Rules;
use distdb_protocol::modes::ModeTable;
use distdb_protocol::sizes::scaled;
use imbl::Vector;
use serde::{Deserialize, Serialize};

use crate::kv::accounts::Accounts;
use crate::kv::history::Event;
use crate::kv::lock::Locks;
use crate::kv::once::Once;
use crate::kv::state::State;
use crate::kv::state::part::Part;

/// The memory limit for the changes to leases, locks and other tables that the journal keeps for
/// continuous backups. It suffices for about 50,000 grants or renewals of leases.
const STEPS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The memory limit for key changes that a continuous backup has yet to fetch. Beyond it, the
/// oldest changes are dropped. The limit suffices for several seconds of writes at network speed.
///
/// One log entry, such as a large delete, could exceed the limit alone and push out all earlier
/// changes. So the largest entry is not counted.
const BACKLOG_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The approximate fixed memory cost of each record that is buffered for continuous backups. The
/// size of the record's data is added to this.
const BASE_BYTES: usize = 256;

/// The maximum number of log entries that the journal for continuous backups can record within its
/// memory limit. Only entries that change leases, locks or other tables count.
pub const STEPS_MAX: usize = STEPS_BYTES_MAX / BASE_BYTES;

/// Buffers the recent changes of a node's replicated state for continuous backups. Cloning is O(1).
///
/// Invariants:
///
/// - `steps` has every change to the tables (leases, locks and so on) after the log entry `origin`.
/// - `tables` has copies of the tables as they are after the last of these changes.
/// - `bytes` is the size of `steps`.
#[derive(Debug, Clone)]
pub struct Journal {
    origin: JournalEntryPosition,
    steps: Vector<Arc<JournalRowDelta>>,
    bytes: usize,
    tables: JournalTableCopies,
    /// The store's revision after the last log entry that this journal recorded.
    revision: u64,
    backlog: Option<JournalKeyChanges>,
}

/// The point that a continuous backup has reached after one Raft log entry. `revision` is the
/// store's revision after that entry. `items` counts the changes that are stored for the entry.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct JournalEntryPosition {
    pub index: u64,
    pub revision: u64,
    pub unix_ms: u64,
    pub log_ms: u64,
    pub items: u64,
}

/// What one Raft log entry changed in the tables other than keys (leases, locks and so on), kept
/// for continuous backups. Each removed or added row is encoded with postcard.
#[derive(Debug)]
pub struct JournalRowDelta {
    pub mark: JournalEntryPosition,
    pub removed: Vec<Box<[u8]>>,
    pub added: Vec<Box<[u8]>>,
}

/// Copies of the replicated state's tables as of the last log entry that the journal recorded. The
/// journal compares them with the current state to find changed rows. Leases need no copy, because
/// the lease table tracks its own changes.
#[derive(Debug, Clone)]
struct JournalTableCopies {
    locks: Locks,
    once: Once,
    modes: ModeTable,
    rules: Arc<Rules>,
    accounts: Accounts,
}

/// The key changes that a continuous backup has yet to fetch: all those after the revision `after`,
/// without their old values.
#[derive(Debug, Clone)]
struct JournalKeyChanges {
    after: u64,
    changes: Vector<Event>,
    bytes: usize,
    bytes_max: usize,
    /// The largest Raft log entry among the buffered changes, as
    /// `(its revision, bytes of its changes)`. It is exempt from `bytes_max`, so that one
    /// huge delete does not push out all other changes.
    largest: (u64, usize),
}

impl Journal {
    /// Creates an empty journal that starts at `state`, the state after the log entry at `index`.
    pub fn new(index: u64, state: &State) -> Self {
        let State { locks, once, modes, rules, accounts, revision, log_ms, .. } = state.clone();
        Self {
            origin: JournalEntryPosition { index, revision, unix_ms: 0, log_ms, items: 0 },
            steps: Vector::new(),
            bytes: 0,
            tables: JournalTableCopies { locks, once, modes, rules, accounts },
            revision,
            backlog: None,
        }
    }

    /// Empties the journal, and restarts it from `state`, a snapshot taken at the log index
    /// `index`.
    pub fn skip_to(&mut self, index: u64, state: &State) {
        let bytes_max = self.backlog.as_ref().map(|backlog| backlog.bytes_max);
        let backlog = bytes_max.map(|bytes| JournalKeyChanges::after(state.revision, bytes));
        *self = Self { backlog, ..Self::new(index, state) };
    }

    /// Records what the log entry at `index` has changed. It must be called after each applied
    /// entry.
    pub fn record(&mut self, index: u64, unix_ms: u64, state: &State) {
        self.record_keys(state);
        let mut removed = Vec::new();
        let mut added = Vec::new();
        self.tables.catch_up(state, |before, after| {
            let [before, after] = [before, after].map(|row| row.as_ref().map(encode));
            if before != after {
                removed.extend(before);
                added.extend(after);
            }
        });
        let items = (removed.len() + added.len()) as u64;
        if items > 0 {
            let mark = JournalEntryPosition {
                index,
                revision: self.revision,
                unix_ms,
                log_ms: state.log_ms,
                items,
            };
            self.add(JournalRowDelta { mark, removed, added });
        }
    }

    /// Records only the changes of keys. That suffices for the puts of a batch after its first.
    pub fn record_keys(&mut self, state: &State) {
        if let Some(backlog) = &mut self.backlog {
            backlog.add_entry(state.revision, state.history.unswept_after(self.revision));
        }
        self.revision = state.revision;
    }

    /// Takes over the access rules of `state`, which a change of the cluster version has edited.
    /// That entry has no time, so it is no step, and a backup gets the rules with its first rows.
    pub fn adopt_rules(&mut self, state: &State) {
        self.tables.rules = Arc::clone(&state.rules);
    }

    /// Makes the journal keep key changes for a continuous backup, and drops those up to
    /// `revision`, which the backup has already fetched. With `None`, the journal stops keeping key
    /// changes. Their size limit follows the machine's `memory_bytes`.
    pub fn keep_after(&mut self, revision: Option<u64>, memory_bytes: u64) {
        let bytes_max = scaled(BACKLOG_BYTES_MAX, memory_bytes).max(STEPS_BYTES_MAX);
        self.keep(revision, bytes_max);
    }

    fn keep(&mut self, revision: Option<u64>, bytes_max: usize) {
        let Some(revision) = revision else { return self.backlog = None };
        let empty = |after| JournalKeyChanges::after(after, bytes_max);
        let backlog = self.backlog.get_or_insert_with(|| empty(self.revision));
        // Fast path: if all buffered changes have been fetched, drop them at once. This frees no
        // memory here, and so is cheap: the running backup has a clone of the journal, which shares
        // them.
        if let Some(last) = backlog.changes.back().filter(|last| last.revision <= revision) {
            *backlog = empty(last.revision);
        }
        while backlog.changes.front().is_some_and(|first| first.revision <= revision) {
            backlog.drop_oldest();
        }
    }

    /// Replaces this journal with `later`, a clone that a background job has advanced by one log
    /// entry. Meanwhile a backup may have reported progress through [`Self::keep_after`], which the
    /// clone has missed. That progress is carried over.
    pub fn replace(&mut self, later: Self) {
        let earlier = std::mem::replace(self, later);
        let bytes_max = earlier.backlog.as_ref().map_or(0, |backlog| backlog.bytes_max);
        self.keep(earlier.backlog.map(|backlog| backlog.after), bytes_max);
    }

    /// Returns the key changes after `revision` for a continuous backup, or `None` if the journal
    /// has not kept all of them.
    pub(crate) fn changes_after(&self, revision: u64) -> Option<impl Iterator<Item = &Event>> {
        let backlog = self.backlog.as_ref().filter(|backlog| backlog.after <= revision)?;
        Some(backlog.changes.iter().skip_while(move |change| change.revision <= revision))
    }

    /// Returns the newest changes to the tables (leases, locks and so on), one item for each log
    /// entry, oldest first. Entries are collected backwards from the newest, until `is_wanted`
    /// returns `false`.
    ///
    /// The first result is the position of the last recorded entry before the returned ones.
    pub fn newest(
        &self,
        is_wanted: impl Fn(&JournalEntryPosition) -> bool,
    ) -> (JournalEntryPosition, Vec<&JournalRowDelta>) {
        let newest = self.steps.iter().rev().map(|step| &**step);
        let mut steps: Vec<_> = newest.take_while(|step| is_wanted(&step.mark)).collect();
        steps.reverse();
        let before = self.steps.len().checked_sub(steps.len() + 1);
        (before.map_or(self.origin, |at| self.steps[at].mark), steps)
    }

    fn add(&mut self, step: JournalRowDelta) {
        self.bytes += step.bytes();
        self.steps.push_back(Arc::new(step));
        while self.bytes > STEPS_BYTES_MAX
            && let Some(oldest) = self.steps.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.origin = oldest.mark;
        }
    }

    /// Panics if the recorded table changes (`steps`) are not in log order, or if `bytes` is not
    /// their total size. Takes linear time.
    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        self.check_cheap_invariants();
        assert!(self.steps.iter().is_sorted_by_key(|step| step.mark.index), "steps are in order");
        let bytes: usize = self.steps.iter().map(|step| step.bytes()).sum();
        assert_eq!(self.bytes, bytes, "`bytes` is the size of all steps");
    }

    /// Checks the journal's invariants that take constant time. Debug builds call this after each
    /// batch of inputs.
    pub fn check_cheap_invariants(&self) {
        assert_eq!(self.steps.is_empty(), self.bytes == 0, "only an empty journal has no size");
        if let Some(first) = self.steps.front() {
            assert!(first.mark.index > self.origin.index, "all steps follow `origin`");
        }
    }
}

impl JournalRowDelta {
    fn bytes(&self) -> usize {
        let rows = self.removed.iter().chain(&self.added);
        BASE_BYTES + rows.map(|row| size_of_val(row) + row.len()).sum::<usize>()
    }
}

impl JournalTableCopies {
    /// Updates these table copies to match `state`. Calls `each` with the old and the new version
    /// of every row that has changed.
    fn catch_up(&mut self, state: &State, mut each: impl FnMut(Option<Part>, Option<Part>)) {
        for (old, new) in state.leases.changes() {
            each(old.cloned().map(Part::Lease), new.map(Part::Lease));
        }
        self.locks
            .catch_up(&state.locks, |old, new| each(old.map(Part::Lock), new.map(Part::Lock)));
        self.once.catch_up(&state.once, |id, old, new| {
            let [old, new] = [old, new].map(|done| Some(Part::Once(id.clone(), done?.clone())));
            each(old, new);
        });
        self.accounts.catch_up(&state.accounts, |[old, new]| {
            each(old.map(Part::Account), new.map(Part::Account));
        });
        if self.modes.digest() != state.modes.digest() {
            let rows = |modes: &ModeTable| modes.rows().clone().into_iter().collect();
            let part = |(prefix, rule)| Part::Rule(prefix, rule);
            report_differing_rows(rows(&self.modes), rows(&state.modes), part, &mut each);
            self.modes = state.modes.clone();
        }
        if !Arc::ptr_eq(&self.rules, &state.rules) {
            let [old, new] = [&self.rules, &state.rules].map(|rules| rules.rows().collect());
            report_differing_rows(old, new, Part::from, &mut each);
            self.rules = Arc::clone(&state.rules);
        }
    }
}

/// Calls `each` for every row that is in only one of `old` and `new`. It takes quadratic time, so
/// it is for small tables.
fn report_differing_rows<R: PartialEq>(
    mut old: Vec<R>,
    new: Vec<R>,
    part: impl Fn(R) -> Part,
    each: &mut impl FnMut(Option<Part>, Option<Part>),
) {
    for row in new {
        match old.iter().position(|old_row| *old_row == row) {
            Some(at) => drop(old.remove(at)),
            None => each(None, Some(part(row))),
        }
    }
    for row in old {
        each(Some(part(row)), None);
    }
}

impl JournalKeyChanges {
    fn after(revision: u64, bytes_max: usize) -> Self {
        Self { after: revision, changes: Vector::new(), bytes: 0, bytes_max, largest: (0, 0) }
    }

    fn add_entry<'a>(&mut self, revision: u64, changes: impl Iterator<Item = &'a Event>) {
        let before = self.bytes;
        for mut change in changes.cloned() {
            change.before = None;
            self.bytes += weight(&change);
            self.changes.push_back(change);
        }
        if self.bytes - before > self.largest.1 || self.largest.0 <= self.after {
            self.largest = (revision, self.bytes - before);
        }
        while self.bytes > self.bytes_max + self.largest.1 {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        let first = self.changes.pop_front().expect("the caller has seen one");
        self.bytes -= weight(&first);
        self.after = first.revision;
    }
}

fn weight(change: &Event) -> usize {
    BASE_BYTES
        + change.key.as_bytes().len()
        + change.after.as_ref().map_or(0, |item| item.bytes().len())
}

/// Encodes a table row with postcard.
pub fn encode(row: &Part) -> Box<[u8]> {
    postcard::to_stdvec(row).expect("a row has no unsized part").into()
}

#[cfg(test)]
mod tests {
    use distdb_protocol::key::Key;
    use distdb_protocol::modes::Mode;
    use distdb_protocol::ops::request::Request;
    use distdb_protocol::term::Stamp;
    use distdb_protocol::value::Value;

    use super::*;
    use crate::kv::command::{Command, Origin};

    #[test]
    fn one_large_entry_pushes_out_no_changes_but_two_do() {
        let mut state = State::new(Mode::Raft);
        let value = Value::try_from(vec![0; BACKLOG_BYTES_MAX / 128]).expect("it is short enough");
        let put = Command::Asked(Request::put(Key::try_from("k").expect("a key"), value));
        state.apply(1, Stamp::default(), &put.encode(&Origin::default()));
        let template = state.history.unswept_after(1).next().expect("the put");
        let mut backlog = JournalKeyChanges::after(1, BACKLOG_BYTES_MAX);
        let mut add = |revision, count| {
            let mut change = template.clone();
            change.revision = revision;
            backlog.add_entry(revision, std::iter::repeat_n(&change, count));
            backlog.after
        };
        assert_eq!([add(2, 1), add(3, 200), add(4, 1), add(5, 200)], [1, 1, 1, 3]);
    }
}

//! Range reads, at the current or a past revision.

use std::cmp::Ordering;

use crate::key::Key;
use crate::kv::outcome::{Refused, Rows};
use crate::kv::page::{ITEM_LINE_BYTES, PAGE_ITEMS_MAX};
use crate::kv::state::State;
use crate::kv::store::Item;
use crate::ops::bytes::line_bytes;
use crate::ops::keys::at_most;
use crate::ops::scan::{Page, Scan, Sort};
use crate::ops::span::Span;
use crate::sizes::{KEY_BYTES_MAX, RAFT_VALUE_JSON_BYTES_MAX};

/// What a page takes in its line: the longest item fits.
const PAGE_LINE_BYTES: usize = ITEM_LINE_BYTES + 2 * KEY_BYTES_MAX + RAFT_VALUE_JSON_BYTES_MAX;

type Row<'a> = (&'a Key, &'a Item);

/// What a request may still take. It is the same on all nodes.
#[derive(Debug)]
pub(super) struct Budget {
    /// For items in the line of the answer.
    pub(super) bytes: usize,
    /// The number of keys to look at.
    pub(super) looks: u64,
    /// The number of keys to delete in ranges.
    pub(super) deletions: usize,
    /// Whether a scan may count its whole range.
    pub(super) counts: bool,
}

impl Budget {
    /// It limits only the answer.
    pub(super) fn of(bytes: usize) -> Self {
        Self { bytes, looks: u64::MAX, deletions: usize::MAX, counts: true }
    }

    pub(super) fn look_at(&mut self, keys: u64) -> Result<(), Refused> {
        self.looks = self.looks.checked_sub(keys).ok_or(Refused::TooMuchWork)?;
        Ok(())
    }

    /// Takes the bytes for a row, if there are enough.
    fn take(&mut self, (key, item): Row<'_>, keys_only: bool) -> bool {
        let value = if keys_only { 0 } else { line_bytes(item.bytes()) };
        let bytes = ITEM_LINE_BYTES + line_bytes(key.as_str().as_bytes()) + value;
        self.bytes.checked_sub(bytes).map(|left| self.bytes = left).is_some()
    }
}

impl State {
    /// The first page of a scan.
    pub(crate) fn scan(&self, scan: &Scan) -> Result<Page, Refused> {
        let rows = self.rows(scan, &mut Budget::of(PAGE_LINE_BYTES))?;
        Ok(Rows { revision: scan.revision.or(Some(self.revision)), ..rows }.into_page())
    }

    /// Checks that the state after a revision is known.
    pub(crate) fn check_revision(&self, revision: u64) -> Result<(), Refused> {
        if revision > self.revision {
            return Err(Refused::FutureRevision { latest: self.revision });
        }
        self.check_kept(revision)
    }

    /// Checks that a revision was neither compacted nor lost in a restore.
    pub(crate) fn check_kept(&self, revision: u64) -> Result<(), Refused> {
        let floor = self.history.floor();
        if revision < floor {
            // Clients retry at the revision that is named, so it must not be lost, too.
            let floor = self.history.end_of_gap(floor, self.revision).unwrap_or(floor);
            return Err(Refused::Compacted { floor });
        }
        let next = self.history.end_of_gap(revision, self.revision);
        next.map_or(Ok(()), |next| Err(Refused::LostInRestore { next }))
    }

    /// As much of a scan's result as the budget allows.
    pub(super) fn rows(&self, scan: &Scan, budget: &mut Budget) -> Result<Rows, Refused> {
        scan.revision.map_or(Ok(()), |revision| self.check_revision(revision))?;
        let is_in_order = scan.sort == Sort::Key && !scan.descending;
        let from = scan.after.as_ref().filter(|_| is_in_order).map(Key::as_str);
        let last = self.last_told(scan)?;
        let mut looked_at = 0;
        let mut all = (self.within(&scan.span, from, scan.revision))
            .take_while(|(key, _)| scan.visible.reaches(key.as_str()))
            .filter(|(key, _)| scan.visible.shows(key.as_str()))
            .inspect(|_| looked_at += 1)
            .fuse();
        let passing = all.by_ref().filter(|row| passes(scan, last, *row));
        let limit = at_most(Some(scan.limit));
        let wanted = limit.min(PAGE_ITEMS_MAX);
        // One more tells whether the range goes on.
        let found = match (scan.count_only, is_in_order) {
            (true, _) => Vec::new(),
            (false, true) => passing.take(wanted + 1).collect(),
            (false, false) => first_of(passing, wanted + 1, scan),
        };
        let is_counted = budget.counts && scan.after.is_none();
        all.take_while(|_| is_counted).for_each(drop);
        budget.look_at(looked_at)?;
        let fitting =
            found.iter().take(wanted).take_while(|row| budget.take(**row, scan.keys_only));
        let items: Vec<_> = fitting.map(|(key, item)| ((*key).clone(), (*item).clone())).collect();
        let more = items.len() < found.len();
        let (cut, count) = (more && items.len() < limit, is_counted.then_some(looked_at));
        Ok(Rows { items, keys_only: scan.keys_only, count, more, cut, revision: None })
    }

    /// The key after which a scan continues, if its position in the order depends on what it holds.
    fn last_told<'a>(&'a self, scan: &'a Scan) -> Result<Option<Row<'a>>, Refused> {
        let Some(key) = scan.after.as_ref().filter(|_| scan.sort != Sort::Key) else {
            return Ok(None);
        };
        let is_its = scan.span.contains(key.as_str()) && scan.visible.shows(key.as_str());
        let item = self.held_at(key, scan.revision).filter(|_| is_its);
        item.map(|item| Some((key, item))).ok_or(Refused::NoKey)
    }

    fn held_at(&self, key: &Key, revision: Option<u64>) -> Option<&Item> {
        match revision {
            Some(revision) => self.history.at(&self.store, key, revision),
            None => self.store.get(key),
        }
    }

    /// The keys of a span, now or at a revision, in order. A range begins at `from`, if that is later.
    pub(crate) fn within<'a>(
        &'a self,
        span: &'a Span,
        from: Option<&'a str>,
        revision: Option<u64>,
    ) -> Box<dyn Iterator<Item = Row<'a>> + 'a> {
        let (start, end) = match span {
            Span::Key(key) => {
                return Box::new(self.held_at(key, revision).map(|item| (key, item)).into_iter());
            }
            Span::Range { start, end } => (from.max(Some(start.as_str())), end.as_deref()),
        };
        let is_below = move |key: &Key| end.is_none_or(|end| key.as_str() < end);
        let there = self.store.range("", start).take_while(move |(key, _)| is_below(key));
        let Some(revision) = revision else { return Box::new(there) };
        let then = move |key: &'a Key| Some((key, self.history.at(&self.store, key, revision)?));
        let is_older = move |row: &Row<'_>| row.1.mod_revision <= revision;
        let there = there.filter_map(move |row| Some(row).filter(is_older).or_else(|| then(row.0)));
        let gone = self.history.deleted("", start).take_while(move |key| is_below(key));
        let (mut there, mut gone) = (there.peekable(), gone.filter_map(then).peekable());
        Box::new(std::iter::from_fn(move || {
            let next = there.peek().map(|(key, _)| *key);
            gone.next_if(|(key, _)| next.is_none_or(|next| *key < next)).or_else(|| there.next())
        }))
    }
}

/// Whether a row passes the filters, and was not on an earlier page.
fn passes(scan: &Scan, last: Option<Row<'_>>, row: Row<'_>) -> bool {
    let (key, item) = row;
    let is_within = |revision, min, max| min <= revision && (max == 0 || revision <= max);
    let is_later = match (last, &scan.after) {
        (Some(last), _) => order(scan, last, row).is_lt(),
        (None, Some(after)) if scan.descending => key < after,
        (None, Some(after)) => key > after,
        (None, None) => true,
    };
    is_later
        && is_within(item.create_revision, scan.min_create_revision, scan.max_create_revision)
        && is_within(item.mod_revision, scan.min_mod_revision, scan.max_mod_revision)
}

/// No two keys are equal in this order, so all nodes sort alike.
fn order(scan: &Scan, (one_key, one): Row<'_>, (other_key, other): Row<'_>) -> Ordering {
    let ascending = match scan.sort {
        Sort::Key => one_key.cmp(other_key),
        Sort::Version => one.version.cmp(&other.version),
        Sort::Create => one.create_revision.cmp(&other.create_revision),
        Sort::Mod => one.mod_revision.cmp(&other.mod_revision),
        Sort::Value => one.bytes().cmp(other.bytes()),
    };
    let asked = if scan.descending { ascending.reverse() } else { ascending };
    asked.then_with(|| one_key.cmp(other_key))
}

/// The first `count` rows in the order of a scan. It never holds more than twice as many.
fn first_of<'a>(rows: impl Iterator<Item = Row<'a>>, count: usize, scan: &Scan) -> Vec<Row<'a>> {
    let mut first = Vec::new();
    for row in rows {
        first.push(row);
        if first.len() == 2 * count {
            first.select_nth_unstable_by(count, |one, other| order(scan, *one, *other));
            first.truncate(count);
        }
    }
    first.sort_unstable_by(|one, other| order(scan, *one, *other));
    first.truncate(count);
    first
}

//! Range reads, at the current or a past revision.

use std::cmp::Ordering;

use crate::key::Key;
use crate::kv::outcome::{Refused, Rows};
use crate::kv::page::{ITEM_LINE_BYTES, PAGE_ITEMS_MAX};
use crate::kv::state::State;
use crate::kv::state::range::KeyRow;
use crate::kv::store::Item;
use crate::ops::bytes::{key_line_bytes, line_bytes};
use crate::ops::keys::at_most;
use crate::ops::scan::{Page, Scan, Sort};
use crate::sizes::{KEY_JSON_BYTES_MAX, RAFT_VALUE_JSON_BYTES_MAX};

/// What a page takes in its line: the longest item fits.
const PAGE_LINE_BYTES: usize = ITEM_LINE_BYTES + KEY_JSON_BYTES_MAX + RAFT_VALUE_JSON_BYTES_MAX;

/// All rows of a sorted scan, so that its later pages need no sorting.
#[derive(Debug)]
pub(crate) struct CachedSortedScan {
    /// The scan, without its position and its limit.
    whole: Scan,
    rows: Vec<(Key, Item)>,
}

impl CachedSortedScan {
    /// Whether a scan continues a sorted one.
    pub(crate) fn is_needed_by(scan: &Scan) -> bool {
        scan.sort != Sort::Key
            && scan.after.is_some()
            && scan.revision.is_some()
            && !scan.count_only
    }

    /// Whether it has the rows for a scan.
    pub(crate) fn serves(&self, scan: &Scan) -> bool {
        Self::is_needed_by(scan) && self.whole == whole(scan)
    }
}

fn whole(scan: &Scan) -> Scan {
    let mut whole = scan.clone();
    whole.after = None;
    whole.limit = 0;
    whole.read = None;
    whole.min_revision = None;
    whole.checksum = None;
    whole
}

/// What a request may still take. It is the same on all nodes.
#[derive(Debug)]
pub(super) struct RequestWorkBudget {
    /// For items in the line of the answer.
    pub(super) bytes: usize,
    /// The number of keys to look at.
    pub(super) looks: Option<u64>,
    /// The number of keys to delete in ranges.
    pub(super) deletions: usize,
    /// Whether a scan may count its whole range.
    pub(super) counts: bool,
}

impl RequestWorkBudget {
    /// A budget that limits only the size of the answer.
    pub(super) fn of(bytes: usize) -> Self {
        Self { bytes, looks: None, deletions: usize::MAX, counts: true }
    }

    pub(super) fn look_at(&mut self, keys: u64) -> Result<(), Refused> {
        if let Some(looks) = &mut self.looks {
            *looks = looks.checked_sub(keys).ok_or(Refused::TooMuchWork)?;
        }
        Ok(())
    }

    /// Takes the bytes for a row, if there are enough.
    fn take(&mut self, (key, item): KeyRow<'_>, keys_only: bool) -> bool {
        let value = if keys_only { 0 } else { line_bytes(item.bytes()) };
        let bytes = ITEM_LINE_BYTES + key_line_bytes(key) + value;
        self.bytes.checked_sub(bytes).map(|left| self.bytes = left).is_some()
    }
}

impl State {
    /// The first page of a scan.
    pub(crate) fn scan(&self, scan: &Scan) -> Result<Page, Refused> {
        let rows = self.rows(scan, &mut RequestWorkBudget::of(PAGE_LINE_BYTES))?;
        let mut page = Rows { revision: scan.revision.or(Some(self.revision)), ..rows }.into_page();
        if let Some(texts) = page.count.filter(|_| scan.count_only && self.may_omit(&scan.span)) {
            let mut all = scan.clone();
            all.span = scan.span.with_binary();
            page.omitted = Some(self.count_visible(&all) - texts).filter(|count| *count > 0);
        }
        Ok(with_checksum(page, scan))
    }

    /// Sorts the rows of all pages of a scan.
    pub(crate) fn sort(&self, scan: &Scan) -> Result<CachedSortedScan, Refused> {
        scan.revision.map_or(Ok(()), |revision| self.check_revision(revision))?;
        let whole = whole(scan);
        let mut rows: Vec<_> =
            self.visible(&whole).filter(|row| passes(&whole, None, *row)).collect();
        rows.sort_unstable_by(|one, other| order(scan, *one, *other));
        let rows = rows.into_iter().map(|(key, item)| (key.clone(), item.clone())).collect();
        Ok(CachedSortedScan { whole, rows })
    }

    /// Like [`Self::scan`], from rows that are already sorted for it.
    pub(crate) fn scan_sorted(
        &self,
        scan: &Scan,
        CachedSortedScan { rows, .. }: &CachedSortedScan,
    ) -> Result<Page, Refused> {
        scan.revision.map_or(Ok(()), |revision| self.check_revision(revision))?;
        let last = self.last_returned(scan)?;
        let rest = &rows[rows.partition_point(|(key, item)| !passes(scan, last, (key, item)))..];
        let rest = rest.iter().map(|(key, item)| (key, item));
        let rows = fill(scan, rest, &mut RequestWorkBudget::of(PAGE_LINE_BYTES));
        Ok(with_checksum(Rows { revision: scan.revision, ..rows }.into_page(), scan))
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
    pub(super) fn rows(
        &self,
        scan: &Scan,
        budget: &mut RequestWorkBudget,
    ) -> Result<Rows, Refused> {
        scan.revision.map_or(Ok(()), |revision| self.check_revision(revision))?;
        let last = self.last_returned(scan)?;
        let count = (budget.counts && scan.after.is_none()).then(|| self.count_visible(scan));
        if budget.looks.is_some() {
            budget.look_at(count.unwrap_or_else(|| self.looks_of_rest(scan)))?;
        }
        let passing = self.visible(scan).filter(|row| passes(scan, last, *row));
        let rows = if scan.sort == Sort::Key || scan.count_only {
            fill(scan, passing, budget)
        } else {
            // One more row shows whether the range goes on.
            fill(scan, first_of(passing, page_len(scan) + 1, scan).into_iter(), budget)
        };
        Ok(Rows { count, ..rows })
    }

    fn count_visible(&self, scan: &Scan) -> u64 {
        match scan.visible.first() {
            None => self.count(&scan.span, scan.revision),
            Some(_) => self.visible(scan).count() as u64,
        }
    }

    /// The rows that the user may see. If they are sorted by key, they begin at the scan's position.
    fn visible<'a>(&'a self, scan: &'a Scan) -> impl Iterator<Item = KeyRow<'a>> {
        let is_by_key = scan.sort == Sort::Key;
        let from = scan.after.as_ref().filter(|_| is_by_key).map(Key::as_bytes);
        let descending = is_by_key && scan.descending;
        self.walk(&scan.span, scan.revision, from, descending)
            .take_while(move |(key, _)| descending || scan.visible.reaches(key.as_str()))
            .filter(|(key, _)| scan.visible.shows(key.as_str()))
    }

    /// What a scan with `after` takes of a transaction's budget. It is not the real work, but decides
    /// outcomes, so it is the same in all versions.
    fn looks_of_rest(&self, scan: &Scan) -> u64 {
        if scan.count_only {
            return 0;
        } else if scan.sort != Sort::Key || scan.descending {
            return self.count(&scan.span, scan.revision);
        }
        let mut looks = 0;
        let passing =
            self.visible(scan).inspect(|_| looks += 1).filter(|it| passes(scan, None, *it));
        for _ in passing.take(page_len(scan) + 1) {}
        looks
    }

    /// The key after which a scan continues, if its position in the order depends on what it holds.
    fn last_returned<'a>(&'a self, scan: &'a Scan) -> Result<Option<KeyRow<'a>>, Refused> {
        let Some(key) = scan.after.as_ref().filter(|_| scan.sort != Sort::Key) else {
            return Ok(None);
        };
        let is_its = scan.span.has(key) && scan.visible.shows(key.as_str());
        let item = self.held_at(key, scan.revision).filter(|_| is_its);
        item.map(|item| Some((key, item))).ok_or(Refused::NoKey)
    }
}

fn with_checksum(page: Page, scan: &Scan) -> Page {
    match scan.checksum {
        Some(initial) => page.into_checksum(initial),
        None => page,
    }
}

/// The most items on a page of a scan.
pub(super) fn page_len(scan: &Scan) -> usize {
    if scan.count_only { 0 } else { at_most(Some(scan.limit)).min(PAGE_ITEMS_MAX) }
}

/// A page with as many of these rows as the limit and the budget allow.
fn fill<'a>(
    scan: &Scan,
    found: impl Iterator<Item = KeyRow<'a>>,
    budget: &mut RequestWorkBudget,
) -> Rows {
    let mut found = found.peekable();
    let mut items = Vec::new();
    while items.len() < page_len(scan)
        && let Some((key, item)) = found.next_if(|row| budget.take(*row, scan.keys_only))
    {
        items.push((key.clone(), item.clone()));
    }
    let more = !scan.count_only && found.peek().is_some();
    let cut = more && items.len() < at_most(Some(scan.limit));
    Rows { items, keys_only: scan.keys_only, count: None, more, cut, revision: None }
}

/// Whether a row passes the filters, and was not on an earlier page.
fn passes(scan: &Scan, last: Option<KeyRow<'_>>, row: KeyRow<'_>) -> bool {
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
fn order(scan: &Scan, (one_key, one): KeyRow<'_>, (other_key, other): KeyRow<'_>) -> Ordering {
    let ascending = match scan.sort {
        Sort::Key => one_key.cmp(other_key),
        Sort::Version => one.version.cmp(&other.version),
        Sort::Create => one.create_revision.cmp(&other.create_revision),
        Sort::Mod => one.mod_revision.cmp(&other.mod_revision),
        Sort::Value => one.bytes().cmp(other.bytes()),
    };
    let ordering = if scan.descending { ascending.reverse() } else { ascending };
    ordering.then_with(|| one_key.cmp(other_key))
}

/// The first `count` rows in the order of a scan. It never holds more than twice as many.
fn first_of<'a>(
    rows: impl Iterator<Item = KeyRow<'a>>,
    count: usize,
    scan: &Scan,
) -> Vec<KeyRow<'a>> {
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

//! Range reads, at the current or a past revision.

use std::cmp::Ordering;

use distdb_protocol::key::Key;
use distdb_protocol::ops::bytes::{key_line_bytes, line_bytes};
use distdb_protocol::ops::keys::at_most;
use distdb_protocol::ops::scan::{Page, Scan, Sort};
use distdb_protocol::sizes::{KEY_JSON_BYTES_MAX, RAFT_VALUE_JSON_BYTES_MAX};

use crate::kv::outcome::{Refused, Rows};
use crate::kv::page::{ITEM_LINE_BYTES, PAGE_ITEMS_MAX};
use crate::kv::state::State;
use crate::kv::state::range::KeyRow;
use crate::kv::store::Item;

/// The most bytes of JSON in one page of a scan. It equals the size of the largest possible key and
/// value, so any item fits on a page.
const PAGE_LINE_BYTES: usize = ITEM_LINE_BYTES + KEY_JSON_BYTES_MAX + RAFT_VALUE_JSON_BYTES_MAX;

/// Caches the result of a scan that is ordered by something other than the key. Without the cache,
/// the rows would have to be sorted again for each page.
#[derive(Debug)]
pub struct CachedSortedScan {
    /// The scan request whose result is cached here. Its per-page fields, such as `after` and
    /// `limit`, are cleared, so that the requests for all pages match it.
    whole: Scan,
    rows: Vec<(Key, Item)>,
}

impl CachedSortedScan {
    /// Whether `scan` can use a cache of sorted rows. It must be sorted by something other than the
    /// key, read at a fixed revision, and ask for a page after the first.
    pub fn is_needed_by(scan: &Scan) -> bool {
        scan.sort != Sort::Key
            && scan.after.is_some()
            && scan.revision.is_some()
            && !scan.count_only
    }

    /// Whether this cache has the rows that `scan` needs.
    pub fn serves(&self, scan: &Scan) -> bool {
        Self::is_needed_by(scan) && self.whole == without_paging(scan)
    }
}

fn without_paging(scan: &Scan) -> Scan {
    let mut whole = scan.clone();
    whole.after = None;
    whole.limit = 0;
    whole.read = None;
    whole.min_revision = None;
    whole.checksum = None;
    whole
}

/// The remaining limits of one request: keys examined, keys deleted, and reply size. Hitting a
/// limit changes the request's result, so all nodes must use the same limits, or their states would
/// diverge.
#[derive(Debug)]
pub(super) struct RequestWorkBudget {
    /// The bytes left for items in the JSON answer.
    pub(super) bytes: usize,
    /// How many more keys the request may examine; `None` for no limit.
    pub(super) looks: Option<u64>,
    /// How many more keys the request may delete through ranges.
    pub(super) deletions: usize,
    /// Whether a scan may also compute the total number of keys in its range, beyond those on its
    /// page.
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

    /// Deducts the size of a row from the budget. Returns `false`, and deducts nothing, if the row
    /// does not fit.
    fn take(&mut self, (key, item): KeyRow<'_>, keys_only: bool) -> bool {
        let value = if keys_only { 0 } else { line_bytes(item.bytes()) };
        let bytes = ITEM_LINE_BYTES + key_line_bytes(key) + value;
        self.bytes.checked_sub(bytes).map(|left| self.bytes = left).is_some()
    }
}

impl State {
    /// Reads one page of `scan`.
    pub fn scan(&self, scan: &Scan) -> Result<Page, Refused> {
        let rows = self.rows(scan, &mut RequestWorkBudget::of(PAGE_LINE_BYTES))?;
        let mut page = Rows { revision: scan.revision.or(Some(self.revision)), ..rows }.into_page();
        if let Some(texts) = page.count.filter(|_| scan.count_only && self.may_omit(&scan.span)) {
            let mut all = scan.clone();
            all.span = scan.span.with_binary();
            page.omitted = Some(self.count_visible(&all) - texts).filter(|count| *count > 0);
        }
        Ok(with_checksum(page, scan))
    }

    /// Collects and sorts the rows of all pages of `scan`, for [`Self::scan_sorted`].
    pub fn sort(&self, scan: &Scan) -> Result<CachedSortedScan, Refused> {
        scan.revision.map_or(Ok(()), |revision| self.check_revision(revision))?;
        let whole = without_paging(scan);
        let mut rows: Vec<_> =
            self.visible(&whole).filter(|row| passes(&whole, None, *row)).collect();
        rows.sort_unstable_by(|one, other| order(scan, *one, *other));
        let rows = rows.into_iter().map(|(key, item)| (key.clone(), item.clone())).collect();
        Ok(CachedSortedScan { whole, rows })
    }

    /// Reads one page of `scan` from rows that [`Self::sort`] has already sorted. The page is the
    /// same as [`Self::scan`] would read.
    pub fn scan_sorted(
        &self,
        scan: &Scan,
        CachedSortedScan { rows, .. }: &CachedSortedScan,
    ) -> Result<Page, Refused> {
        scan.revision.map_or(Ok(()), |revision| self.check_revision(revision))?;
        let last = self.last_returned(scan)?;
        let rest = &rows[rows.partition_point(|(key, item)| !passes(scan, last, (key, item)))..];
        let rest = rest.iter().map(|(key, item)| (key, item));
        let rows = fill_page(scan, rest, &mut RequestWorkBudget::of(PAGE_LINE_BYTES));
        Ok(with_checksum(Rows { revision: scan.revision, ..rows }.into_page(), scan))
    }

    /// Checks that `revision` can be read: it is not in the future, compacted, or lost in a
    /// restore.
    pub fn check_revision(&self, revision: u64) -> Result<(), Refused> {
        if revision > self.revision {
            return Err(Refused::FutureRevision { latest: self.revision });
        }
        self.check_kept(revision)
    }

    /// Checks that a revision was neither compacted nor lost in a restore.
    pub fn check_kept(&self, revision: u64) -> Result<(), Refused> {
        let floor = self.history.floor();
        if revision < floor {
            // Clients retry at the revision that the error names, so it must be readable. That is
            // normally `floor`. But a restore skips many revisions, and `floor` may be one of them.
            // Then name the first revision after the skipped ones.
            let floor = self.history.end_of_gap(floor, self.revision).unwrap_or(floor);
            return Err(Refused::Compacted { floor });
        }
        let next = self.history.end_of_gap(revision, self.revision);
        next.map_or(Ok(()), |next| Err(Refused::LostInRestore { next }))
    }

    /// Returns as many rows of `scan` as its limit and `budget` allow.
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
        let recent = self.visible_from(scan, scan.min_mod_revision);
        let passing = recent.filter(|row| passes(scan, last, *row));
        let rows = if scan.sort == Sort::Key || scan.count_only {
            fill_page(scan, passing, budget)
        } else {
            // Fetch one extra row, to learn whether the range continues.
            fill_page(scan, first_of(passing, page_len(scan) + 1, scan).into_iter(), budget)
        };
        Ok(Rows { count, ..rows })
    }

    fn count_visible(&self, scan: &Scan) -> u64 {
        match scan.visible.first() {
            None => self.count(&scan.span, scan.revision),
            Some(_) => self.visible(scan).count() as u64,
        }
    }

    /// Returns the rows of `scan` that the access rules let its user see. If the scan is sorted by
    /// key, this starts at `scan.after`, the last key of the previous page.
    fn visible<'a>(&'a self, scan: &'a Scan) -> impl Iterator<Item = KeyRow<'a>> {
        self.visible_from(scan, 0)
    }

    /// Like [`Self::visible`], but may leave out the keys last written before `revision`.
    fn visible_from<'a>(
        &'a self,
        scan: &'a Scan,
        revision: u64,
    ) -> impl Iterator<Item = KeyRow<'a>> {
        let is_by_key = scan.sort == Sort::Key;
        let from = scan.after.as_ref().filter(|_| is_by_key).map(Key::as_bytes);
        let descending = is_by_key && scan.descending;
        self.walk(&scan.span, scan.revision, from, descending, revision)
            .take_while(move |(key, _)| descending || scan.visible.reaches(key.as_str()))
            .filter(|(key, _)| scan.visible.shows(key.as_str()))
    }

    /// Returns how many examined keys to charge to a transaction's budget for a scan's second or
    /// later page. The number is only an estimate, but it decides whether the transaction is
    /// refused. So the formula must not change between releases, or replicas would diverge.
    fn looks_of_rest(&self, scan: &Scan) -> u64 {
        if scan.count_only {
            return 0;
        } else if scan.sort != Sort::Key || scan.descending {
            return self.count(&scan.span, scan.revision);
        }
        let mut looks = 0;
        let passing =
            self.visible(scan).inspect(|_| looks += 1).filter(|row| passes(scan, None, *row));
        for _ in passing.take(page_len(scan) + 1) {}
        looks
    }

    /// Returns the last key of the previous page (`scan.after`) with its item. A scan that is
    /// sorted by value, version or revision needs that item to find where to continue. Returns
    /// `None` for a first page, or if the scan is sorted by key.
    fn last_returned<'a>(&'a self, scan: &'a Scan) -> Result<Option<KeyRow<'a>>, Refused> {
        let Some(key) = scan.after.as_ref().filter(|_| scan.sort != Sort::Key) else {
            return Ok(None);
        };
        let is_in_scan = scan.span.has(key) && scan.visible.shows(key.as_str());
        let item = self.held_at(key, scan.revision).filter(|_| is_in_scan);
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

/// Builds a page from as many rows of `found` as the scan's limit and `budget` allow.
fn fill_page<'a>(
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

/// Whether `row` belongs in the rest of `scan`: it matches the scan's revision filters, and sorts
/// after the previous page. `last` is that page's final row, which is needed only if the scan is
/// not sorted by key.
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

/// Compares two rows in the scan's sort order. Ties are broken by key, so all nodes sort alike.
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

/// Returns the first `count` rows in the scan's order, holding at most twice as many in memory.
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

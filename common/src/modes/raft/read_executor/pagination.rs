//! What a node remembers between the pages of a list: its revision, and its sorted rows.
//!
//! The sorted rows are kept from the second page on. So unless a scan is sorted by key, its first
//! two pages take time proportional to the whole range.

use std::collections::VecDeque;
use std::ops::RangeBounds;
use std::sync::Arc;

use distdb_protocol::ops::keys::{Diff, Range, at_most};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::Scan;
use distdb_protocol::ops::transaction::StepDone;
use distdb_protocol::time::Time;
use distdb_store::kv::state::CachedSortedScan;

use crate::modes::raft::background_jobs::BackgroundJobQueue;
use crate::modes::raft::compacted_history::PAUSE_MAX;

/// The node remembers the revision of each unfinished paginated list, so that the next page can be
/// read at it too. This is the most revisions that it remembers.
const REVISIONS_MAX: usize = 1_024;

/// The most sorted scans whose rows are cached. Each takes 32 bytes per key.
const SORTED_MAX: usize = 4;

/// Remembers the revisions and the sorted rows that the next pages of unfinished lists will need.
///
/// Invariant: both queues are ordered by the time of last use, the oldest first.
#[derive(Debug, Default)]
pub(super) struct PaginationCache {
    /// The paginated lists whose next page is expected. Each has the time of its last use, its
    /// revision, and whether its last page was empty.
    ///
    /// A request counts as a next page if it has that revision and a start key. An empty page gives
    /// the client no start key, so any scan at that revision counts then.
    revisions: VecDeque<(Time, (u64, bool))>,
    sorted: VecDeque<(Time, Arc<CachedSortedScan>)>,
}

impl PaginationCache {
    pub(super) fn expect(&mut self, now: Time, rest: (u64, bool)) {
        self.revisions.retain(|(_, other)| *other != rest);
        self.revisions.push_back((now, rest));
    }

    /// Records the revision of each truncated scan in a transaction's `results`. That keeps the
    /// revision readable for a while after a compaction, so that the client can fetch the next
    /// page.
    pub(super) fn expect_rests(&mut self, now: Time, results: &[StepDone]) {
        for result in results {
            match result {
                StepDone::Scan(page) => {
                    if let Some(revision) = page.revision {
                        self.expect(now, (revision, page.items.is_empty()));
                    }
                }
                StepDone::Transact { results, .. } => self.expect_rests(now, results),
                StepDone::Put { .. } | StepDone::DeleteRange { .. } | StepDone::Incr { .. } => {}
            }
        }
    }

    pub(super) fn expects(&self, revisions: impl RangeBounds<u64>) -> bool {
        self.revisions.iter().any(|(_, (revision, _))| revisions.contains(revision))
    }

    /// Whether `request` may be asking for the next page of a list that was read at `revision`.
    pub(super) fn is_rest(&self, request: &Request, revision: u64) -> bool {
        let mut at_revision = self.revisions.iter().filter(|(_, (known, _))| *known == revision);
        at_revision.any(|(_, (_, was_empty))| {
            is_later_page(request) || *was_empty && matches!(request, Request::Scan(_))
        })
    }

    pub(super) fn keep(&mut self, now: Time, sorted: Arc<CachedSortedScan>) {
        self.sorted.retain(|(_, other)| !Arc::ptr_eq(other, &sorted));
        self.sorted.push_back((now, sorted));
    }

    pub(super) fn sorted_for(&self, request: &Request) -> Option<Arc<CachedSortedScan>> {
        let Request::Scan(scan) = request else { return None };
        self.sorted.iter().map(|(_, sorted)| sorted).find(|sorted| sorted.serves(scan)).cloned()
    }

    pub(super) fn expire(&mut self, now: Time, jobs: &mut BackgroundJobQueue) {
        while take_unused(&mut self.revisions, now, REVISIONS_MAX).is_some() {}
        while let Some(sorted) = take_unused(&mut self.sorted, now, SORTED_MAX) {
            jobs.discard(sorted);
        }
    }
}

fn take_unused<T>(all: &mut VecDeque<(Time, T)>, now: Time, most: usize) -> Option<T> {
    all.front().filter(|(used, _)| all.len() > most || now.since(*used) >= PAUSE_MAX)?;
    all.pop_front().map(|(_, item)| item)
}

/// Whether `request` has a start key, as a request for a later page of a list does.
fn is_later_page(request: &Request) -> bool {
    matches!(
        request,
        Request::Scan(Scan { after: Some(_), .. })
            | Request::List(Range { start: Some(_), .. })
            | Request::Diff(Diff { start: Some(_), to: Some(_), .. })
    )
}

/// Whether the node has truncated a page, so that it has fewer items than the client asked for.
pub(super) fn is_cut(request: &Request, reply: &Reply) -> bool {
    match (request, reply) {
        (_, Reply::Page(page)) => page.cut,
        (Request::List(operation), Reply::List(list)) => {
            list.more && list.items.len() < at_most(operation.limit)
        }
        (Request::Diff(operation), Reply::Diff(diff)) => {
            diff.more && diff.items.len() < at_most(operation.limit)
        }
        (_, _) => false,
    }
}

//! What a node remembers between the pages of a list: its revision, and its sorted rows.

use std::collections::VecDeque;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use crate::kv::state::Sorted;
use crate::ops::keys::{Diff, Range, at_most};
use crate::ops::reply::Reply;
use crate::ops::request::Request;
use crate::ops::scan::Scan;
use crate::ops::transaction::StepDone;
use crate::raft_mode::jobs::Jobs;
use crate::time::Time;

/// A client that asks for no page for this long has given up.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The most revisions that are remembered.
const REVISIONS_MAX: usize = 1_024;

/// The most sorted lists that are remembered. Each takes 32 bytes for a key.
const SORTED_MAX: usize = 4;

/// Invariant: both are in the order of their last use.
#[derive(Debug, Default)]
pub(super) struct Pages {
    revisions: VecDeque<(Time, u64)>,
    sorted: VecDeque<(Time, Arc<Sorted>)>,
}

impl Pages {
    pub(super) fn expect(&mut self, now: Time, revision: u64) {
        self.revisions.retain(|(_, other)| *other != revision);
        self.revisions.push_back((now, revision));
    }

    /// The same for each page of a transaction that was cut.
    pub(super) fn expect_rests(&mut self, now: Time, results: &[StepDone]) {
        for result in results {
            match result {
                StepDone::Scan(page) => {
                    page.revision.into_iter().for_each(|it| self.expect(now, it));
                }
                StepDone::Transact { results, .. } => self.expect_rests(now, results),
                StepDone::Put { .. } | StepDone::DeleteRange { .. } | StepDone::Incr { .. } => {}
            }
        }
    }

    pub(super) fn expects(&self, revisions: impl RangeBounds<u64>) -> bool {
        self.revisions.iter().any(|(_, revision)| revisions.contains(revision))
    }

    pub(super) fn keep(&mut self, now: Time, sorted: Arc<Sorted>) {
        self.sorted.retain(|(_, other)| !Arc::ptr_eq(other, &sorted));
        self.sorted.push_back((now, sorted));
    }

    pub(super) fn sorted_for(&self, request: &Request) -> Option<Arc<Sorted>> {
        let Request::Scan(scan) = request else { return None };
        self.sorted.iter().map(|(_, sorted)| sorted).find(|it| it.serves(scan)).cloned()
    }

    pub(super) fn expire(&mut self, now: Time, jobs: &mut Jobs) {
        while take_unused(&mut self.revisions, now, REVISIONS_MAX).is_some() {}
        while let Some(sorted) = take_unused(&mut self.sorted, now, SORTED_MAX) {
            jobs.discard(sorted);
        }
    }
}

fn take_unused<T>(all: &mut VecDeque<(Time, T)>, now: Time, most: usize) -> Option<T> {
    all.front().filter(|(used, _)| all.len() > most || now.since(*used) >= PAUSE_MAX)?;
    all.pop_front().map(|(_, it)| it)
}

/// Whether a request has the form of one for the rest of a list.
pub(super) fn is_later_page(request: &Request) -> bool {
    matches!(
        request,
        Request::Scan(Scan { after: Some(_), .. })
            | Request::List(Range { start: Some(_), .. })
            | Request::Diff(Diff { start: Some(_), .. })
    )
}

/// Whether a page has less than its client has asked for.
pub(super) fn is_cut(request: &Request, reply: &Reply) -> bool {
    match (request, reply) {
        (_, Reply::Page(page)) => page.cut,
        (Request::List(asked), Reply::List(it)) => it.more && it.items.len() < at_most(asked.limit),
        (Request::Diff(asked), Reply::Diff(it)) => it.more && it.items.len() < at_most(asked.limit),
        (_, _) => false,
    }
}

//! Reads the last changes of one key, without fetching its whole history.
//!
//! The operation `history` reads only forwards, from a given revision. So the changes are collected
//! backwards in windows of revisions. The windows grow until one holds more changes than are still
//! missing, and a binary search then narrows that one. No window is read beyond the number of
//! missing changes, so the traffic is proportional to the limit times the logarithm of the
//! history's length.

use std::collections::VecDeque;
use std::ops::Range;

use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::keys;
use distdb_protocol::ops::reply::{self, Version};
use distdb_protocol::ops::request::Request;

use crate::connect::client::{CliNodeClient, decode};
use crate::error::CliError;

/// `history KEY --limit N` first fetches this many of the key's oldest changes. If that is its
/// whole history, the backward search for the last N changes is not needed.
const FIRST_PAGE_CHANGES: u64 = 64;

/// `history KEY --limit N` finds the last N changes by reading ranges of revisions, newest first.
/// Each range is this many times as wide as the previous one, until a range holds more changes than
/// are needed.
const WINDOW_GROWTH: u64 = 8;

/// Returns the oldest retained revision, and the last `limit` changes of `key`.
pub(super) fn last_versions(
    client: &mut CliNodeClient,
    key: &Key,
    limit: usize,
) -> Result<(u64, VecDeque<Version>), CliError> {
    let request = |from, limit| {
        Request::History(keys::History { from, limit, ..keys::History::new(key.clone()) })
    };
    let page_limit = (limit < usize::MAX).then_some(FIRST_PAGE_CHANGES);
    let line = client.call_raw(&request(None, page_limit), None)?;
    let first = decode::reply::<reply::History>(&line)?;
    let page = first.result.expect("a success has a result");
    // If the key has many changes, skip the old ones by searching backwards from the latest
    // revision. The reply gives that revision only for a key in raft mode. For any other key, read
    // the whole history.
    let last = first.header.revision.filter(|_| first.header.mode == Some(Mode::Raft));
    if let Some(last) = last.filter(|_| page.more && page_limit.is_some()) {
        let read = |from, count| client.call(&request(Some(from), Some(count)));
        return search(page.floor..last + 1, limit, read);
    }
    let mut latest = VecDeque::new();
    let mut keep = |versions: Vec<Version>| {
        latest.extend(versions);
        latest.drain(..latest.len().saturating_sub(limit));
    };
    keep(page.versions);
    if page.next.is_some() {
        client.pages(request(page.next, None), |_, page: reply::History| {
            keep(page.versions);
            Ok(())
        })?;
    }
    Ok((page.floor, latest))
}

/// Finds a key's last `limit` changes within `revisions`, by reading ranges of revisions from the
/// newest backwards. Returns the oldest retained revision and the changes.
///
/// `read(from, count)` must fetch at most `count` changes, from the revision `from` on.
fn search(
    revisions: Range<u64>,
    limit: usize,
    mut read: impl FnMut(u64, u64) -> Result<reply::History, CliError>,
) -> Result<(u64, VecDeque<Version>), CliError> {
    // Walk backwards through the revisions: each pass reads a range that ends at `end`, and moves
    // `end` down towards `floor`, the oldest revision not compacted. Invariant: `latest` holds all
    // of the key's changes from `end` on.
    let Range { start: mut floor, mut end } = revisions;
    let mut latest = VecDeque::new();
    let mut width = limit as u64;
    // The oldest revision that can still hold one of the key's last `limit` changes. It is unknown
    // until a read finds more changes than are needed. From then on, the loop is a binary search.
    let mut lower_bound: Option<u64> = None;
    while latest.len() < limit && floor < end {
        let missing = (limit - latest.len()) as u64;
        // Binary search: read the newer half of `lower_bound..end`, but no fewer than `missing`
        // revisions. A key changes at most once per revision, so `missing` revisions can't hold
        // more changes than are needed.
        if let Some(lower_bound) = lower_bound {
            width = missing.max(end.saturating_sub(lower_bound) / 2);
        }
        let from = end.saturating_sub(width).max(floor);
        match read_window(from..end, missing, &mut read) {
            Ok(RevisionWindow::Complete(versions)) => {
                latest = versions.into_iter().chain(latest).collect();
                end = from;
                width = width.saturating_mul(WINDOW_GROWTH);
            }
            Ok(RevisionWindow::TooFull { first_change }) => lower_bound = Some(first_change + 1),
            // The node has meanwhile compacted the start of this range. Continue with the revisions
            // that it still has.
            Err(CliError { floor: Some(raised), .. }) if raised.get() > from => {
                floor = raised.get();
            }
            Err(error) => return Err(error),
        }
    }
    Ok((floor, latest))
}

/// The result of reading a key's changes in a range of revisions, with a limit on their number.
enum RevisionWindow {
    Complete(Vec<Version>),
    /// The limit on the number of changes was reached before the end of the range. `first_change`
    /// is the revision of the oldest change in the range.
    TooFull {
        first_change: u64,
    },
}

/// Reads a key's changes within `revisions`, page by page through `read`. Gives up with `TooFull`
/// if `count` changes don't reach the end of the range.
fn read_window(
    revisions: Range<u64>,
    count: u64,
    read: &mut impl FnMut(u64, u64) -> Result<reply::History, CliError>,
) -> Result<RevisionWindow, CliError> {
    let mut versions: Vec<Version> = Vec::new();
    let mut next = Some(revisions.start);
    while let Some(from) = next.filter(|from| *from < revisions.end) {
        let remaining = count.saturating_sub(versions.len() as u64);
        if remaining == 0 {
            return Ok(RevisionWindow::TooFull { first_change: versions[0].revision });
        }
        let page = read(from, remaining.min(revisions.end - from))?;
        next = page.next;
        versions.extend(page.versions.into_iter().filter(|change| change.revision < revisions.end));
    }
    Ok(RevisionWindow::Complete(versions))
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use distdb_protocol::ops::failure::{ErrorCode, Failure};
    use distdb_protocol::ops::watching::EventKind;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The changes come in bursts of any density, between pauses of any length.
        #[test]
        fn finds_the_last_changes_in_a_logarithmic_number_of_requests(
            bursts in prop::collection::vec((0..100_000_u64, 1..5_000_usize, 1..40_u64), 0..5),
            last_pause in 0..200_000_u64,
            limit in 0..300_usize,
        ) {
            let mut changes = Vec::new();
            let mut revision = 1;
            for (pause, count, spacing) in bursts {
                revision += pause;
                for _ in 0..count {
                    revision += spacing;
                    changes.push(revision);
                }
            }
            let mut requests = 0;
            let read = |from, count| {
                requests += 1;
                assert!((1..=limit as u64).contains(&count));
                Ok(page(&changes, from, count))
            };
            let (_, found) = search(1..revision + last_pause + 1, limit, read).unwrap();
            prop_assert_eq!(revisions(found), &changes[changes.len().saturating_sub(limit)..]);
            prop_assert!(requests <= 32, "{requests} requests");
        }
    }

    #[test]
    fn continues_a_page_that_the_size_of_its_values_has_cut() {
        let changes = Vec::from_iter((10..1_000).step_by(3));
        let read = |from, count: u64| Ok(page(&changes, from, count.min(2)));
        let (_, found) = search(1..5_000, 5, read).unwrap();
        assert_eq!(revisions(found), [985, 988, 991, 994, 997]);
    }

    #[test]
    fn stops_at_a_compaction_that_happens_meanwhile() {
        let compacted = Failure::new(ErrorCode::Compacted, "compacted");
        let compacted = Failure { floor: NonZeroU64::new(900), ..compacted };
        let read = |from, count| match from {
            900.. => Ok(page(&[900, 950], from, count)),
            _ => Err(compacted.clone().into()),
        };
        let (floor, found) = search(1..1_000, 5, read).unwrap();
        assert_eq!((floor, revisions(found)), (900, vec![900, 950]));
    }

    /// The answer to `history` for a key that was deleted at the revisions `changes`.
    fn page(changes: &[u64], from: u64, count: u64) -> reply::History {
        let mut later = changes[changes.partition_point(|revision| *revision < from)..].iter();
        let deletion = |revision: &u64| Version {
            kind: EventKind::Delete,
            revision: *revision,
            value: None,
            value_b64: None,
            version: None,
            by: None,
            unix_ms: None,
        };
        let versions = later.by_ref().take(count.try_into().unwrap()).map(deletion).collect();
        let next = later.next().copied();
        reply::History { versions, more: next.is_some(), next, floor: 1 }
    }

    fn revisions(versions: VecDeque<Version>) -> Vec<u64> {
        versions.into_iter().map(|version| version.revision).collect()
    }
}

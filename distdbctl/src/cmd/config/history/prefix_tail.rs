//! Estimates the revision at which the last changes of a prefix begin, so that `history --prefix
//! --limit` need not replay the whole history.
//!
//! A watch replays history only forwards and to its end, so it can't be used to search. Instead,
//! the keys are sampled at past revisions, without their values. Two samples prove a minimum number
//! of changes between them. The search first steps back in equal strides until enough changes are
//! proven, and then splits each interval that may hold many more changes than it proves.
//!
//! The estimate decides only how much is replayed, never what is printed: the caller checks that
//! the replay has found enough changes.
//!
//! # Limits
//!
//! Keys that are created and deleted again between two samples go unnoticed, so their changes are
//! replayed. A watch also sends all changes of a revision, however few are needed. The search stops
//! at the revisions that a restore has skipped, so if the wanted changes begin before those, the
//! whole history is replayed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::reply::Item;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{Page, Scan, Sort};
use distdb_protocol::ops::span::Span;

use crate::term::client::{CliNodeClient, decode};
use crate::term::error::CliError;

/// `history --prefix --limit N` walks back through the history in equal steps, until the prefix's
/// keys show N changes. A step is the history's length divided by this number, but at least
/// `STRIDE_MIN` revisions.
const STRIDES: u64 = 64;

/// The smallest step, in revisions, by which `history --prefix --limit N` walks back in search of
/// the last N changes. Smaller steps would waste round trips on a short history.
const STRIDE_MIN: u64 = 63;

/// How many past revisions of a prefix are sampled in one round trip. Each sample is a scan that
/// makes the node visit all keys with the prefix.
const SAMPLES_PER_ROUND: u64 = 8;

/// The most round trips that `history --prefix --limit N` spends on finding how far back the last N
/// changes reach. It then replays history from its best estimate so far.
const ROUNDS_MAX: usize = 32;

/// The most keys that are fetched per past revision, when `history --prefix --limit N` looks for
/// the last N changes. It fetches the most recently written keys, and counts changes by comparing
/// them between revisions.
const SAMPLED_KEYS_MAX: u64 = 8;

/// A summary of the keys with a prefix at one past revision. Comparing two summaries gives a lower
/// bound for the number of changes between them.
#[derive(Debug, PartialEq)]
struct PrefixSample {
    key_count: u64,
    /// The few keys with the prefix that were written last, as of the sampled revision. They are
    /// ordered newest first, and have no values.
    newest: Vec<Item>,
}

/// Estimates the revision at which the last `wanted` changes under `prefix` begin, so that
/// `history` can replay from there. The replay probably finds enough changes, and not many more.
/// Returns `None` if all of `revisions` must be replayed.
pub(super) fn estimate_start(
    client: &mut CliNodeClient,
    prefix: &str,
    revisions: RangeInclusive<u64>,
    wanted: u64,
) -> Option<u64> {
    let request = |revision: &u64| {
        let mut scan = Scan::new(Span::prefix(prefix));
        scan.revision = Some(*revision);
        // A stale read is exact here, because the keys at a past revision are the same on all
        // nodes. It saves asking the leader.
        scan.read = Some(Read::Stale);
        scan.sort = Sort::Mod;
        scan.descending = true;
        scan.keys_only = true;
        scan.limit = wanted.clamp(1, SAMPLED_KEYS_MAX);
        Request::Scan(scan)
    };
    let (oldest, last) = revisions.into_inner();
    // With so few revisions, replaying all of them is cheaper than estimating where to start.
    if last.saturating_sub(oldest) <= wanted.saturating_add(STRIDE_MIN) {
        return None;
    }
    let mut search = TailSearch { oldest, last, wanted, samples: BTreeMap::new() };
    for _ in 0..ROUNDS_MAX {
        let revisions = search.next_revisions();
        if revisions.is_empty() {
            break;
        }
        // On an error, give up the estimate. The caller then replays the whole history, and reports
        // the error if it persists.
        let lines = client.call_all(&Vec::from_iter(revisions.iter().map(request))).ok()?;
        for (revision, line) in revisions.into_iter().zip(lines) {
            match decode::result::<Page>(&line) {
                Ok(page) => {
                    let sample = PrefixSample { key_count: page.count?, newest: page.items };
                    search.samples.insert(revision, sample);
                }
                // The node can't read this revision: it was compacted meanwhile, or a restore
                // skipped it. Search only from `floor`, the next readable revision, on.
                Err(CliError { floor: Some(floor), .. }) => search.give_up_before(floor.get()),
                Err(_) => return None,
            }
        }
    }
    search.proven_start()
}

/// A search for the revision at which the last `wanted` changes of a prefix begin. It holds samples
/// of the prefix's keys at past revisions, and chooses which revisions to sample next.
struct TailSearch {
    /// The oldest revision that the node can still read. The search for a prefix's last changes
    /// goes back no further.
    oldest: u64,
    last: u64,
    wanted: u64,
    samples: BTreeMap<u64, PrefixSample>,
}

impl TailSearch {
    fn give_up_before(&mut self, revision: u64) {
        self.oldest = self.oldest.max(revision);
        self.samples = self.samples.split_off(&self.oldest);
    }

    /// Returns the revision from which to replay history to get the last `wanted` changes. Returns
    /// `None` if the search has not found that many changes.
    ///
    /// `samples` shows the keys at some past revisions. This adds up the changes between
    /// neighbouring samples, newest first, until there are enough.
    fn proven_start(&self) -> Option<u64> {
        let mut proven = 0;
        let earliest = self.intervals().find(|interval| {
            proven += interval.proven_changes();
            proven >= self.wanted
        });
        earliest.map(|interval| interval.after + 1)
    }

    /// Returns the revisions at which to sample the prefix's keys next, to narrow down where its
    /// last `wanted` changes begin. The set is empty once the search is finished.
    fn next_revisions(&self) -> BTreeSet<u64> {
        let Some((&first, sample)) = self.samples.first_key_value() else {
            return BTreeSet::from([self.last]);
        };
        if self.proven_start().is_some() || first <= self.oldest {
            return self.newest_unclear().map(|interval| interval.split()).unwrap_or_default();
        }
        // So far, only the latest revision was read, which gave the most recently written keys.
        // Suppose the user wants the last 5 changes, and there are 5 such keys. Then those changes
        // can't begin before the oldest of the 5 puts. So read the revision just before that put
        // next, which is cheaper than reading many older ones.
        let shows_enough = first == self.last && sample.newest.len() as u64 >= self.wanted;
        if let Some(item) = sample.newest.last().filter(|_| shows_enough) {
            return BTreeSet::from([item.mod_revision.saturating_sub(1).max(self.oldest)]);
        }
        let step_back = |steps| first.saturating_sub(steps * self.stride()).max(self.oldest);
        (1..=SAMPLES_PER_ROUND).map(step_back).collect()
    }

    /// Returns the range of revisions to examine more closely next, or `None` if the estimate is
    /// good enough.
    ///
    /// The search knows the keys only at some revisions, so it can overlook changes in between. It
    /// would then replay more history than needed. This picks the newest range where that seems
    /// likely, among those with the last `wanted` changes.
    fn newest_unclear(&self) -> Option<SampleInterval<'_>> {
        let mut missing = self.wanted;
        let mut intervals = self.intervals().peekable();
        while let Some(interval) = intervals.next().filter(|_| missing > 0) {
            let proven = interval.proven_changes().min(missing);
            // Only the two ends of `interval` were read, so it may hide changes, such as a key that
            // was created and deleted again. That is more likely if the interval has known changes,
            // follows one with deletions, or is unusually wide.
            let follows_deletion = intervals.peek().is_some_and(SampleInterval::loses_keys);
            let is_suspect = proven > 0 || follows_deletion || interval.width() > self.stride();
            if is_suspect && interval.width() > proven.max(1) {
                return Some(interval);
            }
            missing -= proven;
        }
        None
    }

    /// Returns the distance, in revisions, between the past states of the prefix that are sampled.
    /// It is not a multiple of 2, 3, 5 or 7, to avoid aliasing: a key that is created and deleted
    /// every few revisions could otherwise be absent from every sample.
    fn stride(&self) -> u64 {
        let mut stride = (self.last.saturating_sub(self.oldest) / STRIDES).max(STRIDE_MIN);
        while [2, 3, 5, 7].iter().any(|factor| stride.is_multiple_of(*factor)) {
            stride += 1;
        }
        stride
    }

    /// Returns the ranges of revisions between each two adjacent samples of the prefix, newest
    /// first.
    fn intervals(&self) -> impl Iterator<Item = SampleInterval<'_>> {
        let pairs = self.samples.iter().rev().skip(1).zip(self.samples.iter().rev());
        pairs.map(|((after, earlier), (until, later))| SampleInterval {
            after: *after,
            until: *until,
            earlier,
            later,
        })
    }
}

/// The range of revisions between two samples of a prefix's keys. It excludes the revision `after`,
/// and includes `until`.
struct SampleInterval<'a> {
    after: u64,
    until: u64,
    earlier: &'a PrefixSample,
    later: &'a PrefixSample,
}

impl SampleInterval<'_> {
    fn width(&self) -> u64 {
        self.until - self.after
    }

    fn loses_keys(&self) -> bool {
        self.later.key_count < self.earlier.key_count
    }

    /// Estimates how many changes this range of revisions holds, by comparing the keys before and
    /// after it.
    ///
    /// The estimate is normally a lower bound. It can be too high only if a transaction wrote a key
    /// twice. That raises the key's version by two, but is a single change.
    fn proven_changes(&self) -> u64 {
        let puts: u64 = self.later.newest.iter().map(|item| self.proven_puts(item)).sum();
        let created_or_deleted = self.later.key_count.abs_diff(self.earlier.key_count);
        puts.max(created_or_deleted).max((self.earlier != self.later).into())
    }

    /// Returns a lower bound for how often the key of `item` was written in this interval. `item`
    /// must come from the sample at the interval's end.
    fn proven_puts(&self, item: &Item) -> u64 {
        let before = self.earlier.newest.iter().find(|before| before.key == item.key);
        let puts = if item.create_revision > self.after {
            item.version
        } else {
            before.map_or(1, |before| item.version.saturating_sub(before.version))
        };
        puts.min(item.mod_revision.saturating_sub(self.after))
    }

    /// Chooses revisions that split this range into smaller ones, to locate its changes more
    /// exactly.
    ///
    /// Most are evenly spaced. Two more enclose the range's newest put, which gives that known
    /// change a range of its own.
    fn split(&self) -> BTreeSet<u64> {
        let step = (self.width() / SAMPLES_PER_ROUND) | 1;
        let spaced = (1..SAMPLES_PER_ROUND).map(|steps| self.until.saturating_sub(steps * step));
        let newest_put = self.later.newest.first().map(|item| item.mod_revision);
        let around_put = newest_put.into_iter().flat_map(|put| [put.saturating_sub(1), put]);
        let is_inside = |revision: &u64| self.after < *revision && *revision < self.until;
        spaced.chain(around_put).filter(is_inside).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use distdb_protocol::key::Key;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// A key is written in bursts of any density, between pauses of any length.
        #[test]
        fn the_start_is_close_to_the_wanted_put(
            bursts in prop::collection::vec((0..100_000_u64, 1..20_000_usize, 1..4_u64), 1..5),
            last_pause in 0..200_000_u64,
            wanted in 1..6_usize,
        ) {
            let mut puts = Vec::new();
            let mut revision = 1;
            for (pause, count, spacing) in bursts {
                revision += pause;
                for _ in 0..count {
                    revision += spacing;
                    puts.push(revision);
                }
            }
            let start = run(revision + last_pause, wanted as u64, |revision| {
                let version = puts.partition_point(|put| *put <= revision);
                let last_put = version.checked_sub(1).map(|index| puts[index]);
                sample(last_put.map(|last_put| item(puts[0], last_put, version as u64)))
            });
            prop_assert_eq!(start, puts.len().checked_sub(wanted).map(|index| puts[index]));
        }

        /// The key is created at each even revision up to `end`, and deleted at the next.
        #[test]
        fn a_key_that_comes_and_goes_is_noticed(
            end in 20_000..100_000_u64,
            pause in 0..150_000_u64,
        ) {
            let start = run(end + pause + 1, 5, |revision| {
                let exists = revision <= end && revision % 2 == 0;
                sample(exists.then(|| item(revision, revision, 1)))
            });
            prop_assert!(start.is_some_and(|start| (end - 20..end).contains(&start)), "{start:?}");
        }
    }

    #[test]
    fn a_key_with_a_short_cycle_is_noticed_in_every_phase() {
        for period in 3..8 {
            for last in 4_000..4_000 + period {
                let start = run(last, 5, |revision| {
                    sample(revision.is_multiple_of(period).then(|| item(revision, revision, 1)))
                });
                assert!(start.is_some_and(|start| start > 2_000), "{period}, {last}: {start:?}");
            }
        }
    }

    #[test]
    fn a_large_transaction_is_looked_behind_only_once() {
        let earlier_samples = Cell::new(0);
        let start = run(200_000, 5, |revision| {
            if revision < 190_000 {
                earlier_samples.update(|count| count + 1);
                return sample(None);
            }
            PrefixSample { key_count: 20_000, newest: vec![item(190_000, 190_000, 1); 5] }
        });
        assert_eq!((start, earlier_samples.get()), (Some(190_000), 1));
    }

    #[test]
    fn deletions_count_as_changes() {
        // One of 50,000 old keys is deleted at each of the revisions 2 to 40,000.
        let start = run(200_000, 5, |revision| PrefixSample {
            key_count: 50_001 - revision.min(40_000),
            newest: vec![item(1, 1, 1)],
        });
        assert_eq!(start, Some(39_996));
    }

    fn run(last: u64, wanted: u64, sample_at: impl Fn(u64) -> PrefixSample) -> Option<u64> {
        let mut search = TailSearch { oldest: 1, last, wanted, samples: BTreeMap::new() };
        for _ in 0..ROUNDS_MAX {
            let revisions = search.next_revisions().into_iter();
            search.samples.extend(revisions.map(|revision| (revision, sample_at(revision))));
        }
        search.proven_start()
    }

    fn sample(item: Option<Item>) -> PrefixSample {
        PrefixSample { key_count: item.is_some().into(), newest: Vec::from_iter(item) }
    }

    fn item(create_revision: u64, mod_revision: u64, version: u64) -> Item {
        Item::new(Key::try_from("key").unwrap(), None, create_revision, mod_revision, version)
    }
}

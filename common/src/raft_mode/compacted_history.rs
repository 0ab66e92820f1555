//! Keeps compacted history in memory for this node's watches and paginated lists that still read
//! it.
//!
//! The history is kept as a clone of the state from before each compaction. So the replicated
//! state, its quota and its snapshots don't depend on local readers. New reads never see the
//! clones.
//!
//! A reader loses its history once the changes after the compaction exceed half of
//! `--history-size`, or when it reaches one of the limits below.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use crate::kv::state::State;
use crate::raft_mode::background_jobs::BackgroundJobQueue;
use crate::time::Time;

/// Compacted history is kept at most this long. A reader that needs it for longer can't keep up.
const AGE_MAX: Duration = Duration::from_mins(5);

/// How long compacted history is kept for a client that pauses between two pages of a list, or
/// before it resumes a watch.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(30);

/// After a compaction, running watches and lists go on reading the removed history from a clone of
/// the state. This is the most such clones that are kept, since each pins memory.
const COMPACTIONS_MAX: usize = 1_024;

/// History that was compacted, but is kept in memory for the watches and paginated lists that still
/// read it.
///
/// Invariant: the revision ranges in `all` ascend, and do not overlap.
#[derive(Debug, Default)]
pub(super) struct HistoryRetention {
    all: VecDeque<RetainedHistory>,
    /// A running total of the bytes of compacted history that the live state has freed. An older
    /// clone of the state still holds what was freed after it was made, so the growth of this total
    /// shows how much memory the clone costs.
    swept_bytes: u64,
    /// When this node last had an open `watch_range` request. Its client may pause by closing the
    /// watch and reopening it soon after, so compacted history is kept a while longer.
    watched_at: Option<Time>,
    /// When a watch last needed any of the compacted history that is kept in memory.
    needed_at: Time,
}

#[derive(Debug)]
struct RetainedHistory {
    /// The revisions that one compaction removed from the history. Running watches and lists can
    /// still read them in `state`, a copy of the state that is kept for them.
    revisions: Range<u64>,
    state: State,
    since: Time,
    swept_before: u64,
}

impl HistoryRetention {
    /// If the log entry just applied has compacted the history, keeps a clone of `state` in which
    /// running watches and lists can still read the removed revisions. `floor` is the oldest
    /// revision that was readable before that entry.
    pub(super) fn on_applied(&mut self, now: Time, floor: u64, state: &State) {
        let revisions = floor..state.history.floor();
        if !revisions.is_empty() {
            let mut state = state.clone();
            state.history.lower_floor(floor);
            self.all.push_back(RetainedHistory {
                revisions,
                state,
                since: now,
                swept_before: self.swept_bytes,
            });
        }
    }

    pub(super) fn on_swept(&mut self, bytes: u64) {
        self.swept_bytes += bytes;
    }

    /// Records that a watch is open whose client may pause and then ask for recent events again.
    /// Compacted history is then kept a while longer, even if all its events were sent. `is_needed`
    /// tells whether a watch has yet to read any of the given revisions.
    pub(super) fn on_watched(&mut self, now: Time, is_needed: impl Fn(&Range<u64>) -> bool) {
        self.watched_at = Some(now);
        let ends = self.all.front().zip(self.all.back());
        if ends.is_some_and(|(first, last)| is_needed(&(first.revisions.start..last.revisions.end)))
        {
            self.needed_at = now;
        }
    }

    /// Returns a clone of the state in which the compacted `revision` is still readable, if one was
    /// kept.
    pub(super) fn with(&self, revision: u64) -> Option<&State> {
        let found =
            self.all.get(self.all.partition_point(|kept| kept.revisions.end <= revision))?;
        found.revisions.contains(&revision).then_some(&found.state)
    }

    /// Frees the compacted history that was kept for running watches and lists, the oldest first.
    /// Stops at the first part that a reader may still need, unless that part is over a limit on
    /// age, count or memory.
    ///
    /// Each part is a clone of the state. Its memory limit is the size of its history plus
    /// `extra_bytes`.
    pub(super) fn release(
        &mut self,
        now: Time,
        extra_bytes: u64,
        is_needed: impl Fn(&Range<u64>) -> bool,
        jobs: &mut BackgroundJobQueue,
    ) {
        let mut garbage = Vec::new();
        while let Some(first) = self.all.front() {
            let bytes = self.swept_bytes - first.swept_before;
            let used =
                self.watched_at.map(|watched_at| watched_at.min(first.since.max(self.needed_at)));
            let may_be_paused = used.is_some_and(|used| now.since(used) < PAUSE_MAX);
            if self.all.len() <= COMPACTIONS_MAX
                && now.since(first.since) < AGE_MAX
                && bytes <= first.state.history.bytes().saturating_add(extra_bytes)
                && (may_be_paused || is_needed(&first.revisions))
            {
                break;
            }
            // Drop this clone of the state in the background if that may free much memory. If
            // `bytes` is 0, the live state still shares all of the clone's history, so dropping it
            // here is cheap.
            garbage.extend(self.all.pop_front().filter(|_| bytes > 0));
        }
        if !garbage.is_empty() {
            jobs.discard(garbage);
        }
    }
}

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

use distdb_protocol::time::Time;
use distdb_store::kv::state::State;

use crate::modes::raft::background_jobs::BackgroundJobQueue;

/// After a compaction, running watches and lists can still read the removed history from a copy in
/// memory. This is how long that copy is kept at most. A reader that needs longer is too slow to
/// keep up with the writes.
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
    /// The total bytes of compacted history that the live state has freed so far.
    ///
    /// It is used to measure the memory cost of each clone of the state in `all`. History that was
    /// freed since a clone was made stays in memory as long as the clone does.
    swept_bytes: u64,
    /// When this node last had an open `watch_range` request. A client may pause such a watch by
    /// closing it and reopening it later. So the copies in `all` are kept a while after the watch
    /// closes.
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

    /// Delays freeing the copies of compacted history, because a watch is open whose client may
    /// pause and then ask for recent events again.
    ///
    /// `is_needed` tells whether some watch has yet to read any of the given revisions. If that is
    /// true of the copies' revisions, the delay starts anew.
    pub(super) fn on_watched(&mut self, now: Time, is_needed: impl Fn(&Range<u64>) -> bool) {
        self.watched_at = Some(now);
        let ends = self.all.front().zip(self.all.back());
        if ends.is_some_and(|(first, last)| is_needed(&(first.revisions.start..last.revisions.end)))
        {
            self.needed_at = now;
        }
    }

    /// Returns the copy of the state that was saved when `revision` was compacted, so that running
    /// watches and lists can still read it. Returns `None` if there is no such copy.
    pub(super) fn with(&self, revision: u64) -> Option<&State> {
        let found =
            self.all.get(self.all.partition_point(|kept| kept.revisions.end <= revision))?;
        found.revisions.contains(&revision).then_some(&found.state)
    }

    /// Drops the clones of the state that were saved at compactions for running watches and lists.
    /// Goes from the oldest to the newest, and stops at the first clone that a reader may still
    /// need.
    ///
    /// Even a needed clone is dropped if it is too old, there are too many, or it pins too much
    /// memory. It may pin as many bytes as its own history has, plus `extra_bytes`.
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
            // `bytes` is how much history the live state has freed since this clone was made. If it
            // is 0, both still share all that memory, so dropping the clone here is cheap.
            // Otherwise, drop it in the background.
            garbage.extend(self.all.pop_front().filter(|_| bytes > 0));
        }
        if !garbage.is_empty() {
            jobs.discard(garbage);
        }
    }
}

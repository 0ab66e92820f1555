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

/// How long a reader may pause between two pages, or before it resumes a watch, without losing the
/// history that it needs.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The most compactions whose history is kept. Each needs a clone of the state, which pins memory.
const COMPACTIONS_MAX: usize = 1_024;

/// The compacted history that is kept for readers, the oldest first.
///
/// Invariant: the revisions of `all` ascend, and do not overlap.
#[derive(Debug, Default)]
pub(super) struct HistoryRetention {
    all: VecDeque<RetainedHistory>,
    /// The total bytes of history that have been freed from the replicated state.
    swept_bytes: u64,
    /// When a watch that may pause and resume was last open.
    watched_at: Option<Time>,
    /// When a watch last needed any of the history in `all`.
    needed_at: Time,
}

#[derive(Debug)]
struct RetainedHistory {
    /// The revisions that this compaction removed, and that `state` can still serve.
    revisions: Range<u64>,
    state: State,
    since: Time,
    swept_before: u64,
}

impl HistoryRetention {
    /// Keeps a clone of `state` if the entry just applied has compacted history. `floor` is the
    /// oldest revision that was readable before that entry.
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

    /// Records that a watch is open whose client may drop events, and later resume at their
    /// revision. For such a watch, history is kept for a while even after all its events were sent.
    pub(super) fn on_watched(&mut self, now: Time, is_needed: impl Fn(&Range<u64>) -> bool) {
        self.watched_at = Some(now);
        let ends = self.all.front().zip(self.all.back());
        if ends.is_some_and(|(first, last)| is_needed(&(first.revisions.start..last.revisions.end)))
        {
            self.needed_at = now;
        }
    }

    /// Returns a retained state that can still serve the compacted `revision`, if there is one.
    pub(super) fn with(&self, revision: u64) -> Option<&State> {
        let found =
            self.all.get(self.all.partition_point(|kept| kept.revisions.end <= revision))?;
        found.revisions.contains(&revision).then_some(&found.state)
    }

    /// Drops the oldest retained history while no reader needs it, or while it exceeds a limit. A
    /// reader may pin the history that existed at the compaction, plus `extra_bytes` of later
    /// changes.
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
            // A clone is cheap to drop here if no history was freed since it was made.
            garbage.extend(self.all.pop_front().filter(|_| bytes > 0));
        }
        if !garbage.is_empty() {
            jobs.discard(garbage);
        }
    }
}

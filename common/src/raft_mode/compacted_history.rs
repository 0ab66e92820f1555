//! The history that a compaction has removed, for the readers of this node that are under way.
//!
//! It is a clone of the state from before each compaction, so the replicated state, its quota and
//! its snapshots don't depend on local readers. New reads never see it.
//!
//! A reader may be behind by half of `--history-size` in later changes, within the limits below.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use crate::kv::state::State;
use crate::raft_mode::background_jobs::BackgroundJobQueue;
use crate::time::Time;

/// A reader that is further behind a compaction does not keep up.
const AGE_MAX: Duration = Duration::from_mins(5);

/// A reader may pause for this long: between two pages, or before it continues a watch.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The most compactions that a reader may be behind. Each clone keeps some nodes of the trees.
const COMPACTIONS_MAX: usize = 1_024;

/// Invariant: the revisions of `all` ascend, and do not overlap.
#[derive(Debug, Default)]
pub(super) struct HistoryRetention {
    all: VecDeque<RetainedHistory>,
    /// The bytes of history that were ever removed from the replicated state.
    swept: u64,
    /// When there last was a watch that may pause, and when one last needed any of `all`.
    watched: Option<Time>,
    needed: Time,
}

#[derive(Debug)]
struct RetainedHistory {
    /// The revisions that were compacted.
    revisions: Range<u64>,
    state: State,
    since: Time,
    swept_before: u64,
}

impl HistoryRetention {
    /// An entry was applied, before which history began at `floor`.
    pub(super) fn on_applied(&mut self, now: Time, floor: u64, state: &State) {
        let revisions = floor..state.history.floor();
        if !revisions.is_empty() {
            let mut state = state.clone();
            state.history.lower_floor(floor);
            self.all.push_back(RetainedHistory {
                revisions,
                state,
                since: now,
                swept_before: self.swept,
            });
        }
    }

    pub(super) fn on_swept(&mut self, bytes: u64) {
        self.swept += bytes;
    }

    /// There are watches whose clients may drop the events that they can't take yet, and continue
    /// at their revision. So history stays for a while, even if all its events were sent.
    pub(super) fn on_watched(&mut self, now: Time, is_needed: impl Fn(&Range<u64>) -> bool) {
        self.watched = Some(now);
        let ends = self.all.front().zip(self.all.back());
        if ends.is_some_and(|(first, last)| is_needed(&(first.revisions.start..last.revisions.end)))
        {
            self.needed = now;
        }
    }

    /// A state whose history has a compacted revision.
    pub(super) fn with(&self, revision: u64) -> Option<&State> {
        let found = self.all.get(self.all.partition_point(|it| it.revisions.end <= revision))?;
        found.revisions.contains(&revision).then_some(&found.state)
    }

    /// Drops what no reader needs, or exceeds a limit. A reader may keep the history that there was
    /// when a compaction passed it, and `extra_bytes` of later changes.
    pub(super) fn release(
        &mut self,
        now: Time,
        extra_bytes: u64,
        is_needed: impl Fn(&Range<u64>) -> bool,
        jobs: &mut BackgroundJobQueue,
    ) {
        let mut garbage = Vec::new();
        while let Some(first) = self.all.front() {
            let bytes = self.swept - first.swept_before;
            let used = self.watched.map(|watched| watched.min(first.since.max(self.needed)));
            let may_be_paused = used.is_some_and(|used| now.since(used) < PAUSE_MAX);
            if self.all.len() <= COMPACTIONS_MAX
                && now.since(first.since) < AGE_MAX
                && bytes <= first.state.history.bytes().saturating_add(extra_bytes)
                && (may_be_paused || is_needed(&first.revisions))
            {
                break;
            }
            // Before any sweep, it shares nearly all its memory.
            garbage.extend(self.all.pop_front().filter(|_| bytes > 0));
        }
        if !garbage.is_empty() {
            jobs.discard(garbage);
        }
    }
}

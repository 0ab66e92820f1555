//! What one process tells the next on its host: rule 7.

use std::time::Duration;

use common::time::Time;

use crate::support::rollout::records::{CrashCount, PrefixState};

/// A command that has run this long is in no crash loop.
const LOOP_PERIOD_MAX: Duration = Duration::from_secs(60);

/// The count of this host.
#[derive(Debug)]
pub(super) struct CrashCounter {
    /// The count that the previous process has left.
    inherited: Option<CrashCount>,
    started_at: Time,
    /// The count that this process has stored for a run that has not crashed.
    in_advance: Option<CrashCount>,
}

impl CrashCounter {
    pub(super) fn new(inherited: Option<CrashCount>, started_at: Time) -> Self {
        Self { inherited, started_at, in_advance: None }
    }

    pub(super) fn has_looped_with(&self, state: &PrefixState) -> bool {
        self.inherited.as_ref().is_some_and(|it| it.is_loop_of(state))
    }

    /// Whether the first command of this process is expected to crash again.
    pub(super) fn is_looping(&self, now: Time, state: &PrefixState) -> bool {
        self.has_looped_with(state) && now.since(self.started_at) < LOOP_PERIOD_MAX
    }

    pub(super) fn one_more(&self, state: &PrefixState) -> CrashCount {
        let state = state.to_record();
        let before = self.inherited.as_ref().filter(|it| it.state == state);
        CrashCount { crashes: before.map_or(1, |it| it.crashes.saturating_add(1)), state }
    }

    pub(super) fn count_in_advance(&mut self, state: &PrefixState) -> CrashCount {
        let count = self.one_more(state);
        self.in_advance = Some(count.clone());
        count
    }

    /// Whether the stored count is about the current keys.
    pub(super) fn counts(&self, current: &PrefixState) -> bool {
        let stored = self.in_advance.as_ref().or(self.inherited.as_ref());
        stored.is_some_and(|it| current.is_unchanged_since(&it.state))
    }

    pub(super) fn has_counted_in_advance(&self, state: &PrefixState) -> bool {
        self.in_advance.as_ref().is_some_and(|it| state.is_unchanged_since(&it.state))
    }

    /// Whether this process has run for so long that it is in no loop.
    pub(super) fn is_outlived(&self, now: Time) -> bool {
        now.since(self.started_at) >= LOOP_PERIOD_MAX
    }

    /// Returns whether there was a count, which must be deleted.
    pub(super) fn reset(&mut self) -> bool {
        let had_count = self.inherited.is_some() || self.in_advance.is_some();
        self.inherited = None;
        self.in_advance = None;
        had_count
    }
}

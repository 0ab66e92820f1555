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
    /// Whether the stored count includes a run that has not crashed.
    is_in_advance: bool,
}

impl CrashCounter {
    pub(super) fn new(inherited: Option<CrashCount>, started_at: Time) -> Self {
        Self { inherited, started_at, is_in_advance: false }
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

    pub(super) fn in_advance(&mut self, state: &PrefixState) -> CrashCount {
        self.is_in_advance = true;
        self.one_more(state)
    }

    pub(super) fn is_in_advance(&self) -> bool {
        self.is_in_advance
    }

    /// Whether the command has run for so long that the inherited count is wrong.
    pub(super) fn is_outlived(&self, now: Time) -> bool {
        !self.is_in_advance && now.since(self.started_at) >= LOOP_PERIOD_MAX
    }

    /// Returns whether there was a count, which must be deleted.
    pub(super) fn reset(&mut self) -> bool {
        let had_count = self.inherited.is_some() || self.is_in_advance;
        self.inherited = None;
        self.is_in_advance = false;
        had_count
    }
}

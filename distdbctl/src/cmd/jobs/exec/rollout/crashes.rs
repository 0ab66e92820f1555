//! What one process tells the next on its host: rule 7.

use std::time::Duration;

use common::time::Time;

use crate::support::rollout::records::{CrashCount, PrefixState};

/// A command that has run this long is in no crash loop.
const LOOP_PERIOD_MAX: Duration = Duration::from_secs(60);

/// The count of this host. The methods return the next one, to be stored.
#[derive(Debug)]
pub(super) struct CrashCounter {
    /// The count that the previous process has left.
    inherited: Option<CrashCount>,
    started_at: Time,
    /// Whether the stored count includes a run that has not crashed.
    pub(super) is_in_advance: bool,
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

    /// The count has led to a halt, so a retry begins anew.
    pub(super) fn forget(&mut self) {
        self.inherited = None;
    }
}

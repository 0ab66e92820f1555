//! Counts crashes across restarts of `exec` on one host, to detect crash loops. See rule 7 of the
//! [parent module](super).

use std::time::Duration;

use common::time::Time;

use crate::support::rollout::records::{CrashCount, PrefixState};

/// A command that has run for this long is not in a crash loop.
const LOOP_PERIOD_MAX: Duration = Duration::from_secs(60);

/// Tracks the crash count that is stored in the cluster for this host.
#[derive(Debug)]
pub(super) struct CrashCounter {
    /// The count that the previous `exec` process on this host has stored.
    inherited: Option<CrashCount>,
    started_at: Time,
    /// The count that this process has stored in advance, in case it is killed together with its
    /// command.
    in_advance: Option<CrashCount>,
}

impl CrashCounter {
    pub(super) fn new(inherited: Option<CrashCount>, started_at: Time) -> Self {
        Self { inherited, started_at, in_advance: None }
    }

    pub(super) fn has_looped_with(&self, state: &PrefixState) -> bool {
        self.inherited.as_ref().is_some_and(|count| count.is_loop_of(state))
    }

    /// Whether the command is expected to crash again: earlier processes were in a crash loop with
    /// `state`, and this process has run for less than [`LOOP_PERIOD_MAX`].
    pub(super) fn is_looping(&self, now: Time, state: &PrefixState) -> bool {
        self.has_looped_with(state) && now.since(self.started_at) < LOOP_PERIOD_MAX
    }

    pub(super) fn one_more(&self, state: &PrefixState) -> CrashCount {
        let state = state.to_record();
        let before = self.inherited.as_ref().filter(|count| count.state == state);
        CrashCount { crashes: before.map_or(1, |count| count.crashes.saturating_add(1)), state }
    }

    pub(super) fn count_in_advance(&mut self, state: &PrefixState) -> CrashCount {
        let count = self.one_more(state);
        self.in_advance = Some(count.clone());
        count
    }

    /// Whether the stored crash count refers to the `current` state.
    pub(super) fn counts(&self, current: &PrefixState) -> bool {
        let stored = self.in_advance.as_ref().or(self.inherited.as_ref());
        stored.is_some_and(|count| current.is_unchanged_since(&count.state))
    }

    pub(super) fn has_counted_in_advance(&self, state: &PrefixState) -> bool {
        self.in_advance.as_ref().is_some_and(|count| state.is_unchanged_since(&count.state))
    }

    /// Whether this process has run for so long that it is not in a crash loop.
    pub(super) fn is_outlived(&self, now: Time) -> bool {
        now.since(self.started_at) >= LOOP_PERIOD_MAX
    }

    /// Forgets the crash count. Returns whether there was one, which the caller must then delete
    /// from the cluster.
    pub(super) fn reset(&mut self) -> bool {
        let had_count = self.inherited.is_some() || self.in_advance.is_some();
        self.inherited = None;
        self.in_advance = None;
        had_count
    }
}

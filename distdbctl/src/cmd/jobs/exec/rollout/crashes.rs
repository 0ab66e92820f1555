//! Counts crashes across restarts of `exec` on one host, to detect crash loops. See rule 7 of the
//! [parent module](super).

use std::time::Duration;

use distdb_protocol::time::Time;

use crate::rollout::records::{CrashCount, PrefixState};

/// Once the user's command has run for this long, `exec --rollout` no longer considers it to be in
/// a crash loop.
const LOOP_PERIOD_MAX: Duration = Duration::from_secs(60);

/// Counts the crashes of the user's command on this host, so that `exec --rollout` can detect a
/// crash loop. The count is stored in the cluster, to survive restarts of `exec`.
#[derive(Debug)]
pub(super) struct CrashCounter {
    /// The crash count that the previous `exec` process on this host stored in the cluster.
    inherited: Option<CrashCount>,
    started_at: Time,
    /// A crash count that this process has stored in the cluster, already including a crash of the
    /// current run. If the whole systemd unit is killed, no process is left to count that crash
    /// afterwards.
    in_advance: Option<CrashCount>,
}

impl CrashCounter {
    pub(super) fn new(inherited: Option<CrashCount>, started_at: Time) -> Self {
        Self { inherited, started_at, in_advance: None }
    }

    pub(super) fn has_looped_with(&self, state: &PrefixState) -> bool {
        self.inherited.as_ref().is_some_and(|count| count.is_loop_of(state))
    }

    /// Whether the command is considered to be in a crash loop: it crashed repeatedly on this host
    /// with the settings `state`, and the current run has lasted less than [`LOOP_PERIOD_MAX`].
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

    /// Whether this host has a stored crash count for the settings `current`.
    pub(super) fn counts(&self, current: &PrefixState) -> bool {
        let stored = self.in_advance.as_ref().or(self.inherited.as_ref());
        stored.is_some_and(|count| current.is_unchanged_since(&count.state))
    }

    pub(super) fn has_counted_in_advance(&self, state: &PrefixState) -> bool {
        self.in_advance.as_ref().is_some_and(|count| state.is_unchanged_since(&count.state))
    }

    /// Whether this `exec` process has run long enough to show that its command is not in a crash
    /// loop.
    pub(super) fn is_outlived(&self, now: Time) -> bool {
        now.since(self.started_at) >= LOOP_PERIOD_MAX
    }

    /// Resets the crash count. Returns `true` if there was one. The count is also stored in a key
    /// in the cluster, which the caller must then delete.
    pub(super) fn reset(&mut self) -> bool {
        let had_count = self.inherited.is_some() || self.in_advance.is_some();
        self.inherited = None;
        self.in_advance = None;
        had_count
    }
}

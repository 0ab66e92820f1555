//! Decides which chains are too old, although one of two clocks may be wrong.
//!
//! The leader's clock dates a chain, and the follower notes its own if that differs. At any moment,
//! the true time is taken to lie between the two. A chain is deleted only if it is too old even
//! by the latest time at which it may have ended, and the earliest time that it may be now.

use std::time::Duration;

use crate::backup::directory::Keep;
use crate::time::millis;

/// The readings of the two clocks at one moment, in milliseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockReadings {
    earliest_ms: u64,
    latest_ms: u64,
}

impl ClockReadings {
    pub(super) fn new(leader_ms: u64, own_ms: Option<u64>) -> Self {
        let own_ms = own_ms.unwrap_or(leader_ms);
        Self { earliest_ms: leader_ms.min(own_ms), latest_ms: leader_ms.max(own_ms) }
    }

    /// The latest of the two that is not in the future; `None` if both are.
    fn latest_by(self, now: Self) -> Option<u64> {
        [self.latest_ms, self.earliest_ms].into_iter().find(|it| *it <= now.latest_ms)
    }
}

/// The positions of the chains that are not needed, given when each began.
pub(super) fn surplus(keep: &Keep, starts: &[ClockReadings], now: ClockReadings) -> Vec<usize> {
    let mut surplus = Vec::new();
    let mut reached_ms = 0;
    for (at, start) in starts.iter().enumerate() {
        let from_ms = start.latest_by(now).map(|_| start.earliest_ms);
        reached_ms = reached_ms.max(start.latest_by(now).unwrap_or(0));
        // A chain ends where the next begins. If both clocks went back there, a later one counts.
        let mut later = starts[at + 1..].iter().filter_map(|it| it.latest_by(now));
        let Some(to_ms) = later.find(|it| *it >= reached_ms) else { continue };
        if !is_needed(keep, from_ms.unwrap_or(0), to_ms, now.earliest_ms) {
            surplus.push(at);
        }
    }
    surplus
}

/// Whether the chain that has the states from one time to just before another is needed.
fn is_needed(keep: &Keep, from_ms: u64, to_ms: u64, now_ms: u64) -> bool {
    let age = Duration::from_millis(now_ms.saturating_sub(to_ms));
    // Steps are counted from 1970.
    let has_step = |step: Duration| from_ms.div_ceil(millis(step)) < to_ms.div_ceil(millis(step));
    let mut spans = keep.spans().iter().enumerate();
    spans.any(|(at, (age_max, step))| age <= *age_max && (at == 0 || has_step(*step)))
}

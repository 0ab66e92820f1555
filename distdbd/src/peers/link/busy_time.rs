//! Measures how long one direction of a link has been busy without a break.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

/// The time since which one direction of a link is busy. The link's tasks set it, and the driver
/// reads it.
#[derive(Debug, Default)]
pub(super) struct LinkBusyTime {
    since: Mutex<Option<Instant>>,
}

impl LinkBusyTime {
    pub(super) fn set(&self, is_busy: bool) {
        let mut since = self.lock();
        *since = is_busy.then(|| since.unwrap_or_else(Instant::now));
    }

    pub(super) fn time(&self) -> Duration {
        self.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn lock(&self) -> MutexGuard<'_, Option<Instant>> {
        self.since.lock().expect("no holder panics")
    }
}

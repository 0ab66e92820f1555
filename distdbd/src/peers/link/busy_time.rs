//! For how long one direction of a link has been busy without a break.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

/// Set by whoever uses the socket, and read by the driver.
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

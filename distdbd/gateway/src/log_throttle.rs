//! Rate-limits the warnings that clients can trigger, so that a client can't flood the log.

use std::fmt::Display;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The most warnings of one kind in each `PERIOD`. Further ones are logged at the level `debug`.
const LINES_MAX: u64 = 16;
const PERIOD: Duration = Duration::from_mins(10);

/// One kind of rate-limited warning: its text, the start of the current period, and the number of
/// warnings in that period.
pub(crate) struct ThrottledWarning(&'static str, Mutex<Option<(Instant, u64)>>);

impl ThrottledWarning {
    pub(crate) const fn new(text: &'static str) -> Self {
        Self(text, Mutex::new(None))
    }

    pub(crate) fn log(&self, client: impl Display, reason: impl Display) {
        self.write(Some(&client), &reason);
    }

    /// Logs the warning for a cause that can't be attributed to one client.
    pub(crate) fn log_without_client(&self, reason: impl Display) {
        self.write(None, &reason);
    }

    fn write(&self, client: Option<&dyn Display>, reason: &dyn Display) {
        let client = client.map(tracing::field::display);
        let mut period = self.1.lock().unwrap_or_else(PoisonError::into_inner);
        period.take_if(|(start, _)| start.elapsed() >= PERIOD);
        let (_, count) = period.get_or_insert_with(|| (Instant::now(), 0));
        *count += 1;
        // Replace control characters, because the reason may quote text from the client.
        let line = || format!("{}: {reason}", self.0).replace(char::is_control, " ");
        if *count <= LINES_MAX {
            tracing::warn!(client, "{}", line());
        } else {
            tracing::debug!(client, "{}", line());
        }
    }
}

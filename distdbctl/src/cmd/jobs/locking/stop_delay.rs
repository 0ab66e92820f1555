//! Holds back the signal that stops a job, so that the job can finish first: `queue take --drain`.

use std::time::Duration;

use crate::output::{CliOutputStreams, StderrMessageStyle};
use crate::process::boottime::BootClockInstant;
use crate::process::signals::{ReceivedSignal, UnixSignalReader};

/// A further signal within this time repeats the first: timeout(1), for example, sends two.
const REPEAT_TIME: Duration = Duration::from_secs(1);

pub(super) struct StopDelay {
    /// How long the next signal is held back. It is zero once a signal has been forwarded.
    duration: Duration,
    /// The signal that is held back, and the time of its arrival.
    held: Option<(ReceivedSignal, BootClockInstant)>,
    style: StderrMessageStyle,
}

impl StopDelay {
    pub(super) fn new(duration: Duration, style: StderrMessageStyle) -> Self {
        Self { duration, held: None, style }
    }

    /// When the signal that is held back is due; `None` if there is none.
    pub(super) fn due_at(&self) -> Option<BootClockInstant> {
        self.held.map(|(_, arrived_at)| arrived_at + self.duration)
    }

    /// Returns the next signal to forward to the job now, if any.
    pub(super) fn next(&mut self, signals: &UnixSignalReader) -> Option<ReceivedSignal> {
        let now = BootClockInstant::now();
        while let Some(received) = signals.next() {
            if !received.asks_to_stop() || self.duration.is_zero() {
                return Some(received);
            }
            let is_second = self.held.is_some_and(|(_, arrived_at)| now > arrived_at + REPEAT_TIME);
            if is_second || received.is_from_terminal {
                return self.release(received);
            }
            if self.held.is_none() {
                self.held = Some((received, now));
                CliOutputStreams::with_style(self.style).note(&format!(
                    "stopping after the current item, or in {}; a second signal stops it at once",
                    humantime::format_duration(self.duration)
                ));
            }
        }
        let (held, _) = self.held.filter(|_| self.due_at().is_some_and(|at| now >= at))?;
        self.release(held)
    }

    fn release(&mut self, signal: ReceivedSignal) -> Option<ReceivedSignal> {
        self.duration = Duration::ZERO;
        self.held = None;
        Some(signal)
    }
}

//! Feeds systemd's watchdog as long as the event loop makes progress, or waits for its disk.
//!
//! A loop that hangs is restarted (O2). A restart would not help with a slow disk: it would only
//! add the reading of the whole log to its work.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use sd_notify::NotifyState;

static HAS_GONE_ROUND: AtomicBool = AtomicBool::new(false);
static IS_AT_DISK: AtomicBool = AtomicBool::new(false);

/// Starts feeding, if systemd asks for that. Returns how often the loop has to go round.
pub(crate) fn start() -> Option<Duration> {
    let interval = sd_notify::watchdog_enabled()? / 4;
    thread::spawn(move || {
        loop {
            thread::sleep(interval);
            if is_well() {
                let _ = sd_notify::notify(&[NotifyState::Watchdog]);
            }
        }
    });
    Some(interval)
}

/// The loop has gone round.
pub(crate) fn round() {
    HAS_GONE_ROUND.store(true, Ordering::Relaxed);
}

/// Does work of the loop that may wait for the disk.
pub(crate) fn at_disk<T>(work: impl FnOnce() -> T) -> T {
    IS_AT_DISK.store(true, Ordering::Relaxed);
    let outcome = work();
    IS_AT_DISK.store(false, Ordering::Relaxed);
    outcome
}

fn is_well() -> bool {
    HAS_GONE_ROUND.swap(false, Ordering::Relaxed) || IS_AT_DISK.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_that_stands_still_is_well_only_at_the_disk() {
        round();
        assert!(is_well());
        assert!(!is_well());
        assert!(at_disk(is_well));
        assert!(!is_well());
    }
}

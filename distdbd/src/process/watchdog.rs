//! Notifies systemd's watchdog as long as the event loop makes progress or waits for the disk.
//!
//! If the loop hangs, systemd restarts the daemon (O2 in `spec/PROPERTIES.md`). A slow disk must
//! not cause a restart, which would only burden that disk with reading the whole log.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use sd_notify::NotifyState;

static HAS_LOOP_ADVANCED: AtomicBool = AtomicBool::new(false);
static IS_WAITING_FOR_DISK: AtomicBool = AtomicBool::new(false);

/// Starts the thread that notifies systemd's watchdog, and returns how often the event loop must
/// call [`round`]. Returns `None` if the watchdog is not enabled.
pub(crate) fn start() -> Option<Duration> {
    let interval = sd_notify::watchdog_enabled()? / 4;
    thread::spawn(move || {
        loop {
            thread::sleep(interval);
            if is_loop_healthy() {
                let _ = sd_notify::notify(&[NotifyState::Watchdog]);
            }
        }
    });
    Some(interval)
}

/// Records that the event loop has completed an iteration.
pub(crate) fn round() {
    HAS_LOOP_ADVANCED.store(true, Ordering::Relaxed);
}

/// Runs `work`, which may block on the disk. The event loop counts as healthy in the meantime.
pub(crate) fn at_disk<T>(work: impl FnOnce() -> T) -> T {
    IS_WAITING_FOR_DISK.store(true, Ordering::Relaxed);
    let outcome = work();
    IS_WAITING_FOR_DISK.store(false, Ordering::Relaxed);
    outcome
}

fn is_loop_healthy() -> bool {
    HAS_LOOP_ADVANCED.swap(false, Ordering::Relaxed) || IS_WAITING_FOR_DISK.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_loop_is_healthy_only_while_it_waits_for_the_disk() {
        round();
        assert!(is_loop_healthy());
        assert!(!is_loop_healthy());
        assert!(at_disk(is_loop_healthy));
        assert!(!is_loop_healthy());
    }
}

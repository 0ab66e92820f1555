//! Makes terminating signals work in a program that runs as process 1 of a container.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use nix::sys::signal::{SigSet, Signal};

/// The signals with which users and service managers terminate a program.
pub const ENDING: &[Signal] = &[Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT];

/// For each terminating signal, whether the handler from `exit_as_process_one` should exit the
/// process. That handler is installed only if the program runs as PID 1, as in a container.
static EXITS: LazyLock<Vec<(Signal, Arc<AtomicBool>)>> = LazyLock::new(|| {
    ENDING.iter().map(|signal| (*signal, Arc::new(AtomicBool::new(true)))).collect()
});

/// If this is process 1, makes each terminating signal exit with 128 plus the signal's number.
///
/// Any other process would die of these signals, but the kernel discards those for which process 1
/// has no handler; see pid_namespaces(7). Blocked signals stay blocked, and ignored ones stay
/// ignored.
pub fn exit_as_process_one() {
    if std::process::id() != 1 {
        return;
    }
    let ignored = ignored();
    for (signal, exits) in EXITS.iter().filter(|(signal, _)| !ignored.contains(*signal)) {
        let number = *signal as i32;
        signal_hook::flag::register_conditional_shutdown(number, 128 + number, Arc::clone(exits))
            .expect("these signals can be handled");
    }
}

/// Undoes [`exit_as_process_one`] for `signals`, so that they no longer make PID 1 exit at once.
/// Call it when the program has installed its own handlers for these signals.
pub fn take_over(signals: SigSet) {
    for (_, exits) in EXITS.iter().filter(|(signal, _)| signals.contains(*signal)) {
        exits.store(false, Ordering::SeqCst);
    }
}

/// Returns the terminating signals that this process ignores, for example under nohup(1).
pub fn ignored() -> SigSet {
    let status = std::fs::read("/proc/self/status").unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    ENDING.iter().copied().filter(|signal| mask & (1 << (*signal as i32 - 1)) != 0).collect()
}

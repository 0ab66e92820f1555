//! The signals that end a program.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use nix::sys::signal::{SigSet, Signal};

/// The terminating signals.
pub const ENDING: &[Signal] = &[Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT];

/// For each of them, whether process 1 exits when it arrives.
static EXITS: LazyLock<Vec<(Signal, Arc<AtomicBool>)>> =
    LazyLock::new(|| ENDING.iter().map(|it| (*it, Arc::new(AtomicBool::new(true)))).collect());

/// The kernel discards the signals for which process 1 has no handler: pid_namespaces(7). This
/// makes it exit with 128 plus the signal's number, where any other process would die. Blocked and
/// ignored signals stay so.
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

/// Undoes [`exit_as_process_one`] for signals that have got their own handlers.
pub fn take_over(signals: SigSet) {
    for (_, exits) in EXITS.iter().filter(|(signal, _)| signals.contains(*signal)) {
        exits.store(false, Ordering::SeqCst);
    }
}

/// The terminating signals that this process ignores, as under nohup(1).
pub fn ignored() -> SigSet {
    let status = std::fs::read("/proc/self/status").unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    ENDING.iter().copied().filter(|it| mask & (1 << (*it as i32 - 1)) != 0).collect()
}

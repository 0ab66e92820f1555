//! Writes to standard error, optionally without blocking: it may be a pipe that nobody reads, or a
//! file on a hung disk.

mod queue;

use std::io::{self, Write};
use std::sync::{Arc, OnceLock};

use nix::sys::signal::{SigSet, SigmaskHow};

use crate::stderr::queue::StderrLogQueue;

/// The callback that reports how many log lines were dropped because standard error was blocked.
/// Until [`never_block`] sets it, lines are written directly instead of through a queue.
static REPORT: OnceLock<fn(u64)> = OnceLock::new();

/// The queue of log lines for standard error. It is created, with its writer thread, when the first
/// line is queued. Holds `None` if that thread could not be started.
static QUEUE: OnceLock<Option<Arc<StderrLogQueue>>> = OnceLock::new();

/// Keeps a blocked standard error, such as a full pipe, from stalling the program. From now on,
/// [`write()`] passes its lines to a background thread through a queue.
///
/// If the queue is full, lines are dropped, and `report` is later called with their number. The
/// program must call [`finish`] before it exits, to flush the queue.
pub fn never_block(report: fn(u64)) {
    REPORT.get_or_init(|| report);
}

/// Writes a line to standard error. `line` must include its newline.
pub fn write(line: String) {
    match REPORT.get().and_then(|report| QUEUE.get_or_init(|| start(*report)).as_ref()) {
        Some(queue) => queue.push(line),
        None => write_now(&line),
    }
}

/// Waits a short time for the queued lines to be written. Call it before the program exits.
pub fn finish() {
    for queue in QUEUE.get().into_iter().flatten() {
        queue.finish();
    }
}

/// Starts the thread that writes log lines to standard error. The thread blocks all signals.
/// Otherwise, when the program later blocks a signal in its own threads, the kernel would deliver
/// that signal to this thread instead.
fn start(report: fn(u64)) -> Option<Arc<StderrLogQueue>> {
    let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK).ok()?;
    let queue = StderrLogQueue::start(write_now, report);
    mask.thread_set_mask().expect("it was the mask before");
    queue.ok()
}

/// Writes a line directly, which may block. Errors are ignored, since there is nowhere to report
/// them.
fn write_now(line: &str) {
    let _ = io::stderr().write_all(line.as_bytes());
}

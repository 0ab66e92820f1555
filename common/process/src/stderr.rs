//! Writes to standard error, optionally without blocking: it may be a pipe that nobody reads, or a
//! file on a hung disk.

mod queue;

use std::io::{self, Write};
use std::sync::{Arc, OnceLock};

use nix::sys::signal::{SigSet, SigmaskHow};

use crate::stderr::queue::StderrLogQueue;

/// The callback that reports dropped lines. [`never_block`] sets it, which turns on queueing.
static REPORT: OnceLock<fn(u64)> = OnceLock::new();

/// The queue of log lines for standard error. It is created, with its writer thread, when the first
/// line is queued. Holds `None` if that thread could not be started.
static QUEUE: OnceLock<Option<Arc<StderrLogQueue>>> = OnceLock::new();

/// Makes later calls of [`write()`] queue their lines while standard error is blocked, and drop
/// them if the queue is full. `report` is called with the number of dropped lines. The program must
/// call [`finish`] before it exits.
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

/// Starts the writer thread with all signals blocked. Otherwise that thread would receive the
/// signals that the program blocks later in its other threads.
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

//! Standard error, which may be a pipe that nobody reads, or a file on a hung disk.

mod queue;

use std::io::{self, Write};
use std::sync::{Arc, OnceLock};

use nix::sys::signal::{SigSet, SigmaskHow};

use crate::stderr::queue::StderrLogQueue;

/// Set once lines are queued.
static REPORT: OnceLock<fn(u64)> = OnceLock::new();

/// Started by the first line; `None` if there is no thread for it.
static QUEUE: OnceLock<Option<Arc<StderrLogQueue>>> = OnceLock::new();

/// From now on, [`write()`] queues or drops the lines that a blocked standard error does not take.
/// `report` gets the number of dropped lines. The program must call [`finish`] before it exits.
pub fn never_block(report: fn(u64)) {
    REPORT.get_or_init(|| report);
}

/// Writes a line, which includes its newline.
pub fn write(line: String) {
    match REPORT.get().and_then(|report| QUEUE.get_or_init(|| start(*report)).as_ref()) {
        Some(queue) => queue.push(line),
        None => write_now(&line),
    }
}

/// Waits briefly for the lines that a slow standard error has not taken yet.
pub fn finish() {
    for queue in QUEUE.get().into_iter().flatten() {
        queue.finish();
    }
}

/// The thread blocks all signals. Otherwise it would get those that the program blocks later.
fn start(report: fn(u64)) -> Option<Arc<StderrLogQueue>> {
    let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK).ok()?;
    let queue = StderrLogQueue::start(write_now, report);
    mask.thread_set_mask().expect("it was the mask before");
    queue.ok()
}

/// There is nowhere to report a failure.
fn write_now(line: &str) {
    let _ = io::stderr().write_all(line.as_bytes());
}

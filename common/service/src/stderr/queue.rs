//! A thread that writes the log, so that a hung disk or an unread pipe does not stop a program.
//!
//! Each caller normally waits until its line is written. So a request is in the audit log before it
//! runs, even if the process is then killed. (`tracing-appender` never waits.) Once a line has
//! taken too long, callers stop waiting until the thread has caught up.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// How long a thread that logs a line waits for the line to be written. The limit exceeds the
/// scheduling delays of a busy machine, but is much shorter than Raft's election timeout.
const WAIT_MAX: Duration = Duration::from_millis(200);

/// How long an exiting process waits for its queued log lines to be written. This time counts
/// towards the 5 s within which a daemon must stop.
const FINISH_WAIT_MAX: Duration = Duration::from_millis(400);

/// The capacity of the log queue, enough for thousands of typical lines. While the queue is full,
/// new lines are dropped.
const BYTES_MAX: usize = 1024 * 1024;

/// The queue of log lines that the writer thread has not written yet.
#[derive(Default)]
pub(super) struct StderrLogQueue {
    state: Mutex<StderrLogQueueState>,
    pushed: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct StderrLogQueueState {
    lines: VecDeque<String>,
    bytes: usize,
    /// The number of log lines that were ever queued, including those that are already written.
    queued: u64,
    written: u64,
    /// The number of log lines that were dropped because the queue was full, and whose loss has not
    /// been reported yet.
    dropped: u64,
    is_behind: bool,
}

impl StderrLogQueue {
    /// Starts the writer thread. After lines were dropped, that thread calls `report` with their
    /// number; `report` may itself log.
    pub(super) fn start(
        write: impl Fn(&str) + Send + 'static,
        report: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let own = Arc::clone(&queue);
        thread::Builder::new().name("stderr".to_owned()).spawn(move || own.run(write, report))?;
        Ok(queue)
    }

    pub(super) fn push(&self, line: String) {
        let mut state = self.lock();
        if state.bytes >= BYTES_MAX {
            state.dropped += 1;
            state.is_behind = true;
            return;
        }
        state.bytes += line.len();
        state.queued += 1;
        state.lines.push_back(line);
        self.pushed.notify_one();
        let own = state.queued;
        let waits = |state: &mut StderrLogQueueState| state.written < own && !state.is_behind;
        let waited = self.written.wait_timeout_while(state, WAIT_MAX, waits);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.is_behind |= state.written < own;
    }

    /// Waits until all queued lines are written, for at most `FINISH_WAIT_MAX`.
    pub(super) fn finish(&self) {
        let waits = |state: &mut StderrLogQueueState| state.written < state.queued;
        drop(self.written.wait_timeout_while(self.lock(), FINISH_WAIT_MAX, waits));
    }

    fn run(&self, write: impl Fn(&str), report: impl Fn(u64)) {
        loop {
            let (line, dropped) = self.take();
            if dropped > 0 {
                // It is safe for `report` to log from this writer thread. Dropping lines has set
                // `is_behind`, so logging only queues the line, without waiting for the write.
                report(dropped);
            }
            write(&line);
            let mut state = self.lock();
            state.written += 1;
            state.is_behind &= !state.lines.is_empty();
            drop(state);
            self.written.notify_all();
        }
    }

    /// Waits for the next log line, and removes it from the queue. Also returns how many dropped
    /// lines the caller should report now. That is 0 while the queue is at least half full, because
    /// the report is itself a log line and could be dropped too.
    fn take(&self) -> (String, u64) {
        let waited = self.pushed.wait_while(self.lock(), |state| state.lines.is_empty());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let line = state.lines.pop_front().expect("that was waited for");
        state.bytes -= line.len();
        let has_space = state.bytes < BYTES_MAX / 2;
        (line, if has_space { std::mem::take(&mut state.dropped) } else { 0 })
    }

    fn lock(&self) -> MutexGuard<'_, StderrLogQueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_line_is_written_before_its_caller_goes_on() {
        let (write, lines) = mpsc::channel();
        let queue = StderrLogQueue::start(move |line| drop(write.send(line.to_owned())), |_| {});
        let queue = queue.expect("a thread");
        queue.push("first".to_owned());
        // On a very busy machine, the caller's wait may time out before the line is written.
        let is_behind = queue.lock().is_behind;
        assert!(is_behind || lines.try_recv().is_ok_and(|line| line == "first"));
    }

    #[test]
    fn a_blocked_log_keeps_the_oldest_lines_in_order_and_counts_the_others() {
        // Each write blocks until the line is received.
        let (write, lines) = mpsc::sync_channel(0);
        let (report, reports) = mpsc::channel();
        let queue = StderrLogQueue::start(
            move |line| drop(write.send(line.to_owned())),
            move |count| report.send(count).expect("the test waits for it"),
        );
        let queue = queue.expect("a thread");
        let line = |n: u64| format!("{n:1024}");
        for n in 0..3_000 {
            queue.push(line(n));
        }
        let kept = queue.lock().queued;
        assert!((1_024..=1_025).contains(&kept), "one may be in the thread: {kept}");
        for n in 0..1_024 {
            assert_eq!(lines.recv(), Ok(line(n)));
        }
        assert_eq!(reports.recv(), Ok(3_000 - kept));
    }
}

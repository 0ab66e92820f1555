//! Background jobs for work that would block the event loop: applying expensive entries, running
//! expensive reads, and freeing large amounts of memory.
//!
//! A job works on a cheap clone of the state, and has no side effects. The driver (the daemon or
//! the simulator) decides when and where a job runs, so the simulator stays deterministic.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};

/// Expensive work that the driver gets from `Node::take_jobs`, and runs outside its event loop.
pub struct BackgroundJob(AssertUnwindSafe<Box<dyn FnOnce() + Send + Sync>>);

/// The shared slot in which a background job stores its result for the event loop.
#[derive(Debug)]
pub(super) struct BackgroundJobResultSlot<T>(Arc<Mutex<Option<T>>>);

/// The background jobs that the daemon or simulator has not yet taken to run.
#[derive(Debug, Default)]
pub(super) struct BackgroundJobQueue {
    /// Work that visits more keys than this becomes a background job. `None` if the daemon or
    /// simulator has never asked for jobs, so that all work runs inline.
    cost_max: Option<u64>,
    waiting: Vec<BackgroundJob>,
}

impl BackgroundJob {
    /// Runs the job to completion. Any thread may call this.
    pub fn run(self) {
        (self.0.0)();
    }
}

impl fmt::Debug for BackgroundJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Job")
    }
}

impl<T> BackgroundJobResultSlot<T> {
    /// Takes the job's result; `None` if the job has not finished, or the result was already taken.
    pub(super) fn take(&self) -> Option<T> {
        self.0.lock().expect("no holder panics").take()
    }
}

impl BackgroundJobQueue {
    /// The most keys that an operation may visit on the event loop. More expensive work becomes a
    /// background job.
    pub(super) fn cost_max(&self) -> u64 {
        self.cost_max.unwrap_or(u64::MAX)
    }

    pub(super) fn begin<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + Sync + 'static,
    ) -> BackgroundJobResultSlot<T> {
        let slot = Arc::new(Mutex::new(None));
        let handle = BackgroundJobResultSlot(Arc::clone(&slot));
        self.waiting.push(BackgroundJob(AssertUnwindSafe(Box::new(move || {
            let result = work();
            *slot.lock().expect("no holder panics") = Some(result);
        }))));
        handle
    }

    /// Drops `garbage` in a background job, because freeing up to a million allocations would block
    /// the event loop. Drops it at once if jobs are not in use.
    pub(super) fn discard(&mut self, garbage: impl Send + Sync + 'static) {
        if self.cost_max.is_some() {
            self.begin(|| drop(garbage));
        }
    }

    pub(super) fn take(&mut self, cost_max: u64) -> Vec<BackgroundJob> {
        self.cost_max = Some(cost_max);
        std::mem::take(&mut self.waiting)
    }
}

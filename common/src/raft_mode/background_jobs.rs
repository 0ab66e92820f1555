//! Work that would hold up the loop: long entries, long reads, and freeing their memory.
//!
//! A job works on a clone of the state, which takes no time to make, and has no effects. The driver
//! decides when and where it runs, so the simulator stays deterministic.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};

/// Work for the driver; see `Node::take_jobs`.
pub struct BackgroundJob(AssertUnwindSafe<Box<dyn FnOnce() + Send + Sync>>);

/// Where a job leaves its result.
#[derive(Debug)]
pub(super) struct BackgroundJobResultSlot<T>(Arc<Mutex<Option<T>>>);

/// The jobs that the driver has yet to take.
#[derive(Debug, Default)]
pub(super) struct BackgroundJobQueue {
    /// `None` if the driver takes none.
    cost_max: Option<u64>,
    waiting: Vec<BackgroundJob>,
}

impl BackgroundJob {
    /// Does the work, on any thread.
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
    /// The result, once, when the job has ended.
    pub(super) fn take(&self) -> Option<T> {
        self.0.lock().expect("no holder panics").take()
    }
}

impl BackgroundJobQueue {
    /// The most work that a step should do itself.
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

    /// Drops something that may be the last owner of a million allocations.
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

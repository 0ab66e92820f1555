//! Limits the memory of answers that are read from the daemon in several pages.
//!
//! A read reserves what it expects to need, in the order of arrival; one that expects more than
//! there is runs alone. Reads that outgrow their reservations go on one at a time, so that none
//! waits for another that waits for it. All pause while clients have too many unread answers.

use std::sync::Arc;

use tokio::sync::{Mutex, MutexGuard, Semaphore, SemaphorePermit};

use crate::wire::backlog::UnsentResponseBacklog;

/// The memory for long reads. One thread serves them, so more at a time would not be faster.
const LONG_BYTES: u32 = 128 * 1024 * 1024;

/// The memory for short reads, such as the pages of Kubernetes, which don't queue behind long ones.
const SHORT_BYTES: u32 = 64 * 1024 * 1024;
const SHORT_BYTES_MAX: u32 = SHORT_BYTES / 4;

#[derive(Debug)]
pub(crate) struct ReadMemoryBudget {
    short: Semaphore,
    long: Semaphore,
    overdraft: Mutex<()>,
    answers: Arc<UnsentResponseBacklog>,
}

impl ReadMemoryBudget {
    pub(crate) fn new(answers: Arc<UnsentResponseBacklog>) -> Self {
        let [short, long] = [SHORT_BYTES, LONG_BYTES].map(|bytes| Semaphore::new(bytes as usize));
        Self { short, long, overdraft: Mutex::new(()), answers }
    }

    /// An empty reservation.
    pub(crate) fn open(&self) -> ReadMemoryReservation<'_> {
        ReadMemoryReservation { budget: self, permit: None, overdraft: None }
    }

    fn lane(&self, bytes: usize) -> (&Semaphore, u32) {
        let bytes = u32::try_from(bytes).map_or(LONG_BYTES, |bytes| bytes.min(LONG_BYTES));
        (if bytes <= SHORT_BYTES_MAX { &self.short } else { &self.long }, bytes)
    }
}

/// The memory of one call, until this is dropped.
#[derive(Debug)]
pub(crate) struct ReadMemoryReservation<'a> {
    budget: &'a ReadMemoryBudget,
    permit: Option<SemaphorePermit<'a>>,
    overdraft: Option<MutexGuard<'a, ()>>,
}

impl ReadMemoryReservation<'_> {
    /// Reserves so many bytes, unless it has some. Returns `false` if it would have to queue.
    pub(crate) fn try_reserve(&mut self, expected: usize) -> bool {
        let (lane, bytes) = self.budget.lane(expected);
        self.permit = self.permit.take().or_else(|| lane.try_acquire_many(bytes).ok());
        self.permit.is_some()
    }

    /// Waits until a call that has `held` bytes may read another page.
    pub(crate) async fn admit(&mut self, held: usize, expected: usize) {
        if self.permit.is_none() {
            let (lane, bytes) = self.budget.lane(expected);
            self.permit = Some(lane.acquire_many(bytes).await.expect("it is never closed"));
        }
        let reserved = self.permit.as_ref().map_or(0, SemaphorePermit::num_permits);
        // The first pages are a small sample, and a short read must not queue for a small error.
        let is_outgrown = held > 2 * reserved && reserved < LONG_BYTES as usize;
        if is_outgrown && self.overdraft.is_none() {
            self.overdraft = Some(self.budget.overdraft.lock().await);
        }
        self.budget.answers.space(held.max(reserved) <= SHORT_BYTES_MAX as usize).await;
    }
}

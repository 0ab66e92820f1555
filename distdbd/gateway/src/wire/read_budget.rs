//! Limits the memory of responses that are read from the daemon in several pages.
//!
//! Reads reserve the memory that they expect to need, in the order of arrival. A read that expects
//! more than the whole budget runs alone. Reads that outgrow their reservations continue one at a
//! time, so that they can't deadlock. All reads pause while clients have too many unread responses.

use std::sync::Arc;

use tokio::sync::{Mutex, MutexGuard, Semaphore, SemaphorePermit};

use crate::wire::backlog::UnsentResponseBacklog;

/// The total memory that large range reads may reserve at a time. A higher limit would not make
/// them faster, because they all run on one thread.
const LONG_BYTES: u32 = 128 * 1024 * 1024;

/// The total memory that small range reads may reserve at a time. A read is small if it expects at
/// most `SHORT_BYTES_MAX`, like a page of a Kubernetes list. Small reads have their own budget, so
/// that they don't queue behind large ones.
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

    /// Returns a reservation that holds no memory yet.
    pub(crate) fn open(&self) -> ReadMemoryReservation<'_> {
        ReadMemoryReservation { budget: self, permit: None, overdraft: None }
    }

    fn lane(&self, bytes: usize) -> (&Semaphore, u32) {
        let bytes = u32::try_from(bytes).map_or(LONG_BYTES, |bytes| bytes.min(LONG_BYTES));
        (if bytes <= SHORT_BYTES_MAX { &self.short } else { &self.long }, bytes)
    }
}

/// One call's reservation in the memory budget for reads. Dropping it releases the memory.
#[derive(Debug)]
pub(crate) struct ReadMemoryReservation<'a> {
    budget: &'a ReadMemoryBudget,
    permit: Option<SemaphorePermit<'a>>,
    overdraft: Option<MutexGuard<'a, ()>>,
}

impl ReadMemoryReservation<'_> {
    /// Tries to reserve `expected` bytes of memory for a range read, without waiting. Returns
    /// whether the read now has a reservation; an existing one is kept as it is.
    pub(crate) fn try_reserve(&mut self, expected: usize) -> bool {
        let (lane, bytes) = self.budget.lane(expected);
        self.permit = self.permit.take().or_else(|| lane.try_acquire_many(bytes).ok());
        self.permit.is_some()
    }

    /// Waits until the memory budget allows a range read to fetch its next page. `held` is the
    /// number of bytes that it has fetched so far. If the read has no reservation yet, this
    /// reserves `expected` bytes, its estimated size.
    pub(crate) async fn admit(&mut self, held: usize, expected: usize) {
        if self.permit.is_none() {
            let (lane, bytes) = self.budget.lane(expected);
            self.permit = Some(lane.acquire_many(bytes).await.expect("it is never closed"));
        }
        let reserved = self.permit.as_ref().map_or(0, SemaphorePermit::num_permits);
        // A read that needs much more memory than it has reserved must take the `overdraft` lock,
        // so only one such read runs at a time. The threshold is twice the reservation, because
        // that is only an estimate, and a small error should not make a read wait.
        let is_outgrown = held > 2 * reserved && reserved < LONG_BYTES as usize;
        if is_outgrown && self.overdraft.is_none() {
            self.overdraft = Some(self.budget.overdraft.lock().await);
        }
        self.budget.answers.space(held.max(reserved) <= SHORT_BYTES_MAX as usize).await;
    }
}

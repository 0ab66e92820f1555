//! Runs cryptography on worker threads, so that it does not block the thread that serves clients.

use tokio::sync::{Semaphore, SemaphorePermit};

/// The most jobs that one `CpuQueue` runs at a time.
///
/// Keep this below `BURST` in `login_limits.rs`, the number of failed logins allowed before
/// throttling. Logins run in these queues, and each counts as failed until it finishes. With more
/// at a time, correct logins would be throttled.
const THREADS_MAX: usize = 8;

/// A first-come, first-served queue for CPU-heavy work. It has half as many permits as there are
/// cores, but at least 1 and at most `THREADS_MAX`.
#[derive(Debug)]
pub(crate) struct CpuQueue(Semaphore);

impl CpuQueue {
    pub(crate) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self(Semaphore::new((cores / 2).clamp(1, THREADS_MAX)))
    }

    /// Waits for a permit, behind all earlier callers.
    pub(crate) async fn enter(&self) -> SemaphorePermit<'_> {
        self.0.acquire().await.expect("it is never closed")
    }

    /// Waits for a free slot in the queue, and runs `work` on another thread. The slot stays
    /// occupied until `work` ends, even if the caller's future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> std::io::Result<T> {
        let permit = self.enter().await;
        Ok(tokio::task::spawn_blocking(move || (work(), permit).0).await?)
    }
}

//! Runs cryptography on other threads than the one that serves the clients.

use tokio::sync::{Semaphore, SemaphorePermit};

/// The limit on guesses needs this to be less than its burst.
const THREADS_MAX: usize = 8;

/// A queue with a permit for each of half of the cores.
#[derive(Debug)]
pub(crate) struct CpuQueue(Semaphore);

impl CpuQueue {
    pub(crate) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self(Semaphore::new((cores / 2).clamp(1, THREADS_MAX)))
    }

    /// Waits for those who came earlier.
    pub(crate) async fn enter(&self) -> SemaphorePermit<'_> {
        self.0.acquire().await.expect("it is never closed")
    }

    /// Runs `work` on another thread. It keeps its permit even if its caller leaves.
    pub(crate) async fn run<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> std::io::Result<T> {
        let permit = self.enter().await;
        Ok(tokio::task::spawn_blocking(move || (work(), permit).0).await?)
    }
}

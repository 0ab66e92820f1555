//! Limits the rate at which passwords can be guessed, and the logins of an address at a time.
//!
//! Both tables have a fixed size. Which clients share a slot is random, and differs between runs.

use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep};

use crate::cpu_queue::CpuQueue;
use crate::status::Status;

/// After so many failures for one user from one address, attempts are spaced out by [`INTERVAL`].
const BURST: u32 = 10;
const INTERVAL: Duration = Duration::from_millis(500);

/// An attempt that would wait longer is refused. A client that tries one at a time never is.
const DELAY_MAX: Duration = Duration::from_secs(1);

static LIMITS: LazyLock<LoginRateLimiter> = LazyLock::new(|| LoginRateLimiter {
    queues: (0..256).map(|_| CpuQueue::new()).collect(),
    forgiven_at: (0..4_096).map(|_| Mutex::new(Instant::now())).collect(),
    hasher: RandomState::new(),
});

struct LoginRateLimiter {
    /// By address, so that a flood from one does not keep the others waiting. Fewer than
    /// [`BURST`] pass at a time, so correct logins are never delayed.
    queues: Vec<CpuQueue>,
    /// By address and user: when all failures will be forgotten.
    forgiven_at: Vec<Mutex<Instant>>,
    hasher: RandomState,
}

/// A login under way. It counts as failed unless it is forgiven, so a client gains nothing by leaving.
pub(super) struct LoginAttempt {
    forgiven_at: &'static Mutex<Instant>,
    _permit: SemaphorePermit<'static>,
}

impl LoginAttempt {
    /// `None` for a password that was already refused. That is no new guess, and costs nothing.
    pub(super) async fn begin(
        client: IpAddr,
        user: &str,
        is_repeated: impl FnOnce() -> bool,
    ) -> Result<Option<Self>, Status> {
        let queue = slot(&LIMITS.queues, client);
        let forgiven_at = slot(&LIMITS.forgiven_at, (client, user));
        let mut permit = queue.enter().await;
        let now = Instant::now();
        let debt = lock(forgiven_at).saturating_duration_since(now) + INTERVAL;
        let delay = debt.saturating_sub(BURST * INTERVAL);
        // Above the limit, all get one answer, or the old passwords of others could be guessed.
        if delay > DELAY_MAX {
            return Err(Status::TOO_MANY_REQUESTS);
        }
        if is_repeated() {
            return Ok(None);
        }
        *lock(forgiven_at) = now + debt;
        if !delay.is_zero() {
            drop(permit);
            sleep(delay).await;
            permit = queue.enter().await;
        }
        Ok(Some(Self { forgiven_at, _permit: permit }))
    }

    pub(super) fn forgive(self) {
        *lock(self.forgiven_at) -= INTERVAL;
    }
}

fn slot<T>(all: &[T], key: impl Hash) -> &T {
    &all[usize::try_from(LIMITS.hasher.hash_one(key) % all.len() as u64).expect("it is an index")]
}

fn lock(time: &Mutex<Instant>) -> MutexGuard<'_, Instant> {
    time.lock().unwrap_or_else(PoisonError::into_inner)
}

//! Limits the CPU time for hashing passwords, and the rate at which they can be guessed.
//!
//! Both tables have a fixed size. Which clients share a slot is random, and differs between runs.

use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};

use crate::status::{Code, Status};

/// After so many failures for one user from one address, attempts are spaced out by [`INTERVAL`].
const BURST: u32 = 10;
const INTERVAL: Duration = Duration::from_millis(500);

/// An attempt that would wait longer is refused. A client that tries one at a time never is.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// Below [`BURST`], so that correct logins are never delayed.
const THREADS_MAX: usize = 8;

static LIMITS: LazyLock<LoginRateLimiter> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = || Semaphore::new((cores / 2).clamp(1, THREADS_MAX));
    LoginRateLimiter {
        threads: threads(),
        queues: (0..256).map(|_| threads()).collect(),
        forgiven_at: (0..4_096).map(|_| Mutex::new(Instant::now())).collect(),
        hasher: RandomState::new(),
    }
});

struct LoginRateLimiter {
    threads: Semaphore,
    /// By address, so that a flood from one does not keep the others waiting.
    queues: Vec<Semaphore>,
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
    pub(super) async fn begin(client: IpAddr, user: &str) -> Result<Self, Status> {
        let queue = slot(&LIMITS.queues, client);
        let (forgiven_at, mut permit) =
            (slot(&LIMITS.forgiven_at, (client, user)), enter(queue).await);
        let delay = charge(&mut lock(forgiven_at)).ok_or(Status::TOO_MANY_REQUESTS)?;
        if !delay.is_zero() {
            drop(permit);
            sleep(delay).await;
            permit = enter(queue).await;
        }
        Ok(Self { forgiven_at, _permit: permit })
    }

    pub(super) fn forgive(self) {
        *lock(self.forgiven_at) -= INTERVAL;
    }
}

/// Runs a hash on another thread. At most half of the cores do that at a time.
pub(super) async fn off_the_loop<T: Send + 'static>(
    hash: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let permit = enter(&LIMITS.threads).await;
    let hashed = tokio::task::spawn_blocking(move || (hash(), permit).0).await;
    hashed.map_err(|error| Status::own(Code::Internal, error))
}

/// Counts a failure, and returns how long the attempt must wait; `None` if it is refused.
fn charge(forgiven_at: &mut Instant) -> Option<Duration> {
    let now = Instant::now();
    let debt = forgiven_at.saturating_duration_since(now) + INTERVAL;
    let delay = Some(debt.saturating_sub(BURST * INTERVAL)).filter(|it| *it <= DELAY_MAX)?;
    *forgiven_at = now + debt;
    Some(delay)
}

fn slot<T>(all: &[T], key: impl Hash) -> &T {
    &all[usize::try_from(LIMITS.hasher.hash_one(key) % all.len() as u64).expect("it is an index")]
}

async fn enter(queue: &Semaphore) -> SemaphorePermit<'_> {
    queue.acquire().await.expect("it is never closed")
}

fn lock(time: &Mutex<Instant>) -> MutexGuard<'_, Instant> {
    time.lock().unwrap_or_else(PoisonError::into_inner)
}

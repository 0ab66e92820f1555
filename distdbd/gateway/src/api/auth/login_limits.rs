//! Limits the rate at which passwords can be guessed, and the number of concurrent logins from one
//! address.
//!
//! Each limit is kept in a hash table of fixed size, so clients may share a slot. Which clients do
//! is random, and differs between runs.

use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep};

use crate::cpu_queue::CpuQueue;
use crate::status::Status;

/// After this many failed logins for one user from one address, further attempts are spaced out by
/// [`INTERVAL`].
const BURST: u32 = 10;
const INTERVAL: Duration = Duration::from_millis(500);

/// A login attempt that would be delayed for longer than this is refused. That never happens to a
/// client that makes one attempt at a time.
const DELAY_MAX: Duration = Duration::from_secs(1);

static LIMITS: LazyLock<LoginRateLimiter> = LazyLock::new(|| LoginRateLimiter {
    queues: (0..256).map(|_| CpuQueue::new()).collect(),
    forgiven_at: (0..4_096).map(|_| Mutex::new(Instant::now())).collect(),
    hasher: RandomState::new(),
});

struct LoginRateLimiter {
    /// The queues of logins, by client address, so that a flood from one address does not delay the
    /// others. A queue admits fewer than [`BURST`] logins at a time, so correct logins alone never
    /// trigger the rate limit.
    queues: Vec<CpuQueue>,
    /// For each address and user, the time at which all their failed logins will have expired.
    forgiven_at: Vec<Mutex<Instant>>,
    hasher: RandomState,
}

/// A login in progress. It counts as failed unless [`Self::forgive`] is called, so a client can't
/// evade the rate limit by disconnecting.
pub(super) struct LoginAttempt {
    forgiven_at: &'static Mutex<Instant>,
    _permit: SemaphorePermit<'static>,
}

impl LoginAttempt {
    /// Waits until the limits allow another login attempt. Returns `None` if `is_repeated` says
    /// that the password was already refused: that is no new guess, so it is not counted.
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
        // Check the limit before `is_repeated`. If the answer above the limit depended on the
        // password, a client could find out which old passwords others have tried.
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

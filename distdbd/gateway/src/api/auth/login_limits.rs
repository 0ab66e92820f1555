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

/// The longest that the rate limit on password guesses may delay a login. A login that would wait
/// longer is refused. Only concurrent attempts can reach this limit, because their delays add up.
const DELAY_MAX: Duration = Duration::from_secs(1);

static LIMITS: LazyLock<LoginRateLimiter> = LazyLock::new(|| LoginRateLimiter {
    queues: (0..256).map(|_| CpuQueue::new()).collect(),
    forgiven_at: (0..4_096).map(|_| Mutex::new(Instant::now())).collect(),
    hasher: RandomState::new(),
});

struct LoginRateLimiter {
    /// Queues that limit concurrent logins. A hash of the client's address selects the queue, so a
    /// flood from one address does not delay the others.
    ///
    /// A login counts as failed until it succeeds, and [`BURST`] failures trigger throttling. So a
    /// queue runs fewer logins than that at once, or correct logins would be throttled too.
    queues: Vec<CpuQueue>,
    /// The rate limiter's state, indexed by a hash of client address and user name. Each entry is
    /// the time at which all failed logins so far are forgotten. Every failed login moves that time
    /// `INTERVAL` further into the future.
    forgiven_at: Vec<Mutex<Instant>>,
    hasher: RandomState,
}

/// A login in progress. It counts as a failed guess from the start, so that a client can't evade
/// the rate limit by disconnecting. [`Self::forgive`] undoes that, for example when the login
/// succeeds.
pub(super) struct LoginAttempt {
    forgiven_at: &'static Mutex<Instant>,
    _permit: SemaphorePermit<'static>,
}

impl LoginAttempt {
    /// Waits until the rate limit on password guesses admits this login, and counts it as a guess.
    ///
    /// Returns `None`, without counting a guess, if `is_repeated` says that the same wrong password
    /// was already refused.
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
        // Apply the rate limit before looking in the cache of wrong passwords. If cached passwords
        // bypassed the limit, an attacker could test at full speed which ones are in the cache.
        // Those were tried by others, and may be the user's old passwords.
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

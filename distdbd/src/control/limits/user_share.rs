//! Keeps one user from starving another.
//!
//! One uid gets at most a quarter of the connections, open requests, long lines, lists and memory
//! for watches, and all unprivileged uids together get three quarters. The rest is kept for root
//! and the daemon's own user. [`super::fair_scheduler`] shares the time. An agent counts as one
//! uid, and the agents of a role share a further limit on their connections.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::control::limits::fair_scheduler::UserThrottle;
use crate::control::user_lookup::UserNameCache;

/// The permits for one resource, such as connections, from which all users draw.
#[derive(Debug)]
pub(super) struct PermitPool {
    all: Option<Arc<Semaphore>>,
    unprivileged: Arc<Semaphore>,
    quarter: usize,
}

impl PermitPool {
    /// Creates a pool of permits.
    ///
    /// - `all` limits all users together. With `None`, root and the daemon's user are unlimited.
    /// - `divided` sets the limits of unprivileged users. One such user may take a quarter of
    ///   `divided`, and all of them together three quarters. A value above `all` counts as `all`.
    pub(super) fn new(all: Option<usize>, divided: usize) -> Self {
        let quarter = all.unwrap_or(divided).min(divided) / 4;
        let permits = |count| Arc::new(Semaphore::new(count));
        Self { all: all.map(permits), unprivileged: permits(3 * quarter), quarter }
    }

    /// Returns how many more permits of this pool the unprivileged users together can take.
    pub(super) fn free(&self) -> usize {
        let limits = self.all.iter().map(|limit| limit.available_permits());
        limits.fold(self.unprivileged.available_permits(), usize::min)
    }

    pub(super) fn for_user(&self, is_privileged: bool) -> UserSemaphores {
        let own = [Arc::new(Semaphore::new(self.quarter)), Arc::clone(&self.unprivileged)];
        UserSemaphores(own.into_iter().filter(|_| !is_privileged).chain(self.all.clone()).collect())
    }
}

/// The semaphores that limit one user's use of a resource: its own limit, that of all unprivileged
/// users, and the total limit. The user takes a permit from each that applies, in this order.
#[derive(Debug)]
pub(crate) struct UserSemaphores(Vec<Arc<Semaphore>>);

/// A user's hold on a limited resource, such as a connection, until this is dropped. It has a
/// permit for each limit that applies: the user's own, that of all unprivileged users, and the
/// total.
#[derive(Debug, Default)]
pub(crate) struct UserQuotaPermit(Vec<OwnedSemaphorePermit>);

impl UserSemaphores {
    pub(crate) async fn take(&self) -> UserQuotaPermit {
        let mut permit = UserQuotaPermit::default();
        for limit in &self.0 {
            permit.0.push(Arc::clone(limit).acquire_owned().await.expect("it is never closed"));
        }
        permit
    }

    pub(crate) fn try_take(&self) -> Option<UserQuotaPermit> {
        self.try_take_many(1)
    }

    pub(crate) fn try_take_many(&self, count: usize) -> Option<UserQuotaPermit> {
        let count = u32::try_from(count).ok()?;
        let taken = self.0.iter().map(|limit| Arc::clone(limit).try_acquire_many_owned(count).ok());
        taken.collect::<Option<_>>().map(UserQuotaPermit)
    }

    pub(crate) async fn take_within(&self, timeout: Duration) -> Option<UserQuotaPermit> {
        match self.try_take() {
            None => tokio::time::timeout(timeout, self.take()).await.ok(),
            taken => taken,
        }
    }
}

impl UserQuotaPermit {
    /// Whether another client may be waiting for this permit, because one of the semaphores that it
    /// was taken from has no permits left.
    pub(super) fn may_have_waiters(&self) -> bool {
        self.0.iter().any(|permit| permit.semaphore().available_permits() == 0)
    }
}

/// The limits and counters that all connections of one uid share.
#[derive(Debug)]
pub(crate) struct PerUserLimits {
    pub(crate) is_privileged: bool,
    pub(crate) names: UserNameCache,
    pub(crate) connections: UserSemaphores,
    pub(crate) requests: UserSemaphores,
    pub(crate) long_lines: UserSemaphores,
    pub(crate) lists: UserSemaphores,
    pub(crate) watches: UserSemaphores,
    /// The memory that the user's open requests take.
    pub(crate) request_bytes: Arc<AtomicUsize>,
    /// The memory that the user's unread answers take, in bytes.
    pub(crate) unread: Arc<AtomicUsize>,
    pub(crate) throttle: UserThrottle,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_gets_a_quarter_and_root_keeps_one() {
        let pool = PermitPool::new(Some(16), 16);
        let taken = [false, false, false, false, true].map(|is_privileged| {
            let permits = pool.for_user(is_privileged);
            std::iter::from_fn(|| permits.try_take()).collect::<Vec<_>>()
        });
        assert_eq!(taken.map(|permits| permits.len()), [4, 4, 4, 0, 4]);
    }
}

//! Keeps one user from starving another.
//!
//! **Permits.** One uid gets at most a quarter of the connections, open requests, long lines and
//! lists, and all unprivileged uids together get three quarters. The rest is kept for root and the
//! daemon's own user.
//!
//! **Time slices.** Only a few requests of each uid are worked on at a time, however many
//! connections it has. A costly request takes the whole time slice. One that has to wait soon stops
//! counting.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use common::sizes::VALUE_BYTES_MAX;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::control::users::Names;

/// The short requests of a user at a time.
pub(super) const TIME_SLICE: u32 = 128;

/// While several users are active, a time slice is so many times shorter; less so for root.
const CROWDED_COST: u32 = 8;

/// While several users are active, longer lines of one user are taken at 10 MB a second.
const PACED_BYTES: usize = 32 * 1024;
const PACED_BYTES_PER_MS: usize = 10_000;

/// How long a user counts as active after a request.
const ACTIVE: Duration = Duration::from_secs(1);

/// A number of permits, for all users.
#[derive(Debug)]
pub(super) struct Pool {
    all: Option<Arc<Semaphore>>,
    unprivileged: Arc<Semaphore>,
    quarter: usize,
}

impl Pool {
    /// There are `all` permits, if they are limited. Users get their quarters of `divided`.
    pub(super) fn new(all: Option<usize>, divided: usize) -> Self {
        let quarter = all.unwrap_or(divided).min(divided) / 4;
        let permits = |count| Arc::new(Semaphore::new(count));
        Self { all: all.map(permits), unprivileged: permits(3 * quarter), quarter }
    }

    pub(super) fn for_user(&self, is_privileged: bool) -> Permits {
        let own = [Arc::new(Semaphore::new(self.quarter)), Arc::clone(&self.unprivileged)];
        Permits(own.into_iter().filter(|_| !is_privileged).chain(self.all.clone()).collect())
    }
}

/// The limits that a user has to pass for a permit, the narrowest first.
#[derive(Debug)]
pub(super) struct Permits(Vec<Arc<Semaphore>>);

/// A permit; it is free again when this is dropped.
#[derive(Debug, Default)]
pub(super) struct Permit(Vec<OwnedSemaphorePermit>);

impl Permits {
    pub(super) async fn take(&self) -> Permit {
        let mut permit = Permit::default();
        for limit in &self.0 {
            permit.0.push(Arc::clone(limit).acquire_owned().await.expect("it is never closed"));
        }
        permit
    }

    pub(super) fn try_take(&self) -> Option<Permit> {
        let taken = self.0.iter().map(|limit| Arc::clone(limit).try_acquire_owned().ok());
        taken.collect::<Option<_>>().map(Permit)
    }

    pub(super) async fn take_within(&self, patience: Duration) -> Option<Permit> {
        match self.try_take() {
            None => tokio::time::timeout(patience, self.take()).await.ok(),
            taken => taken,
        }
    }
}

impl Permit {
    /// Whether somebody else may be waiting for it.
    pub(super) fn is_wanted(&self) -> bool {
        self.0.iter().any(|permit| permit.semaphore().available_permits() == 0)
    }
}

/// What all connections of one uid share.
#[derive(Debug)]
pub(super) struct Share {
    pub(super) uid: u32,
    pub(super) is_privileged: bool,
    pub(super) names: Names,
    pub(super) connections: Permits,
    pub(super) requests: Permits,
    pub(super) long_lines: Permits,
    pub(super) lists: Permits,
    /// In bytes: its open requests, and its unread answers.
    pub(super) asked: Arc<AtomicUsize>,
    pub(super) unread: Arc<AtomicUsize>,
    pub(super) time_slice: Arc<Semaphore>,
    pub(super) next_long_line: tokio::sync::Mutex<Instant>,
}

/// The last user that has sent a request, and when another one did before.
#[derive(Debug, Default)]
pub(super) struct Crowd(Mutex<(Option<u32>, Option<Instant>)>);

impl Crowd {
    /// Waits until the user's time slice has space for the work of `cost` short requests.
    pub(super) async fn time_slice(
        &self,
        share: &Share,
        cost: usize,
    ) -> Option<OwnedSemaphorePermit> {
        let factor = match self.meets_others(share.uid) {
            true if share.is_privileged => CROWDED_COST / 4,
            true => CROWDED_COST,
            false if share.is_privileged => return None,
            false => 1,
        };
        let cost = u32::try_from(cost).unwrap_or(TIME_SLICE).saturating_mul(factor).min(TIME_SLICE);
        Arc::clone(&share.time_slice).acquire_many_owned(cost).await.ok()
    }

    /// Waits before a line that is more work than a time slice. Such work can't be divided, so it
    /// is made rare while others are active.
    pub(super) async fn pace(&self, share: &Share, bytes: usize) {
        if bytes > PACED_BYTES && !share.is_privileged && self.meets_others(share.uid) {
            let mut due = share.next_long_line.lock().await;
            tokio::time::sleep_until((*due).into()).await;
            let pause_ms = bytes.min(VALUE_BYTES_MAX) / PACED_BYTES_PER_MS;
            *due = Instant::now() + Duration::from_millis(pause_ms as u64);
        }
    }

    fn meets_others(&self, uid: u32) -> bool {
        let (last, met) = &mut *self.0.lock().expect("no holder panics");
        if last.replace(uid).is_some_and(|last| last != uid) {
            *met = Some(Instant::now());
        }
        met.take_if(|at| at.elapsed() > ACTIVE);
        met.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_gets_a_quarter_and_root_keeps_one() {
        let pool = Pool::new(Some(16), 16);
        let taken = [false, false, false, false, true].map(|is_privileged| {
            let permits = pool.for_user(is_privileged);
            std::iter::from_fn(|| permits.try_take()).collect::<Vec<_>>()
        });
        assert_eq!(taken.map(|permits| permits.len()), [4, 4, 4, 0, 4]);
    }
}

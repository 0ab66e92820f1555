//! `once` for the blocking client.

use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::once::Run;

use crate::blocking::driver::BlockingDriver;
use crate::blocking::{Client, Lease, LockGuard};
use crate::once::{Once, run_if_due};

impl Client {
    /// Returns a guard if the job must run in this `period`, or `None` if it has already succeeded.
    ///
    /// If another process is running the job, this waits for its outcome. The job counts as done
    /// only after [`OnceGuard::complete`], until 90% of `period` has passed since its first attempt.
    /// The margin lets a timer fire a little early, and covers differences between clocks.
    ///
    /// This shares its lock and its records with `distdbctl once`.
    pub fn once(
        &self,
        once: impl Into<Once>,
        period: Duration,
    ) -> Result<Option<OnceGuard>, Error> {
        let (options, call) = once.into().call(period)?;
        let lock = self.lock(options.clone())?;
        let mut driver = BlockingDriver::of(self);
        let due = run_blocking(run_if_due(call, &mut driver, &options, lock.token()));
        match due {
            Ok(Some(run)) => lock.check().map(|()| Some(OnceGuard { lock, run, driver })),
            Ok(None) | Err(_) => {
                let _ = lock.unlock(); // If that fails, the lock expires by itself.
                due.map(|_| None)
            }
        }
    }
}

/// The right to run a job in this period, created by [`Client::once`].
///
/// Dropping the guard leaves the job undone, so the next caller runs it. The guard holds a lock,
/// and can lose it as a [`LockGuard`] can.
#[derive(Debug)]
#[must_use = "the job counts as done only after `complete`"]
pub struct OnceGuard {
    lock: LockGuard,
    run: Run,
    driver: BlockingDriver,
}

impl OnceGuard {
    /// Returns the fencing token of the job's lock. Each later run gets a higher token.
    pub fn token(&self) -> u64 {
        self.lock.token()
    }

    /// Returns the lease under which the job's lock is held.
    pub fn lease(&self) -> &Lease {
        self.lock.lease()
    }

    /// Fails if the job's lock may have been lost. The check is local, and sends no request.
    pub fn check(&self) -> Result<(), Error> {
        self.lock.check()
    }

    /// Blocks until the job's lock is lost, and returns the reason; `None` after `timeout`.
    pub fn wait_lost(&self, timeout: Duration) -> Option<Error> {
        self.lock.wait_lost(timeout)
    }

    /// Records the job as done for its period, and releases its lock.
    ///
    /// # Errors
    ///
    /// Fails if another process has acquired the job's lock since, or if the record can't be
    /// stored. The job may then run again.
    pub fn complete(mut self) -> Result<(), Error> {
        let recorded = run_blocking(self.run.complete(&mut self.driver));
        let _ = self.lock.unlock(); // If that fails, the lock expires by itself.
        recorded
    }

    /// Releases the job's lock, and leaves the job undone. It fails as [`LockGuard::unlock`] does.
    pub fn release(self) -> Result<(), Error> {
        self.lock.unlock()
    }
}

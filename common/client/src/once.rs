//! The part of `once` that the blocking and the tokio client share.

use std::time::{Duration, SystemTime};

use distdb_protocol::client::Error;
use distdb_protocol::client::driver::Driver;
use distdb_protocol::client::once::{self, Decision, Holder, Run};

use crate::lease::Lock;
use crate::raw::host_and_pid;

/// The name and options of a job to run with [`Client::once`](crate::Client::once).
///
/// A string converts into a job of that name. A name means the same job here as in the command
/// `distdbctl once`. It has 1 to 256 bytes, and no slash or control character.
#[derive(Debug, Clone)]
#[must_use]
pub struct Once {
    /// The options of the job's lock, under the name of the job.
    lock: Lock,
}

impl Once {
    /// Describes the job `name`, with no limit on the wait for a run in another process.
    pub fn new(name: &str) -> Self {
        Self { lock: Lock::new(name) }
    }

    /// Sets how long a process that has died during its run keeps others waiting. The default is 10
    /// seconds.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { lock: self.lock.ttl(ttl) }
    }

    /// Limits the wait for a run in another process to `wait`, which may be zero.
    ///
    /// If that run has not ended in time, `once` fails with
    /// [`ErrorCode::Busy`](crate::ErrorCode::Busy).
    pub fn wait(self, wait: Duration) -> Self {
        Self { lock: self.lock.wait(wait) }
    }

    /// Returns the lock to acquire, and the call to pass to [`run_if_due`] then.
    pub(crate) fn call(self, period: Duration) -> Result<(Lock, once::Once), Error> {
        let mut lock = self.lock;
        let call = once::Once::new(&lock.name, period, SystemTime::now())?;
        lock.name = once::lock_name(&lock.name)?.as_str().to_owned();
        lock.value = host_and_pid().as_bytes().to_vec();
        Ok((lock, call))
    }
}

impl<S: AsRef<str>> From<S> for Once {
    fn from(name: S) -> Self {
        Self::new(name.as_ref())
    }
}

/// Begins a run under `lock`, which is held with `token`. Returns `None` if the job is done.
pub(crate) async fn run_if_due(
    call: once::Once,
    driver: &mut impl Driver,
    lock: &Lock,
    token: u64,
) -> Result<Option<Run>, Error> {
    let holder = Holder { name: host_and_pid(), token, ttl: lock.ttl };
    Ok(match call.decide(driver, holder, SystemTime::now()).await? {
        Decision::Done(_) => None,
        Decision::Due(run) => Some(run),
    })
}

/// Defines `Client::once` and `OnceGuard` for the blocking or the tokio client.
///
/// `$driver` is that client's driver, and `$run` is applied to each future of the shared logic. The
/// rest is as for [`methods`](crate::shared_methods::methods). The caller defines `read_record`.
macro_rules! once_methods {
    ($driver:ident, $run:path, $($async:ident)?; $($await:tt)*) => {
        impl Client {
            /// Returns a guard if the job must run in this `period`, or `None` if it has already
            /// succeeded.
            ///
            /// A job that is done costs one read. Otherwise, if another process is running the job,
            /// this waits for its outcome. The job counts as done only after
            /// [`OnceGuard::complete`], until 90% of `period` has passed since its first attempt.
            /// The margin lets a timer fire a little early, and covers differences between clocks.
            ///
            /// This shares its lock and its records with `distdbctl once`. In the tokio client,
            /// dropping the future leaves nothing held.
            pub $($async)? fn once(
                &self,
                once: impl Into<Once>,
                period: Duration,
            ) -> Result<Option<OnceGuard>, Error> {
                let (options, call) = once.into().call(period)?;
                let mut acquire = lease::prepare(self, &options)?;
                let timeout = acquire.request_timeout(Clock::Boot.now());
                let read = read_record(self, call.record_request(), timeout)$($await)*;
                if call.done_before_lock(read, &mut acquire, Clock::Boot.now())?.is_some() {
                    return Ok(None);
                }
                let lock = lease::hold_lock(self, acquire)$($await)*?;
                let mut driver = $driver::of(self);
                let due = $run(run_if_due(call, &mut driver, &options, lock.token()))$($await)*;
                match due {
                    Ok(Some(run)) => lock.check().map(|()| Some(OnceGuard { lock, run, driver })),
                    Ok(None) | Err(_) => {
                        // If this fails, the lock expires by itself.
                        let _ = lock.unlock()$($await)*;
                        due.map(|_| None)
                    }
                }
            }
        }

        /// The right to run a job in this period, created by [`Client::once`].
        ///
        /// Dropping the guard leaves the job undone, so the next caller runs it. The guard holds a
        /// lock, and can lose it as a [`LockGuard`] can.
        #[derive(Debug)]
        #[must_use = "the job counts as done only after `complete`"]
        pub struct OnceGuard {
            lock: LockGuard,
            run: Run,
            driver: $driver,
        }

        impl OnceGuard {
            /// Returns the fencing token of the job's lock. Each later run gets a higher token.
            pub fn token(&self) -> u64 {
                self.lock.token()
            }

            /// Returns a client whose writes are fenced by the job's lock, as those of
            /// [`LockGuard::client`] are.
            pub fn client(&self) -> &Client {
                self.lock.client()
            }

            /// Returns the lease under which the job's lock is held.
            pub fn lease(&self) -> &Lease {
                self.lock.lease()
            }

            /// Fails if the job's lock may have been lost. The check is local, and sends no
            /// request.
            pub fn check(&self) -> Result<(), Error> {
                self.lock.check()
            }

            /// Records the job as done for its period, and releases its lock.
            ///
            /// # Errors
            ///
            /// Fails if another process has acquired the job's lock since, or if the record can't
            /// be stored. The job may then run again.
            pub $($async)? fn complete(mut self) -> Result<(), Error> {
                let recorded = $run(self.run.complete(&mut self.driver))$($await)*;
                let _ = self.lock.unlock()$($await)*; // If that fails, the lock expires by itself.
                recorded
            }

            /// Releases the job's lock, and leaves the job undone. It fails as
            /// [`LockGuard::unlock`] does.
            pub $($async)? fn release(self) -> Result<(), Error> {
                self.lock.unlock()$($await)*
            }
        }
    };
}
pub(crate) use once_methods;

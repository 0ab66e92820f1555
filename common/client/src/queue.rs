//! The part of queues that the blocking and the tokio client share.

use std::time::Duration;

use distdb_protocol::client::queue::{self, JobOptions, QueueKeys, WorkLoop};
use distdb_protocol::client::{Error, Policy};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::locks::check_ttl;
use distdb_protocol::ops::request::OnceId;
use distdb_protocol::time::millis;

use crate::key_value::invalid;
use crate::lease::TTL_DEFAULT;
use crate::raw::{host_and_pid, random};

/// With the default of five tries, an item then outlasts an outage of 15 seconds.
const RETRY_AFTER_DEFAULT: Duration = Duration::from_secs(1);

/// The options of [`Queue::take`](crate::Queue::take) and [`Queue::work`](crate::Queue::work).
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct Take {
    options: JobOptions,
    pub(crate) wait: Option<Duration>,
}

impl Take {
    /// Returns the defaults, with no limit on the wait for an item.
    pub fn new() -> Self {
        let retry_after = Some(RETRY_AFTER_DEFAULT);
        Self { options: JobOptions { ttl: TTL_DEFAULT, tries: 5, retry_after }, wait: None }
    }

    /// Sets how long the item stays taken after its worker has died. The default is 10 seconds.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl = ttl;
        self
    }

    /// Sets after how many tries an item moves to the queue `NAME.failed`. The default is 5.
    pub fn tries(mut self, tries: u32) -> Self {
        self.options.tries = tries;
        self
    }

    /// Delays an item by `delay`, at least 100 ms, after its first failure. The delay doubles with
    /// each further try, up to an hour. The default is 1 second.
    ///
    /// With zero, a failed item is free again at once, and so stays ahead of the later items.
    pub fn retry_after(mut self, delay: Duration) -> Self {
        self.options.retry_after = if delay.is_zero() { None } else { Some(delay) };
        self
    }

    /// Limits the wait for an item to `wait`, which may be zero.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }

    pub(crate) fn work_loop(&self) -> WorkLoop {
        WorkLoop::new(self.options, self.wait, None)
    }

    pub(crate) fn worker(&self, keys: &QueueKeys, policy: Policy) -> Result<queue::Take, Error> {
        if self.options.tries == 0 {
            return Err(invalid(ErrorCode::BadRequest, "tries must be at least 1"));
        }
        // Both become leases, which the cluster would refuse only once there is an item.
        let JobOptions { ttl, retry_after, .. } = self.options;
        for (name, duration) in [("ttl", Some(ttl)), ("retry_after", retry_after)] {
            if duration.is_some_and(|duration| check_ttl(millis(duration)).is_err()) {
                let message = format!("{name} must be at least 100 ms, and at most one year");
                return Err(invalid(ErrorCode::BadRequest, message));
            }
        }
        Ok(queue::Take::new(keys.clone(), self.options, host_and_pid(), random(), policy))
    }
}

impl Default for Take {
    fn default() -> Self {
        Self::new()
    }
}

pub(crate) fn to_once_id(id: &str) -> Result<OnceId, Error> {
    OnceId::new(id.into())
        .ok_or_else(|| invalid(ErrorCode::BadRequest, "the id of a push must have 1 to 256 bytes"))
}

/// Defines the pushes of `Queue`, and `QueueItem`, for the blocking or the tokio client.
///
/// `$driver` is that client's driver, and `$run` is applied to each future of the shared logic. The
/// rest is as for [`methods`](crate::shared_methods::methods).
macro_rules! queue_methods {
    ($driver:ident, $run:path, $($async:ident)?; $($await:tt)*) => {
        impl Queue {
            /// Adds an item at the end, and returns its id.
            ///
            /// # Errors
            ///
            /// Fails once 90% of the cluster's quota is in use, unless raft mode has under half.
            pub $($async)? fn push(&self, value: impl AsRef<[u8]>) -> Result<String, Error> {
                self.add(to_value(value.as_ref())?, None)$($await)*
            }

            /// Like [`Self::push`], but safe to repeat: for 24 hours, a push with the same `id` and
            /// `value` adds nothing, even after the item is done. The `id` has 1 to 256 bytes.
            ///
            /// # Errors
            ///
            /// Also fails if `id` was used for another value or queue. An error describes only its
            /// own attempt, so repeat the push until it succeeds.
            pub $($async)? fn push_once(
                &self,
                id: &str,
                value: impl AsRef<[u8]>,
            ) -> Result<String, Error> {
                self.add(to_value(value.as_ref())?, Some(to_once_id(id)?))$($await)*
            }
        }

        /// An item that this process has taken, created by [`Queue::take`].
        ///
        /// Dropping the guard frees the item, and uses one of its tries, as a crash would. The item
        /// is held under a [`Lease`]; if that is lost, another worker may take the item.
        #[derive(Debug)]
        #[must_use = "the item counts as done only after `complete`"]
        pub struct QueueItem {
            job: Job,
            lease: Lease,
            driver: $driver,
            client: Client,
        }

        impl QueueItem {
            /// Returns the id that the item got when it was pushed.
            pub fn id(&self) -> &str {
                &self.job.id
            }

            /// Returns the item's value.
            pub fn value(&self) -> &[u8] {
                self.job.value.as_bytes()
            }

            /// Returns the value as a string, or `None` if it is not valid UTF-8.
            pub fn text(&self) -> Option<&str> {
                std::str::from_utf8(self.value()).ok()
            }

            /// Returns the number of this try, counting from 1.
            pub fn attempt(&self) -> u32 {
                u32::try_from(self.job.attempt).unwrap_or(1)
            }

            /// Returns a client whose writes of keys in raft mode are fenced by the item's lease.
            /// Once that has ended, they fail with an error that [is fenced](Error::is_fenced).
            pub fn client(&self) -> &Client {
                &self.client
            }

            /// Returns the lease under which the item is held.
            pub fn lease(&self) -> &Lease {
                &self.lease
            }

            /// Fails if the item may have been lost. The check is local, and sends no request.
            pub fn check(&self) -> Result<(), Error> {
                self.lease.remaining().map(drop)
            }

            /// Removes the item from the queue.
            ///
            /// # Errors
            ///
            /// Fails if another worker has taken the item since, or if the cluster can't be reached
            /// for the lease's TTL. The item may then be processed again.
            pub $($async)? fn complete(mut self) -> Result<(), Error> {
                let stored = $run(self.job.complete(&mut self.driver))$($await)*;
                self.end(stored)$($await)*
            }

            /// Frees the item for another try, after the delay of [`Take::retry_after`]. If this
            /// was its last try, the item moves to the queue `NAME.failed`.
            pub $($async)? fn fail(mut self) -> Result<(), Error> {
                let stored = $run(self.job.fail(&mut self.driver))$($await)*;
                self.end(stored)$($await)*
            }

            /// Frees the item without counting this try, as when the program is told to stop.
            pub $($async)? fn release(mut self) -> Result<(), Error> {
                let stored = $run(self.job.release(&mut self.driver))$($await)*;
                self.end(stored)$($await)*
            }

            /// Like [`Self::release`], but with the delay of [`Take::retry_after`], which doubles
            /// each time. Use it if the work was cancelled, and the item may be the cause.
            pub $($async)? fn postpone(mut self) -> Result<(), Error> {
                let stored = $run(self.job.postpone(&mut self.driver))$($await)*;
                self.end(stored)$($await)*
            }

            $($async)? fn end(self, stored: Result<(), Error>) -> Result<(), Error> {
                if self.job.has_ended_lease() {
                    self.lease.forget();
                } else {
                    // If this fails, the lease expires by itself.
                    let _ = self.lease.revoke()$($await)*;
                }
                stored
            }
        }
    };
}
pub(crate) use queue_methods;

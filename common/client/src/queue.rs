//! The part of queues that the blocking and the tokio client share.

use std::time::Duration;

use distdb_protocol::client::queue::{self, DELAY_MIN, JobOptions, QueueKeys};
use distdb_protocol::client::{Error, Policy};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::request::OnceId;

use crate::key_value::invalid;
use crate::lease::TTL_DEFAULT;
use crate::raw::{host_and_pid, random};

/// The options for taking an item with [`Queue::take`](crate::Queue::take).
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct Take {
    options: JobOptions,
    pub(crate) wait: Option<Duration>,
}

impl Take {
    /// Returns the defaults, with no limit on the wait for an item.
    pub fn new() -> Self {
        Self { options: JobOptions { ttl: TTL_DEFAULT, tries: 5, retry_after: None }, wait: None }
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
    /// each further try, up to an hour. By default, a failed item is free again at once.
    pub fn retry_after(mut self, delay: Duration) -> Self {
        self.options.retry_after = Some(delay);
        self
    }

    /// Limits the wait for an item to `wait`, which may be zero.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }

    pub(crate) fn worker(&self, keys: &QueueKeys, policy: Policy) -> Result<queue::Take, Error> {
        if self.options.tries == 0 {
            return Err(invalid(ErrorCode::BadRequest, "tries must be at least 1"));
        }
        if self.options.retry_after.is_some_and(|delay| delay < DELAY_MIN) {
            return Err(invalid(ErrorCode::BadRequest, "retry_after must be at least 100 ms"));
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

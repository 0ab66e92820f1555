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

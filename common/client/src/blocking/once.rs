//! `once` for the blocking client.

use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::once::Run;

use crate::blocking::driver::BlockingDriver;
use crate::blocking::{Client, Lease, LockGuard};
use crate::once::{Once, once_methods, run_if_due};

once_methods!(BlockingDriver, run_blocking, ;);

impl OnceGuard {
    /// Blocks until the job's lock is lost, and returns the reason; `None` after `timeout`.
    pub fn wait_lost(&self, timeout: Duration) -> Option<Error> {
        self.lock.wait_lost(timeout)
    }
}

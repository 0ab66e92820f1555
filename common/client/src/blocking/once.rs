//! `once` for the blocking client.

use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::once::Run;
use distdb_protocol::ops::reply::{Get, ReplyLine};
use distdb_protocol::ops::request::Call;

use crate::blocking::driver::BlockingDriver;
use crate::blocking::{Client, Lease, LockGuard, lease};
use crate::once::{Once, once_methods, run_if_due};
use crate::raw::{Clock, Deadline};
use crate::shared_methods::lock;

once_methods!(BlockingDriver, run_blocking, ;);

impl OnceGuard {
    /// Blocks until the job's lock is lost, and returns the reason; `None` after `timeout`.
    pub fn wait_lost(&self, timeout: Duration) -> Option<Error> {
        self.lock.wait_lost(timeout)
    }
}

fn read_record(client: &Client, call: Call, timeout: Duration) -> Result<ReplyLine<Get>, Error> {
    let mut link = lock(&client.link);
    let attempts = link.lasting_attempts(call, Deadline::after(timeout));
    Ok(link.run(attempts)?.0)
}

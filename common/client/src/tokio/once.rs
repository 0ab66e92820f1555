//! `once` for the tokio client.

use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::once::Run;
use distdb_protocol::ops::reply::{Get, ReplyLine};
use distdb_protocol::ops::request::Call;

use crate::once::{Once, once_methods, run_if_due};
use crate::raw::Clock;
use crate::tokio::driver::TokioDriver;
use crate::tokio::{Client, Lease, LockGuard, lease};

once_methods!(TokioDriver, std::convert::identity, async; .await);

impl OnceGuard {
    /// Waits until the job's lock is lost, and returns the reason. This method is cancel safe.
    pub async fn lost(&self) -> Error {
        self.lock.lost().await
    }
}

async fn read_record(
    client: &Client,
    call: Call,
    timeout: Duration,
) -> Result<ReplyLine<Get>, Error> {
    Ok(client.pool.run(call, client.with_timeout(timeout).policy).await?.0)
}

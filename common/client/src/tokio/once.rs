//! `once` for the tokio client.

use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::once::Run;

use crate::once::{Once, once_methods, run_if_due};
use crate::tokio::driver::TokioDriver;
use crate::tokio::{Client, Lease, LockGuard};

once_methods!(TokioDriver, std::convert::identity, async; .await);

impl OnceGuard {
    /// Waits until the job's lock is lost, and returns the reason. This method is cancel safe.
    pub async fn lost(&self) -> Error {
        self.lock.lost().await
    }
}

//! Sends the requests of `once` and of queues for the tokio client.

use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::driver::Driver;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Status;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::shared_methods::result;
use crate::tokio::Client;

#[derive(Debug)]
pub(super) struct TokioDriver(pub(super) Client);

impl TokioDriver {
    pub(super) fn of(client: &Client) -> Self {
        Self(client.clone())
    }
}

impl Driver for TokioDriver {
    async fn send(&mut self, call: Call) -> Result<Vec<u8>, Error> {
        let client = &self.0;
        // A read bypasses the session, which would allow an outdated answer.
        let outcome = if call.request.is_write() {
            client.request::<IgnoredAny>(call).await
        } else {
            client.pool.run(call, client.policy).await
        };
        outcome.map(|(_, line)| line)
    }

    async fn status(&mut self) -> Result<Status, Error> {
        let mut policy = self.0.policy;
        policy.is_lasting = true;
        Ok(result(self.0.pool.run(Call::new(Request::Status), policy).await?.0))
    }

    async fn conclude<R: DeserializeOwned>(
        &mut self,
        request: Request,
        ttl: Duration,
    ) -> Result<R, Error> {
        let client = self.0.unfenced().with_timeout(self.0.policy.timeout.max(ttl));
        client.request_result(request).await
    }
}

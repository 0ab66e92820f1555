//! Sends the requests of the logic that `once` and `queue` share with the client library.

use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::driver::Driver;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Status;
use serde::de::DeserializeOwned;

use crate::connect::client::{CliNodeClient, Deadline};

impl Driver for CliNodeClient {
    async fn send(&mut self, call: Call) -> Result<Vec<u8>, Error> {
        Ok(self.call_in_session(call)?)
    }

    async fn status(&mut self) -> Result<Status, Error> {
        Ok(self.await_status()?)
    }

    async fn conclude<R: DeserializeOwned>(
        &mut self,
        request: Request,
        ttl: Duration,
    ) -> Result<R, Error> {
        let reply = self.call_until(&request, Deadline::after(ttl.max(self.timeout())))?;
        Ok(reply.result.expect("a success has a result"))
    }
}

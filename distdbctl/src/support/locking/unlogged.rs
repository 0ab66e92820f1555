//! Uses an unlogged lease, whose renewals are not written to the Raft log. An idle
//! service then causes no writes.

use std::time::Duration;

use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::locks::NamedLease;
use distdb_protocol::ops::request::Request;
use serde::de::DeserializeOwned;

use crate::term::client::{CliNodeClient, Deadline};
use crate::term::error::CliError;

/// A client for the requests about one unlogged lease and its keys.
pub(crate) struct UnloggedLeaseClient {
    client: CliNodeClient,
    ttl: Duration,
}

impl UnloggedLeaseClient {
    pub(crate) fn new(client: CliNodeClient, ttl: Duration) -> Self {
        Self { client, ttl }
    }

    pub(crate) fn inner(&self) -> &CliNodeClient {
        &self.client
    }

    /// Returns the timeout for a request about the lease. It is at most a third of the TTL, which
    /// leaves time to try another node before the lease expires.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.client.timeout().min(self.ttl / 3)
    }

    /// Sends `request`, in its unlogged form if it has one.
    pub(crate) fn call<R: DeserializeOwned>(&mut self, request: &Request) -> Result<R, CliError> {
        let deadline = Deadline::after(self.request_timeout());
        self.client.call_fenced_until(request.to_unlogged().as_ref().unwrap_or(request), deadline)
    }

    /// Builds a request about `lease` with the constructor `request`, and sends it. Returns `None`
    /// if `lease` is `None` or has ended.
    pub(crate) fn on_lease<R: DeserializeOwned>(
        &mut self,
        lease: Option<LeaseId>,
        request: fn(NamedLease) -> Request,
    ) -> Result<Option<R>, CliError> {
        match lease.map(|lease| self.call(&request(NamedLease { lease }))).transpose() {
            Err(error) if error.is_lease_over() => Ok(None),
            outcome => outcome,
        }
    }
}

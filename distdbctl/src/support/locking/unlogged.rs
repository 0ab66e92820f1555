//! Keeps a lease unlogged if the cluster can, so that an idle service writes nothing.

use std::time::{Duration, Instant};

use common::identity::LeaseId;
use common::ops::failure::ErrorCode;
use common::ops::locks::NamedLease;
use common::ops::request::Request;
use serde::de::DeserializeOwned;

use crate::term::client::{CliNodeClient, Deadline};
use crate::term::error::{CliError, CliErrorCode};

/// The refusals of an unlogged lease by a cluster that is not finalized, and by an older daemon.
const TOO_NEW: [CliErrorCode; 2] =
    [CliErrorCode::Node(ErrorCode::Version), CliErrorCode::Node(ErrorCode::UnknownOp)];

/// After such a refusal, renewals are logged for so long. The cluster may be upgraded meanwhile.
const UPGRADE_PAUSE: Duration = Duration::from_secs(60);

/// A client for a lease with this TTL, and for its keys.
pub(crate) struct UnloggedLeaseClient {
    client: CliNodeClient,
    ttl: Duration,
    unlogged_from: Instant,
}

impl UnloggedLeaseClient {
    pub(crate) fn new(client: CliNodeClient, ttl: Duration) -> Self {
        Self { client, ttl, unlogged_from: Instant::now() }
    }

    pub(crate) fn inner(&self) -> &CliNodeClient {
        &self.client
    }

    /// How long a request may take. It gives up in time to try another node.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.client.timeout().min(self.ttl / 3)
    }

    /// Sends the unlogged form of a request, if it has one.
    pub(crate) fn call<R: DeserializeOwned>(&mut self, request: &Request) -> Result<R, CliError> {
        if let Some(unlogged) =
            request.to_unlogged().filter(|_| Instant::now() >= self.unlogged_from)
        {
            match self.send(&unlogged) {
                Err(error) if TOO_NEW.contains(&error.code) => {
                    self.unlogged_from = Instant::now() + UPGRADE_PAUSE;
                }
                outcome => return outcome,
            }
        }
        self.send(request)
    }

    /// `None` if there is no lease, or it has ended.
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

    fn send<R: DeserializeOwned>(&mut self, request: &Request) -> Result<R, CliError> {
        let deadline = Deadline::after(self.request_timeout());
        Ok(self
            .client
            .call_until(request, deadline)?
            .result
            .expect("a successful reply has a result"))
    }
}

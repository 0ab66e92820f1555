//! Uses an unlogged lease, whose renewals are not written to the Raft log, if the cluster supports
//! that. An idle service then causes no writes.

use std::time::{Duration, Instant};

use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::locks::NamedLease;
use distdb_protocol::ops::request::Request;
use serde::de::DeserializeOwned;

use crate::term::client::{CliNodeClient, Deadline};
use crate::term::error::{CliError, CliErrorCode};

/// The errors with which a cluster rejects an unlogged lease, one whose renewals bypass the Raft
/// log. They mean that the cluster's upgrade is not finalized, or that the daemon is an older
/// release.
const TOO_NEW: [CliErrorCode; 2] =
    [CliErrorCode::Node(ErrorCode::Version), CliErrorCode::Node(ErrorCode::UnknownOp)];

/// How long to wait before trying an unlogged lease (one whose renewals bypass the Raft log) again,
/// after the cluster has refused it. The cluster may have been upgraded by then.
const UPGRADE_PAUSE: Duration = Duration::from_secs(60);

/// A client for the requests about one lease and its keys. If the cluster supports it, the lease is
/// "unlogged": its renewals are not written to the Raft log.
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

    /// Returns the timeout for a request about the lease. It is at most a third of the TTL, which
    /// leaves time to try another node before the lease expires.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.client.timeout().min(self.ttl / 3)
    }

    /// Sends `request` in its "unlogged" form, for a lease whose renewals bypass the Raft log.
    /// Falls back to the ordinary form if the request has no unlogged one, or the cluster is too
    /// old.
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

    fn send<R: DeserializeOwned>(&mut self, request: &Request) -> Result<R, CliError> {
        let deadline = Deadline::after(self.request_timeout());
        self.client.call_fenced_until(request, deadline)
    }
}

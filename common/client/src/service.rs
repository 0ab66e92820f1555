//! The options of a registration, shared by the blocking and the tokio client.

use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::leased_key::service_key;
use distdb_protocol::identity::{ClusterId, LeaseId};
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::ErrorCode;

use crate::key_value::invalid;

/// A shorter lease could expire merely because a busy machine answers slowly.
const TTL_MIN: Duration = Duration::from_secs(1);

/// The name and options of a service, for [`Client::register`](crate::Client::register).
///
/// A string converts into a service of that name. The entry's key is `services/NAME/INSTANCE`, as
/// with `distdbctl register`.
#[derive(Debug, Clone)]
#[must_use]
pub struct Service {
    name: String,
    instance: Option<String>,
    pub(crate) ttl: Duration,
    pub(crate) superseded: Vec<(Option<ClusterId>, LeaseId)>,
}

impl Service {
    /// Describes the service `name`.
    pub fn new(name: &str) -> Self {
        let ttl = Duration::from_secs(10);
        Self { name: name.to_owned(), instance: None, ttl, superseded: Vec::new() }
    }

    /// Sets the last part of the key. The default is the node's name, so several instances on one
    /// machine each need their own.
    pub fn instance(self, instance: &str) -> Self {
        Self { instance: Some(instance.to_owned()), ..self }
    }

    /// Sets how long the entry stays after its process has died. The default is 10 seconds, and the
    /// minimum is 1 second.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Replaces an entry that has one of `leases` at once, and does not give it back at the end.
    #[doc(hidden)]
    pub fn superseding(self, leases: Vec<(Option<ClusterId>, LeaseId)>) -> Self {
        Self { superseded: leases, ..self }
    }

    /// Checks the options, and returns the key of the entry. Calls `node_name` only if no instance
    /// was set.
    pub(crate) fn key(
        &self,
        node_name: impl FnOnce() -> Result<String, Error>,
    ) -> Result<Key, Error> {
        if self.ttl < TTL_MIN {
            return Err(invalid(ErrorCode::BadRequest, "the TTL of a service must be at least 1s"));
        }
        let instance = self.instance.clone().map_or_else(node_name, Ok)?;
        service_key(&self.name, &instance)
    }
}

impl<S: AsRef<str>> From<S> for Service {
    fn from(name: S) -> Self {
        Self::new(name.as_ref())
    }
}

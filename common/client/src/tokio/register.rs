//! Registrations of the tokio client. They use the blocking client's thread, so a runtime that is
//! busy can't let an entry expire.

use distdb_protocol::client::{Error, ErrorKind};
use distdb_protocol::identity::{ClusterId, LeaseId};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::service::Service;
use crate::tokio::Client;

impl Client {
    /// Publishes the `address` of a service until the returned [`Registration`] is dropped, like
    /// the [blocking method](crate::Client::register).
    ///
    /// Dropping the future before it completes leaves no entry.
    pub async fn register(
        &self,
        service: impl Into<Service>,
        address: &str,
    ) -> Result<Registration, Error> {
        let config = self.pool.config.clone().timeout(self.policy.timeout);
        let (sender, started) = oneshot::channel();
        let on_started = move |outcome| drop(sender.send(outcome));
        let inner = crate::Registration::start(&config, service.into(), address, on_started)?;
        let registration = Registration(Some(inner));
        started.await.expect("the thread reports its start").map(|()| registration)
    }
}

/// A guard that keeps the entry of a service, created by [`Client::register`].
///
/// If the entry expires during an outage, or somebody deletes it, the guard stores it again.
///
/// Dropping the guard removes the entry in the background, and the runtime's shutdown waits for
/// that. Dropping it outside a runtime blocks. `std::process::exit` does not wait, so call
/// [`Registration::close`] first.
#[derive(Debug)]
#[must_use = "the entry is removed when this is dropped"]
pub struct Registration(Option<crate::Registration>);

impl Registration {
    /// Returns the key of the entry: `services/NAME/INSTANCE`.
    pub fn key(&self) -> &str {
        self.inner().key()
    }

    /// Checks that the last renewal of the entry has succeeded, like the
    /// [blocking method](crate::Registration::check).
    pub fn check(&self) -> Result<(), Error> {
        self.inner().check()
    }

    /// Returns the lease that the entry had at its last update, with its cluster.
    #[doc(hidden)]
    pub fn lease(&self) -> Option<(Option<ClusterId>, LeaseId)> {
        self.inner().lease()
    }

    /// Removes the entry. If the request fails, the entry expires by itself.
    pub async fn close(mut self) -> Result<(), Error> {
        let inner = self.0.take().expect("it is open");
        let closed = tokio::task::spawn_blocking(move || inner.close()).await;
        closed.unwrap_or_else(|error| Err(Error::new(ErrorKind::Interrupted, error.to_string())))
    }

    fn inner(&self) -> &crate::Registration {
        self.0.as_ref().expect("it is open")
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if let Ok(runtime) = Handle::try_current()
            && let Some(inner) = self.0.take()
        {
            runtime.spawn_blocking(move || drop(inner));
        }
    }
}

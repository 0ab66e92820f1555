//! The connections that all leases and waiting locks of a client share.
//!
//! Each node in use has one connection for renewals and revocations, so that these never wait
//! behind the application's requests. Claims (requests for a lock) use further connections, because
//! a node answers a claim only when the lock is granted, and limits the open requests of each
//! connection.
//!
//! A connection stays open when it is idle, so later leases and locks need no free descriptor.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use distdb_protocol::client::Error;
use tokio::sync::OwnedSemaphorePermit;

use crate::config::Config;
use crate::shared_methods::lock;
use crate::tokio::link::NodeLineReader;
use crate::tokio::multiplexer::RequestMultiplexer;

/// The shared connections, by the socket of their node.
#[derive(Debug, Default)]
pub(super) struct LeaseConnections(Mutex<BTreeMap<PathBuf, NodeConnections>>);

#[derive(Debug, Default)]
struct NodeConnections {
    renewals: Option<Arc<RequestMultiplexer>>,
    claims: Vec<Arc<RequestMultiplexer>>,
}

impl LeaseConnections {
    /// Returns the connection for renewals at `socket`, and opens it if necessary.
    pub(super) fn for_renewal(
        &self,
        config: &Config,
        socket: &Path,
    ) -> Result<Arc<RequestMultiplexer>, Error> {
        let mut nodes = lock(&self.0);
        let renewals = &mut nodes.entry(socket.to_owned()).or_default().renewals;
        match renewals {
            Some(connection) if connection.is_open() => Ok(Arc::clone(connection)),
            Some(_) | None => Ok(Arc::clone(renewals.insert(open(config, socket)?))),
        }
    }

    /// Returns the connection for renewals at `socket`, if that is open and answers.
    pub(super) fn for_revocation(&self, socket: &Path) -> Option<Arc<RequestMultiplexer>> {
        let renewals = lock(&self.0).get(socket)?.renewals.clone();
        renewals.filter(|connection| connection.is_open() && !connection.is_silent())
    }

    /// Returns a connection to `socket` with the permit for one more claim. Opens another
    /// connection if all are full: a claim must not wait for those of other locks.
    pub(super) fn for_claim(
        &self,
        config: &Config,
        socket: &Path,
    ) -> Result<(Arc<RequestMultiplexer>, OwnedSemaphorePermit), Error> {
        let mut nodes = lock(&self.0);
        let claims = &mut nodes.entry(socket.to_owned()).or_default().claims;
        claims.retain(|connection| connection.is_open());
        for connection in &*claims {
            if let Some(permit) = connection.try_reserve() {
                return Ok((Arc::clone(connection), permit));
            }
        }
        let connection = open(config, socket)?;
        let permit = connection.try_reserve().expect("a new connection has no requests");
        claims.push(Arc::clone(&connection));
        Ok((connection, permit))
    }

    /// Closes all connections to `socket` if its node has stopped answering renewals. Their
    /// requests fail, and are sent again. The silence of a connection with claims means nothing.
    pub(super) fn close_if_hung(&self, socket: &Path) {
        let mut nodes = lock(&self.0);
        let Some(node) = nodes.get_mut(socket) else { return };
        if let Some(renewals) = node.renewals.take_if(|connection| connection.is_silent()) {
            renewals.close();
            for connection in node.claims.drain(..) {
                connection.close();
            }
        }
    }
}

fn open(config: &Config, socket: &Path) -> Result<Arc<RequestMultiplexer>, Error> {
    let (lines, writer) = NodeLineReader::connect(config, socket)?;
    Ok(Arc::new(RequestMultiplexer::spawn(lines, writer)))
}

//! Tells whether the process that owns a lease still runs on this machine, or was killed.
//!
//! The cluster can't know that before the TTL is over. The kernel does: an abstract socket exists
//! exactly as long as its process. Such a socket is not visible from another network namespace.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use distdb_protocol::identity::{ClusterId, LeaseId};

/// A Linux abstract socket, named after a lease. It exists only as long as this process, so other
/// processes on the machine can tell whether the lease's owner is alive.
#[derive(Debug)]
pub(super) struct LocalLeaseMarker {
    _socket: UnixDatagram,
}

impl LocalLeaseMarker {
    /// Binds the socket that shows that the owner of `lease` is alive. Returns `None` if that
    /// fails. Other processes then presume this one dead, and take over its key sooner.
    pub(super) fn show(cluster: Option<ClusterId>, lease: LeaseId) -> Option<Self> {
        let socket = address(cluster, lease).and_then(|address| UnixDatagram::bind_addr(&address));
        socket.ok().map(|socket| Self { _socket: socket })
    }

    pub(super) fn is_shown(cluster: Option<ClusterId>, lease: LeaseId) -> bool {
        address(cluster, lease)
            .and_then(|address| UnixDatagram::unbound()?.connect_addr(&address))
            .is_ok()
    }
}

fn address(cluster: Option<ClusterId>, lease: LeaseId) -> io::Result<SocketAddr> {
    let cluster = cluster.map(|id| id.to_string()).unwrap_or_default();
    SocketAddr::from_abstract_name(format!("distdbctl/register/{cluster}/{lease}"))
}

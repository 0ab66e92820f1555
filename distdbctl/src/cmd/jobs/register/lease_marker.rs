//! Distinguishes the lease of a `register` that runs on this machine from that of one that was
//! killed.
//!
//! The cluster can't tell them apart before the TTL is over. The kernel can: an abstract socket
//! exists exactly as long as its process. It is not seen from another network namespace.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use common::identity::{ClusterId, LeaseId};

/// Shows that this process keeps a lease, until it is dropped.
pub(super) struct LocalLeaseMarker {
    _socket: UnixDatagram,
}

impl LocalLeaseMarker {
    /// `None` if there can't be such a socket. Others then take us for dead, and replace us sooner.
    pub(super) fn show(cluster: Option<ClusterId>, lease: LeaseId) -> Option<Self> {
        let socket = address(cluster, lease).and_then(|it| UnixDatagram::bind_addr(&it));
        socket.ok().map(|socket| Self { _socket: socket })
    }

    pub(super) fn is_shown(cluster: Option<ClusterId>, lease: LeaseId) -> bool {
        address(cluster, lease).and_then(|it| UnixDatagram::unbound()?.connect_addr(&it)).is_ok()
    }
}

fn address(cluster: Option<ClusterId>, lease: LeaseId) -> io::Result<SocketAddr> {
    let cluster = cluster.map(|it| it.to_string()).unwrap_or_default();
    SocketAddr::from_abstract_name(format!("distdbctl/register/{cluster}/{lease}"))
}

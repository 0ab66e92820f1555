//! Receives queries over UDP and TCP.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use distdb_service::tcp;
use nix::sys::socket::{
    self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, sockopt,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::route::{DnsRoute, DnsTransport};
use crate::server::DnsServer;
use crate::{answer, datagram};

/// The maximum number of TCP connections per listening address. It is well below the usual limit of
/// 1,024 file descriptors.
const CONNECTIONS_MAX: usize = 256;

/// The timeout for a whole TCP query and its response. A client can't keep a connection open by
/// sending single bytes (RFC 7766 §6.2.3).
const EXCHANGE_TIME_MAX: Duration = Duration::from_secs(5);

/// How many times to try binding if the listen port is 0 (any free port). DNS needs the same port
/// for TCP and UDP, but the port that the kernel picks for TCP may be taken for UDP.
const FREE_PORT_TRIES: usize = 16;

/// Binds `address` for UDP and TCP, and adds the serving tasks to `tasks`. Returns the address with
/// its actual port. If `is_ipv6_only`, an IPv6 socket does not receive IPv4.
pub(crate) fn listen(
    address: SocketAddr,
    is_ipv6_only: bool,
    server: &Arc<DnsServer>,
    tasks: &mut JoinSet<()>,
) -> io::Result<SocketAddr> {
    let (listener, socket) = bind(address, is_ipv6_only)?;
    let bound = socket.local_addr()?;
    let of_udp = Arc::clone(server);
    let of_tcp = Arc::clone(server);
    tasks.spawn_blocking(move || serve_datagrams(&socket, &of_udp));
    let handle = move |stream| serve_stream(stream, Arc::clone(&of_tcp));
    tasks.spawn(tcp::serve(listener, CONNECTIONS_MAX, None, handle));
    Ok(bound)
}

/// Whether a socket at `[::]` also receives IPv4. The sysctl `net.ipv6.bindv6only` turns that off.
pub(crate) fn is_dual_stack_by_default() -> bool {
    let probe =
        socket::socket(AddressFamily::Inet6, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None);
    probe.and_then(|probe| socket::getsockopt(&probe, sockopt::Ipv6V6Only)) == Ok(false)
}

fn bind(address: SocketAddr, is_ipv6_only: bool) -> io::Result<(TcpListener, UdpSocket)> {
    let mut tries = 1..FREE_PORT_TRIES;
    loop {
        let socket = bound_socket(address, SockType::Stream, is_ipv6_only)?;
        socket::listen(&socket, Backlog::MAXCONN)?;
        let listener = std::net::TcpListener::from(socket);
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let socket = bound_socket(listener.local_addr()?, SockType::Datagram, is_ipv6_only);
        match socket.and_then(|bound| datagram::prepare(bound.into())) {
            Err(_) if address.port() == 0 && tries.next().is_some() => {}
            socket => return Ok((listener, socket?)),
        }
    }
}

fn bound_socket(address: SocketAddr, kind: SockType, is_ipv6_only: bool) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let socket = socket::socket(family, kind, SockFlag::SOCK_CLOEXEC, None)?;
    if kind == SockType::Stream {
        socket::setsockopt(&socket, sockopt::ReuseAddr, &true)?;
    }
    if address.is_ipv6() && is_ipv6_only {
        socket::setsockopt(&socket, sockopt::Ipv6V6Only, &true)?;
    }
    socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(address))?;
    Ok(socket)
}

/// Answers UDP queries for ever. The socket is blocking, so a query takes only two system calls.
fn serve_datagrams(socket: &UdpSocket, server: &DnsServer) {
    let mut buffer = [0; answer::QUERY_BYTES_MAX];
    loop {
        // Ignore failures: the resolver repeats its query.
        datagram::exchange(socket, &mut buffer, |query, route| {
            answer::respond(server, query, route)
        });
    }
}

async fn serve_stream(mut stream: TcpStream, server: Arc<DnsServer>) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let peer = stream.peer_addr().ok()?;
    let local = stream.local_addr().ok()?;
    let route = DnsRoute::new(DnsTransport::Tcp, peer.ip(), local.ip());
    loop {
        let exchanged = exchange(&mut stream, &server, route);
        tokio::time::timeout(EXCHANGE_TIME_MAX, exchanged).await.ok()??;
    }
}

/// Reads one query from a TCP connection, and answers it. Returns `None` to close the connection.
async fn exchange(stream: &mut TcpStream, server: &DnsServer, route: DnsRoute) -> Option<()> {
    let length = usize::from(stream.read_u16().await.ok()?);
    let mut query = (length <= answer::QUERY_BYTES_MAX).then(|| vec![0; length])?;
    stream.read_exact(&mut query).await.ok()?;
    let response = answer::respond(server, &query, route)?;
    let length = u16::try_from(response.len()).expect("the route limits it").to_be_bytes();
    stream.write_all(&[&length, &response[..]].concat()).await.ok()
}

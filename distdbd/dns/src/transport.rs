//! Receives queries over UDP and TCP.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use distdb_process::tcp;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::route::{DnsRoute, DnsTransport};
use crate::server::DnsServer;
use crate::{answer, datagram};

/// For each address; well below the usual limit of 1,024 descriptors.
const CONNECTIONS_MAX: usize = 256;

/// For a whole query and its response, so that single bytes keep no connection (RFC 7766 §6.2.3).
const EXCHANGE_TIME_MAX: Duration = Duration::from_secs(5);

/// A free TCP port may be taken for UDP.
const FREE_PORT_TRIES: usize = 16;

/// Adds the tasks for one address, and returns it with its actual port.
pub(crate) async fn listen(
    address: SocketAddr,
    server: &Arc<DnsServer>,
    tasks: &mut JoinSet<()>,
) -> io::Result<SocketAddr> {
    let (listener, socket) = bind(address).await?;
    let bound = socket.local_addr()?;
    let of_udp = Arc::clone(server);
    let of_tcp = Arc::clone(server);
    tasks.spawn_blocking(move || serve_datagrams(&socket, &of_udp));
    let handle = move |stream| serve_stream(stream, Arc::clone(&of_tcp));
    tasks.spawn(tcp::serve(listener, CONNECTIONS_MAX, None, handle));
    Ok(bound)
}

async fn bind(address: SocketAddr) -> io::Result<(TcpListener, UdpSocket)> {
    let mut tries = 1..FREE_PORT_TRIES;
    loop {
        let listener = TcpListener::bind(address).await?;
        match datagram::bind(listener.local_addr()?) {
            Err(_) if address.port() == 0 && tries.next().is_some() => {}
            socket => return Ok((listener, socket?)),
        }
    }
}

/// With a blocking socket, a query takes only two system calls.
fn serve_datagrams(socket: &UdpSocket, server: &DnsServer) {
    let mut buffer = [0; answer::QUERY_BYTES_MAX];
    loop {
        // After a failure, the resolver asks again.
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

/// `None` ends the connection.
async fn exchange(stream: &mut TcpStream, server: &DnsServer, route: DnsRoute) -> Option<()> {
    let length = usize::from(stream.read_u16().await.ok()?);
    let mut query = (length <= answer::QUERY_BYTES_MAX).then(|| vec![0; length])?;
    stream.read_exact(&mut query).await.ok()?;
    let response = answer::respond(server, &query, route)?;
    let length = u16::try_from(response.len()).expect("the route limits it").to_be_bytes();
    stream.write_all(&[&length, &response[..]].concat()).await.ok()
}

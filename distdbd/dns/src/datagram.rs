//! Sends each UDP response from the address to which its query was sent.
//!
//! On a socket that is bound to a wildcard address, the kernel would choose the source address by
//! its routes. A client drops a response that comes from an unexpected address (RFC 2181 §4.1).

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use bytes::BytesMut;
use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};

use crate::route::{DnsRoute, DnsTransport};

/// Makes the kernel report each datagram's destination address. An IPv6 socket then reports it for
/// IPv4 datagrams, too.
pub(crate) fn prepare(socket: UdpSocket) -> io::Result<UdpSocket> {
    match socket.local_addr()? {
        SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
        SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
    }
    Ok(socket)
}

/// Waits for one query, and sends the result of `respond` back. Returns the number of bytes sent,
/// or `None` if there is no response or an error occurs.
pub(crate) fn exchange(
    socket: &UdpSocket,
    buffer: &mut [u8],
    respond: impl FnOnce(&[u8], DnsRoute) -> Option<BytesMut>,
) -> Option<usize> {
    let fd = socket.as_raw_fd();
    let flags = MsgFlags::empty();
    let mut parts = [IoSliceMut::new(buffer)];
    let mut control = nix::cmsg_space!(in6_pktinfo);
    let received = recvmsg::<SockaddrStorage>(fd, &mut parts, Some(&mut control), flags).ok()?;
    let length = received.bytes;
    let peer = received.address?;
    let info = received.cmsgs().ok()?.next()?;
    // Send the reply from the address that received the query, but let the routing table pick the
    // interface (index 0), because routes may be asymmetric. A link-local IPv6 address is the
    // exception: it is valid only on its own interface.
    let (v4, v6);
    let (client, server, source) = if let ControlMessageOwned::Ipv4PacketInfo(info) = info {
        v4 = in_pktinfo { ipi_ifindex: 0, ..info };
        let server = IpAddr::from(info.ipi_spec_dst.s_addr.to_ne_bytes());
        (peer.as_sockaddr_in()?.ip().into(), server, ControlMessage::Ipv4PacketInfo(&v4))
    } else if let ControlMessageOwned::Ipv6PacketInfo(info) = info {
        let server = Ipv6Addr::from(info.ipi6_addr.s6_addr);
        let ipi6_ifindex = if server.is_unicast_link_local() { info.ipi6_ifindex } else { 0 };
        v6 = in6_pktinfo { ipi6_ifindex, ..info };
        (peer.as_sockaddr_in6()?.ip().into(), server.into(), ControlMessage::Ipv6PacketInfo(&v6))
    } else {
        return None;
    };
    let response = respond(&buffer[..length], DnsRoute::new(DnsTransport::Udp, client, server))?;
    sendmsg(fd, &[IoSlice::new(&response)], &[source], flags, Some(&peer)).ok()
}

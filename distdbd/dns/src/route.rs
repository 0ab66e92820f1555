//! The transport and the addresses of a DNS query, which determine how large its response may be.

use std::net::IpAddr;

/// The UDP response size that every resolver accepts (RFC 1035 §4.2.1).
pub(crate) const UDP_BYTES_MIN: u16 = 512;

/// The UDP response limit for clients with public addresses. A longer datagram may be fragmented,
/// and the Internet often loses fragments.
pub(crate) const UDP_BYTES_MAX: u16 = 1_232;

/// The UDP response limit for clients with private addresses. It is this large for HAProxy, which
/// accepts this size, but does not retry a truncated response over TCP. Public addresses get a
/// lower limit, to prevent DNS amplification attacks.
const PRIVATE_UDP_BYTES_MAX: u16 = 8_192;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DnsTransport {
    Udp,
    Tcp,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct DnsRoute {
    pub(crate) transport: DnsTransport,
    pub(crate) client: IpAddr,
    /// The local address to which the query was sent.
    pub(crate) server: IpAddr,
}

impl DnsRoute {
    /// Describes how a DNS query has arrived. An IPv6 socket reports IPv4 addresses as
    /// `::ffff:a.b.c.d`; these are converted back to IPv4.
    pub(crate) fn new(transport: DnsTransport, client: IpAddr, server: IpAddr) -> Self {
        Self { transport, client: client.to_canonical(), server: server.to_canonical() }
    }

    /// Returns the maximum size of the response. `offered` is the UDP payload size that the client
    /// has announced with EDNS, or 0 without EDNS.
    pub(crate) fn bytes_max(self, offered: u16) -> usize {
        let limit = if is_private(self.client) { PRIVATE_UDP_BYTES_MAX } else { UDP_BYTES_MAX };
        usize::from(match self.transport {
            DnsTransport::Udp => offered.clamp(UDP_BYTES_MIN, limit),
            DnsTransport::Tcp => u16::MAX,
        })
    }
}

/// Whether `ip` is a private address, which is not routed on the Internet. Only private clients get
/// large UDP responses. This keeps an attacker from using a forged source address to flood an
/// Internet host with them (DNS amplification).
fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            // Overlay networks and Kubernetes clusters use 100.64.0.0/10 (RFC 6598).
            let is_shared = matches!(ip.octets(), [100, 64..128, ..]);
            ip.is_loopback() || ip.is_private() || ip.is_link_local() || is_shared
        }
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

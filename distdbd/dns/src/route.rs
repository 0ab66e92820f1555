//! How a response travels, and how large it may therefore be.

use std::net::IpAddr;

/// What every resolver takes (RFC 1035 §4.2.1).
pub(crate) const UDP_BYTES_MIN: u16 = 512;

/// A longer datagram may be fragmented, and the Internet often loses fragments.
pub(crate) const UDP_BYTES_MAX: u16 = 1_232;

/// HAProxy takes this much, and does not fall back to TCP.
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
    /// The address that was asked.
    pub(crate) server: IpAddr,
}

impl DnsRoute {
    /// An IPv6 socket reports IPv4 addresses in their mapped form.
    pub(crate) fn new(transport: DnsTransport, client: IpAddr, server: IpAddr) -> Self {
        Self { transport, client: client.to_canonical(), server: server.to_canonical() }
    }

    /// `offered` is the client's size from EDNS, or 0.
    pub(crate) fn bytes_max(self, offered: u16) -> usize {
        let limit = if is_private(self.client) { PRIVATE_UDP_BYTES_MAX } else { UDP_BYTES_MAX };
        usize::from(match self.transport {
            DnsTransport::Udp => offered.clamp(UDP_BYTES_MIN, limit),
            DnsTransport::Tcp => u16::MAX,
        })
    }
}

/// Such an address is not routed on the Internet, so a forged query can't direct large responses
/// at a host there.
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

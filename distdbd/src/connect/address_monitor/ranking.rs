//! Which of a machine's addresses is better, if peers reach both.

use std::net::{IpAddr, SocketAddr};

use crate::join::own_address::{Ipv6Interface, stable_instead_of};

/// Smaller is better.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AddressRank {
    pub(super) is_unlisted: bool,
    pub(super) is_off_route: bool,
    pub(super) is_temporary: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RankedAddress {
    pub(super) address: SocketAddr,
    pub(super) rank: AddressRank,
}

/// What a machine knows of its addresses without asking a peer.
#[derive(Debug, Default)]
pub(super) struct LocalNetwork {
    /// The seeds that are on this machine.
    pub(super) listed: Vec<SocketAddr>,
    /// The addresses from which it reaches its seeds, or without any the members.
    pub(super) routed: Vec<SocketAddr>,
    pub(super) ipv6: Vec<Ipv6Interface>,
}

impl LocalNetwork {
    pub(super) fn rank(&self, ip: IpAddr) -> AddressRank {
        let is_routed = |source: &SocketAddr| {
            source.ip() == ip || stable_instead_of(source.ip(), &self.ipv6).any(|it| it == ip)
        };
        AddressRank {
            is_unlisted: !self.listed.iter().any(|it| it.ip() == ip),
            is_off_route: !self.routed.iter().any(is_routed),
            is_temporary: self.ipv6.iter().any(|it| it.is_temporary && it.address == ip),
        }
    }

    /// The addresses that are listed or on a route.
    pub(super) fn preferred(&self) -> impl Iterator<Item = SocketAddr> {
        let stable = self.routed.iter().flat_map(|it| stable_instead_of(it.ip(), &self.ipv6));
        let stable = stable.map(|ip| SocketAddr::new(ip, 0));
        self.listed.iter().chain(&self.routed).copied().chain(stable)
    }
}

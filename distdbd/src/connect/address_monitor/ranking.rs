//! Ranks a machine's addresses, to choose among those that peers can reach.
//!
//! These criteria decide, the most important one first:
//!
//! 1. An address that `--join` lists is better, because the operator has chosen it. Without
//!    seeds, the address that the node had to leave since its start counts as listed.
//! 2. An address from which the machine reaches its seeds is better; without seeds, one from which
//!    it reaches the other members. A default route does not count, because it leads to any target.
//! 3. A deprecated IPv6 address is worse than any other, because it is about to expire.
//! 4. A stable IPv6 address is better than a temporary one.

use std::net::{IpAddr, SocketAddr};

use crate::join::own_address::{Ipv6Interface, stable_instead_of};

/// How desirable an address is. A smaller rank is better; the fields are in order of importance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AddressRank {
    pub(super) is_unlisted: bool,
    pub(super) is_off_route: bool,
    pub(super) is_deprecated: bool,
    pub(super) is_temporary: bool,
}

impl AddressRank {
    /// Whether the machine can be expected to keep the address.
    pub(super) fn is_stable(self) -> bool {
        !self.is_deprecated && !self.is_temporary
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RankedAddress {
    pub(super) address: SocketAddr,
    pub(super) rank: AddressRank,
}

/// What a machine knows about its own addresses without asking a peer.
#[derive(Debug, Default)]
pub(super) struct LocalNetwork {
    /// The first choice of addresses to advertise. These are the machine's own addresses that
    /// appear in `--join`.
    ///
    /// A node without `--join` has none of those. Its first choice is the address that it
    /// advertised earlier and had to give up, if there is one.
    pub(super) listed: Vec<SocketAddr>,
    /// The local addresses from which this machine would connect to the seeds. If there are no
    /// seeds, those from which it would connect to the other members.
    pub(super) routed: Vec<SocketAddr>,
    pub(super) ipv6: Vec<Ipv6Interface>,
}

impl LocalNetwork {
    pub(super) fn rank(&self, ip: IpAddr) -> AddressRank {
        let is_routed = |source: &SocketAddr| {
            source.ip() == ip
                || stable_instead_of(source.ip(), &self.ipv6).any(|stable| stable == ip)
        };
        let interface = self.ipv6.iter().find(|interface| interface.address == ip);
        AddressRank {
            is_unlisted: !self.listed.iter().any(|listed| listed.ip() == ip),
            is_off_route: !self.routed.iter().any(is_routed),
            is_deprecated: interface.is_some_and(|interface| interface.is_deprecated),
            is_temporary: interface.is_some_and(|interface| interface.is_temporary),
        }
    }

    /// Returns the best candidates for the address to advertise:
    ///
    /// - this machine's addresses that appear in `--join`;
    /// - the source addresses of its routes to other nodes;
    /// - for a source address that is a temporary IPv6 address, the permanent addresses in the same
    ///   network.
    pub(super) fn preferred(&self) -> impl Iterator<Item = SocketAddr> {
        let stable =
            self.routed.iter().flat_map(|source| stable_instead_of(source.ip(), &self.ipv6));
        let stable = stable.map(|ip| SocketAddr::new(ip, 0));
        self.listed.iter().chain(&self.routed).copied().chain(stable)
    }
}

/// Guesses whether this machine reaches `target` only through a default route. Such a route matches
/// any target, even a host that is long gone, so it is no hint which address to advertise.
///
/// `source` is the local address that is used to reach `target`. `default_sources` are the local
/// addresses of the default routes.
pub(super) fn is_by_default(target: IpAddr, source: IpAddr, default_sources: &[IpAddr]) -> bool {
    let near_bits = if target.is_ipv4() { 8 } else { 48 };
    default_sources.contains(&source) && shared_bits(target, source) < near_bits
}

/// Whether two addresses are in the same network, assuming a /24 for IPv4 and a /64 for IPv6.
pub(super) fn are_neighbours(one: IpAddr, other: IpAddr) -> bool {
    shared_bits(one, other) >= if one.is_ipv4() { 24 } else { 64 }
}

/// Returns the length of the addresses' common prefix in bits; 0 if their IP versions differ.
pub(super) fn shared_bits(one: IpAddr, other: IpAddr) -> u32 {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => 0,
    }
}

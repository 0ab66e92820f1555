//! The defaults of `--listen` and `--advertise` for a node with `--secret-file`, and the addresses
//! of this machine. [`crate::connect::address_monitor`] corrects the first choice later.
//!
//! The systemd unit allows no netlink sockets, so nothing here uses getifaddrs(3).

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use anyhow::anyhow;
use common::node::Identity;
use socket2::{Domain, Socket, Type};
use tokio::net::TcpListener;

use crate::args::address::DEFAULT_PORT;
use crate::args::{DaemonArgs, defaults};
use crate::peers::address::is_loopback;
use crate::process::{DaemonError, system_facts};

/// The listener of a node whose address is detected. It limits the choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddressDetection {
    /// Without `--listen`, the port is opened for each IP version that is needed.
    AnyVersion,
    Ipv4Only,
    DualStack,
}

/// `None` if the operator has chosen the address.
pub(crate) fn detection(args: &DaemonArgs) -> Option<AddressDetection> {
    if args.secret_file.is_none() || args.advertise.is_some() {
        return None;
    }
    match resolve(&args.listen).find(|it| it.ip().is_unspecified()) {
        Some(SocketAddr::V4(_)) => Some(AddressDetection::Ipv4Only),
        Some(SocketAddr::V6(_)) => Some(AddressDetection::DualStack),
        None => args.listen.is_empty().then_some(AddressDetection::AnyVersion),
    }
}

/// The settings with both addresses. An advertised port 0 stands for the one that gets bound.
pub(crate) fn complete(
    args: &DaemonArgs,
    seeds: &[String],
    identity: Option<&Identity>,
) -> Result<DaemonArgs, DaemonError> {
    let mut args = args.clone();
    if args.secret_file.is_none() {
        return Ok(args);
    }
    let members = identity.map(|identity| &identity.broadcast.members);
    let former = members.and_then(|it| it.named(&args.node)).map(|own| &own.address);
    let sources = [Some(&args.listen), args.advertise.as_ref(), former, seeds.first()];
    let port = sources.into_iter().flatten().find_map(|it| port_of(it)).unwrap_or(DEFAULT_PORT);
    if let Some(detection) = detection(&args) {
        let others = members.iter().flat_map(|it| it.iter()).map(|member| &member.address);
        let targets: Vec<_> = seeds.iter().chain(others).collect();
        let host = detect(former, &targets, detection == AddressDetection::Ipv4Only);
        let host = host.ok_or_else(|| {
            DaemonError::Unready(anyhow!(
                "can't determine this machine's address, because no address of --join resolves \
                 or has a route yet; check the network, or set --advertise HOST:PORT"
            ))
        })?;
        args.advertise = Some(format!("{host}:{port}"));
    }
    if args.listen.is_empty() {
        let advertised = args.advertise.iter().flat_map(|it| resolve(it));
        let any = advertised.min().map_or(Ipv4Addr::UNSPECIFIED.into(), wildcard_for);
        args.listen = SocketAddr::new(any, port).to_string();
    }
    args.check().map_err(DaemonError::Configuration)?;
    Ok(args)
}

/// The host to advertise. A member needs no name server while it keeps its address.
fn detect(former: Option<&String>, targets: &[&String], needs_ipv4: bool) -> Option<String> {
    let fits = |it: &SocketAddr| it.is_ipv4() || !needs_ipv4;
    let is_shared = |it: &SocketAddr| fits(it) && !it.ip().is_loopback();
    let sources = || targets.iter().flat_map(|it| resolve(it)).filter_map(source_for);
    let kept = former.and_then(|it| it.parse().ok()).filter(is_shared).filter(is_own);
    if let Some(found) = kept.or_else(|| sources().find(is_shared).map(prefer_stable)) {
        return Some(host_of(&found.to_string()));
    }
    // Debian resolves a machine's own name to 127.0.1.1, but the others find it by that name.
    let name = defaults::host_name();
    let is_named = |it: &&&String| host_of(it).split('.').next() == name.split('.').next();
    if let Some(seed) = targets.iter().filter(|it| !is_loopback(it)).find(is_named) {
        return Some(host_of(seed));
    }
    let by_name = || resolve(&format!("{name}:0")).filter(is_shared).find(is_own);
    let found = sources().find(fits).or_else(by_name).map(|it| host_of(&it.to_string()));
    found.or_else(|| former.map(|it| host_of(it))).or(targets.is_empty().then_some(name))
}

fn prefer_stable(source: SocketAddr) -> SocketAddr {
    let interfaces = ipv6_interfaces();
    let stable = stable_instead_of(source.ip(), &interfaces).next();
    stable.map_or(source, |ip| SocketAddr::new(ip, source.port()))
}

/// Whether this machine has the address. That it can be bound proves nothing: with
/// `ip_nonlocal_bind`, any can. No packet is sent.
pub(crate) fn is_own(address: &SocketAddr) -> bool {
    let mut address = *address;
    address.set_port(0);
    let routed = UdpSocket::bind(address).and_then(|socket| {
        let bound = socket.local_addr()?;
        socket.connect(bound).map(|()| bound)
    });
    match routed {
        // IPv4 has no route from a foreign address. IPv6 has, but prefers the target as the source
        // (RFC 6724 §5, rule 1).
        Ok(it) if it.ip().to_canonical().is_ipv4() => true,
        Ok(it) => source_for(it).is_none_or(|source| source.ip() == it.ip()),
        // Other errors, such as a lack of descriptors, say nothing about the address.
        Err(error) => !matches!(
            error.kind(),
            io::ErrorKind::AddrNotAvailable
                | io::ErrorKind::NetworkUnreachable
                | io::ErrorKind::HostUnreachable
                | io::ErrorKind::InvalidInput
        ),
    }
}

/// The network addresses from which this machine would reach `targets`.
pub(crate) fn routing_to(targets: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    targets.filter_map(source_for).filter(|it| !it.ip().is_loopback()).collect()
}

/// The addresses from which its default routes lead. They are found with targets that no network has.
pub(crate) fn of_default_routes() -> Vec<IpAddr> {
    let nowhere = [IpAddr::from([240, 0, 0, 1]), IpAddr::from([0x100, 0, 0, 0, 0, 0, 0, 1])];
    let sources = routing_to(nowhere.into_iter().map(|ip| SocketAddr::new(ip, DEFAULT_PORT)));
    sources.iter().map(SocketAddr::ip).collect()
}

/// The addresses of this machine, except for loopback and link-local ones.
pub(crate) fn of_interfaces() -> Vec<SocketAddr> {
    let routes = system_facts::read("/proc/self/net/fib_trie").unwrap_or_default();
    let mut all = Vec::new();
    // A line with an address is followed by one line for each of its routes.
    let mut last = None;
    for line in routes.lines().map(str::trim) {
        match line.strip_prefix("|-- ") {
            Some(address) => last = address.parse::<Ipv4Addr>().ok(),
            None if line == "/32 host LOCAL" => {
                all.extend(last.filter(|it| !it.is_link_local()).map(IpAddr::from));
            }
            None => {}
        }
    }
    let ipv6 = ipv6_interfaces().into_iter().map(|it| it.address);
    all.extend(ipv6.filter(|it| !it.is_unicast_link_local()).map(IpAddr::from));
    all.into_iter().filter(|it| !it.is_loopback()).map(|it| SocketAddr::new(it, 0)).collect()
}

/// An IPv6 address of this machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ipv6Interface {
    pub(crate) address: Ipv6Addr,
    pub(crate) index: u32,
    pub(crate) prefix_length: u32,
    /// Such an address is replaced about once a day (RFC 8981).
    pub(crate) is_temporary: bool,
    /// Such an address is about to expire, and should not be used for new connections (RFC 4862).
    pub(crate) is_deprecated: bool,
}

pub(crate) fn ipv6_interfaces() -> Vec<Ipv6Interface> {
    let lines = system_facts::read_if_present("/proc/self/net/if_inet6".as_ref());
    lines.unwrap_or_default().lines().filter_map(parse_interface).collect()
}

/// The fields are the address, the interface, the length of the prefix, the scope and the flags.
fn parse_interface(line: &str) -> Option<Ipv6Interface> {
    const IFA_F_TEMPORARY: u32 = 0x01;
    const IFA_F_DEPRECATED: u32 = 0x20;
    let mut fields = line.split_whitespace();
    let address = u128::from_str_radix(fields.next()?, 16).ok()?.into();
    let mut numbers = fields.map_while(|it| u32::from_str_radix(it, 16).ok());
    let index = numbers.next()?;
    let prefix_length = numbers.next()?;
    let flags = numbers.nth(1)?;
    let is_temporary = flags & IFA_F_TEMPORARY != 0;
    let is_deprecated = flags & IFA_F_DEPRECATED != 0;
    Some(Ipv6Interface { address, index, prefix_length, is_temporary, is_deprecated })
}

/// If `source` is temporary, the addresses of its network that are neither temporary nor
/// deprecated. Routes prefer temporary addresses.
pub(crate) fn stable_instead_of(
    source: IpAddr,
    interfaces: &[Ipv6Interface],
) -> impl Iterator<Item = IpAddr> {
    let temporary = interfaces.iter().find(|it| it.is_temporary && it.address == source);
    let shares_network = move |it: &&Ipv6Interface| {
        temporary.is_some_and(|source| {
            let shared_bits = (source.address.to_bits() ^ it.address.to_bits()).leading_zeros();
            it.index == source.index && shared_bits >= source.prefix_length
        })
    };
    interfaces
        .iter()
        .filter(|interface| !interface.is_temporary && !interface.is_deprecated)
        .filter(shares_network)
        .map(|it| it.address.into())
}

/// Listens at the port of `address`, on all addresses of its IP version only.
pub(crate) fn listen_on_all(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&SocketAddr::new(wildcard_for(address), address.port()).into())?;
    socket.listen(1)?; // The peer port widens the queue.
    TcpListener::from_std(socket.into())
}

/// The address from which this machine would reach `target`. No packet is sent.
fn source_for(target: SocketAddr) -> Option<SocketAddr> {
    let socket = UdpSocket::bind((wildcard_for(target), 0)).ok()?;
    socket.connect(target).and_then(|()| socket.local_addr()).ok()
}

fn wildcard_for(address: SocketAddr) -> IpAddr {
    if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

fn resolve(address: &str) -> impl Iterator<Item = SocketAddr> + use<> {
    address.to_socket_addrs().into_iter().flatten()
}

pub(crate) fn port_of(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

fn host_of(address: &str) -> String {
    address.rsplit_once(':').unwrap_or_default().0.to_owned()
}

//! Finds this machine's addresses, and the defaults of `--listen` and `--advertise` for a node with
//! `--secret-file`. [`crate::connect::address_monitor`] may correct the advertised address later.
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

/// The IP versions on which a node listens, which limits the addresses that it may detect and
/// advertise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddressDetection {
    /// `--listen` is not set, so the peer port is opened for each IP version that is needed.
    AnyVersion,
    Ipv4Only,
    DualStack,
}

/// Returns the IP versions among which the node may detect its own address to advertise. Returns
/// `None` if there is no detection: the node has no `--secret-file`, or the operator has chosen the
/// address.
pub(crate) fn detection(args: &DaemonArgs) -> Option<AddressDetection> {
    if args.secret_file.is_none() || args.advertise.is_some() {
        return None;
    }
    match resolve(&args.listen).find(|address| address.ip().is_unspecified()) {
        Some(SocketAddr::V4(_)) => Some(AddressDetection::Ipv4Only),
        Some(SocketAddr::V6(_)) => Some(AddressDetection::DualStack),
        None => args.listen.is_empty().then_some(AddressDetection::AnyVersion),
    }
}

/// If the node has `--secret-file`, returns `args` with the defaults of `--listen` and
/// `--advertise` filled in; otherwise unchanged. Port 0 in the advertised address is a placeholder
/// for the port that is bound later.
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
    let former = members.and_then(|members| members.named(&args.node)).map(|own| &own.address);
    let sources = [Some(&args.listen), args.advertise.as_ref(), former, seeds.first()];
    let port =
        sources.into_iter().flatten().find_map(|address| port_of(address)).unwrap_or(DEFAULT_PORT);
    if let Some(detection) = detection(&args) {
        let others =
            members.iter().flat_map(|members| members.iter()).map(|member| &member.address);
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
        let advertised = args.advertise.iter().flat_map(|address| resolve(address));
        let any = advertised.min().map_or(Ipv4Addr::UNSPECIFIED.into(), wildcard_for);
        args.listen = SocketAddr::new(any, port).to_string();
    }
    args.check().map_err(DaemonError::Configuration)?;
    Ok(args)
}

/// Chooses the host that this node advertises to its peers. The first choice is its `former`
/// address, if the machine still has it; that needs no DNS look-up. The second is the source
/// address of the route to one of `targets`. Then come fallbacks, such as the host name.
fn detect(former: Option<&String>, targets: &[&String], needs_ipv4: bool) -> Option<String> {
    let fits = |address: &SocketAddr| address.is_ipv4() || !needs_ipv4;
    let is_shared = |address: &SocketAddr| fits(address) && !address.ip().is_loopback();
    let sources = || targets.iter().flat_map(|target| resolve(target)).filter_map(source_for);
    let kept = former.and_then(|address| address.parse().ok()).filter(is_shared).filter(is_own);
    if let Some(found) = kept.or_else(|| sources().find(is_shared).map(prefer_stable)) {
        return Some(host_of(&found.to_string()));
    }
    // `targets` are the known addresses of the cluster, such as those in `--join`. If one has this
    // machine's host name, advertise that name: the other machines can resolve it. Looking for a
    // route to that name may find only loopback, because Debian resolves a machine's own name to
    // 127.0.1.1.
    let name = defaults::host_name();
    let is_named = |target: &&&String| host_of(target).split('.').next() == name.split('.').next();
    if let Some(seed) = targets.iter().filter(|target| !is_loopback(target)).find(is_named) {
        return Some(host_of(seed));
    }
    let by_name = || resolve(&format!("{name}:0")).filter(is_shared).find(is_own);
    let found = sources().find(fits).or_else(by_name).map(|address| host_of(&address.to_string()));
    found.or_else(|| former.map(|address| host_of(address))).or(targets.is_empty().then_some(name))
}

fn prefer_stable(source: SocketAddr) -> SocketAddr {
    let interfaces = ipv6_interfaces();
    let stable = stable_instead_of(source.ip(), &interfaces).next();
    stable.map_or(source, |ip| SocketAddr::new(ip, source.port()))
}

/// Whether this machine has `address`, found out without sending a packet. Binding is not enough as
/// a test, because with `ip_nonlocal_bind` any address can be bound.
pub(crate) fn is_own(address: &SocketAddr) -> bool {
    let mut address = *address;
    address.set_port(0);
    let routed = UdpSocket::bind(address).and_then(|socket| {
        let bound = socket.local_addr()?;
        socket.connect(bound).map(|()| bound)
    });
    match routed {
        // The socket was bound to the address, and has connected to itself. For IPv4, the kernel
        // allows that only with a local address. For IPv6 it proves nothing, so also ask which
        // source address the kernel would use to reach it. For a local address, that is the address
        // itself (RFC 6724 §5, rule 1).
        Ok(bound) if bound.ip().to_canonical().is_ipv4() => true,
        Ok(bound) => source_for(bound).is_none_or(|source| source.ip() == bound.ip()),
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

/// Returns the source addresses of this machine's routes to `targets`, except for loopback.
pub(crate) fn routing_to(targets: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    targets.filter_map(source_for).filter(|source| !source.ip().is_loopback()).collect()
}

/// Returns the source addresses of this machine's default routes. They are found by routing to
/// reserved addresses that no network uses.
pub(crate) fn of_default_routes() -> Vec<IpAddr> {
    let nowhere = [IpAddr::from([240, 0, 0, 1]), IpAddr::from([0x100, 0, 0, 0, 0, 0, 0, 1])];
    let sources = routing_to(nowhere.into_iter().map(|ip| SocketAddr::new(ip, DEFAULT_PORT)));
    sources.iter().map(SocketAddr::ip).collect()
}

/// Returns this machine's addresses, except for loopback and link-local ones.
pub(crate) fn of_interfaces() -> Vec<SocketAddr> {
    let routes = system_facts::read("/proc/self/net/fib_trie").unwrap_or_default();
    let mut all = Vec::new();
    // In `fib_trie`, a line with an address is followed by one line for each of its routes.
    let mut last = None;
    for line in routes.lines().map(str::trim) {
        match line.strip_prefix("|-- ") {
            Some(address) => last = address.parse::<Ipv4Addr>().ok(),
            None if line == "/32 host LOCAL" => {
                all.extend(last.filter(|ip| !ip.is_link_local()).map(IpAddr::from));
            }
            None => {}
        }
    }
    let ipv6 = ipv6_interfaces().into_iter().map(|interface| interface.address);
    all.extend(ipv6.filter(|ip| !ip.is_unicast_link_local()).map(IpAddr::from));
    all.into_iter().filter(|ip| !ip.is_loopback()).map(|ip| SocketAddr::new(ip, 0)).collect()
}

/// An IPv6 address of this machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ipv6Interface {
    pub(crate) address: Ipv6Addr,
    pub(crate) index: u32,
    pub(crate) prefix_length: u32,
    /// Whether this is a privacy address, which is replaced about once a day (RFC 8981).
    pub(crate) is_temporary: bool,
    /// Whether the address is about to expire, so new connections should avoid it (RFC 4862).
    pub(crate) is_deprecated: bool,
}

pub(crate) fn ipv6_interfaces() -> Vec<Ipv6Interface> {
    let lines = system_facts::read_if_present("/proc/self/net/if_inet6".as_ref());
    lines.unwrap_or_default().lines().filter_map(parse_interface).collect()
}

/// Parses a line of `/proc/self/net/if_inet6`. Its hexadecimal fields are the address, the
/// interface index, the prefix length, the scope and the flags.
fn parse_interface(line: &str) -> Option<Ipv6Interface> {
    const IFA_F_TEMPORARY: u32 = 0x01;
    const IFA_F_DEPRECATED: u32 = 0x20;
    let mut fields = line.split_whitespace();
    let address = u128::from_str_radix(fields.next()?, 16).ok()?.into();
    let mut numbers = fields.map_while(|field| u32::from_str_radix(field, 16).ok());
    let index = numbers.next()?;
    let prefix_length = numbers.next()?;
    let flags = numbers.nth(1)?;
    let is_temporary = flags & IFA_F_TEMPORARY != 0;
    let is_deprecated = flags & IFA_F_DEPRECATED != 0;
    Some(Ipv6Interface { address, index, prefix_length, is_temporary, is_deprecated })
}

/// If `source` is a temporary IPv6 address, returns this machine's addresses in the same network
/// that are neither temporary nor deprecated. This is needed because routes prefer temporary ones.
pub(crate) fn stable_instead_of(
    source: IpAddr,
    interfaces: &[Ipv6Interface],
) -> impl Iterator<Item = IpAddr> {
    let temporary = interfaces.iter().find(|own| own.is_temporary && own.address == source);
    let shares_network = move |other: &&Ipv6Interface| {
        temporary.is_some_and(|source| {
            let shared_bits = (source.address.to_bits() ^ other.address.to_bits()).leading_zeros();
            other.index == source.index && shared_bits >= source.prefix_length
        })
    };
    interfaces
        .iter()
        .filter(|interface| !interface.is_temporary && !interface.is_deprecated)
        .filter(shares_network)
        .map(|interface| interface.address.into())
}

/// Listens on the wildcard address of the IP version of `address`, at its port. An IPv6 listener
/// does not accept IPv4.
pub(crate) fn listen_on_all(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&SocketAddr::new(wildcard_for(address), address.port()).into())?;
    socket.listen(1)?; // The accept loop increases the backlog later.
    TcpListener::from_std(socket.into())
}

/// Returns the source address of this machine's route to `target`, without sending a packet.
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

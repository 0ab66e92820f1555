//! The defaults of `--listen` and `--advertise` for a node with `--secret-file`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use anyhow::anyhow;
use common::node::Identity;

use crate::args::address::DEFAULT_PORT;
use crate::args::{DaemonArgs, defaults};
use crate::peers::address::{check_bind, is_loopback};
use crate::process::DaemonError;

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
    let port = sources.into_iter().flatten().find_map(|it| it.rsplit_once(':')?.1.parse().ok());
    let port: u16 = port.unwrap_or(DEFAULT_PORT);
    let wildcard = resolve(&args.listen).find(|it| it.ip().is_unspecified());
    if args.advertise.is_none() && (args.listen.is_empty() || wildcard.is_some()) {
        let others = members.iter().flat_map(|it| it.iter()).map(|member| &member.address);
        let targets: Vec<_> = seeds.iter().chain(others).collect();
        let host = detect(former, &targets, wildcard.is_some_and(|it| it.is_ipv4()));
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
    let is_own = |it: &SocketAddr| check_bind(&SocketAddr::new(it.ip(), 0)).is_ok();
    let sources = || targets.iter().flat_map(|it| resolve(it)).filter_map(source_for);
    let kept = former.and_then(|it| it.parse().ok()).filter(is_shared).filter(is_own);
    if let Some(found) = kept.or_else(|| sources().find(is_shared)) {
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

fn host_of(address: &str) -> String {
    address.rsplit_once(':').unwrap_or_default().0.to_owned()
}

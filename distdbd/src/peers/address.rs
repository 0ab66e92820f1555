//! Resolves `HOST:PORT`, and connects to it or binds it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The time limit of a DNS look-up. The resolver waits 5 s for each of up to three silent name
/// servers, and tries twice.
const LOOK_UP_TIME_MAX: Duration = Duration::from_secs(35);

/// The time limit for connecting to one address: enough to resend a lost packet. It can be short,
/// because members are dialled repeatedly.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

/// The delay before the next address of a host is tried in parallel (RFC 8305 §5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The most addresses of a name that are tried.
const ADDRESSES_MAX: usize = 16;

/// The names for loopback in the default `/etc/hosts` of Debian and Red Hat.
const LOOPBACK_NAMES: &[&str] = &[
    "localhost",
    "localhost.localdomain",
    "localhost4",
    "localhost4.localdomain4",
    "localhost6",
    "localhost6.localdomain6",
    "ip6-localhost",
    "ip6-loopback",
];

/// Connects to the first address of a host that answers.
pub(crate) async fn connect(address: &str) -> io::Result<TcpStream> {
    race(look_up(address).await?).await
}

/// Listens on the first address of `HOST:PORT` that can be bound.
pub(crate) async fn bind(address: &str) -> io::Result<TcpListener> {
    TcpListener::bind(&*look_up_own(address).await?).await
}

/// Checks that `address` can be bound. The socket does not listen, so it can't keep a starting node
/// from using the port.
pub(crate) fn check_bind(address: &SocketAddr) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(*address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&(*address).into())
}

/// Resolves a `HOST:PORT` that this node will listen on. Fails if it yields only IPv6 link-local
/// addresses that name no interface.
pub(crate) async fn look_up_own(address: &str) -> io::Result<Vec<SocketAddr>> {
    let addresses = look_up(address).await?;
    let lacks_interface = |address: &SocketAddr| match address {
        SocketAddr::V6(v6) => v6.ip().is_unicast_link_local() && v6.scope_id() == 0,
        SocketAddr::V4(_) => false,
    };
    if !addresses.is_empty() && addresses.iter().all(lacks_interface) {
        let why = "a link-local address needs its interface, as in [fe80::1%eth0]:7101";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
    }
    Ok(addresses)
}

/// Returns the address to advertise to peers: the host from `listen`, with the port that was
/// actually bound. A host name stays unresolved, so that its IP addresses may change later. The
/// interface name in a link-local address is also kept as written.
pub(crate) fn advertised(listen: &str, bound: SocketAddr) -> String {
    match listen.rsplit_once(':').filter(|_| listen.parse::<SocketAddr>().is_err()) {
        Some((host, _)) => format!("{host}:{}", bound.port()),
        None => bound.to_string(),
    }
}

/// Returns a warning if `--listen` and `--advertise` seem meant for other machines, but those can't
/// reach this node. For example, the host name in `--listen` may resolve to loopback. `bound` is
/// the address that `listen` resolves to here, if known.
pub(crate) fn warning(
    listen: &str,
    advertise: Option<&str>,
    bound: Option<SocketAddr>,
) -> Option<String> {
    let Some(bound) = bound.filter(|bound| bound.ip().to_canonical().is_loopback()) else {
        let Some(advertise) = advertise else {
            let kind = unusable_kind(bound?.ip())?;
            return Some(format!(
                "--listen {listen} is a {kind} address; add --advertise HOST:PORT with one that \
                 peers can reach"
            ));
        };
        return advertise_warning(advertise);
    };
    // A host name may resolve to loopback by accident: Debian gives a machine's own name the
    // address 127.0.1.1, and Red Hat's default host name is `localhost.localdomain`.
    if !is_loopback(listen) || listen.starts_with("localhost.localdomain:") {
        return Some(format!(
            "--listen {listen} means {bound} here, which other machines can't reach; check \
             /etc/hosts, or use --listen 0.0.0.0:PORT --advertise HOST:PORT"
        ));
    }
    let advertise = advertise.filter(|address| !is_loopback(address))?;
    Some(advertise_warning(advertise).unwrap_or_else(|| {
        format!(
            "--listen {listen} is a loopback address, so other machines can't reach this node at \
             {advertise} unless a proxy forwards to it; listen on a network address"
        )
    }))
}

/// A warning if other machines can't dial the address of `--advertise`.
fn advertise_warning(advertise: &str) -> Option<String> {
    let ip = literal(advertise);
    if matches!(ip, Some(IpAddr::V6(ip)) if ip.is_unicast_link_local()) && !advertise.contains('%')
    {
        return Some(format!(
            "--advertise {advertise} is a link-local address, which peers can't dial without its \
             interface; write it as in [fe80::1%eth0]:7101"
        ));
    }
    let kind = if is_loopback(advertise) { "loopback" } else { unusable_kind(ip?)? };
    Some(format!(
        "--advertise {advertise} is a {kind} address, which other machines can't reach; use this \
         machine's host name or network address"
    ))
}

/// Returns "wildcard", "multicast" or "broadcast" if `ip` does not name a single machine.
pub(crate) fn unusable_kind(ip: IpAddr) -> Option<&'static str> {
    match ip.to_canonical() {
        ip if ip.is_unspecified() => Some("wildcard"),
        ip if ip.is_multicast() => Some("multicast"),
        ip => (ip == Ipv4Addr::BROADCAST).then_some("broadcast"),
    }
}

/// Whether `HOST:PORT` means loopback on every machine. The name is not resolved, because that
/// would show only what it means on this machine.
pub(crate) fn is_loopback(address: &str) -> bool {
    let host = split(address).0.trim_matches('.').to_ascii_lowercase();
    literal(address).is_some_and(|ip| ip.to_canonical().is_loopback())
        || host.ends_with(".localhost")
        || LOOPBACK_NAMES.contains(&host.as_str())
}

/// The IP address in `HOST:PORT`; `None` if the host is a name.
fn literal(address: &str) -> Option<IpAddr> {
    let host = split(address).0.trim_matches('.');
    host.parse().ok().or_else(|| {
        // Also accept the short IPv4 forms that the system's resolver accepts, such as 127.1 for
        // 127.0.0.1. The last number supplies all remaining bytes.
        let numbers: Option<Vec<u32>> = host.split('.').map(|part| part.parse().ok()).collect();
        let (last, first) = numbers.as_deref()?.split_last()?;
        let mut bytes = last.to_be_bytes();
        for (byte, number) in bytes.iter_mut().zip(first) {
            *byte = u8::try_from(*number).ok()?;
        }
        Some(IpAddr::from(bytes))
    })
}

/// Splits `HOST:PORT` into host, interface and port. An IPv6 address may lack its brackets.
fn split(address: &str) -> (&str, Option<&str>, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    let host = host.trim_matches(['[', ']']);
    host.split_once('%').map_or((host, None, port), |(ip, zone)| (ip, Some(zone), port))
}

/// Adapts a peer's link-local `address` for dialling from this node, whose address is `own`.
/// Interface names differ between machines, so the peer's interface (`%eth0`) is replaced by the
/// one in `own`. Unless both name an interface, `address` is returned unchanged.
pub(crate) fn seen_from(own: &str, address: &str) -> String {
    match (split(own), split(address)) {
        ((_, Some(zone), _), (ip, Some(_), port)) => format!("[{ip}%{zone}]:{port}"),
        _ => address.to_owned(),
    }
}

/// Resolves the `HOST:PORT` of one machine to at most [`ADDRESSES_MAX`] addresses.
pub(crate) async fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(look_up_all(address).await?.into_iter().take(ADDRESSES_MAX).collect())
}

/// Resolves a seed, which may name many machines, to all its addresses. `own` is this node's
/// address.
pub(crate) async fn each_of(own: &str, seed: &str) -> io::Result<Vec<String>> {
    Ok(look_up_all(&seen_from(own, seed)).await?.iter().map(ToString::to_string).collect())
}

/// Resolves `HOST:PORT` to all its addresses. Only the size of a DNS answer limits their number.
pub(crate) async fn look_up_all(address: &str) -> io::Result<Vec<SocketAddr>> {
    // Split `[fe80::1%eth0]:7101` into host and port. The standard library parses only a number
    // after the `%`, so the system's resolver must handle the interface name, and it accepts no
    // brackets.
    let zoned = address.strip_prefix('[').and_then(|rest| rest.split_once("]:"));
    let looking = async {
        Ok(match zoned.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?))) {
            Some(host_and_port) => lookup_host(host_and_port).await?.collect(),
            None => lookup_host(address).await?.collect(),
        })
    };
    let silent = |_| io::Error::new(io::ErrorKind::TimedOut, "no name server answers");
    timeout(LOOK_UP_TIME_MAX, looking).await.map_err(silent)?
}

/// Connects to the first of `addresses` that answers. The attempts start [`ATTEMPT_DELAY`] apart.
pub(crate) async fn race(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    let mut waiting = addresses.into_iter();
    let mut attempts = JoinSet::new();
    loop {
        if let Some(address) = waiting.next() {
            attempts.spawn(timeout(CONNECT_TIME_MAX, TcpStream::connect(address)));
        }
        let ended = tokio::select! {
            ended = attempts.join_next() => ended,
            () = tokio::time::sleep(ATTEMPT_DELAY), if waiting.len() > 0 => continue,
        };
        match ended.transpose()? {
            Some(Ok(Ok(stream))) => return Ok(stream),
            Some(Ok(Err(error))) => failure = error,
            Some(Err(_)) => failure = io::ErrorKind::TimedOut.into(),
            None => return Err(failure),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn a_link_local_address_without_its_interface_is_refused_by_name() {
        let error = bind("[fe80::1]:0").await.expect_err("it has no interface");
        assert!(error.to_string().contains("%eth0"), "{error}");
        assert!(look_up_own("[fe80::1%1]:0").await.is_ok());
    }

    #[tokio::test]
    async fn a_silent_or_refusing_address_does_not_hide_the_next() -> io::Result<()> {
        let bound = || {
            let socket = TcpSocket::new_v4()?;
            socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).map(|()| socket)
        };
        let refusing = bound()?;
        let silent = bound()?.listen(0)?;
        let open = bound()?.listen(8)?;
        // Fill the accept queue of `silent`, so that the kernel drops further connection attempts.
        let _queued = TcpStream::connect(silent.local_addr()?).await?;
        let addresses = vec![silent.local_addr()?, refusing.local_addr()?, open.local_addr()?];
        assert_eq!(race(addresses).await?.peer_addr()?, open.local_addr()?);
        let refused = race(vec![refusing.local_addr()?]).await.map_err(|error| error.kind());
        assert_eq!(refused.err(), Some(io::ErrorKind::ConnectionRefused));
        Ok(())
    }

    #[tokio::test]
    async fn a_link_local_address_may_name_its_interface() -> io::Result<()> {
        let found = look_up("[fe80::1%lo]:7101").await?;
        assert_eq!(found.iter().map(ToString::to_string).collect::<Vec<_>>(), ["[fe80::1%1]:7101"]);
        Ok(())
    }

    #[test]
    fn a_link_local_peer_is_dialled_on_the_interface_of_this_node() {
        assert_eq!(seen_from("[fe80::1%eth0]:1", "[fe80::2%enp3s0]:2"), "[fe80::2%eth0]:2");
        assert_eq!(seen_from("10.0.0.1:1", "[fe80::2%enp3s0]:2"), "[fe80::2%enp3s0]:2");
        assert_eq!(seen_from("[fe80::1%eth0]:1", "[fd00::2]:2"), "[fd00::2]:2");
        assert_eq!(seen_from("fe80::1%eth0:1", "[fe80::2%enp3s0]:2"), "[fe80::2%eth0]:2");
        assert_eq!(seen_from("[fe80::1%eth0]:1", "fe80::2%enp3s0:2"), "[fe80::2%eth0]:2");
    }

    #[test]
    fn loopback_causes_a_warning_unless_the_node_is_meant_to_be_local() {
        let [any, local] = [[0; 4], [127, 0, 1, 1]].map(|ip| Some(SocketAddr::from((ip, 1))));
        let ips = ["127.0.0.1:1", "127.1:1", "[::1%lo]:1", "::1:1", "[::ffff:127.0.0.1]:1"];
        let names = ["LocalHost.:1", "ip6-localhost:1", "db.localhost:1"];
        for own in ips.into_iter().chain(names) {
            let warned = warning("0.0.0.0:1", Some(own), any);
            assert!(warned.is_some_and(|text| text.starts_with(&format!("--advertise {own} is"))));
            assert_eq!(warning(own, None, local), None);
            assert_eq!(warning("127.0.1.1:1", Some(own), local), None);
        }
        for shared in ["web1:1", "10.0.0.1:1", "localhost.example:1", "[fe80::1%eth0]:1"] {
            assert_eq!(warning("0.0.0.0:1", Some(shared), any), None);
        }
        for name in ["web1:1", "localhost.localdomain:1"] {
            assert!(warning(name, None, local).is_some_and(|text| text.contains("/etc/hosts")));
        }
    }

    #[test]
    fn an_address_that_no_peer_can_dial_causes_a_warning() {
        for (listen, advertise, part) in [
            ("0.0.0.0:1", Some("0:1"), "wildcard"),
            ("0.0.0.0:1", Some(":::1"), "wildcard"),
            ("127.0.0.1:1", Some("[::ffff:0.0.0.0]:1"), "wildcard"),
            ("0.0.0.0:1", Some("[fe80::1]:1"), "interface"),
            ("0.0.0.0:1", Some("224.0.0.1:1"), "multicast"),
            ("0.0.0.0:1", Some("[ff02::1%eth0]:1"), "multicast"),
            ("0.0.0.0:1", Some("255.255.255.255:1"), "broadcast"),
            ("unresolved:1", Some("localhost:1"), "loopback"),
            ("127.0.0.1:1", Some("10.0.0.1:1"), "proxy"),
            ("127.0.0.1:1", Some("web1:1"), "proxy"),
            ("[::ffff:0.0.0.0]:1", None, "wildcard"),
            ("224.0.0.1:1", None, "multicast"),
        ] {
            let warned = warning(listen, advertise, listen.parse().ok());
            assert!(warned.is_some_and(|text| text.contains(part)), "{listen} {advertise:?}");
        }
    }

    #[test]
    fn names_are_advertised_as_they_were_given() {
        let bound = SocketAddr::from(([10, 0, 0, 1], 4711));
        let given =
            ["web1:0", "10.0.0.1:0", "[fe80::1%eth0]:0"].map(|listen| advertised(listen, bound));
        assert_eq!(given, ["web1:4711", "10.0.0.1:4711", "[fe80::1%eth0]:4711"]);
    }
}

//! Parses the addresses in flags. A name that can never resolve is rejected here. Otherwise startup
//! would treat it as a network that is not ready yet, and systemd would retry forever.

use std::net::{Ipv6Addr, SocketAddr};

use common::cluster::hello::is_address;

/// The default peer port of a node with `--secret-file`.
pub(crate) const DEFAULT_PORT: u16 = 7101;

/// Parses an address of `--join` as `HOST[:PORT]`. The port defaults to [`DEFAULT_PORT`].
pub(crate) fn seed(text: &str) -> Result<String, String> {
    match text.parse::<Ipv6Addr>() {
        Ok(_) => Err(format!("write IPv6 in brackets, as in [fd00::1]:{DEFAULT_PORT}")),
        Err(_) if text.parse::<u64>().is_ok() => Err("expected HOST or HOST:PORT".to_owned()),
        Err(_) if text.contains(':') && !text.ends_with(']') => reachable(text),
        Err(_) => reachable(&format!("{text}:{DEFAULT_PORT}")),
    }
}

/// Parses an address to listen on.
pub(super) fn listen(text: &str) -> Result<String, String> {
    check(text.trim()).map(|()| text.trim().to_owned())
}

/// Parses an address that other nodes can dial, so neither a wildcard nor port 0.
pub(super) fn reachable(text: &str) -> Result<String, String> {
    let address = listen(text)?;
    if address.parse::<SocketAddr>().is_ok_and(|parsed| parsed.ip().is_unspecified()) {
        return Err("that is a wildcard address; use one that peers can reach".to_owned());
    }
    if is_address(&address) {
        Ok(address)
    } else {
        Err("expected HOST:PORT, not port 0".to_owned())
    }
}

/// Parses `[IP:]PORT`. The IP address defaults to 127.0.0.1.
pub(super) fn local(text: &str) -> Result<SocketAddr, String> {
    refuse_url(text)?;
    let text = text.trim().to_ascii_lowercase();
    let port = text.trim_start_matches("localhost:").trim_start_matches(':');
    let address = text.parse().or_else(|_| format!("127.0.0.1:{port}").parse());
    address.map_err(|_| "expected PORT or IP:PORT".to_owned())
}

/// Checks that `text` has the form `HOST:PORT`, without resolving the host.
pub(crate) fn check(text: &str) -> Result<(), String> {
    if text.contains(',') {
        return Err("expected a single HOST:PORT".to_owned());
    }
    refuse_url(text)?;
    let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
    let Ok(port) = port.parse::<u16>() else {
        return Err("expected HOST:PORT with a port up to 65535, such as 10.0.0.1:7101".to_owned());
    };
    if host.is_empty() || host == "*" {
        return Err(format!(
            "the host is missing; write an address of this machine, such as 10.0.0.1:{port}, or \
             127.0.0.1:{port} for this machine alone"
        ));
    }
    if is_host(host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host)) {
        return Ok(());
    }
    Err(format!("{host} is neither a host name nor an IP address; write IPv6 as [fd00::1]:7101"))
}

fn refuse_url(text: &str) -> Result<(), String> {
    let Some((_, rest)) = text.split_once("://") else { return Ok(()) };
    let address =
        rest.split('/').next().filter(|authority| authority.contains(':')).unwrap_or("HOST:PORT");
    Err(format!("that is a URL; write {address}"))
}

fn is_host(host: &str) -> bool {
    if host.contains(':') {
        return host.split('%').next().is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok());
    }
    let labels: Vec<_> = host.strip_suffix('.').unwrap_or(host).split('.').collect();
    let numbers: Option<Vec<u64>> = labels.iter().map(|label| label.parse().ok()).collect();
    match numbers.as_deref() {
        // As in inet_aton(3), the last number fills all remaining bytes: 127.1 is 127.0.0.1.
        Some([bytes @ .., last]) => {
            bytes.len() <= 3
                && bytes.iter().all(|byte| *byte < 256)
                && *last < 1 << (32 - 8 * bytes.len())
        }
        Some([]) | None => labels.iter().all(|label| {
            !label.is_empty() && label.chars().all(|c| c.is_alphanumeric() || "-_".contains(c))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_resolver_may_know_is_accepted() {
        let hosts =
            "10.0.0.1 127.1 web_1.example.org. localhost [::1] ::1 [fe80::1%eth0] 1password";
        for host in hosts.split(' ') {
            assert_eq!(listen(&format!("{host}:0 ")), Ok(format!("{host}:0")));
        }
    }

    #[test]
    fn a_refusal_says_what_to_type() {
        for (text, part) in [
            ("7101", "10.0.0.1:7101"),
            (":7101", "10.0.0.1:7101"),
            ("*:7101", "10.0.0.1:7101"),
            ("web1", "HOST:PORT"),
            ("web1:71010", "65535"),
            ("http://web1:7101/", "write web1:7101"),
            ("web1:7101,web2:7101", "single"),
            ("10.0.0.256:7101", "10.0.0.256"),
            ("10.0.0.1/24:7101", "10.0.0.1/24"),
            ("$HOSTNAME:7101", "$HOSTNAME"),
            ("web1..org:7101", "web1..org"),
            ("fd00::1", "[fd00::1]:7101"),
        ] {
            assert!(listen(text).is_err_and(|why| why.contains(part)), "{text}");
        }
    }
}

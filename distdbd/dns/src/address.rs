//! Parses the address of a service instance from the value of its key.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use domain::base::Name;
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct InstanceAddress {
    pub(crate) host: InstanceHost,
    /// The port of the service instance, or 0 if its registered address has no port.
    pub(crate) port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum InstanceHost {
    Ip(IpAddr),
    /// A host name, in lower case.
    Name(Name<Bytes>),
}

impl InstanceAddress {
    /// Parses the value of a service's key: `IP`, `IP:PORT` or `HOST:PORT`. Returns `None` for any
    /// other value. Such a value may be a secret, so it must not appear in DNS answers.
    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let text = str::from_utf8(value).ok()?.trim();
        let unbracketed =
            text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        let without_port = |_| unbracketed.parse().map(|ip: IpAddr| SocketAddr::new(ip, 0));
        let Ok(address) = text.parse().or_else(without_port) else {
            return Self::parse_host_and_port(text);
        };
        // Reject wildcards: a service may listen on 0.0.0.0, but a client that dials that address
        // would reach its own machine.
        let ip = Some(address.ip().to_canonical()).filter(|ip| !ip.is_unspecified())?;
        Some(Self { host: InstanceHost::Ip(ip), port: address.port() })
    }

    pub(crate) fn ip(&self) -> Option<IpAddr> {
        match self.host {
            InstanceHost::Ip(ip) => Some(ip),
            InstanceHost::Name(_) => None,
        }
    }

    /// Returns this address's sort key for `client` (rendezvous hashing). If not all addresses fit
    /// in a DNS answer, the client gets those with the lowest keys. The key is the same on every
    /// server and after a restart, and does not depend on the other addresses.
    ///
    /// Loopback clients have the same IP address on all machines, so for them this machine's
    /// `host_name` is hashed, too.
    pub(crate) fn rank_for(&self, client: IpAddr, host_name: &[u8]) -> u64 {
        let hash_ip = |ip, seed| match ip {
            IpAddr::V4(ip) => xxh3_64_with_seed(&ip.octets(), seed),
            IpAddr::V6(ip) => xxh3_64_with_seed(&ip.octets(), seed),
        };
        let mut seed = hash_ip(client, self.port.into());
        if client.is_loopback() {
            seed = xxh3_64_with_seed(host_name, seed);
        }
        match &self.host {
            InstanceHost::Ip(ip) => hash_ip(*ip, seed),
            InstanceHost::Name(name) => xxh3_64_with_seed(name.as_slice(), seed),
        }
    }

    /// Parses `HOST:PORT`. The host must be a valid host name (RFC 1123 §2.1), and contain a dot.
    fn parse_host_and_port(text: &str) -> Option<Self> {
        let (host, port) = text.split_once(':').filter(|(_, port)| !port.starts_with('+'))?;
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        let is_label = |label: &str| {
            label.trim_matches('-') == label
                && label
                    .chars()
                    .all(|character| character.is_ascii_alphanumeric() || character == '-')
        };
        // The last label must start with a letter. That rejects a mistyped IP address, such as
        // 192.0.2.256.
        let is_name =
            host.rsplit_once('.')?.1.starts_with(|first: char| first.is_ascii_alphabetic())
                && host.split('.').all(|label| !label.is_empty() && is_label(label));
        let name = host.parse().ok().filter(|_| is_name)?;
        let port = port.parse().ok().filter(|port| *port != 0)?;
        Some(Self { host: InstanceHost::Name(name), port })
    }
}

impl From<IpAddr> for InstanceAddress {
    fn from(ip: IpAddr) -> Self {
        Self { host: InstanceHost::Ip(ip), port: 0 }
    }
}

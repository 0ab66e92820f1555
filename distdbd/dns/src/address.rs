//! The address of an instance, as the value of its key has it.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use domain::base::Name;
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct InstanceAddress {
    pub(crate) host: InstanceHost,
    /// 0 if the value has none.
    pub(crate) port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum InstanceHost {
    Ip(IpAddr),
    /// In lower case.
    Name(Name<Bytes>),
}

impl InstanceAddress {
    /// `None` for any other text, which may be a secret.
    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let text = str::from_utf8(value).ok()?.trim();
        let alone = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
        let without_port = |_| alone.parse().map(|ip: IpAddr| SocketAddr::new(ip, 0));
        let Ok(address) = text.parse().or_else(without_port) else { return Self::named(text) };
        // A service may listen on 0.0.0.0, but a client would connect to its own machine.
        let ip = Some(address.ip().to_canonical()).filter(|it| !it.is_unspecified())?;
        Some(Self { host: InstanceHost::Ip(ip), port: address.port() })
    }

    pub(crate) fn ip(&self) -> Option<IpAddr> {
        match self.host {
            InstanceHost::Ip(ip) => Some(ip),
            InstanceHost::Name(_) => None,
        }
    }

    /// Its position in one client's order of all addresses (rendezvous hashing). It is the same on
    /// every server and after a restart, and does not depend on the other instances.
    /// All machines have the same loopback addresses, so there the `host_name` tells them apart.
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

    /// `HOST:PORT`, with a dotted host name (RFC 1123 §2.1).
    fn named(text: &str) -> Option<Self> {
        let (host, port) = text.split_once(':').filter(|(_, port)| !port.starts_with('+'))?;
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        let is_label = |label: &str| {
            label.trim_matches('-') == label
                && label.chars().all(|it| it.is_ascii_alphanumeric() || it == '-')
        };
        // The last label tells a name from a mistyped address, such as 192.0.2.256.
        let is_name = host.rsplit_once('.')?.1.starts_with(|it: char| it.is_ascii_alphabetic())
            && host.split('.').all(|label| !label.is_empty() && is_label(label));
        let name = host.parse().ok().filter(|_| is_name)?;
        let port = port.parse().ok().filter(|it| *it != 0)?;
        Some(Self { host: InstanceHost::Name(name), port })
    }
}

impl From<IpAddr> for InstanceAddress {
    fn from(ip: IpAddr) -> Self {
        Self { host: InstanceHost::Ip(ip), port: 0 }
    }
}

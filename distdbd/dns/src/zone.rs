//! Resolves the names below a served domain. They have the same forms as in Consul's DNS.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use domain::base::{Name, NameBuilder};

use crate::address::{InstanceAddress, InstanceHost};
use crate::catalog::{self, ServiceCatalog};

/// The maximum length of a served domain. A DNS name may have 255 bytes, and SRV targets have the
/// form `HEX.addr.DOMAIN`, where `HEX` takes 32 bytes for an IPv6 address.
const DOMAIN_BYTES_MAX: usize = 200;

/// A domain that the server answers for.
#[derive(Debug, Clone)]
pub(crate) struct DnsZone {
    pub(crate) name: Name<Bytes>,
    /// The domain's labels from right to left, as [`catalog::path`] encodes them. These bytes are a
    /// prefix of every encoded name in the domain.
    pub(crate) path: Vec<u8>,
}

impl DnsZone {
    pub(crate) fn new(text: &str) -> Result<Self, &'static str> {
        let wrong = "expected a domain name of up to 200 bytes, such as consul or db.example.org";
        let text = text.trim().trim_matches('.');
        let is_plain =
            |character: char| character.is_ascii_alphanumeric() || "-_.".contains(character);
        let path = catalog::path(text.split('.').map(str::as_bytes));
        let path = path.filter(|_| text.len() <= DOMAIN_BYTES_MAX && text.chars().all(is_plain));
        Ok(Self { path: path.ok_or(wrong)?, name: text.parse().map_err(|_| wrong)? })
    }

    /// Returns the host name to put in an SRV or NS record. Such a record can't hold an IP address,
    /// so an address is encoded as the name `HEX.addr.DOMAIN`. That name contains the address, so
    /// it still resolves after the service instance is gone.
    pub(crate) fn target(&self, host: &InstanceHost) -> Name<Bytes> {
        let digits = match host {
            InstanceHost::Ip(IpAddr::V4(ip)) => format!("{:08x}", ip.to_bits()),
            InstanceHost::Ip(IpAddr::V6(ip)) => format!("{:032x}", ip.to_bits()),
            InstanceHost::Name(name) => return name.clone(),
        };
        let mut name = NameBuilder::bytes_with_capacity(64);
        for label in [digits.as_bytes(), b"addr"] {
            name.append_label(label).expect("the labels are short");
        }
        name.append_origin(&self.name).expect("the domain's length is limited")
    }
}

/// Looks up the addresses of a DNS name. `path` has the name's labels from right to left, without
/// the served domain. Returns `None` (NXDOMAIN) if the name does not exist.
///
/// A name that has only subdomains gives an empty list, not `None`. NXDOMAIN would make resolvers
/// assume that the subdomains don't exist either (RFC 8020 §2).
pub(crate) fn find(catalog: &ServiceCatalog, path: &[u8]) -> Option<Vec<InstanceAddress>> {
    match split(path) {
        None | Some((b"service" | b"addr", [])) => Some(Vec::new()),
        Some((b"service", rest)) => catalog.find(rest).or_else(|| find_underscored(catalog, rest)),
        Some((b"addr", rest)) => Some(vec![address_in(rest)?.into()]),
        Some(_) => find_underscored(catalog, path),
    }
}

/// Looks up a service by an SRV-style DNS name:
/// - `_NAME._tcp` and `_NAME._udp` (RFC 2782) mean the service `NAME`;
/// - `_NAME._TAG`, as in Consul, means the service `TAG.NAME`.
fn find_underscored(catalog: &ServiceCatalog, path: &[u8]) -> Option<Vec<InstanceAddress>> {
    let ([b'_', tag @ ..], rest) = split(path)? else { return None };
    let tag = Some(tag).filter(|tag| !matches!(*tag, b"tcp" | b"udp"));
    match split(rest) {
        None => Some(Vec::new()),
        Some(([b'_', name @ ..], [])) => {
            catalog.find(&catalog::path(tag.into_iter().chain([name]))?)
        }
        Some(_) => None,
    }
}

fn address_in(path: &[u8]) -> Option<IpAddr> {
    let (label, []) = split(path)? else { return None };
    let digits = str::from_utf8(label).ok().filter(|digits| !digits.starts_with('+'))?;
    match digits.len() {
        8 => Some(Ipv4Addr::from_bits(u32::from_str_radix(digits, 16).ok()?).into()),
        32 => Some(Ipv6Addr::from_bits(u128::from_str_radix(digits, 16).ok()?).into()),
        _ => None,
    }
}

/// Splits an encoded name into its first label and the rest.
fn split(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = path.split_first()?;
    rest.split_at_checked(usize::from(*length))
}

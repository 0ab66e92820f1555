//! The registered services, indexed by their DNS names.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use distdb_protocol::client::leased_key::SERVICES;

use crate::address::InstanceAddress;

/// The instances of all registered services.
///
/// Invariant: every service has at least one instance.
#[derive(Debug, Default)]
pub(crate) struct ServiceCatalog {
    /// Maps each service's name, encoded by [`path`], to its instances' keys and addresses.
    services: BTreeMap<Vec<u8>, BTreeMap<String, InstanceAddress>>,
    /// The keys that are not served, because their name or their value is invalid.
    skipped: BTreeSet<String>,
}

impl ServiceCatalog {
    /// Adds or updates the service instance that is registered under `key`. A `value` of `None`
    /// removes the instance.
    ///
    /// An instance with an invalid name or address is not served, and this returns the reason, for
    /// the log. If the key was already invalid, it returns `None`, so that the warning is not
    /// repeated.
    pub(crate) fn set(&mut self, key: &str, value: Option<&[u8]>) -> Option<&'static str> {
        let service = service_of(key);
        let was_skipped = self.skipped.remove(key);
        if let Some(service) = &service
            && let Some(instances) = self.services.get_mut(service)
            && instances.remove(key).is_some()
            && instances.is_empty()
        {
            self.services.remove(service);
        }
        let reason = match (service, InstanceAddress::parse(value?)) {
            (Some(service), Some(address)) => {
                self.services.entry(service).or_default().insert(key.to_owned(), address);
                return None;
            }
            (None, _) => "it is not services/NAME/INSTANCE, with a NAME that is valid in the DNS",
            (_, None) => "its value is not an address such as 192.0.2.1:80 or db.example.org:80",
        };
        self.skipped.insert(key.to_owned());
        (!was_skipped).then_some(reason)
    }

    /// Looks up a service by its DNS name, which `path` has in the catalog's encoding. Returns:
    /// - the service's addresses, if the service exists;
    /// - an empty list, if only services in subdomains of the name exist;
    /// - `None` otherwise.
    pub(crate) fn find(&self, path: &[u8]) -> Option<Vec<InstanceAddress>> {
        let onwards = (Bound::Included(path), Bound::Unbounded);
        let (next, instances) = self.services.range::<[u8], _>(onwards).next()?;
        let is_exact = next.strip_prefix(path)?.is_empty();
        Some(if is_exact { instances.values().cloned().collect() } else { Vec::new() })
    }

    /// Returns the numbers of services, instances and skipped keys.
    pub(crate) fn counts(&self) -> [usize; 3] {
        [self.services.len(), self.services.values().map(BTreeMap::len).sum(), self.skipped.len()]
    }
}

/// Encodes a DNS name so that a domain is a byte prefix of all its subdomains. The labels are
/// written from right to left, in lower case, each preceded by its length. Returns `None` if a
/// label is empty or too long (RFC 1035 §2.3.4).
pub(crate) fn path<'a>(labels: impl DoubleEndedIterator<Item = &'a [u8]>) -> Option<Vec<u8>> {
    let mut path = Vec::with_capacity(64);
    for label in labels.rev() {
        path.push(u8::try_from(label.len()).ok().filter(|length| (1..=63).contains(length))?);
        path.extend(label.iter().map(u8::to_ascii_lowercase));
    }
    Some(path)
}

fn service_of(key: &str) -> Option<Vec<u8>> {
    let (name, instance) = key.strip_prefix(SERVICES)?.split_once('/')?;
    path(name.split('.').map(str::as_bytes)).filter(|_| !instance.contains('/'))
}

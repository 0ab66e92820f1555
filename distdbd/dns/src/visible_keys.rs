//! Detects cheaply whether a change of the access rules has revealed or hidden service keys.
//!
//! A watch does not report such a change, and omits the events of keys while they are hidden. So
//! the node's checksum of the visible keys is compared with the checksum of this server's copy.

use std::collections::BTreeMap;

use distdb_client::{Client, Entry, Error, Event, op};
use distdb_protocol::key::Key;
use distdb_protocol::ops::reply::Item;
use distdb_protocol::ops::scan::{Page, Scan};
use distdb_protocol::ops::span::Span;
use distdb_protocol::value::Value;

use crate::catalog::PREFIX;

/// A checksum, computed by the node at one revision, of all service keys that the DNS server's Unix
/// user may read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeysChecksum {
    pub(crate) revision: u64,
    crc: u32,
}

impl KeysChecksum {
    /// Asks the node for the checksum of all service keys that the DNS server may read. Returns
    /// `None` if the request fails, or the node can't compute a checksum.
    pub(crate) fn request(client: &Client) -> Option<Self> {
        let mut scan = Scan::new(Span::prefix(PREFIX));
        scan.checksum = Some(0);
        let page = scan_all(client, scan).ok()?;
        Some(Self { revision: page.revision?, crc: page.checksum? })
    }
}

/// The DNS server's copy of the service keys that it may read. Comparing its checksum with the
/// node's shows whether changed access rules have revealed or hidden keys.
#[derive(Debug, Default)]
pub(crate) struct VisibleKeys {
    items: BTreeMap<Key, Item>,
    /// Keys in `items` that were written at or after this revision lack their version and lease,
    /// because watch events don't carry those. They must be fetched before a checksum is computed.
    /// `None` if no key lacks them.
    incomplete_from: Option<u64>,
}

impl VisibleKeys {
    pub(crate) fn on_listed(&mut self, entry: &Entry) {
        if let Some(item) = self.insert(&entry.key, &entry.value) {
            item.create_revision = entry.create_revision;
            item.mod_revision = entry.mod_revision;
            item.version = entry.version;
            item.lease = entry.lease;
        }
    }

    pub(crate) fn on_event(&mut self, event: &Event) {
        if let Some(value) = &event.value {
            self.insert(&event.key, value);
            self.incomplete_from.get_or_insert(event.revision);
        } else {
            self.items.remove(event.key.as_str());
        }
    }

    /// Whether this copy of the service keys matches the node's `checksum`. The caller must first
    /// pass all watch events up to the checksum's revision to [`Self::on_event`].
    pub(crate) fn matches(&mut self, client: &Client, checksum: KeysChecksum) -> bool {
        if self.fetch_missing_metadata(client, checksum.revision).is_err() {
            return false;
        }
        let mut page = Page::default();
        page.items = self.items.values().cloned().collect();
        page.into_checksum(0).checksum == Some(checksum.crc)
    }

    /// Fetches the version and lease, as of `revision`, of each key that a watch event has updated.
    /// The checksum needs these fields, but events don't carry them.
    ///
    /// Keys and values are left as they are, because the checksum must verify what the DNS server
    /// actually serves.
    fn fetch_missing_metadata(&mut self, client: &Client, revision: u64) -> Result<(), Error> {
        let Some(from) = self.incomplete_from else { return Ok(()) };
        let mut scan = Scan::new(Span::prefix(PREFIX));
        scan.revision = Some(revision);
        scan.min_mod_revision = from;
        scan.keys_only = true;
        for written in scan_all(client, scan)?.items {
            if let Some(item) = self.items.get_mut(&written.key) {
                let value = item.value.take();
                let value_b64 = item.value_b64.take();
                *item = Item { value, value_b64, ..written };
            }
        }
        self.incomplete_from = None;
        Ok(())
    }

    /// Adds a key and its value to the DNS server's copy of the service keys. Returns `None`, and
    /// adds nothing, if either is invalid. That is harmless: the next checksum comparison fails,
    /// and the services are reloaded.
    fn insert(&mut self, key: &str, value: &[u8]) -> Option<&mut Item> {
        let key = Key::try_from(key).ok()?;
        let value = Value::try_from(value.to_vec()).ok()?;
        self.items.insert(key.clone(), Item::new(key.clone(), Some(value), 0, 0, 0));
        self.items.get_mut(&key)
    }
}

/// Runs a scan to its end, and merges all pages into one.
fn scan_all(client: &Client, scan: Scan) -> Result<Page, Error> {
    let mut all = client.call::<op::Scan>(scan.clone())?;
    while let Some(rest) = scan.rest(&all) {
        all.append(client.call::<op::Scan>(rest)?);
    }
    Ok(all)
}

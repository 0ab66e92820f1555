//! Finds out with a few bytes whether the access rules still show the keys that were loaded.
//!
//! A watch says nothing when a rule reveals or hides keys, and omits changes while they are hidden.
//! So the node's checksum of the visible keys is compared with that of our own copy.

use std::collections::BTreeMap;

use distdb_client::{Client, Entry, Error, Event, op};
use distdb_protocol::key::Key;
use distdb_protocol::ops::reply::Item;
use distdb_protocol::ops::scan::{Page, Scan};
use distdb_protocol::ops::span::Span;
use distdb_protocol::value::Value;

use crate::catalog::PREFIX;

/// The node's checksum of all keys that we may read, at a revision.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeysChecksum {
    pub(crate) revision: u64,
    crc: u32,
}

impl KeysChecksum {
    /// `None` if the node can't compute one.
    pub(crate) fn request(client: &Client) -> Option<Self> {
        let mut scan = Scan::new(Span::prefix(PREFIX));
        scan.checksum = Some(0);
        let page = scan_all(client, scan).ok()?;
        Some(Self { revision: page.revision?, crc: page.checksum? })
    }
}

/// The keys from which the catalog was made.
#[derive(Debug, Default)]
pub(crate) struct VisibleKeys {
    items: BTreeMap<Key, Item>,
    /// The checksum covers versions and leases, which events lack. They are missing for the keys
    /// that were written from this revision on.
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

    /// Whether they have this checksum. They must have got all events up to its revision.
    pub(crate) fn matches(&mut self, client: &Client, checksum: KeysChecksum) -> bool {
        if self.complete(client, checksum.revision).is_err() {
            return false;
        }
        let mut page = Page::default();
        page.items = self.items.values().cloned().collect();
        page.into_checksum(0).checksum == Some(checksum.crc)
    }

    /// Reads what events lack. Keys and values stay those of the catalog.
    fn complete(&mut self, client: &Client, revision: u64) -> Result<(), Error> {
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

    /// A key that can't be stored makes the checksums differ, which costs only a new load.
    fn insert(&mut self, key: &str, value: &[u8]) -> Option<&mut Item> {
        let key = Key::try_from(key).ok()?;
        let value = Value::try_from(value.to_vec()).ok()?;
        self.items.insert(key.clone(), Item::new(key.clone(), Some(value), 0, 0, 0));
        self.items.get_mut(&key)
    }
}

/// All pages of a scan as one.
fn scan_all(client: &Client, scan: Scan) -> Result<Page, Error> {
    let mut all = client.call::<op::Scan>(scan.clone())?;
    while let Some(rest) = scan.rest(&all) {
        all.append(client.call::<op::Scan>(rest)?);
    }
    Ok(all)
}

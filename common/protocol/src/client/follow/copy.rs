//! The copy of the keys that [`Follow`](super::Follow) keeps.

use std::collections::BTreeMap;

use crate::client::watch::Changes;
use crate::client::{Error, ErrorKind, decode};
use crate::key::Key;
use crate::ops::range_watch::RangeEvent;
use crate::ops::reply::Item;
use crate::ops::request::Request;
use crate::ops::scan::{Page, Scan};
use crate::ops::span::Span;
use crate::ops::watching::EventKind;

/// The changes that bring a copy of keys to a revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    /// Each changed key with its new state, which is `None` if the key is gone.
    pub changes: Vec<(Key, Option<Item>)>,
    pub revision: u64,
}

/// The keys with a prefix as they were at one revision. Its items share their values with those of
/// the updates, so a user's own copy costs little memory.
#[derive(Debug, Default)]
pub(super) struct PrefixCopy {
    items: BTreeMap<Key, Item>,
    revision: u64,
    /// The changes that have arrived of a revision that is so large that it comes in parts.
    incomplete: Vec<RangeEvent>,
}

impl PrefixCopy {
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// Replaces the copy with a list, and returns the differences.
    pub(super) fn replace(&mut self, listed: Vec<Item>, revision: u64) -> Update {
        let mut old = std::mem::take(self).items;
        let mut changes = Vec::new();
        for item in listed {
            if old.remove(&item.key).as_ref() != Some(&item) {
                changes.push((item.key.clone(), Some(item.clone())));
            }
            self.items.insert(item.key.clone(), item);
        }
        changes.extend(old.into_keys().map(|key| (key, None)));
        self.revision = revision;
        Update { changes, revision }
    }

    /// Applies the changes that a range watch has delivered. Returns `None` while the rest of their
    /// revision is awaited.
    pub(super) fn apply(&mut self, changes: Changes) -> Result<Option<Update>, Error> {
        for (event, meta) in changes.events.into_iter().zip(changes.metas) {
            if event.kind == EventKind::Put && meta.is_none() {
                return Err(Error::new(
                    ErrorKind::Protocol,
                    "the node sent a put without metadata",
                ));
            }
            self.incomplete.push(RangeEvent { meta, ..event.into() });
        }
        Ok(self.advance(changes.revision))
    }

    /// Records that all changes up to `revision` have arrived. Returns `None` if the copy is
    /// already past that revision, or if a later one has arrived only in part.
    pub(super) fn advance(&mut self, revision: u64) -> Option<Update> {
        if revision < self.incomplete.last().map_or(self.revision, |last| last.event.revision) {
            return None;
        }
        let mut changes = Vec::new();
        for change in std::mem::take(&mut self.incomplete) {
            let item = change.item();
            let key = change.event.key;
            match &item {
                Some(item) => self.items.insert(key.clone(), item.clone()),
                None => self.items.remove(&key),
            };
            changes.push((key, item));
        }
        self.revision = revision;
        Some(Update { changes, revision })
    }

    /// Returns the checksum that a node computes for the same keys.
    pub(super) fn checksum(&self) -> u32 {
        let page = Page { items: self.items.values().cloned().collect(), ..Page::default() };
        page.into_checksum(0).checksum.expect("it has just been computed")
    }

    /// Builds the request for the node's checksum of the keys that the user may read, as they were
    /// at the copy's revision.
    pub(super) fn checksum_request(&self, prefix: &str) -> Request {
        // The first write has revision 1, and a scan can't name an earlier one.
        let revision = Some(self.revision).filter(|revision| *revision > 0);
        Request::Scan(Scan { checksum: Some(0), revision, ..Scan::new(Span::prefix(prefix)) })
    }
}

/// Returns the checksum in a node's reply to [`PrefixCopy::checksum_request`].
pub(super) fn checksum_in(line: &[u8]) -> Result<Option<u32>, Error> {
    decode::result::<Page>(line).map(|page| page.checksum)
}

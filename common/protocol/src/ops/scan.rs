//! Operations that read and delete ranges of keys. They see only keys in raft mode.

use serde::{Deserialize, Serialize};

use crate::access::Visible;
use crate::key::Key;
use crate::ops::codec::{field_via_serde, request_struct};
use crate::ops::item::Item;
use crate::ops::keys::Read;
use crate::ops::span::Span;

request_struct! {
    /// Reads a key or a range. The node filters first, then sorts, and then applies the limit.
    #[non_exhaustive]
    Scan(span: Span) {
        /// The maximum number of items; 0 means no limit.
        limit: u64 = 0,
        /// The property to sort by. Ties are in byte order of the keys.
        sort: Sort = Sort::Key,
        /// Sorts in descending order.
        descending: bool = false,
        /// Omits the values.
        keys_only: bool = false,
        /// Returns only the number of keys.
        count_only: bool = false,
        /// Omits keys that were created before this revision.
        min_create_revision: u64 = 0,
        /// Omits keys that were created after this revision; 0 means no limit.
        max_create_revision: u64 = 0,
        /// Omits keys that were last written before this revision.
        min_mod_revision: u64 = 0,
        /// Omits keys that were last written after this revision; 0 means no limit.
        max_mod_revision: u64 = 0,
        /// Reads the keys as they were at this revision.
        revision: Option<u64> = None,
        /// Reads the keys as they were at this time, in Unix milliseconds. Not allowed in a
        /// transaction.
        #[serde(skip)]
        at_ms: Option<u64> = None,
        /// Continues after this key, the last one of the previous page.
        after: Option<Key> = None,
        /// Asks for a CRC-32 of the items instead of the items themselves. The number is the CRC's
        /// initial value, so that a checksum can continue from the previous page. Not allowed in a
        /// transaction.
        #[serde(skip)]
        checksum: Option<u32> = None,
        /// How fresh the read must be. Not allowed in a transaction.
        #[serde(skip)]
        read: Option<Read> = None,
        /// The node answers only once it has applied this revision. Used only if `read` is
        /// `session` or `seen`.
        #[serde(skip)]
        min_revision: Option<u64> = None,
        #[serde(skip)]
        #[doc(hidden)]
        visible: Visible = Visible::default(),
    }
}

/// A property of keys by which they are sorted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sort {
    Key,
    Version,
    /// The revision that created the key.
    Create,
    /// The revision of the key's last write.
    Mod,
    /// The key's value, compared byte by byte.
    Value,
}

field_via_serde!(Sort);

impl Scan {
    /// Returns the request for the next page of this scan, given its answer `page`. Returns `None`
    /// unless the size limit truncated `page`.
    ///
    /// A put or a deletion can also return a truncated page: the old values, in its field
    /// `previous`. To read the remaining old values, create a `Scan` of the same keys and call
    /// `scan.rest(&previous)`.
    pub fn rest(&self, page: &Page) -> Option<Self> {
        page.cut.then(|| Self {
            limit: self.limit.saturating_sub(page.items.len() as u64),
            revision: page.revision,
            at_ms: None,
            checksum: page.checksum,
            after: page.items.last().map(|item| &item.key).or(self.after.as_ref()).cloned(),
            ..self.clone()
        })
    }
}

/// The keys that a scan has found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    pub items: Vec<Item>,
    /// The number of keys in the whole range, ignoring the scan's filters and limit. Omitted on
    /// follow-up pages, which are requested with `after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// Whether the range has more keys that match the scan's filters than this page holds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
    /// Whether the page was truncated because the answer got too large. To read the rest, send a
    /// `scan` at this page's `revision`, with `after` set to the last item's key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cut: bool,
    /// The revision at which the keys were read. For a scan inside a transaction, it is present
    /// only if the page was truncated (`cut`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The number of binary (non-text) keys that the count leaves out: a range with text bounds
    /// skips such keys. Reported only for a `count_only` scan outside a transaction, and only if it
    /// is not 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted: Option<u64>,
    /// The running CRC-32 of the items up to the end of this page, if the request asked for a
    /// `checksum`. `items` then holds only the last item, without its value, to show where the next
    /// page starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<u32>,
}

impl Page {
    /// Extends this truncated page with its continuation, `rest`, which was read with the request
    /// from [`Scan::rest`].
    pub fn append(&mut self, rest: Self) {
        self.items.extend(rest.items);
        self.more = rest.more;
        self.cut = rest.cut;
        self.checksum = rest.checksum;
    }
}

request_struct! {
    /// Removes a key or a range, at one revision.
    #[non_exhaustive]
    DeleteRange(span: Span) {
        /// Also returns the deleted keys with their values.
        previous: bool = false,
    }
}

/// The result of `delete_range`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RangeDeleted {
    /// The number of keys that were deleted.
    pub deleted: u64,
    /// The deleted keys with their values, if the request has `previous`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Page>,
    /// The revision at which the keys were deleted. If no key was deleted, the store's current
    /// revision.
    pub revision: u64,
    /// True if the request was a retry of a write that had already run, so it was not run again.
    /// Retries are recognized by the request's `request` id or idempotency key (`once`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

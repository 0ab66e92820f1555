//! Finds the free items of a queue, without visiting the taken and delayed ones among them.
//!
//! A free item has `items/ID` but no `taken/ID`. For a range of keys, the tree has their number and
//! a 64-bit hash of their ids, without visiting them. So a range of ids that is the same in both
//! folders is skipped. Any other range is halved until it is short enough to walk.

use std::iter::Peekable;

use distdb_protocol::key::Key;
use distdb_protocol::ops::queue::QueueKeys;

use crate::key_map::{KeyBounds, KeyMap, KeyMapSubtreeSummary};
use crate::kv::store::Item;
use crate::work_counter;

/// A range with at most this many `taken/` keys is walked, which costs about as much as halving it.
const WALKED_MAX: usize = 128;

/// Iterates over the keys of a queue's free items, oldest first.
pub(super) struct FreeItems<'a> {
    keys: &'a KeyMap<Item>,
    queue: &'a QueueKeys,
    /// The ranges that are left to search, with the oldest last.
    ranges: Vec<IdRange<'a>>,
    /// The remaining items of the range that is being walked, and its remaining `taken/` keys.
    walk: Option<(Keys<'a>, Peekable<Keys<'a>>)>,
}

type Keys<'a> = Box<dyn Iterator<Item = &'a Key> + 'a>;

/// The ids from `start` up to, but not including, `end`.
#[derive(Clone, Copy, Default)]
struct IdRange<'a> {
    start: &'a str,
    end: Option<&'a str>,
}

impl<'a> FreeItems<'a> {
    pub(super) fn new(keys: &'a KeyMap<Item>, queue: &'a QueueKeys) -> Self {
        Self { keys, queue, ranges: vec![IdRange::default()], walk: None }
    }

    /// Counts the keys in the queue's folder `part`.
    pub(super) fn count_all(&self, part: &str) -> usize {
        self.summary(part, IdRange::default()).len
    }

    fn search(&mut self, ids: IdRange<'a>) {
        let taken = self.summary("taken/", ids);
        if taken.len <= WALKED_MAX {
            self.walk = Some((self.walk("items/", ids), self.walk("taken/", ids).peekable()));
            return;
        }
        let items = self.summary("items/", ids);
        if items.len == 0 || items.len == taken.len && items.item_ids == taken.item_ids {
            return;
        }
        let [start, end] = self.bounds("taken/", ids);
        let middle = self.keys.nth(text_between(&start, &end), taken.len / 2);
        let middle = self.queue.id(middle.expect("it was counted"));
        self.ranges.push(IdRange { start: middle, ..ids });
        self.ranges.push(IdRange { end: Some(middle), ..ids });
    }

    fn next_of_walk(&mut self) -> Option<&'a Key> {
        let queue = self.queue;
        let (items, taken) = self.walk.as_mut()?;
        items.find(|item| {
            let id = queue.id(item);
            while taken.next_if(|key| queue.id(key) < id).is_some() {}
            taken.next_if(|key| queue.id(key) == id).is_none()
        })
    }

    fn summary(&self, part: &str, ids: IdRange<'_>) -> KeyMapSubtreeSummary {
        let [start, end] = self.bounds(part, ids);
        self.keys.summary(text_between(&start, &end))
    }

    fn walk(&self, part: &str, ids: IdRange<'_>) -> Keys<'a> {
        let [start, end] = self.bounds(part, ids);
        let keys = self.keys.range("", Some(&start)).map(|(key, _)| key);
        let within = keys.take_while(move |key| key.as_bytes() < end.as_bytes());
        Box::new(within.inspect(|_| work_counter::add(1)).filter(|key| !key.is_binary()))
    }

    /// Returns the first key and the end of the range `ids` in the folder `part`.
    fn bounds(&self, part: &str, ids: IdRange<'_>) -> [String; 2] {
        let prefix = self.queue.prefix();
        // In byte order, "0" follows "/".
        let folder_end = || [prefix, part.trim_end_matches('/'), "0"].concat();
        let end = ids.end.map_or_else(folder_end, |end| [prefix, part, end].concat());
        [[prefix, part, ids.start].concat(), end]
    }
}

impl<'a> Iterator for FreeItems<'a> {
    type Item = &'a Key;

    fn next(&mut self) -> Option<&'a Key> {
        loop {
            if let Some(item) = self.next_of_walk() {
                return Some(item);
            }
            self.walk = None;
            let ids = self.ranges.pop()?;
            self.search(ids);
        }
    }
}

fn text_between<'a>(start: &'a str, end: &'a str) -> KeyBounds<'a> {
    KeyBounds { start: Some(start.as_bytes()), end: Some(end.as_bytes()), is_text_only: true }
}

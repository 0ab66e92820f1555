//! Iterates over and counts ranges of keys, in the current state or at a past revision.

use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::Moment;
use distdb_protocol::ops::span::Span;

use crate::key_map::{KeyBounds, KeyMapSubtreeSummary};
use crate::kv::state::State;
use crate::kv::store::Item;

pub(super) type KeyRow<'a> = (&'a Key, &'a Item);

/// The most binary keys whose history is looked up for one count. The count runs on the event loop,
/// and this many take about a millisecond.
const BINARY_LOOKUPS_MAX: usize = 4_096;

impl State {
    /// Returns the revision that was current at `at`. It may be compacted, or in the future.
    pub fn revision_of(&self, at: Moment) -> u64 {
        match at {
            Moment::Revision(revision) => revision,
            Moment::UnixMs(ms) => {
                self.history.first_behind(ms).map_or(self.revision, |next| next - 1)
            }
        }
    }

    /// Returns the keys in `span` with their items, in order: as they were at `revision`, or the
    /// current ones for `None`.
    pub fn within<'a>(
        &'a self,
        span: &'a Span,
        revision: Option<u64>,
    ) -> impl Iterator<Item = KeyRow<'a>> {
        self.walk(span, revision, None, false, 0)
    }

    /// Iterates over the keys in the range `span`, as of `revision` (`None` for the current state).
    /// `from` narrows the range: ascending, the keys start at `from` inclusive; descending, they
    /// start just below it. Keys that were last written before the revision `written_from` may be
    /// left out, and cost nothing.
    pub(super) fn walk<'a>(
        &'a self,
        span: &'a Span,
        revision: Option<u64>,
        from: Option<&'a [u8]>,
        descending: bool,
        written_from: u64,
    ) -> Box<dyn Iterator<Item = KeyRow<'a>> + 'a> {
        let then = move |key: &'a Key| Some((key, self.held_at(key, revision)?));
        let bounds = match bounds_of(span) {
            Err(key) => return Box::new(then(key).into_iter()),
            Ok(all) if descending => {
                KeyBounds { end: all.end.into_iter().chain(from).min(), ..all }
            }
            Ok(all) => KeyBounds { start: all.start.max(from), ..all },
        };
        let is_recent = move |summary: KeyMapSubtreeSummary| summary.modified >= written_from;
        let existing = self.store.items().walk_where(bounds, descending, is_recent);
        let Some(revision) = revision else { return Box::new(existing) };
        let is_later = move |summary: KeyMapSubtreeSummary| summary.modified > revision;
        let deleted = self.history.deletions().walk_where(bounds, descending, is_later);
        let keys = merge(existing, deleted.map(|(key, _)| key), descending);
        Box::new(keys.filter_map(move |(key, held)| {
            let unchanged = held.filter(|item| item.mod_revision <= revision);
            unchanged.map(|item| (key, item)).or_else(|| then(key))
        }))
    }

    /// Counts the keys in `span`. For a past `revision`, it corrects the current count by looking
    /// only at the keys that were created or deleted since.
    pub fn count(&self, span: &Span, revision: Option<u64>) -> u64 {
        let existed = |key: &Key| self.held_at(key, revision).is_some();
        let bounds = match bounds_of(span) {
            Ok(bounds) => bounds,
            Err(key) => return existed(key).into(),
        };
        let now = self.store.items().summary(bounds).len;
        let Some(revision) = revision else { return now as u64 };
        let new =
            self.store.items().walk_where(bounds, false, move |summary| summary.created > revision);
        let deleted = self
            .history
            .deletions()
            .walk_where(bounds, false, move |summary| summary.modified > revision);
        let added = new.filter(|(key, _)| !existed(key)).count();
        (now - added + deleted.filter(|(key, _)| existed(key)).count()) as u64
    }

    /// Counts the binary keys that were within the bounds of `span` at `revision`, or at the oldest
    /// kept revision if that is later. If too many have changed since, returns an upper bound.
    pub fn count_binary(&self, span: &Span, revision: u64) -> u64 {
        let Ok(bounds) = bounds_of(span) else { return 0 };
        let bounds = KeyBounds { is_text_only: false, ..bounds };
        let revision = revision.max(self.history.floor());
        let items = self.store.items();
        let deletions = self.history.deletions();
        let is_new = move |keys: KeyMapSubtreeSummary| keys.binary > 0 && keys.created > revision;
        let is_later =
            move |keys: KeyMapSubtreeSummary| keys.binary > 0 && keys.modified > revision;
        let created = items.walk_where(bounds, false, is_new).map(|(key, _)| (key, true));
        let deleted = deletions.walk_where(bounds, false, is_later).map(|(key, _)| (key, false));
        let now = items.summary(bounds).binary;
        let mut count = now;
        for (lookups, (key, exists)) in created.chain(deleted).enumerate() {
            if lookups == BINARY_LOOKUPS_MAX {
                return (now + deletions.summary(bounds).binary) as u64;
            }
            count += usize::from(self.held_at(key, Some(revision)).is_some());
            count -= usize::from(exists);
        }
        count as u64
    }

    /// Returns, in order, the keys in the range `span` that may have been written or deleted after
    /// `revision`. If `span` is a single key, that key is returned without checking.
    pub fn changed_after<'a>(
        &'a self,
        span: &'a Span,
        revision: u64,
    ) -> Box<dyn Iterator<Item = &'a Key> + 'a> {
        let bounds = match bounds_of(span) {
            Ok(bounds) => bounds,
            Err(key) => return Box::new(std::iter::once(key)),
        };
        let is_later = move |summary: KeyMapSubtreeSummary| summary.modified > revision;
        let existing = self.store.items().walk_where(bounds, false, is_later);
        let deleted = self.history.deletions().walk_where(bounds, false, is_later);
        Box::new(merge(existing, deleted.map(|(key, _)| key), false).map(|(key, _)| key))
    }

    /// Whether a text-only scan of `span` might skip binary (non-text) keys. That is so if the
    /// range contains a binary key, either now or at a revision that is still in the history.
    /// Always `false` if `span` selects binary keys too.
    pub(super) fn may_omit(&self, span: &Span) -> bool {
        let Some(texts) = bounds_of(span).ok().filter(|bounds| bounds.is_text_only) else {
            return false;
        };
        let all = KeyBounds { is_text_only: false, ..texts };
        self.store.items().summary(all).binary + self.history.deletions().summary(all).binary > 0
    }

    pub(super) fn held_at(&self, key: &Key, revision: Option<u64>) -> Option<&Item> {
        match revision {
            Some(revision) => self.history.at(&self.store, key, revision),
            None => self.store.get(key),
        }
    }
}

/// Returns the bounds of `span`, or `Err` with its key if it is a single key.
pub(super) fn bounds_of(span: &Span) -> Result<KeyBounds<'_>, &Key> {
    span.bounds().map(|(start, end)| KeyBounds {
        start: Some(start),
        end,
        is_text_only: span.is_text_only(),
    })
}

/// Merges the sorted existing and deleted keys into one sorted sequence. Deleted keys have no item.
fn merge<'a>(
    existing: impl Iterator<Item = KeyRow<'a>>,
    deleted: impl Iterator<Item = &'a Key>,
    descending: bool,
) -> impl Iterator<Item = (&'a Key, Option<&'a Item>)> {
    let mut existing = existing.peekable();
    let mut deleted = deleted.peekable();
    std::iter::from_fn(move || {
        let next = existing.peek().map(|(key, _)| *key);
        match deleted.next_if(|key| next.is_none_or(|next| (*key < next) != descending)) {
            Some(key) => Some((key, None)),
            None => existing.next().map(|(key, item)| (key, Some(item))),
        }
    })
}

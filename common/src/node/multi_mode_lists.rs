//! Answers a `list` whose keys belong to several modes, by merging one page from each mode.

use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::bytes::{Base64Bytes, TextBytes};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::{Range, at_most};
use distdb_protocol::ops::reply::{Header, Item, List, Reply, Served};
use distdb_store::kv::page::{LIST_BYTES_MAX, line_bytes};

use crate::node::Node;
use crate::step::Answer;

/// The retry delay that a client is given if this node has not yet received all causal writes that
/// the client's session has seen.
const BEHIND_RETRY_MS: u64 = 20;

impl Node {
    /// Returns whether a `list` of `range` may have to merge keys from several replication modes.
    /// That includes the case where a mode could still change before the request is answered.
    pub(super) fn may_span_modes(&self, range: &Range) -> bool {
        // Even a prefix that is all in raft mode yields `true` if `min_revision` is ahead of this
        // node. The node then applies more log entries before it answers, and one of them may
        // change the mode of part of the prefix.
        let known = self.raft_mode.as_ref().map(|raft_mode| raft_mode.state().revision);
        match self.mode_of_all(&range.prefix) {
            Ok(mode) => mode == Mode::Raft && range.min_revision > known,
            Err(failure) => failure.code == ErrorCode::ModeMismatch,
        }
    }

    /// Builds the answer to a `list` whose keys are in several replication modes. `header` and the
    /// page `replicated` come from raft mode; this node's causal and broadcast keys are merged in.
    pub(super) fn mixed_list(&self, header: Header, range: &Range, replicated: List) -> Answer {
        // Mark the answer as a local read: the keys of the other modes may be stale.
        let header = Header { mode: None, served: Some(Served::Local), ..header };
        Answer::Reply(header, self.add_local_keys(range, replicated).map(Reply::List))
    }

    /// Merges this node's broadcast and causal keys in `range` into raft mode's page, `replicated`.
    fn add_local_keys(&self, range: &Range, replicated: List) -> Result<List, Failure> {
        let mut list = replicated;
        let is_of = |mode| move |key: &Key| self.mode_of(key.as_str()) == Ok(mode);
        if self.has_broadcast_keys() {
            let own = self.broadcast.list_where(range, is_of(Mode::Broadcast))?;
            list = merge(range, list, own);
        }
        if self.has_causal_keys() {
            let causal = self.require_causal()?;
            causal.check_ready()?;
            if range.context.as_ref().is_some_and(|seen| !seen.is_covered_by(causal.clock())) {
                let message = "this node has not yet received all writes that the session has seen";
                return Err(
                    Failure::new(ErrorCode::Behind, message).retry_after_ms(BEHIND_RETRY_MS)
                );
            }
            list = merge(range, list, causal.list_where(range, is_of(Mode::Causal)));
            list.context = Some(causal.clock().to_string());
        }
        Ok(list)
    }
}

/// Merges two pages of a `list` into one. Both must start at the beginning of `range`, and have no
/// key in common. If a page was truncated, the result stops where that page does, since later keys
/// could be missing.
fn merge(range: &Range, one: List, other: List) -> List {
    if range.count_only {
        let count = one.count + other.count;
        return List { items: Vec::new(), count, more: false, next: None, context: None };
    }
    let limit = at_most(range.limit);
    let end = [one.next, other.next].into_iter().flatten().min();
    let mut items: Vec<Item> = one.items.into_iter().chain(other.items).collect();
    items.sort_by(|left, right| left.key.cmp(&right.key));
    let within = items.iter().take_while(|item| end.as_ref().is_none_or(|end| item.key < *end));
    let mut bytes = 0;
    let fits = |item: &&Item| {
        let text = item.value.as_ref().map_or(0, TextBytes::byte_count);
        let value = text + item.value_b64.as_ref().map_or(0, Base64Bytes::byte_count);
        let before = bytes;
        bytes += line_bytes(&item.key, value);
        before < LIST_BYTES_MAX
    };
    let kept = within.take_while(fits).count().min(limit);
    let next = items.get(kept).map(|item| item.key.clone());
    let next = [next, end].into_iter().flatten().min();
    items.truncate(kept);
    List { count: items.len() as u64, items, more: next.is_some(), next, context: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Key::try_from(text).expect("a key")
    }

    fn list(keys: &str, next: Option<&str>) -> List {
        let item = |text: &str| Item::new(key(text), None, 1, 1, 1);
        let items: Vec<_> = keys.split_terminator(' ').map(item).collect();
        let more = next.is_some();
        let next = next.map(key);
        List { count: items.len() as u64, items, more, next, context: None }
    }

    fn merged(limit: Option<u64>, one: List, other: List) -> (String, Option<String>) {
        let merged = merge(&Range { limit, ..Range::default() }, one, other);
        let keys: Vec<_> = merged.items.iter().map(|item| item.key.as_str()).collect();
        (keys.join(" "), merged.next.map(|next| next.to_string()))
    }

    #[test]
    fn two_pages_become_no_longer_than_one() {
        let value = distdb_protocol::value::Value::try_from(vec![b'v'; 1 << 20]).expect("a value");
        let long = |text| {
            let items = vec![Item::new(key(text), Some(value.clone()), 1, 1, 1)];
            List { items, ..list(text, None) }
        };
        assert_eq!(merged(None, long("a"), long("b")), ("a".into(), Some("b".into())));
    }

    #[test]
    fn two_pages_become_one_without_a_gap() {
        let both = |limit, next| merged(limit, list("a c e", next), list("b d f", None));
        assert_eq!(both(None, None), ("a b c d e f".into(), None));
        assert_eq!(both(None, Some("f0")), ("a b c d e f".into(), Some("f0".into())));
        assert_eq!(both(None, Some("e0")), ("a b c d e".into(), Some("e0".into())));
        assert_eq!(both(Some(2), Some("e0")), ("a b".into(), Some("c".into())));
    }
}

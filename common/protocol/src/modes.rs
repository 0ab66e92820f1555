//! Which replication mode a key belongs to.

pub mod change;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::key::Key;
use crate::modes::change::ModeChange;
use crate::sizes::{CONTENTS_BYTES_MAX, KEY_BYTES_MAX};

/// How the keys below a prefix are replicated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Broadcast mode: a write is stored on the node that receives it, and sent to every connected
    /// peer (Lab 1 in `spec/`).
    Broadcast,
    /// Raft mode: a write is applied once it is durable on a majority of the voters (Lab 3 in
    /// `spec/`).
    Raft,
    /// Causal mode: a write is made durable on the node that receives it, and resent until every
    /// member has it (Lab 2 in `spec/`).
    Causal,
}

impl Mode {
    /// Returns the mode's name in the protocol.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Broadcast => "broadcast",
            Self::Raft => "raft",
            Self::Causal => "causal",
        }
    }

    /// Returns whether a cluster bootstrapped in this mode has a Raft log.
    pub fn has_log(self) -> bool {
        self != Self::Broadcast
    }
}

/// Decides which value readers see when a key in causal mode has concurrent writes. It affects only
/// reads: all of the concurrent writes stay stored.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Resolver {
    /// Readers see the latest of the concurrent writes as the key's value. They also get the other
    /// values (the siblings), until a client resolves the conflict.
    #[default]
    Siblings,
    /// Last writer wins: readers see only the latest of the concurrent writes.
    Lww,
    /// Readers see the largest number among the concurrent writes.
    Max,
    /// Readers see the smallest number among the concurrent writes.
    Min,
    /// The key is a counter: readers see the sum of all writes to it.
    Counter,
    /// The key is a set: readers see the elements of all writes to it.
    Set,
}

impl Resolver {
    /// Returns the resolver's name in the protocol.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Siblings => "siblings",
            Self::Lww => "lww",
            Self::Max => "max",
            Self::Min => "min",
            Self::Counter => "counter",
            Self::Set => "set",
        }
    }

    /// Returns whether this conflict resolver picks one of the concurrently written values to show.
    /// Counters and sets don't: they combine all writes into one value.
    pub fn shows_values(self) -> bool {
        match self {
            Self::Siblings | Self::Lww | Self::Max | Self::Min => true,
            Self::Counter | Self::Set => false,
        }
    }
}

/// How the keys under a prefix are replicated: the replication mode and, for causal mode, how
/// concurrent writes are resolved.
///
/// Add variants only at the end, because the disk and wire formats store a variant's index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Rule {
    Broadcast,
    Raft,
    Causal(Resolver),
}

impl Rule {
    /// Combines a mode and a resolver. Returns `None` if a resolver is given outside causal mode.
    pub fn new(mode: Mode, resolver: Option<Resolver>) -> Option<Self> {
        match (mode, resolver) {
            (Mode::Broadcast, None) => Some(Self::Broadcast),
            (Mode::Raft, None) => Some(Self::Raft),
            (Mode::Causal, resolver) => Some(Self::Causal(resolver.unwrap_or_default())),
            (Mode::Broadcast | Mode::Raft, Some(_)) => None,
        }
    }

    /// Returns the replication mode that this rule selects.
    pub fn mode(self) -> Mode {
        match self {
            Self::Broadcast => Mode::Broadcast,
            Self::Raft => Mode::Raft,
            Self::Causal(_) => Mode::Causal,
        }
    }

    /// Returns how this rule resolves concurrent writes, or `None` if its replication mode is not
    /// causal.
    pub fn resolver(self) -> Option<Resolver> {
        match self {
            Self::Broadcast | Self::Raft => None,
            Self::Causal(resolver) => Some(resolver),
        }
    }

    /// Returns whether existing keys can be kept when their prefix switches from this replication
    /// setting to `other`.
    ///
    /// The only real change allowed is between the causal-mode resolvers `siblings`, `lww`, `max`
    /// and `min`. Counters and sets store their writes differently.
    pub fn may_become(self, other: Self) -> bool {
        match (self, other) {
            (Self::Causal(one), Self::Causal(other)) => {
                one == other || (one.shows_values() && other.shows_values())
            }
            (Self::Broadcast | Self::Raft | Self::Causal(_), other) => self == other,
        }
    }
}

impl From<Mode> for Rule {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::Broadcast => Self::Broadcast,
            Mode::Raft => Self::Raft,
            Mode::Causal => Self::Causal(Resolver::default()),
        }
    }
}

/// The maximum number of key prefixes that can be assigned a replication mode. The number is
/// limited because every request searches the table of these prefixes.
pub const MODES_MAX: usize = 1_024;

// Check that the largest table of key prefixes and their replication modes fits into one reply.
const _: () = assert!(MODES_MAX * (2 * KEY_BYTES_MAX + 128) < CONTENTS_BYTES_MAX);

/// The mode table, which assigns a mode to each key. The row with the longest matching prefix
/// decides.
///
/// Invariant: there is a row for the empty prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModeTable {
    rows: BTreeMap<String, Rule>,
    change: Option<ModeChange>,
    digest: u64,
    /// A copy of `rows` in the format of replies to clients. It is cached, so that all replies
    /// share one allocation.
    reply_rows: Arc<[ModeRow]>,
}

impl ModeTable {
    /// Creates a table in which all keys have `mode`.
    pub fn new(mode: Mode) -> Self {
        Self::with_digest(BTreeMap::from([(String::new(), mode.into())]), None)
    }

    /// Creates a mode table from a map of key prefixes to replication rules. Returns `None` if the
    /// map lacks the empty prefix, which sets the default for all keys.
    pub fn from_rows(rows: BTreeMap<String, Rule>) -> Option<Self> {
        rows.contains_key("").then(|| Self::with_digest(rows, None))
    }

    fn with_digest(rows: BTreeMap<String, Rule>, change: Option<ModeChange>) -> Self {
        let bytes = postcard::to_stdvec(&(&rows, &change)).expect("rows have no unsized part");
        let reply_rows =
            rows.iter().map(|(prefix, rule)| ModeRow::new(prefix.clone(), *rule)).collect();
        Self { rows, change, digest: xxhash_rust::xxh3::xxh3_64(&bytes), reply_rows }
    }

    /// Returns a hash of the table. Equal tables have equal hashes.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the table's rows: each key prefix, with its replication mode and conflict resolver.
    pub fn rows(&self) -> &BTreeMap<String, Rule> {
        &self.rows
    }

    /// Returns the table's key prefixes and their replication modes, in the format of replies to
    /// clients.
    pub fn to_rows(&self) -> Arc<[ModeRow]> {
        Arc::clone(&self.reply_rows)
    }

    /// Returns whether any key prefix is configured with the replication mode `mode`.
    pub fn has(&self, mode: Mode) -> bool {
        self.rows.values().any(|rule| rule.mode() == mode)
    }

    /// Returns how concurrent writes to `key` are resolved, or `None` if `key` is not in causal
    /// mode.
    pub fn resolver_of(&self, key: &str) -> Option<Resolver> {
        self.rule_of(key).resolver()
    }

    /// Returns the number of key prefixes in the mode table, including the empty prefix.
    #[expect(clippy::len_without_is_empty, reason = "it is never empty")]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns the replication mode of `key`: that of the longest prefix in the table that matches
    /// it. If `key` is itself a prefix, some keys under it may have another mode.
    pub fn mode_of(&self, key: &str) -> Mode {
        self.rule_of(key).mode()
    }

    /// Returns the replication mode and conflict resolver of `key`: those of the longest prefix in
    /// the table that matches it. If `key` is itself a prefix, some keys under it may have other
    /// settings.
    pub fn rule_of(&self, key: &str) -> Rule {
        if self.rows.len() == 1 {
            return self.rows[""];
        }
        *self.row_of(key).1
    }

    fn row_of(&self, key: &str) -> (&String, &Rule) {
        // Find the longest prefix of `key` in the table. Search backwards from `key`, because a
        // longer prefix of `key` sorts after a shorter one.
        let mut rows = self.rows.range::<str, _>((Bound::Unbounded, Bound::Included(key))).rev();
        let row = rows.find(|(prefix, _)| key.starts_with(prefix.as_str()));
        row.expect("the empty prefix begins every key")
    }

    /// Returns whether changing the replication mode of `prefix` would affect any stored key. For
    /// example, changing `a/` does not affect the key `a/b/c` if `a/b/` has a mode of its own.
    ///
    /// The callback `next(from)` must return the first stored key at or after `from` that starts
    /// with `prefix`.
    pub fn has_key_in_row<'a>(&self, prefix: &str, next: impl Fn(&str) -> Option<&'a Key>) -> bool {
        let mut from = Some(prefix.to_owned());
        while let Some(key) = from.and_then(|from| next(&from)) {
            if self.row_of(key.as_str()).0 == self.row_of(prefix).0 {
                return true;
            }
            from = self.end_of_row(key.as_str());
        }
        false
    }

    /// Returns the exclusive end of the key range, starting at `key`, that gets its replication
    /// mode from the same prefix as `key`. Returns `None` if the range has no end.
    ///
    /// For example, with the prefixes `a/` and `a/m/` in the table, the range of `a/b` ends at
    /// `a/m/`.
    pub fn end_of_row(&self, key: &str) -> Option<String> {
        let next = self.rows.range::<str, _>((Bound::Excluded(key), Bound::Unbounded)).next();
        let end = end_of(self.row_of(key).0);
        next.map(|(prefix, _)| prefix.clone()).into_iter().chain(end).min()
    }

    /// Sets the replication mode and conflict resolver for the keys with `prefix`.
    pub fn set(&mut self, prefix: String, rule: Rule) {
        self.rows.insert(prefix, rule);
        *self = Self::with_digest(std::mem::take(&mut self.rows), self.change.take());
    }

    /// Stores `change` as the latest attempt to switch a prefix's replication mode with the consent
    /// of all members, replacing the previous attempt. This only tracks progress: no key's mode
    /// changes.
    #[doc(hidden)]
    pub fn put(&mut self, change: ModeChange) {
        *self = Self::with_digest(std::mem::take(&mut self.rows), Some(change));
    }

    /// Returns whether all keys that begin with `prefix` have the same replication mode.
    pub fn is_uniform(&self, prefix: &str) -> bool {
        let mode = self.mode_of(prefix);
        self.rules_below(prefix).all(|rule| rule.mode() == mode)
    }

    /// Returns whether some key that begins with `prefix`, stored or not, may have the replication
    /// mode `mode`.
    pub fn may_have(&self, prefix: &str, mode: Mode) -> bool {
        self.mode_of(prefix) == mode || self.rules_below(prefix).any(|rule| rule.mode() == mode)
    }

    /// Iterates over the replication rules of all prefixes in the table that begin with `prefix`.
    fn rules_below(&self, prefix: &str) -> impl Iterator<Item = Rule> {
        let rows = self.rows.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        rows.take_while(move |(row, _)| row.starts_with(prefix)).map(|(_, rule)| *rule)
    }
}

/// Returns the smallest text that sorts after all texts that begin with `prefix`, if there is one.
#[doc(hidden)]
pub fn end_of(prefix: &str) -> Option<String> {
    let mut text = prefix.to_owned();
    while let Some(last) = text.pop() {
        if let Some(next) = (last..=char::MAX).nth(1) {
            text.push(next);
            return Some(text);
        }
    }
    None
}

/// A row of the mode table, which assigns a replication mode to the keys with a prefix. If several
/// rows match a key, the row with the longest prefix applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModeRow {
    /// The key prefix whose replication mode this row sets. The empty prefix matches every key.
    pub prefix: String,
    pub mode: Mode,
    /// The resolver for concurrent writes; only in causal mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolver: Option<Resolver>,
}

impl ModeRow {
    /// Creates a row of the mode table that gives the keys with `prefix` the replication mode and
    /// conflict resolver of `rule`.
    pub fn new(prefix: String, rule: Rule) -> Self {
        Self { prefix, mode: rule.mode(), resolver: rule.resolver() }
    }

    /// Combines the row's replication mode and conflict resolver into a [`Rule`]. Returns `None` if
    /// the row is invalid, because it has a resolver outside causal mode.
    pub fn rule(&self) -> Option<Rule> {
        Rule::new(self.mode, self.resolver)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_prefix_decides() {
        let mut table = ModeTable::new(Mode::Raft);
        table.set("a/".into(), Rule::Broadcast);
        table.set("a/b/".into(), Rule::Raft);
        let modes = ["", "a", "a/", "a/a", "a/b", "a/b/", "a/b/c", "a/c", "b"];
        let raft = modes.map(|key| table.mode_of(key) == Mode::Raft);
        assert_eq!(raft, [true, true, false, false, false, true, true, false, true]);
        assert!(table.is_uniform("a/b/") && table.is_uniform("b") && !table.is_uniform("a/"));
        assert!(table.may_have("a/", Mode::Raft) && !table.may_have("a/c", Mode::Raft));
        let ends = ["0", "a/a", "a/b/c", "a/c", "b"].map(|key| table.end_of_row(key));
        let ends = ends.each_ref().map(Option::as_deref);
        assert_eq!(ends, [Some("a/"), Some("a/b/"), Some("a/b0"), Some("a0"), None]);
    }

    /// Setting a mode must not visit every key of the longer rows: there may be very many.
    #[test]
    fn rows_below_a_prefix_are_passed_over_as_a_whole() {
        let keys: Vec<_> =
            (0..1_000).map(|n| format!("a/b/{n:03}")).chain(["a/c".into()]).collect();
        let keys: Vec<_> =
            keys.iter().map(|key| Key::try_from(key.as_str()).expect("a key")).collect();
        let mut table = ModeTable::new(Mode::Raft);
        table.set("a/".into(), Rule::Broadcast);
        table.set("a/b/".into(), Rule::Raft);
        let lookups = std::cell::Cell::new(0);
        let next = |from: &str| {
            lookups.set(lookups.get() + 1);
            keys.iter().find(|key| key.as_str() >= from)
        };
        assert!(table.has_key_in_row("a/", next) && lookups.get() == 2);
    }

    /// Tables and logs from before rules had resolvers can still be read.
    #[test]
    fn a_rule_lies_on_the_disk_as_its_mode_did() {
        for mode in [Mode::Broadcast, Mode::Raft] {
            let bytes = postcard::to_stdvec(&mode).expect("bytes");
            assert_eq!(postcard::from_bytes::<Rule>(&bytes), Ok(mode.into()));
        }
        let bytes = postcard::to_stdvec(&Rule::Causal(Resolver::Set)).expect("bytes");
        assert_eq!(bytes, [2, 5]);
    }

    #[test]
    fn a_key_may_change_its_resolver_where_its_versions_are_values() {
        let causal = Rule::Causal;
        assert!(causal(Resolver::Lww).may_become(causal(Resolver::Max)));
        assert!(causal(Resolver::Set).may_become(causal(Resolver::Set)));
        assert!(!causal(Resolver::Lww).may_become(causal(Resolver::Counter)));
        assert!(!causal(Resolver::Set).may_become(causal(Resolver::Siblings)));
        assert!(!causal(Resolver::Lww).may_become(Rule::Raft) && Rule::Raft.may_become(Rule::Raft));
    }
}

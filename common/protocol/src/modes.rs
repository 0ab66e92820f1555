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
    /// Lab 1: stored on this node, and sent to every connected peer.
    Broadcast,
    /// Lab 3: durable on a majority, then applied.
    Raft,
    /// Lab 2: durable on this node, and sent to every member until all have it.
    Causal,
}

impl Mode {
    /// The mode as the protocol spells it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Broadcast => "broadcast",
            Self::Raft => "raft",
            Self::Causal => "causal",
        }
    }

    /// Whether a cluster founded in this mode has a Raft log.
    pub fn has_log(self) -> bool {
        self != Self::Broadcast
    }
}

/// What readers see of concurrent writes of a key in causal mode. All of the writes are kept.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Resolver {
    /// The latest wins, and the others are shown beside it until a client resolves them.
    #[default]
    Siblings,
    /// The latest wins.
    Lww,
    /// The largest number wins.
    Max,
    /// The smallest number wins.
    Min,
    /// The sum of all.
    Counter,
    /// All of them, as the elements of a set.
    Set,
}

impl Resolver {
    /// The resolver as the protocol spells it.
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

    /// Whether a version is a complete value, not a part of one.
    pub fn shows_values(self) -> bool {
        match self {
            Self::Siblings | Self::Lww | Self::Max | Self::Min => true,
            Self::Counter | Self::Set => false,
        }
    }
}

/// The rule in a row of the mode table: a mode, and a resolver for causal mode. Add variants only
/// at the end: disk and wire store their position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Rule {
    Broadcast,
    Raft,
    Causal(Resolver),
}

impl Rule {
    /// `resolver` counts only in causal mode.
    pub fn new(mode: Mode, resolver: Option<Resolver>) -> Option<Self> {
        match (mode, resolver) {
            (Mode::Broadcast, None) => Some(Self::Broadcast),
            (Mode::Raft, None) => Some(Self::Raft),
            (Mode::Causal, resolver) => Some(Self::Causal(resolver.unwrap_or_default())),
            (Mode::Broadcast | Mode::Raft, Some(_)) => None,
        }
    }

    /// The mode without its resolver.
    pub fn mode(self) -> Mode {
        match self {
            Self::Broadcast => Mode::Broadcast,
            Self::Raft => Mode::Raft,
            Self::Causal(_) => Mode::Causal,
        }
    }

    /// `None` outside causal mode.
    pub fn resolver(self) -> Option<Resolver> {
        match self {
            Self::Broadcast | Self::Raft => None,
            Self::Causal(resolver) => Some(resolver),
        }
    }

    /// Whether keys under this rule may change to another one: only the resolver may change, and
    /// only between resolvers that keep whole values.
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

/// The most rows in a table: it is searched for each request.
pub const MODES_MAX: usize = 1_024;

// An answer contains the whole table.
const _: () = assert!(MODES_MAX * (2 * KEY_BYTES_MAX + 128) < CONTENTS_BYTES_MAX);

/// The mode of each key: the row with the longest matching prefix decides.
///
/// Invariant: there is a row for the empty prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModeTable {
    rows: BTreeMap<String, Rule>,
    change: Option<ModeChange>,
    digest: u64,
    /// The rows as answers have them; all answers share them.
    reply_rows: Arc<[ModeRow]>,
}

impl ModeTable {
    /// One mode for all keys.
    pub fn new(mode: Mode) -> Self {
        Self::digested(BTreeMap::from([(String::new(), mode.into())]), None)
    }

    /// The table with these rows; `None` if the empty prefix has no row.
    pub fn from_rows(rows: BTreeMap<String, Rule>) -> Option<Self> {
        rows.contains_key("").then(|| Self::digested(rows, None))
    }

    fn digested(rows: BTreeMap<String, Rule>, change: Option<ModeChange>) -> Self {
        let bytes = postcard::to_stdvec(&(&rows, &change)).expect("rows have no unsized part");
        let reply_rows =
            rows.iter().map(|(prefix, rule)| ModeRow::new(prefix.clone(), *rule)).collect();
        Self { rows, change, digest: xxhash_rust::xxh3::xxh3_64(&bytes), reply_rows }
    }

    /// A hash: equal for equal tables.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// All rows.
    pub fn rows(&self) -> &BTreeMap<String, Rule> {
        &self.rows
    }

    /// All rows, as answers have them.
    pub fn to_rows(&self) -> Arc<[ModeRow]> {
        Arc::clone(&self.reply_rows)
    }

    /// Whether any row has this mode.
    pub fn has(&self, mode: Mode) -> bool {
        self.rows.values().any(|rule| rule.mode() == mode)
    }

    /// The resolver of a key; `None` if its mode is not causal.
    pub fn resolver_of(&self, key: &str) -> Option<Resolver> {
        self.rule_of(key).resolver()
    }

    /// How many rows there are.
    #[expect(clippy::len_without_is_empty, reason = "it is never empty")]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// The mode of a key, or of all keys of a prefix that has no row below it.
    pub fn mode_of(&self, key: &str) -> Mode {
        self.rule_of(key).mode()
    }

    /// The rule of a key, or of all keys of a prefix that has no row below it.
    pub fn rule_of(&self, key: &str) -> Rule {
        if self.rows.len() == 1 {
            return self.rows[""];
        }
        *self.row_of(key).1
    }

    fn row_of(&self, key: &str) -> (&String, &Rule) {
        // Of the prefixes of `key` the longest is the greatest.
        let mut rows = self.rows.range::<str, _>((Bound::Unbounded, Bound::Included(key))).rev();
        let row = rows.find(|(prefix, _)| key.starts_with(prefix.as_str()));
        row.expect("the empty prefix begins every key")
    }

    /// Whether a key exists that begins with `prefix` and uses the same row. `next` finds the first
    /// key at or after a text. Longer rows are skipped as a whole.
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

    /// Where the run of keys ends that use the same row as `key`; `None` if it has no end.
    pub fn end_of_row(&self, key: &str) -> Option<String> {
        let next = self.rows.range::<str, _>((Bound::Excluded(key), Bound::Unbounded)).next();
        let end = end_of(self.row_of(key).0);
        next.map(|(prefix, _)| prefix.clone()).into_iter().chain(end).min()
    }

    /// Sets the rule of a prefix.
    pub fn set(&mut self, prefix: String, rule: Rule) {
        self.rows.insert(prefix, rule);
        *self = Self::digested(std::mem::take(&mut self.rows), self.change.take());
    }

    /// Stores the state of the last change that needs the members' consent.
    #[doc(hidden)]
    pub fn put(&mut self, change: ModeChange) {
        *self = Self::digested(std::mem::take(&mut self.rows), Some(change));
    }

    /// Whether every key that begins with `prefix` has one mode.
    pub fn is_uniform(&self, prefix: &str) -> bool {
        let mode = self.mode_of(prefix);
        self.below(prefix).all(|rule| rule.mode() == mode)
    }

    /// Whether a key that begins with `prefix` may have that mode.
    pub fn may_have(&self, prefix: &str, mode: Mode) -> bool {
        self.mode_of(prefix) == mode || self.below(prefix).any(|rule| rule.mode() == mode)
    }

    /// The rules of the rows that begin with `prefix`.
    fn below(&self, prefix: &str) -> impl Iterator<Item = Rule> {
        let rows = self.rows.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        rows.take_while(move |(row, _)| row.starts_with(prefix)).map(|(_, rule)| *rule)
    }
}

/// The first text after all that begin with `prefix`.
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

/// A row of the mode table. It applies to all keys with this prefix that have no longer prefix in
/// the table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModeRow {
    /// The empty prefix matches every key.
    pub prefix: String,
    pub mode: Mode,
    /// Only in causal mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolver: Option<Resolver>,
}

impl ModeRow {
    /// The row for a rule.
    pub fn new(prefix: String, rule: Rule) -> Self {
        Self { prefix, mode: rule.mode(), resolver: rule.resolver() }
    }

    /// The rule; `None` if mode and resolver do not fit.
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

    /// Setting a mode once looked at all keys of the longer rows: 400,000 of them.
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

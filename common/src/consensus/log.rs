//! The log in memory. Old entries are dropped, and a member that needs them gets a snapshot.

use std::collections::VecDeque;

use bytes::Bytes;
use distdb_protocol::term::{EntryId, Index, Stamp, Term};
use distdb_store::kv::batch;
use serde::{Deserialize, Serialize};

use crate::consensus::configuration::Configuration;

/// An entry of the Raft log. Its index is not stored, but follows from its position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The term of the leader that created the entry.
    pub term: Term,
    pub payload: Payload,
}

/// What a Raft log entry carries: a command, a new cluster configuration, or nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// An empty entry. A leader begins its term with one, so that it can commit the entries of
    /// earlier terms (§8).
    Noop,
    /// The members of the cluster, valid from this entry on (§6, thesis §4.1).
    Configuration(Box<Configuration>),
    /// A command for the replicated state. Consensus does not interpret it.
    Written {
        /// The leader's clock readings when it proposed the command.
        stamp: Stamp,
        command: Bytes,
    },
}

impl Payload {
    /// The command and the leader's clock readings for it; `None` if the entry is not a command.
    pub fn command(&self) -> Option<(Stamp, &Bytes)> {
        match self {
            Self::Written { stamp, command } => Some((*stamp, command)),
            Self::Noop | Self::Configuration(_) => None,
        }
    }
}

impl Entry {
    /// The bytes that are counted for an entry in addition to its payload.
    pub(crate) const OVERHEAD: usize = 48;

    /// How many writes the entry stands for: those of a batch, or else one.
    pub(super) fn writes(&self) -> u64 {
        self.payload.command().map_or(1, |(_, command)| batch::len(command))
    }

    /// An upper bound on the entry's size in messages and on the disk. It is also about the entry's
    /// size in memory.
    pub fn bytes(&self) -> usize {
        Self::OVERHEAD
            + match &self.payload {
                Payload::Noop => 0,
                Payload::Configuration(configuration) => configuration.bytes(),
                Payload::Written { command, .. } => command.len(),
            }
    }
}

/// The part of the Raft log that is in memory. It starts after the [base](Self::base), which is the
/// last entry that was dropped from memory.
///
/// Invariants: terms never decrease; each entry's `end` is the running total of the entry sizes, up
/// to and including that entry.
#[derive(Debug, Clone, Default)]
pub struct Log {
    base: EntryId,
    /// The total size in bytes of the entries that were dropped from memory. It is the byte offset
    /// of the first entry in `entries`.
    start: u64,
    /// Like `start`, for the number of writes.
    start_writes: u64,
    entries: VecDeque<StoredRaftEntry>,
}

#[derive(Debug, Clone)]
struct StoredRaftEntry {
    entry: Entry,
    /// A running total in bytes: the size of this entry and of all earlier ones, including those
    /// dropped from memory.
    end: u64,
    /// Like `end`, for the number of writes.
    end_writes: u64,
}

impl Log {
    /// Creates an empty log that continues after the entry `base`.
    pub fn behind(base: EntryId) -> Self {
        Self { base, ..Self::default() }
    }

    /// The id of the last entry that was dropped from memory. The log continues after it.
    pub fn base(&self) -> EntryId {
        self.base
    }

    /// The id of the log's last entry. If no entries are in memory, it is the id of the last entry
    /// that was compacted away.
    pub fn last(&self) -> EntryId {
        let index = Index(self.base.index.0 + self.entries.len() as u64);
        EntryId { term: self.entries.back().map_or(self.base.term, |last| last.entry.term), index }
    }

    /// The size of the entries, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes_behind(self.base.index)
    }

    /// The size of the entries after `index`, in bytes.
    pub(crate) fn bytes_behind(&self, index: Index) -> u64 {
        self.entries.back().map_or(self.start, |last| last.end) - self.bytes_up_to(index)
    }

    /// The total size in bytes of the log entries up to `index`. Entries that were compacted out of
    /// memory still count.
    pub(super) fn bytes_up_to(&self, index: Index) -> u64 {
        self.position(index.min(self.last().index)).map_or(self.start, |at| self.entries[at].end)
    }

    /// The number of writes in the entries after `index`.
    pub(super) fn writes_after(&self, index: Index) -> u64 {
        self.writes_up_to(self.last().index) - self.writes_up_to(index)
    }

    fn writes_up_to(&self, index: Index) -> u64 {
        let position = self.position(index.min(self.last().index));
        position.map_or(self.start_writes, |at| self.entries[at].end_writes)
    }

    fn position(&self, index: Index) -> Option<usize> {
        let behind = index.0.checked_sub(self.base.index.0 + 1)?;
        usize::try_from(behind).ok().filter(|position| *position < self.entries.len())
    }

    /// The entry at `index`; `None` if it was dropped or does not exist yet.
    pub fn get(&self, index: Index) -> Option<&Entry> {
        self.position(index).map(|position| &self.entries[position].entry)
    }

    /// The term of the entry at `index`, if that entry is in memory or is the base.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// The id (term and index) of the entry at `index`. It is known for the entries in memory, and
    /// for the last entry that was compacted away. `None` for any other index.
    pub fn id_at(&self, index: Index) -> Option<EntryId> {
        self.term_at(index).map(|term| EntryId { term, index })
    }

    /// Copies as many entries from `from` on as fit into `bytes_max`, but at least one. The result
    /// is empty if the entry `from` is not in memory.
    pub fn slice(&self, from: Index, bytes_max: usize) -> Vec<Entry> {
        let Some(position) = self.position(from) else { return Vec::new() };
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let before = bytes;
            bytes += entry.bytes();
            before == 0 || bytes <= bytes_max
        };
        let entries = self.entries.range(position..).map(|stored| &stored.entry);
        // Count first and allocate once: a vector that grows to megabytes touches fresh memory each
        // time it is reallocated.
        let count = entries.clone().take_while(fits).count();
        entries.take(count).cloned().collect()
    }

    /// Appends an entry, and returns its index.
    pub fn append(&mut self, entry: Entry) -> Index {
        assert!(entry.term >= self.last().term, "terms never fall in a log");
        let before = self.entries.back().map_or(self.start, |last| last.end);
        let end = before + entry.bytes() as u64;
        let end_writes = self.writes_up_to(self.last().index) + entry.writes();
        self.entries.push_back(StoredRaftEntry { entry, end, end_writes });
        self.last().index
    }

    /// Removes all entries from `from` on.
    pub fn truncate(&mut self, from: Index) {
        if let Some(position) = self.position(from) {
            self.entries.truncate(position);
        }
    }

    /// Drops the entries up to `index`.
    fn compact(&mut self, index: Index) {
        let Some(base) = self.id_at(index) else { return };
        let count = usize::try_from(index.0 - self.base.index.0).expect("it is in memory");
        if let Some(last) = self.entries.drain(..count).next_back() {
            self.start = last.end;
            self.start_writes = last.end_writes;
        }
        if self.entries.capacity() / 4 > self.entries.len() {
            self.entries.shrink_to_fit();
        }
        self.base = base;
    }

    /// Frees memory by dropping the oldest entries, until at most `bytes_kept` bytes remain. Never
    /// drops an entry after `index`. The caller must have applied the entries up to `index`.
    pub fn release(&mut self, index: Index, bytes_kept: usize) {
        self.compact(self.base_after_release(index, bytes_kept));
    }

    /// The last entry that [`Self::release`] would drop.
    pub(super) fn base_after_release(&self, index: Index, bytes_kept: usize) -> Index {
        let mut base = self.base.index;
        while base < index && self.bytes_behind(base) > bytes_kept as u64 {
            base = base.next();
        }
        base
    }

    /// Makes the log continue after a snapshot that ends with the entry `last`. If that entry is in
    /// the log, the entries after it are kept (§7). Otherwise all entries are dropped.
    pub fn restart(&mut self, last: EntryId) {
        if self.term_at(last.index) == Some(last.term) {
            self.compact(last.index);
        } else {
            *self = Self::behind(last);
        }
    }

    /// Searches backwards from `index` for an entry whose term is at most `term`, and returns its
    /// index. Does not search further back than the last entry that was dropped from memory.
    pub(crate) fn last_up_to_term(&self, index: Index, term: Term) -> Index {
        let mut at = index.min(self.last().index);
        while at > self.base.index && self.term_at(at).is_some_and(|t| t > term) {
            at = at.previous();
        }
        at
    }

    /// Panics if the terms or the sizes of the entries are inconsistent. Reads every entry.
    pub(super) fn check_invariants(&self) {
        let mut term = self.base.term;
        let mut end = self.start;
        for stored in &self.entries {
            assert!(stored.entry.term >= term, "terms never fall in a log");
            term = stored.entry.term;
            end += stored.entry.bytes() as u64;
            assert_eq!(stored.end, end, "`end` grows by the size of each entry");
        }
    }
}

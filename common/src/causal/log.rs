//! The writes that some members may still lack, kept for retries and relays.
//!
//! The log is part of the persistent state, so that a restart does not forget writes that others
//! need. It is bounded: a member that lacks more gets the whole state.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::causal::write::Write;
use crate::clock::{Dot, VectorClock};
use crate::identity::NodeId;

/// The latest writes of all writers.
///
/// Invariant: of each writer it has the writes after `base` that the node has applied, without a
/// gap; together they take at most `bytes_max` (L3).
#[derive(Debug, Clone)]
pub struct Log {
    writers: BTreeMap<NodeId, RecentWritesOfWriter>,
    bytes: usize,
    bytes_max: usize,
}

/// The latest writes of one writer.
#[derive(Debug, Clone, Default)]
struct RecentWritesOfWriter {
    base: u64,
    /// Each write with the total size of this writer's writes up to it, since the log began.
    writes: VecDeque<(u64, Arc<Write>)>,
    /// The total size of the writes that were dropped.
    gone: u64,
}

impl Log {
    /// An empty log.
    pub fn new(bytes_max: usize) -> Self {
        Self { writers: BTreeMap::new(), bytes: 0, bytes_max }
    }

    /// The log of a node that has seen `clock` and kept `writes`, in any order.
    pub fn of(clock: &VectorClock, mut writes: Vec<Arc<Write>>, bytes_max: usize) -> Self {
        let mut log = Self::new(bytes_max);
        writes.sort_unstable_by_key(|write| write.dot);
        for dot in clock.iter() {
            let kept = writes.iter().filter(|write| write.dot.node == dot.node).count();
            log.restart(Dot { counter: dot.counter - kept as u64, ..dot });
        }
        for write in writes {
            log.push(write);
        }
        log
    }

    /// Adds the next write of a writer. If the log is full, the oldest writes are dropped.
    pub fn push(&mut self, write: Arc<Write>) {
        let kept = self.writers.entry(write.dot.node).or_default();
        assert_eq!(kept.last() + 1, write.dot.counter, "a writer's writes come in order");
        self.bytes += write.weight();
        let total = kept.total_at(kept.last()) + write.weight() as u64;
        kept.writes.push_back((total, write));
        self.keep(self.bytes_max);
    }

    /// Shrinks the log to an eighth of its limit.
    pub fn shrink(&mut self) {
        self.keep(self.bytes_max / 8);
    }

    fn keep(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            let longest = self.writers.values_mut().max_by_key(|kept| kept.writes.len());
            let gone = longest
                .and_then(RecentWritesOfWriter::pop)
                .expect("what is past the bound is there");
            self.bytes -= gone.weight();
        }
    }

    /// Drops the writes that all members have.
    pub fn release(&mut self, stable: &VectorClock) {
        for (node, kept) in &mut self.writers {
            let counter = stable.get(*node);
            while kept.base < counter {
                let Some(gone) = kept.pop() else { break };
                self.bytes -= gone.weight();
            }
        }
    }

    /// The state up to `dot` came by a state transfer: drops all writes of its writer.
    pub fn restart(&mut self, dot: Dot) {
        let kept = self.writers.entry(dot.node).or_default();
        self.bytes -= kept.writes.iter().map(|(_, write)| write.weight()).sum::<usize>();
        *kept = RecentWritesOfWriter { base: dot.counter, ..RecentWritesOfWriter::default() };
    }

    /// The writes of `node` after `counter`, if all of them are still in the log.
    pub fn behind(&self, node: NodeId, counter: u64) -> Option<impl Iterator<Item = &Arc<Write>>> {
        let kept = self.writers.get(&node).filter(|kept| counter >= kept.base)?;
        let skipped = usize::try_from(counter - kept.base).unwrap_or(usize::MAX);
        Some(kept.writes.range(skipped.min(kept.writes.len())..).map(|(_, write)| write))
    }

    /// The size of the writes of `node` after one counter up to another, in bytes, as far as they
    /// are in the log.
    pub fn bytes_between(&self, node: NodeId, from: u64, to: u64) -> u64 {
        let kept = self.writers.get(&node);
        kept.map_or(0, |kept| kept.total_at(to).saturating_sub(kept.total_at(from)))
    }

    /// All writes, those of each writer in order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Write>> {
        self.writers.values().flat_map(|kept| &kept.writes).map(|(_, write)| write)
    }

    /// Of each writer, the last write that was dropped.
    pub fn bases(&self) -> Vec<Dot> {
        let bases = self.writers.iter().map(|(node, kept)| (*node, kept.base));
        let bases = bases.filter(|(_, base)| *base > 0);
        bases.map(|(node, counter)| Dot { node, counter }).collect()
    }

    /// The number of writes.
    pub(crate) fn len(&self) -> usize {
        self.writers.values().map(|kept| kept.writes.len()).sum()
    }

    /// The size of the writes in memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl RecentWritesOfWriter {
    fn last(&self) -> u64 {
        self.base + self.writes.len() as u64
    }

    /// The total size up to a counter.
    fn total_at(&self, counter: u64) -> u64 {
        let position = counter.min(self.last()).checked_sub(self.base + 1);
        let found = position.and_then(|position| self.writes.get(usize::try_from(position).ok()?));
        found.map_or(self.gone, |(total, _)| *total)
    }

    fn pop(&mut self) -> Option<Arc<Write>> {
        let (total, gone) = self.writes.pop_front()?;
        self.base += 1;
        self.gone = total;
        Some(gone)
    }
}

//! The log of recent writes that some members may still lack, kept to resend and relay them. It is
//! not the write-ahead log (WAL).
//!
//! The log is part of the persistent state, so that a restart does not forget writes that other
//! members need. Its size is limited: a member that lacks older writes gets a state transfer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::identity::NodeId;
use distdb_store::causal::write::Write;

/// The recent writes of each node, kept for resending until all members have them or this log is
/// full. This is not the WAL.
///
/// Invariants: each node's writes are consecutive, and end with the last one that was applied. All
/// writes together take at most `bytes_max` (L3 in `spec/PROPERTIES.md`).
#[derive(Debug, Clone)]
pub struct Log {
    writers: BTreeMap<NodeId, RecentWritesOfWriter>,
    bytes: usize,
    bytes_max: usize,
}

/// The part of the log that holds one writer's writes.
#[derive(Debug, Clone, Default)]
struct RecentWritesOfWriter {
    /// The counter of the last write that was dropped from the log. The first entry of `writes` has
    /// the counter `base + 1`.
    base: u64,
    /// The writes, oldest first. Each is paired with a running total: the size in bytes of this
    /// write and all earlier ones.
    writes: VecDeque<(u64, Arc<Write>)>,
    dropped_bytes: u64,
}

impl Log {
    /// Creates an empty log that holds at most `bytes_max` bytes of writes.
    pub fn new(bytes_max: usize) -> Self {
        Self { writers: BTreeMap::new(), bytes: 0, bytes_max }
    }

    /// Rebuilds the log of a node whose vector clock is `clock`. For each writing node, `writes`
    /// must hold a gapless run of its writes that ends at `clock`, or none. They may be in any
    /// order.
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

    /// Appends a write, which must be its writer's next one. If the log is then too large, the
    /// writer with the most writes in it loses its oldest ones.
    pub fn push(&mut self, write: Arc<Write>) {
        let kept = self.writers.entry(write.dot.node).or_default();
        assert_eq!(kept.last() + 1, write.dot.counter, "a writer's writes come in order");
        self.bytes += write.weight();
        let total = kept.total_at(kept.last()) + write.weight() as u64;
        kept.writes.push_back((total, write));
        self.trim_to(self.bytes_max);
    }

    /// Drops old writes until the log takes at most an eighth of its limit. The limit stays the
    /// same.
    pub fn shrink(&mut self) {
        self.trim_to(self.bytes_max / 8);
    }

    fn trim_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            let longest = self.writers.values_mut().max_by_key(|kept| kept.writes.len());
            let dropped = longest
                .and_then(RecentWritesOfWriter::pop)
                .expect("what is past the bound is there");
            self.bytes -= dropped.weight();
        }
    }

    /// Drops the writes that no longer need resending. `stable` is the vector clock of the writes
    /// that all members have.
    pub fn release(&mut self, stable: &VectorClock) {
        for (node, kept) in &mut self.writers {
            let counter = stable.get(*node);
            while kept.base < counter {
                let Some(dropped) = kept.pop() else { break };
                self.bytes -= dropped.weight();
            }
        }
    }

    /// Drops all logged writes of the node `dot.node`, and expects `dot.counter + 1` as its next
    /// one. Used after a state transfer, which skips ahead without receiving the individual writes.
    pub fn restart(&mut self, dot: Dot) {
        let kept = self.writers.entry(dot.node).or_default();
        self.bytes -= kept.writes.iter().map(|(_, write)| write.weight()).sum::<usize>();
        *kept = RecentWritesOfWriter { base: dot.counter, ..RecentWritesOfWriter::default() };
    }

    /// Iterates over the writes of `node` after `counter`. Returns `None` if some of them were
    /// dropped, or if the log does not know that writer.
    pub fn behind(&self, node: NodeId, counter: u64) -> Option<impl Iterator<Item = &Arc<Write>>> {
        let kept = self.writers.get(&node).filter(|kept| counter >= kept.base)?;
        let skipped = usize::try_from(counter - kept.base).unwrap_or(usize::MAX);
        Some(kept.writes.range(skipped.min(kept.writes.len())..).map(|(_, write)| write))
    }

    /// The size in bytes of the writes of `node` with counters above `from` and up to `to`. Writes
    /// that are not in the log do not count.
    pub fn bytes_between(&self, node: NodeId, from: u64, to: u64) -> u64 {
        let kept = self.writers.get(&node);
        kept.map_or(0, |kept| kept.total_at(to).saturating_sub(kept.total_at(from)))
    }

    /// Iterates over all writes, ordered by writer and then by counter.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Write>> {
        self.writers.values().flat_map(|kept| &kept.writes).map(|(_, write)| write)
    }

    /// For each writer, returns the id (dot) of the last write that was dropped from the log. Omits
    /// writers of which nothing was dropped.
    pub fn bases(&self) -> Vec<Dot> {
        let bases = self.writers.iter().map(|(node, kept)| (*node, kept.base));
        let bases = bases.filter(|(_, base)| *base > 0);
        bases.map(|(node, counter)| Dot { node, counter }).collect()
    }

    /// The number of writes in the log.
    pub(crate) fn len(&self) -> usize {
        self.writers.values().map(|kept| kept.writes.len()).sum()
    }

    /// The size of the writes in memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The counter of the last write of `writer` that was added, even if it was dropped since.
    pub(super) fn last_counter(&self, writer: NodeId) -> u64 {
        self.writers.get(&writer).map_or(0, RecentWritesOfWriter::last)
    }

    /// Checks that the recorded size is that of the writes, and is within the limit.
    pub(super) fn check_size(&self) -> Result<(), String> {
        let Self { bytes, bytes_max, .. } = self;
        let actual: usize = self.iter().map(|write| write.weight()).sum();
        if actual != *bytes || actual > *bytes_max {
            return Err(format!("{actual} bytes are counted as {bytes}; the limit is {bytes_max}"));
        }
        Ok(())
    }
}

impl RecentWritesOfWriter {
    fn last(&self) -> u64 {
        self.base + self.writes.len() as u64
    }

    /// The cumulative size of this writer's writes up to `counter`, in bytes. The difference of two
    /// results is the size of a range of writes. `counter` is clamped to the range that the log
    /// holds.
    fn total_at(&self, counter: u64) -> u64 {
        let position = counter.min(self.last()).checked_sub(self.base + 1);
        let found = position.and_then(|position| self.writes.get(usize::try_from(position).ok()?));
        found.map_or(self.dropped_bytes, |(total, _)| *total)
    }

    fn pop(&mut self) -> Option<Arc<Write>> {
        let (total, dropped) = self.writes.pop_front()?;
        self.base += 1;
        self.dropped_bytes = total;
        Some(dropped)
    }
}

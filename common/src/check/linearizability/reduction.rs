//! Reduces the operations of one key to the part that needs a search.
//!
//! Each value is put only once, so far fewer things need ordering than there are operations
//! (Gibbons and Korach 1997, "Testing Shared Memories", §4, with known reads):
//!
//! - **A put and the gets that saw its value are one block.** Another write between them would
//!   remove the value for good, and any other operation between them would have seen it. So they
//!   are together in every order, and all that matters afterwards is whether the key exists.
//! - **A get without an answer is ignored.** It shows nothing and changes nothing.
//! - **A put without an answer whose value was seen did happen**, before the first of those gets
//!   returned. It is part of a normal block.
//! - **A put without an answer whose value nobody saw is optional.** Without it, the state after
//!   the next write is the same, and no get before that can have seen it. Only a delete can depend
//!   on it: one that found a value when the key should not have existed. So the put is placed
//!   directly before such a delete, or left out.
//! - **A swap joins two blocks.** It is the last to see the old value, and the first to see the new
//!   one; nothing can be between. So values that replaced each other are one block with a known
//!   order. A swap without an answer whose value nobody saw is left out: the key exists before and
//!   after it.
//! - **A delete without an answer is optional** as well: it is placed directly before an operation
//!   that found nothing, when the key existed before, or left out.
//!
//! An optional operation can be placed wherever one of the same kind that was invoked later can. So
//! an order always uses the earliest ones, and only the number that it has used matters.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::history::{Action, Answer, Observed, Operation, Outcome};

/// One key's history, prepared for the linearizability search. It consists of blocks (groups of
/// operations that must be adjacent), and of unanswered puts and deletes, which the search may use
/// or leave out.
///
/// Invariants:
///
/// - `blocks` is sorted by `deadline`.
/// - `release_min[i]` is the earliest `release` in `blocks[i..]`.
/// - The unanswered operations are sorted by invocation time.
#[derive(Debug)]
pub(super) struct ReducedHistory {
    /// Whether the key's initial state is unknown, so that it may exist at the start.
    pub(super) may_exist_at_start: bool,
    pub(super) blocks: Vec<LinearizationBlock>,
    pub(super) release_min: Vec<Duration>,
    pub(super) optional_puts: Vec<Duration>,
    pub(super) optional_deletes: Vec<Duration>,
}

/// A group of operations that are adjacent in every linearization, such as a put and the gets that
/// saw its value.
///
/// `release` is the group's latest invocation, and `deadline` is its earliest return. Block A can
/// precede block B unless B's `deadline` is before A's `release`. A block's own `deadline` may be
/// before its `release`, as when a get begins after the put has returned.
#[derive(Debug)]
pub(super) struct LinearizationBlock {
    pub(super) kind: LinearizationBlockKind,
    /// When the last of this block's operations was invoked. Any operation outside the block that
    /// returned earlier must be linearized before the block.
    pub(super) release: Duration,
    /// When the first of this block's operations returned. Any operation outside the block that was
    /// invoked later must be linearized after the block.
    pub(super) deadline: Duration,
}

/// How a group of operations (a block) in a linearization depends on the key's existence, and how
/// it changes that existence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LinearizationBlockKind {
    /// A put and its gets: afterwards the key exists.
    Write,
    /// A delete that found something: the key exists before, but not after.
    Remove,
    /// A get or a delete that found nothing: the key exists neither before nor after.
    Void,
}

/// The write of one value and the reads that saw that value. The linearizability checker orders
/// them as one unit.
#[derive(Debug, Default)]
struct OperationsOnValue<'a> {
    /// When the write of this value was invoked; `None` while only reads of the value have been
    /// found in the history.
    put: Option<Duration>,
    release: Duration,
    /// The earliest time at which the write of this value, or a read of it, returned. `None` until
    /// some answer shows that the write took effect.
    deadline: Option<Duration>,
    /// If the write is a swap, the value that it replaces.
    from: Option<&'a str>,
}

impl OperationsOnValue<'_> {
    fn add(&mut self, invoked: Duration, returned: Option<Duration>) {
        self.release = self.release.max(invoked);
        self.deadline = self.deadline.into_iter().chain(returned).min();
    }
}

impl ReducedHistory {
    /// Prepares one key's operations for the linearizability search, by grouping those that must be
    /// adjacent into blocks.
    ///
    /// Operation `i` is treated as unanswered if `believed[i]` is false. If `from` is above zero,
    /// operations answered before that time are left out, and the key may start with any value.
    ///
    /// Returns `None` if the history is obviously not linearizable: a get saw a value that was put
    /// only after the get returned, or two blocks must each precede the other.
    pub(super) fn of(operations: &[&Operation], believed: &[bool], from: Duration) -> Option<Self> {
        let may_exist_at_start = from > Duration::ZERO;
        let mut pieces = KeyOperationsByOutcome::default();
        for (operation, is_believed) in operations.iter().zip(believed) {
            let is_left_out = operation.outcome == Outcome::Failed || operation.returned() < from;
            if !is_left_out {
                pieces.take(operation, operation.answer().filter(|_| *is_believed));
            }
        }
        let KeyOperationsByOutcome {
            mut clusters,
            mut blocks,
            mut optional_puts,
            mut optional_deletes,
        } = pieces;
        // A successful swap proves that the value it replaced was stored. Record that first, so
        // that the loop below does not treat the put of that value as one that may never have
        // happened.
        for value in clusters.keys().copied().collect::<Vec<_>>() {
            confirm_swapped_values(value, &mut clusters, may_exist_at_start)?;
        }
        for cluster in clusters.values() {
            let put = cluster.put.or(may_exist_at_start.then_some(Duration::ZERO))?;
            match cluster.deadline {
                None if cluster.from.is_none() => optional_puts.push(put),
                Some(deadline) if deadline < put => return None,
                None | Some(_) => {}
            }
        }
        blocks.append(&mut join(&clusters)?);
        blocks.sort_by_key(|block| (block.deadline, block.release));
        if is_circular(&blocks) {
            return None;
        }
        optional_puts.sort();
        optional_deletes.sort();
        let release_min = release_min(&blocks);
        Some(Self { may_exist_at_start, blocks, release_min, optional_puts, optional_deletes })
    }
}

/// One key's operations, sorted into groups for the linearizability search: by the value that they
/// wrote or read, or separately if they involve no value.
#[derive(Debug, Default)]
struct KeyOperationsByOutcome<'a> {
    clusters: BTreeMap<&'a str, OperationsOnValue<'a>>,
    /// One entry for each answered operation that involves no value: a delete, or a get that found
    /// nothing.
    blocks: Vec<LinearizationBlock>,
    optional_puts: Vec<Duration>,
    optional_deletes: Vec<Duration>,
}

impl<'a> KeyOperationsByOutcome<'a> {
    fn take(&mut self, operation: &'a Operation, answer: Option<&'a Answer>) {
        let invoked = operation.invoked;
        let returned = answer.map(|answer| answer.returned);
        if let Some(value) = operation.action.value() {
            let cluster = self.clusters.entry(value).or_default();
            cluster.put = Some(invoked);
            cluster.add(invoked, returned);
            if let Action::Swap { from, .. } = &operation.action {
                cluster.from = Some(from);
            }
            return;
        }
        let Some(answer) = answer else {
            if operation.action == Action::Delete {
                self.optional_deletes.push(invoked);
            }
            return;
        };
        let kind = match &answer.observed {
            Observed::Got(Some(value)) => {
                self.clusters.entry(value).or_default().add(invoked, returned);
                return;
            }
            Observed::Deleted { existed: true } => LinearizationBlockKind::Remove,
            Observed::Got(None) | Observed::Deleted { existed: false } => {
                LinearizationBlockKind::Void
            }
            Observed::Stored => unreachable!("a history has such answers of writes alone"),
        };
        self.blocks.push(LinearizationBlock { kind, release: invoked, deadline: answer.returned });
    }
}

/// Builds a block (operations that must be adjacent in a linearization) from the write and the
/// reads of each stored value. If a swap replaced one value with another, both values share a
/// block. Returns `None` if the swaps contradict each other.
fn join(clusters: &BTreeMap<&str, OperationsOnValue<'_>>) -> Option<Vec<LinearizationBlock>> {
    let is_there = |cluster: &OperationsOnValue<'_>| cluster.deadline.is_some();
    let mut next = BTreeMap::new();
    for (value, cluster) in clusters.iter().filter(|(_, cluster)| is_there(cluster)) {
        if let Some(from) = cluster.from
            && next.insert(from, *value).is_some()
        {
            return None;
        }
    }
    let mut blocks = Vec::new();
    let mut joined = 0;
    for (value, cluster) in clusters {
        let (Some(mut deadline), None) = (cluster.deadline, cluster.from) else { continue };
        let mut release = cluster.release;
        let mut last = *value;
        while let Some(value) = next.get(last) {
            let cluster = &clusters[value];
            let deadline_next = cluster.deadline.filter(|deadline| *deadline >= release)?;
            deadline = deadline.min(deadline_next);
            release = release.max(cluster.release);
            last = value;
            joined += 1;
        }
        blocks.push(LinearizationBlock { kind: LinearizationBlockKind::Write, release, deadline });
    }
    // The loop followed each chain of swaps from the put that began it. If it missed a swap, then
    // swaps replaced each other's values in a cycle, which is impossible.
    (joined == next.len()).then_some(blocks)
}

/// Marks the values that `value` replaced through a chain of swaps as certainly stored: a swap that
/// took effect proves that the key held the swap's old value.
///
/// Returns `None` if no operation wrote one of those old values, unless `may_exist_at_start` allows
/// the key to start with any value.
fn confirm_swapped_values<'a>(
    value: &str,
    clusters: &mut BTreeMap<&'a str, OperationsOnValue<'a>>,
    may_exist_at_start: bool,
) -> Option<()> {
    let mut cluster = &clusters[value];
    while let OperationsOnValue {
        put: Some(put), deadline: Some(deadline), from: Some(from), ..
    } = *cluster
    {
        if may_exist_at_start {
            clusters.entry(from).or_default();
        }
        let origin = clusters.get_mut(from)?;
        let before = (origin.release, origin.deadline);
        origin.add(put, Some(deadline));
        if before == (origin.release, origin.deadline) {
            break;
        }
        cluster = &clusters[from];
    }
    Some(())
}

/// Whether two blocks (groups of adjacent operations) must each precede the other, so that no
/// linearization exists. A stale read causes this: another put lies between a put and its get. This
/// check is a shortcut, because the full search could take long to find the same violation.
fn is_circular(blocks: &[LinearizationBlock]) -> bool {
    let mut release_max = Duration::ZERO;
    let releases = blocks.iter().map(|block| {
        release_max = release_max.max(block.release);
        release_max
    });
    let releases: Vec<_> = releases.collect();
    blocks.iter().enumerate().any(|(position, block)| {
        // Among the blocks sorted before `block`, count those that must precede it: one of their
        // operations returned (`deadline`) before one of `block`'s was invoked (`release`).
        let before = blocks[..position].partition_point(|other| other.deadline < block.release);
        before > 0 && releases[before - 1] > block.deadline
    })
}

fn release_min(blocks: &[LinearizationBlock]) -> Vec<Duration> {
    let mut least = Duration::MAX;
    let mut release_min: Vec<_> = blocks
        .iter()
        .rev()
        .map(|block| {
            least = least.min(block.release);
            least
        })
        .collect();
    release_min.reverse();
    release_min
}

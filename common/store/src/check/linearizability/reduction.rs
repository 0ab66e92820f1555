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

/// One key's history, prepared for the linearizability search.
///
/// The search must order all `blocks`, which are groups of operations that must be adjacent. It may
/// also use unanswered puts and deletes, or leave them out.
///
/// Invariants:
///
/// - `blocks` is sorted by each block's earliest return (`deadline`).
/// - `release_min[i]` is the minimum over `blocks[i..]` of each block's latest invocation
///   (`release`).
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

/// Operations that take effect one after another, with no other operation in between. An example is
/// a put, followed by the gets that read its value. The linearizability search orders these blocks
/// instead of single operations.
///
/// Block A must come before block B if any operation of A returned before any operation of B was
/// invoked.
#[derive(Debug)]
pub(super) struct LinearizationBlock {
    pub(super) kind: LinearizationBlockKind,
    /// The latest invocation time in this group of operations. The group can't be linearized until
    /// all other operations that returned before this time have been.
    pub(super) release: Duration,
    /// The earliest return time in this group of operations. The group is linearized as one unit,
    /// so all of it must precede any other operation invoked after this time.
    ///
    /// This is earlier than `release` if, for example, a get began after its put had returned.
    pub(super) deadline: Duration,
}

/// Classifies a group of adjacent operations in a linearization by whether the key exists before
/// and after the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LinearizationBlockKind {
    /// A put, followed by the gets that read its value. The key exists afterwards.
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
    /// The time by which this value must have been written. It is the earliest return time among
    /// the write and the value's reads. `None` while no answer shows that the write took effect.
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
    /// adjacent into blocks. Returns `None` if the history is obviously not linearizable, for
    /// example because a get saw a value before it was put.
    ///
    /// Two parameters serve to shrink a counterexample:
    ///
    /// - If `believed[i]` is false, operation `i` is treated as unanswered.
    /// - If `from` is above zero, the history starts at that time, with any value in the key.
    ///   Operations answered earlier are left out.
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
        // A successful compare-and-swap from A to B proves that the put of A took effect, even if
        // that put got no answer. Record this first, or the next loop would treat that put as
        // optional.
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

/// One key's operations, sorted into categories for the linearizability search.
#[derive(Debug, Default)]
struct KeyOperationsByOutcome<'a> {
    /// For each value, the operations that wrote or read it.
    clusters: BTreeMap<&'a str, OperationsOnValue<'a>>,
    /// The answered deletes, and the gets that found no value. Each entry describes one operation:
    /// its effect on the key, and when it was invoked and returned.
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

/// Merges the write and the reads of each value into one block, which the linearizability search
/// orders as a unit.
///
/// If a compare-and-swap replaced value A with B, nothing can come between them. Their two blocks
/// are then merged too. Returns `None` if the compare-and-swaps contradict each other.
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
    // Every compare-and-swap must belong to a chain of values that begins with a put. `joined`
    // counts the swaps in such chains, and `next` has all swaps. Any others form a cycle (A to B, B
    // to A), which can't be linearized.
    (joined == next.len()).then_some(blocks)
}

/// Marks the values that preceded `value` as certainly written. If a compare-and-swap from A to
/// `value` took effect, the key must have held A. This repeats if A also came from a
/// compare-and-swap.
///
/// Returns `None` if A occurs nowhere else in the history. If `may_exist_at_start` is set, A is
/// assumed to be the key's initial value instead.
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

/// Whether two `blocks` must each come before the other, which rules out any linearization. This
/// quick check spares the full search, which could take long.
///
/// Suppose that put A, put B and a get that reads A run one after another. Put A and the get form
/// one block, because no write may separate them. But put B ran after one and before the other.
fn is_circular(blocks: &[LinearizationBlock]) -> bool {
    let mut release_max = Duration::ZERO;
    let releases = blocks.iter().map(|block| {
        release_max = release_max.max(block.release);
        release_max
    });
    let releases: Vec<_> = releases.collect();
    blocks.iter().enumerate().any(|(position, block)| {
        // X must precede Y if `X.deadline < Y.release`. The list is sorted by `deadline`, so its
        // first `before` entries must precede `block`. There is a cycle if `block` must also
        // precede one of them. It suffices to test the one with the latest `release`.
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

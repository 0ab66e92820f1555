//! Searches for a linearization of a key's blocks. Wing and Gong's algorithm places one operation
//! after another, and backtracks when it is stuck. Lowe's improvement remembers the states that
//! were tried (Wing and Gong 1993, "Testing and Verifying Concurrent Objects"; Lowe 2017, "Testing
//! for Linearizability").
//!
//! The next block can be any that no unplaced block must precede. Only a few of these are tried:
//!
//! - Of two possible blocks of the same kind, the one with the earlier deadline. If an order begins
//!   with the other one, the two can be exchanged: everything between them may follow the first,
//!   and may precede the second just as it could precede the first, whose deadline is not later.
//! - If the key is absent, only a block that needs it to be absent, if there is one. That block
//!   changes nothing, so it can be moved to the front of any order.
//!
//! That leaves at most three choices at each step, and few sets of placed blocks to remember,
//! however many operations are concurrent.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::reduction::{LinearizationBlockKind, ReducedHistory};

/// The result of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LinearizationResult {
    /// The operations have a valid order.
    Order,
    /// No valid order exists.
    NoOrder,
    /// Unknown: the search took too many steps.
    OutOfSteps,
}

/// The set of blocks that an incomplete order has placed, by index.
///
/// Invariant: the block `all_before` is not placed, but all blocks before it are; `beyond` has the
/// placed ones after it. This is Lowe's set of linearized operations. It is small, because only
/// blocks that are concurrent with `all_before` can be in `beyond`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct LinearizedBlocks {
    all_before: usize,
    beyond: BTreeSet<usize>,
}

impl LinearizedBlocks {
    fn insert(&mut self, block: usize) {
        self.beyond.insert(block);
        while self.beyond.remove(&self.all_before) {
            self.all_before += 1;
        }
    }
}

/// A prefix of an order, which the search tries to extend.
#[derive(Debug, Clone, Default)]
struct PartialLinearization {
    state: LinearizationSearchState,
    used: OptionalOpsUsed,
}

/// The placed blocks, and whether the key exists after them. These decide which blocks can follow.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct LinearizationSearchState {
    linearized: LinearizedBlocks,
    is_present: bool,
}

/// How many unanswered puts and deletes an incomplete order has placed. Having used fewer is never
/// worse.
#[derive(Debug, Clone, Copy, Default)]
struct OptionalOpsUsed {
    puts: usize,
    deletes: usize,
}

/// The states that the search has reached, each with the lowest counts of optional operations that
/// led to it.
#[derive(Debug, Default)]
struct VisitedStates {
    reached: BTreeMap<LinearizationSearchState, Vec<OptionalOpsUsed>>,
}

impl VisitedStates {
    /// Records `progress`, and returns whether it is worth exploring. It is not if its state was
    /// already reached with no more optional puts and no more optional deletes.
    fn is_new(&mut self, progress: &PartialLinearization) -> bool {
        let used = progress.used;
        if let Some(reached) = self.reached.get_mut(&progress.state) {
            let is_at_most = |one: OptionalOpsUsed, other: OptionalOpsUsed| {
                one.puts <= other.puts && one.deletes <= other.deletes
            };
            if reached.iter().any(|before| is_at_most(*before, used)) {
                return false;
            }
            reached.retain(|before| !is_at_most(used, *before));
            reached.push(used);
            return true;
        }
        self.reached.insert(progress.state.clone(), vec![used]);
        true
    }
}

/// Searches for an order of all blocks. Each incomplete order that it expands uses one of
/// `steps_left`.
pub(super) fn search(reduced: &ReducedHistory, steps_left: &mut u64) -> LinearizationResult {
    let mut stack = vec![PartialLinearization::default()];
    if reduced.may_exist_at_start {
        let state =
            LinearizationSearchState { is_present: true, ..LinearizationSearchState::default() };
        stack.push(PartialLinearization { state, ..PartialLinearization::default() });
    }
    let mut memory = VisitedStates::default();
    while let Some(progress) = stack.pop() {
        if progress.state.linearized.all_before == reduced.blocks.len() {
            return LinearizationResult::Order;
        }
        if *steps_left == 0 {
            return LinearizationResult::OutOfSteps;
        }
        *steps_left -= 1;
        let next = progress.next(reduced);
        stack.extend(next.into_iter().filter(|progress| memory.is_new(progress)));
    }
    LinearizationResult::NoOrder
}

/// The blocks to try next, at most one of each kind, and the time by which the next operation must
/// have been invoked.
#[derive(Debug, Default)]
struct LinearizationCandidates {
    write: Option<usize>,
    remove: Option<usize>,
    void: Option<usize>,
    deadline: Duration,
}

impl LinearizationCandidates {
    fn of(reduced: &ReducedHistory, linearized: &LinearizedBlocks) -> Self {
        let first = linearized.all_before;
        let others = first + 1..reduced.blocks.len();
        let mut others = others.filter(|block| !linearized.beyond.contains(block)).peekable();
        // A block can be next only if its release is not after any other unplaced block's deadline.
        // So the first block is compared with the second deadline, and all others with the first.
        let deadline = reduced.blocks[first].deadline;
        let second_deadline =
            others.peek().map_or(Duration::MAX, |block| reduced.blocks[*block].deadline);
        let mut candidates = Self { deadline, ..Self::default() };
        candidates.consider(reduced, first, second_deadline);
        for block in others {
            if reduced.release_min[block] > deadline {
                break;
            }
            candidates.consider(reduced, block, deadline);
        }
        candidates
    }

    /// Makes `block` the candidate of its kind, if there is none yet and its release is at most
    /// `release_max`. Blocks must be passed in the order of their deadlines.
    fn consider(&mut self, reduced: &ReducedHistory, block: usize, release_max: Duration) {
        let candidate = match reduced.blocks[block].kind {
            LinearizationBlockKind::Write => &mut self.write,
            LinearizationBlockKind::Remove => &mut self.remove,
            LinearizationBlockKind::Void => &mut self.void,
        };
        if reduced.blocks[block].release <= release_max {
            candidate.get_or_insert(block);
        }
    }
}

impl PartialLinearization {
    /// Returns the extensions of this order that are worth trying, the most promising last.
    fn next(&self, reduced: &ReducedHistory) -> Vec<Self> {
        let Self { state: LinearizationSearchState { linearized, is_present }, used } = self;
        let candidates = LinearizationCandidates::of(reduced, linearized);
        if let (Some(void), false) = (candidates.void, is_present) {
            return vec![self.append(void, false, *used)];
        }
        let can_place = |optional: &[Duration], used: usize| {
            optional.get(used).is_some_and(|invoked| *invoked <= candidates.deadline)
        };
        let mut next = Vec::new();
        if let Some(block) = candidates.write {
            next.push((block, self.append(block, true, *used)));
        }
        if let Some(block) = candidates.remove {
            if *is_present {
                next.push((block, self.append(block, false, *used)));
            } else if can_place(&reduced.optional_puts, used.puts) {
                let used = OptionalOpsUsed { puts: used.puts + 1, ..*used };
                next.push((block, self.append(block, false, used)));
            }
        }
        if let Some(block) = candidates.void
            && can_place(&reduced.optional_deletes, used.deletes)
        {
            let used = OptionalOpsUsed { deletes: used.deletes + 1, ..*used };
            next.push((block, self.append(block, false, used)));
        }
        // This sorting affects only speed: prefer few optional operations, and then early
        // deadlines.
        next.sort_by_key(|(block, after)| Reverse((after.used.puts + after.used.deletes, *block)));
        next.into_iter().map(|(_, after)| after).collect()
    }

    fn append(&self, block: usize, is_present: bool, used: OptionalOpsUsed) -> Self {
        let mut linearized = self.state.linearized.clone();
        linearized.insert(block);
        Self { state: LinearizationSearchState { linearized, is_present }, used }
    }
}

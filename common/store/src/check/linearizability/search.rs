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

/// The result of searching for a linearization of one key's operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LinearizationResult {
    /// The key's operations are linearizable.
    Order,
    /// No valid order exists.
    NoOrder,
    /// Unknown: the search took too many steps.
    OutOfSteps,
}

/// The set of blocks (groups of adjacent operations) that the search has linearized so far, as in
/// Lowe's algorithm. Blocks are identified by index.
///
/// Invariant: `all_before` is the lowest index that is not in the set. `beyond` has the set's
/// higher indexes. It stays small, because its blocks are all concurrent with block `all_before`.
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

/// The beginning of a possible linearization, which the search tries to extend to all operations.
#[derive(Debug, Clone, Default)]
struct PartialLinearization {
    state: LinearizationSearchState,
    used: OptionalOpsUsed,
}

/// The state of the linearizability search: which operations are already ordered, and whether the
/// key exists after them. This decides which operations can come next.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct LinearizationSearchState {
    linearized: LinearizedBlocks,
    is_present: bool,
}

/// Counts the unanswered puts and deletes that the linearizability search has so far assumed to
/// have taken effect.
#[derive(Debug, Clone, Copy, Default)]
struct OptionalOpsUsed {
    puts: usize,
    deletes: usize,
}

/// The states that the linearizability search has already visited, so that it can skip repeats.
/// Each state maps to the lowest counts of unanswered puts and deletes used to reach it.
#[derive(Debug, Default)]
struct VisitedStates {
    reached: BTreeMap<LinearizationSearchState, Vec<OptionalOpsUsed>>,
}

impl VisitedStates {
    /// Records a visit to a state of the linearizability search. Returns `false` if the search can
    /// skip this visit.
    ///
    /// Each unanswered put or delete can be used once, to explain some answer. Suppose that an
    /// earlier visit to this state had at least as many of both kinds left. Then this visit can't
    /// find anything new.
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

/// Searches depth-first for a linearization of `reduced`. Decrements `steps_left` for each partial
/// linearization that it extends, and gives up at zero.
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

/// The groups of operations (blocks) that the linearizability search may order next. It holds at
/// most one block of each kind, as an index into `ReducedHistory::blocks`.
#[derive(Debug, Default)]
struct LinearizationCandidates {
    write: Option<usize>,
    remove: Option<usize>,
    void: Option<usize>,
    /// The earliest return time among the operations that the search has yet to order. An
    /// unanswered put or delete can come next only if it was invoked by this time.
    deadline: Duration,
}

impl LinearizationCandidates {
    fn of(reduced: &ReducedHistory, linearized: &LinearizedBlocks) -> Self {
        let first = linearized.all_before;
        let others = first + 1..reduced.blocks.len();
        let mut others = others.filter(|block| !linearized.beyond.contains(block)).peekable();
        // A block of operations may come next only if all its operations were invoked before any
        // other remaining block returned an answer. Each block's `deadline` is its earliest return,
        // and `blocks` is sorted by that time. So check `first` against the second block's
        // deadline, and all other blocks against the deadline of `first`.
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

    /// Offers `block` as a candidate for the next step of the linearizability search. It qualifies
    /// if all its operations were invoked by `release_max`. The first qualifying block of each kind
    /// wins, so offer blocks in the order of their earliest return (`deadline`).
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
    /// Returns the ways to extend this partial linearization by one block of operations. The most
    /// promising is last, so that the search pops it from its stack first.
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
        // Sort so that the search first tries the extension that assumes the fewest unanswered
        // operations took effect. Ties go to the operations that returned earliest. This order
        // affects only the search's speed.
        next.sort_by_key(|(block, after)| Reverse((after.used.puts + after.used.deletes, *block)));
        next.into_iter().map(|(_, after)| after).collect()
    }

    fn append(&self, block: usize, is_present: bool, used: OptionalOpsUsed) -> Self {
        let mut linearized = self.state.linearized.clone();
        linearized.insert(block);
        Self { state: LinearizationSearchState { linearized, is_present }, used }
    }
}

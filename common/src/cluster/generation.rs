//! Distinguishes the survivor of a recovery from the members that it has left behind.
//!
//! Both sides keep the cluster's id, but their logs have diverged, so they must never be linked.
//! The survivor refuses the members that it knew as removed. Those that it had never heard of look
//! like members that have joined while it was away, except that their logs are far shorter.

use serde::{Deserialize, Serialize};

use crate::term::Index;

/// How far a recovery raises the index at least, and the revision if the clock is wrong.
pub(crate) const RECOVERY_GAP: u64 = 1 << 31;

/// The length of a log, in units of the least gap that a recovery leaves. Each recovery raises it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Generation(u64);

impl Generation {
    /// The generation of a log with this last index. `None` for a node without a log.
    pub fn of(Index(last): Index) -> Option<Self> {
        (last > 0).then_some(Self(last / RECOVERY_GAP))
    }

    /// Whether a recovery lies between this node and a member that it has never heard of.
    ///
    /// Writes raise the generation too, once in 2^31 entries. But a node that has only missed a
    /// join has the shorter log.
    pub fn has_left_behind(self, unknown: Self) -> bool {
        self.0 > unknown.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_survivor_has_left_longer_logs_behind_but_an_absent_member_has_not() {
        let of = |index| Generation::of(Index(index)).expect("a log");
        assert!(of(5 + RECOVERY_GAP).has_left_behind(of(1_000_000)));
        assert!(!of(5).has_left_behind(of(1_000_000)));
        assert!(!of(RECOVERY_GAP - 1).has_left_behind(of(RECOVERY_GAP + 1)));
    }
}

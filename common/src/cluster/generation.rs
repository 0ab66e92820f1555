//! Distinguishes the survivor of a recovery from the members that it has left behind.
//!
//! After `distdbd recover`, both sides keep the cluster id, but their logs have diverged, so they
//! must never connect. The survivor refuses the members that it knew, because it has removed them.
//! Members that it had never heard of would look like members that joined while it was away. They
//! are recognized by their far shorter logs, because a recovery makes the log index jump.

use distdb_protocol::term::Index;
use serde::{Deserialize, Serialize};

/// The minimum amount by which `distdbd recover` advances the Raft log index.
///
/// Recovery also advances the key revision, normally to a value derived from the wall clock. If
/// that value is implausible or too low, the revision advances by this amount instead.
pub(crate) const RECOVERY_GAP: u64 = 1 << 31;

/// A number that distinguishes a Raft log from before a `distdbd recover` from a log after it. It
/// is the log's last index divided by 2^31. Each recovery advances the index by at least 2^31, and
/// so raises the generation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Generation(u64);

impl Generation {
    /// Computes the generation, a number that each `distdbd recover` raises, from the last index of
    /// a Raft log. Returns `None` for a node without a log.
    pub fn of(Index(last): Index) -> Option<Self> {
        (last > 0).then_some(Self(last / RECOVERY_GAP))
    }

    /// Whether a peer has missed a `distdbd recover` that this node has gone through. Use this only
    /// for a peer that this node has never heard of.
    ///
    /// `self` and `unknown` are the last Raft log indexes of this node and of the peer, divided by
    /// 2^31. A recovery advances the index by at least 2^31, so a peer that missed it has the lower
    /// number.
    ///
    /// Ordinary log growth causes no false alarm. Without a recovery, the unknown peer must have
    /// joined while this node was away, so its log is the longer one.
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

//! Warns a member that must hold a far larger history than it is configured for.
//!
//! Only the leader compacts, by its own limits. A follower's smaller `--history-size` therefore has
//! no effect, and a machine with little memory may run out of it.

use common::config::StorageLimits;
use common::consensus::Raft;

use crate::driver::Driver;

impl Driver {
    /// The storage limits that the leader has announced. `None` if this node leads or has no
    /// leader.
    pub(super) fn leader_limits(&self) -> Option<StorageLimits> {
        self.peers.limits_of(self.node.raft().and_then(Raft::leader)?)
    }

    /// Returns a warning, for the log and for `explain`, if the leader keeps far more history than
    /// this node's `--history-size`. A follower must store as much history as its leader.
    pub(super) fn history_warning(&self) -> Option<String> {
        warning(self.node.storage_limits().history_bytes, history_bytes_max(self.leader_limits()?))
    }

    /// Logs a warning if the leader keeps far more history than this node is configured for. The
    /// check is repeated only when the leader's history size changes.
    pub(super) fn log_history_warning(&mut self) {
        let Some(limits) = self.leader_limits() else { return };
        let leader_bytes = history_bytes_max(limits);
        let previous = self.housekeeping.compared_history_bytes.replace(leader_bytes);
        if previous != Some(leader_bytes)
            && let Some(warning) = self.history_warning()
        {
            tracing::warn!("{warning}");
        }
    }
}

/// Returns the most bytes of history that a leader with `limits` keeps. The storage quota caps the
/// history too, even if `--history-size` is larger.
fn history_bytes_max(limits: StorageLimits) -> u64 {
    limits.history_bytes.min(limits.quota_bytes.unwrap_or(u64::MAX))
}

/// The warning if this node's history size is under half of the leader's. Smaller differences are
/// normal, because similar machines have slightly different defaults.
fn warning(own_bytes: u64, leader_bytes: u64) -> Option<String> {
    if own_bytes.saturating_mul(2) >= leader_bytes {
        return None;
    }
    let own = size_flag(own_bytes);
    let leaders = size_flag(leader_bytes);
    Some(format!(
        "this node is sized for a history of {own}, but must hold the leader's, of up to \
         {leaders}; set --history-size {own} (DISTDB_HISTORY_SIZE={own}) on all members"
    ))
}

/// A value for `--history-size` that is at most a tenth below `bytes`.
fn size_flag(bytes: u64) -> String {
    for (unit, unit_bytes) in [("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)] {
        if bytes.is_multiple_of(unit_bytes) || bytes >= 10 * unit_bytes {
            return format!("{}{unit}", bytes / unit_bytes);
        }
    }
    bytes.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_size_under_half_of_the_leaders_is_reported() {
        assert_eq!(warning(512 << 20, 1 << 30), None);
        assert_eq!(warning(u64::MAX, 1 << 30), None);
        assert!(warning((512 << 20) - 1, 1 << 30).is_some());
    }

    #[test]
    fn a_small_quota_keeps_the_leaders_history_small() {
        let limits = StorageLimits {
            history_bytes: 1 << 30,
            history_events: 1,
            quota_bytes: Some(16 << 20),
        };
        assert_eq!(warning(100 << 20, history_bytes_max(limits)), None);
    }

    #[test]
    fn the_advised_size_is_rounded_down() {
        let flags = [1 << 30, (470 << 20) / 8, 3 << 19, 1_000].map(size_flag);
        assert_eq!(flags, ["1G", "58M", "1536K", "1000"]);
    }
}

//! Changes the mode of keys that are not in the Raft log.
//!
//! Each member stores such keys independently, and a member that was partitioned may have writes
//! that no other node knows. So the log first announces the change. From then on, members refuse
//! writes to these keys, and each member reports through the log whether it holds any of them.
//!
//! ```text
//!  mode_set ──▶ Open ──┬── all members say "none", as the leader sees ──▶ Done: the row is set
//!                      ├── one says "some" ─────────────────────────────▶ HasKeys
//!                      └── time is up ──────────────────────────────────▶ Late
//! ```

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::identity::NodeId;
use crate::modes::{Mode, ModeTable, Rule};

/// The timeout for changing a prefix's replication mode, in ticks of the Raft leader. Ticks are at
/// least 250 ms apart, and further with a long heartbeat interval or a full disk.
///
/// Within this time, every member must confirm that it stores no affected key. Writes to those keys
/// are refused meanwhile.
const CONSENT_TICKS: u8 = 8;

/// A change of a key prefix's replication mode that needs the consent of all members: each must
/// confirm that it stores none of the affected keys. Other mode changes don't use this type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModeChange {
    /// The index of the Raft log entry that requested this change of a prefix's replication mode.
    pub index: u64,
    pub prefix: String,
    pub rule: Rule,
    /// The time left for all members to confirm the change of replication mode, in timer ticks of
    /// the Raft leader. At 0, the change is abandoned.
    ticks_left: u8,
    /// The members that have consented to the mode change, by reporting that they store none of the
    /// keys whose mode would change.
    pub agreed: BTreeSet<NodeId>,
    pub stage: Stage,
}

/// How far a change of a prefix's replication mode has got in collecting the consent of all
/// members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The mode change is still waiting for the consent of all members.
    Open,
    /// The mode change has taken effect, after all members reported that they store none of the
    /// affected keys.
    Done,
    /// The mode change was refused, because this member stores keys whose mode would change.
    HasKeys(NodeId),
    /// The mode change was abandoned, because not all members consented in time.
    Late,
}

impl ModeTable {
    /// Returns the latest change of a prefix's replication mode that needed the consent of all
    /// members. It may be pending, completed or failed.
    pub fn change(&self) -> Option<&ModeChange> {
        self.change.as_ref()
    }

    /// Returns the change of a prefix's replication mode that is still waiting for the members'
    /// consent, if there is one.
    pub fn open_change(&self) -> Option<&ModeChange> {
        self.change().filter(|change| change.stage == Stage::Open)
    }

    /// Returns whether switching `prefix` to the replication setting `rule` needs the consent of
    /// every member.
    ///
    /// Most switches can't convert existing keys, so they require that there are none. In causal or
    /// broadcast mode, a member may hold keys that no other node knows. So each member must confirm
    /// that it has none.
    pub fn needs_consent(&self, prefix: &str, rule: Rule) -> bool {
        let before = self.rule_of(prefix);
        before.mode() != Mode::Raft && !before.may_become(rule)
    }

    /// Starts switching the replication mode of `prefix` to `rule`, as requested by the Raft log
    /// entry at `index`. The switch takes effect only after all members have consented.
    pub fn begin(&mut self, index: u64, prefix: String, rule: Rule) {
        self.put(ModeChange {
            index,
            prefix,
            rule,
            ticks_left: CONSENT_TICKS,
            agreed: BTreeSet::new(),
            stage: Stage::Open,
        });
    }

    /// Records the vote of `node` on the mode change that the Raft log entry at `index` requested.
    /// If the node stores keys whose mode would change (`has_keys`), the change fails.
    pub fn hear(&mut self, index: u64, node: NodeId, has_keys: bool) {
        self.update_open_change(index, |change| {
            if has_keys {
                change.stage = Stage::HasKeys(node);
            } else {
                change.agreed.insert(node);
            }
        });
    }

    /// Applies the mode change that the Raft log entry at `index` requested. Call it once the
    /// leader has seen that all members consent. Returns `false`, and does nothing, if that change
    /// is not pending.
    pub fn finish(&mut self, index: u64) -> bool {
        let open = self.open_change().filter(|change| change.index == index);
        let Some(change) = open.cloned() else { return false };
        self.set(change.prefix.clone(), change.rule);
        self.put(ModeChange { stage: Stage::Done, ..change });
        true
    }

    /// Counts down the timeout of a pending change of replication mode, by one timer tick of the
    /// Raft leader. If it reaches 0 before all members have confirmed the change, the change is
    /// abandoned.
    pub fn tick(&mut self) {
        let Some(index) = self.open_change().map(|change| change.index) else { return };
        self.update_open_change(index, |change| {
            // Saturate, because `ticks_left` may come from a peer's snapshot, and so could already
            // be 0.
            change.ticks_left = change.ticks_left.saturating_sub(1);
            if change.ticks_left == 0 {
                change.stage = Stage::Late;
            }
        });
    }

    fn update_open_change(&mut self, index: u64, step: impl FnOnce(&mut ModeChange)) {
        let open = self.open_change().filter(|change| change.index == index);
        if let Some(mut change) = open.cloned() {
            step(&mut change);
            self.put(change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::modes::Resolver;

    /// `c/` is in causal mode, and is to change to raft mode.
    fn changing() -> ModeTable {
        let mut table = ModeTable::new(Mode::Raft);
        table.set("c/".into(), Rule::Causal(Resolver::Lww));
        assert!(table.needs_consent("c/", Rule::Raft));
        assert!(!table.needs_consent("c/", Rule::Causal(Resolver::Max)));
        assert!(!table.needs_consent("r/", Rule::Broadcast));
        table.begin(7, "c/".into(), Rule::Raft);
        table.hear(7, NodeId(1), false);
        table
    }

    #[test]
    fn keys_that_are_about_to_change_mode_take_no_writes() {
        let mut table = changing();
        assert_eq!(table.mode_of("c/a"), Mode::Causal);
        assert!(table.check_open("c/a").is_err() && table.check_open("d/a").is_ok());
        assert!(table.check_read("c/a").is_err() && table.check_read("d/a").is_ok());
        table.finish(7);
        assert_eq!((table.mode_of("c/a"), table.check_open("c/a").is_ok()), (Mode::Raft, true));
        // A new leader may finish the change again, after the prefix has moved on to another mode.
        table.set("c/".into(), Rule::Broadcast);
        table.finish(7);
        assert_eq!(table.mode_of("c/a"), Mode::Broadcast);
    }

    #[test]
    fn a_mode_stays_where_a_member_holds_keys_or_says_nothing() {
        let mut held = changing();
        let mut late = changing();
        held.hear(7, NodeId(2), true);
        for _ in 0..CONSENT_TICKS {
            late.tick();
        }
        for (mut table, stage) in [(held, Stage::HasKeys(NodeId(2))), (late, Stage::Late)] {
            table.finish(7);
            assert_eq!(table.change().map(|change| change.stage), Some(stage));
            assert_eq!(
                (table.mode_of("c/a"), table.check_open("c/a").is_ok()),
                (Mode::Causal, true)
            );
        }
    }
}

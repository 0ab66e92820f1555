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

/// How long the members have to answer a mode change, in ticks of the leader's clock. A tick occurs
/// each quarter of a second or each heartbeat. Writes to the affected keys are refused meanwhile.
const CONSENT_TICKS: u8 = 8;

/// A change of the mode table that needs the consent of all members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModeChange {
    /// The index of the log entry that requested the change.
    pub index: u64,
    pub prefix: String,
    pub rule: Rule,
    /// The ticks until the change times out.
    ticks_left: u8,
    /// The members that have reported that they hold no affected keys.
    pub agreed: BTreeSet<NodeId>,
    pub stage: Stage,
}

/// The state of a [`ModeChange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Some members have not agreed yet.
    Open,
    /// No member holds any affected keys, so the new row was added to the table.
    Done,
    /// This member holds affected keys, so the table was not changed.
    HasKeys(NodeId),
    /// Not all members agreed in time, so the table was not changed.
    Late,
}

impl ModeTable {
    /// Returns the latest change that needed the members' consent, whether open, done or failed.
    pub fn change(&self) -> Option<&ModeChange> {
        self.change.as_ref()
    }

    /// The change that is not decided yet.
    pub fn open_change(&self) -> Option<&ModeChange> {
        self.change().filter(|change| change.stage == Stage::Open)
    }

    /// Returns whether switching `prefix` to `rule` needs the consent of all members.
    pub fn needs_consent(&self, prefix: &str, rule: Rule) -> bool {
        let before = self.rule_of(prefix);
        before.mode() != Mode::Raft && !before.may_become(rule)
    }

    /// Opens a change of `prefix` to `rule`, requested by the log entry at `index`. The change then
    /// waits for the members' consent.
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

    /// Records a member's report on whether it holds keys affected by the change at `index`.
    pub fn hear(&mut self, index: u64, node: NodeId, has_keys: bool) {
        self.update_open_change(index, |change| {
            if has_keys {
                change.stage = Stage::HasKeys(node);
            } else {
                change.agreed.insert(node);
            }
        });
    }

    /// Applies the change at `index`, after the leader has seen that all members agree. Returns
    /// `false`, and does nothing, if that change is not open.
    pub fn finish(&mut self, index: u64) -> bool {
        let open = self.open_change().filter(|change| change.index == index);
        let Some(change) = open.cloned() else { return false };
        self.set(change.prefix.clone(), change.rule);
        self.put(ModeChange { stage: Stage::Done, ..change });
        true
    }

    /// Counts one tick against the open change, and abandons the change when its time is up.
    pub fn tick(&mut self) {
        let Some(index) = self.open_change().map(|change| change.index) else { return };
        self.update_open_change(index, |change| {
            // Saturate, because a snapshot from a peer may hold any value, even 0.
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

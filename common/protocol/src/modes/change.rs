//! Changes the mode of keys that are not in the Raft log.
//!
//! Each member stores such keys independently, and one that was cut off may have writes that no
//! other node knows. So the log first announces the change. From then on members refuse writes to
//! these keys, and each one reports through the log whether it holds any.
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

/// How long the members have to answer, in ticks of the leader's clock: one each quarter of a
/// second or each heartbeat. Writes to these keys are refused meanwhile.
const TICKS: u8 = 8;

/// A change of the mode table that needs the consent of all members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModeChange {
    /// The log entry that asked for it.
    pub index: u64,
    pub prefix: String,
    pub rule: Rule,
    /// At 0 the change is given up.
    ticks_left: u8,
    /// Members that reported no keys.
    pub agreed: BTreeSet<NodeId>,
    pub stage: Stage,
}

/// The progress of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Some members have not agreed yet.
    Open,
    /// No member holds any keys: the row is in the table.
    Done,
    /// This member holds some, so nothing was changed.
    HasKeys(NodeId),
    /// Not all agreed in time, so nothing was changed.
    Late,
}

impl ModeTable {
    /// The last change that needed the members' consent, whatever became of it.
    pub fn change(&self) -> Option<&ModeChange> {
        self.change.as_ref()
    }

    /// The change that is not decided yet.
    pub fn open_change(&self) -> Option<&ModeChange> {
        self.change().filter(|change| change.stage == Stage::Open)
    }

    /// Whether a prefix may go by `rule` only once all members have agreed.
    pub fn needs_consent(&self, prefix: &str, rule: Rule) -> bool {
        let before = self.rule_of(prefix);
        before.mode() != Mode::Raft && !before.may_become(rule)
    }

    /// Starts to ask the members for their consent.
    pub fn begin(&mut self, index: u64, prefix: String, rule: Rule) {
        self.put(ModeChange {
            index,
            prefix,
            rule,
            ticks_left: TICKS,
            agreed: BTreeSet::new(),
            stage: Stage::Open,
        });
    }

    /// Records whether a member holds keys.
    pub fn hear(&mut self, index: u64, node: NodeId, has_keys: bool) {
        self.go_on(index, |change| {
            if has_keys {
                change.stage = Stage::HasKeys(node);
            } else {
                change.agreed.insert(node);
            }
        });
    }

    /// The leader has seen that all members agree. Returns whether the change was open.
    pub fn finish(&mut self, index: u64) -> bool {
        let open = self.open_change().filter(|change| change.index == index);
        let Some(change) = open.cloned() else { return false };
        self.set(change.prefix.clone(), change.rule);
        self.put(ModeChange { stage: Stage::Done, ..change });
        true
    }

    /// Counts a tick: a change that takes too long is given up.
    pub fn tick(&mut self) {
        let Some(index) = self.open_change().map(|change| change.index) else { return };
        self.go_on(index, |change| {
            // A peer's snapshot may contain anything.
            change.ticks_left = change.ticks_left.saturating_sub(1);
            if change.ticks_left == 0 {
                change.stage = Stage::Late;
            }
        });
    }

    fn go_on(&mut self, index: u64, step: impl FnOnce(&mut ModeChange)) {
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
        // Another leader may say it again, when the prefix has already got another mode.
        table.set("c/".into(), Rule::Broadcast);
        table.finish(7);
        assert_eq!(table.mode_of("c/a"), Mode::Broadcast);
    }

    #[test]
    fn a_mode_stays_where_a_member_holds_keys_or_says_nothing() {
        let mut held = changing();
        let mut late = changing();
        held.hear(7, NodeId(2), true);
        for _ in 0..TICKS {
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

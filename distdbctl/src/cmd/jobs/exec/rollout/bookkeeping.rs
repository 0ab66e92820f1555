//! What the records should be, given one look and what a process knows of itself: rules 4 to 6.

use crate::support::rollout::records::{PrefixState, RolloutRecord, RolloutRecords};
use crate::support::rollout::view::{RecordSubject, RolloutView};

/// A restart with a new state.
#[derive(Debug, Clone)]
pub(super) struct RolloutTurn {
    pub(super) token: u64,
    pub(super) state: PrefixState,
    /// Whether the check passed just before. Only then does the turn have records.
    pub(super) was_healthy: bool,
    /// Whether the command kept crashing before. Then its exit says nothing about the state.
    pub(super) was_looping: bool,
}

impl RolloutTurn {
    /// Whether a later crash is blamed on its state.
    pub(super) fn is_counted(&self) -> bool {
        self.was_healthy && !self.was_looping
    }
}

/// What came of a turn.
#[derive(Debug, Clone)]
pub(super) enum TurnResult {
    /// It has passed, or was interrupted.
    Harmless,
    /// The process returns to its `previous` state.
    Failed { why: String, previous: Box<PrefixState> },
    /// The command has exited after it.
    ExitedLater { why: String },
}

/// What a process adds to a look.
pub(super) struct ProcessFacts<'a> {
    pub(super) process: &'a str,
    /// The token of its last grant.
    pub(super) token: Option<u64>,
    pub(super) unrecorded: Option<(&'a RolloutTurn, &'a TurnResult)>,
    /// Why it is healthy, but can't take a turn for the current state.
    pub(super) objection: Option<String>,
    /// Whether it has shown that the current state works.
    pub(super) vouches: bool,
}

pub(super) fn wanted_records(view: &RolloutView, facts: ProcessFacts<'_>) -> RolloutRecords {
    let mut records = view.records().clone();
    follow_current_state(view, &mut records);
    if let Some((turn, result)) = facts.unrecorded {
        // The token alone is not enough: a new cluster gives out the same tokens again.
        let is_of_turn = |record: &mut RolloutRecord| {
            record.turn == Some(turn.token) && record.process.as_deref() == Some(facts.process)
        };
        records.trying.take_if(is_of_turn);
        records.failed.take_if(is_of_turn);
        if turn.state.is_same_as(&view.current) {
            let marker = marker(&view.current, Some(turn.token), facts.process);
            record_failure(view, result, marker, &mut records);
        }
    }
    if view.orphan().is_some()
        && let Some(orphan) = records.trying.take()
        && view.trying != Some(RecordSubject::Outdated)
    {
        records.failed.get_or_insert(orphan.into_orphaned());
    }
    if let why @ Some(_) = facts.objection {
        let marker = marker(&view.current, None, facts.process);
        records.failed.get_or_insert(RolloutRecord { why, ..marker });
    }
    let is_ours_or_free = view.lock.token.is_none() || view.lock.token == facts.token;
    let is_last = is_ours_or_free && view.lock.waiting == 0;
    let is_open = records.trying.is_some() || records.failed.is_some();
    if facts.vouches && is_last && !is_open && !view.is_good(&view.current) {
        records.good = Some(view.current.to_record());
    }
    records
}

/// The value of `trying`.
pub(super) fn marker(state: &PrefixState, turn: Option<u64>, process: &str) -> RolloutRecord {
    RolloutRecord { turn, process: Some(process.to_owned()), ..state.to_record() }
}

/// Ends the halt of an earlier state. A record of the current state moves to its latest revision,
/// or it would be lost when its own is compacted.
fn follow_current_state(view: &RolloutView, records: &mut RolloutRecords) {
    records.failed.take_if(|_| view.failed == Some(RecordSubject::Outdated));
    let good = records.good.as_mut().filter(|_| view.is_good(&view.current));
    let failed = records.failed.as_mut().filter(|_| view.halt().is_some());
    for record in good.into_iter().chain(failed) {
        if record.revision < view.current.revision {
            let RolloutRecord { revision, keys, prefix, .. } = view.current.to_record();
            *record = RolloutRecord { revision, keys, prefix, ..record.clone() };
        }
    }
}

fn record_failure(
    view: &RolloutView,
    result: &TurnResult,
    marker: RolloutRecord,
    records: &mut RolloutRecords,
) {
    let is_good = view.is_good(&view.current);
    let why = match result {
        TurnResult::Harmless => return,
        TurnResult::ExitedLater { .. } if is_good => return,
        TurnResult::ExitedLater { why } => why,
        TurnResult::Failed { why, previous } => {
            // A machine that was away for several rollouts must not take the others back with it.
            let one_step_back = view.previous_good.as_ref().filter(|_| is_good);
            if let Some(state) = one_step_back.filter(|state| state.is_same_as(previous)) {
                records.good = Some(state.to_record());
            }
            why
        }
    };
    records.failed.get_or_insert(RolloutRecord { why: Some(why.clone()), ..marker });
}

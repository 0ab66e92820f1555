//! Computes what the records `good`, `trying` and `failed` should be, from a view of the rollout
//! and what this process knows about itself. See rules 4 to 6 of the [parent module](super).

use crate::support::rollout::records::{PrefixState, RolloutRecord, RolloutRecords};
use crate::support::rollout::view::{RecordSubject, RolloutView};

/// One process's restart with a new state, made while it holds the rollout's lock.
#[derive(Debug, Clone)]
pub(super) struct RolloutTurn {
    pub(super) token: u64,
    pub(super) state: PrefixState,
    /// Whether the health check passed just before the turn. Only then does the turn write `trying`
    /// or `failed`.
    pub(super) was_healthy: bool,
    /// Whether the command was in a crash loop before the turn. Its exit is then not blamed on the
    /// new state.
    pub(super) was_looping: bool,
}

impl RolloutTurn {
    /// Whether a crash after this turn is blamed on the turn's state.
    pub(super) fn is_counted(&self) -> bool {
        self.was_healthy && !self.was_looping
    }
}

/// The result of a turn, as far as it affects the rollout's records.
#[derive(Debug, Clone)]
pub(super) enum TurnResult {
    /// The turn does not halt the rollout, for example because it passed or was interrupted.
    Harmless,
    /// The turn failed, and the process rolls back to its `previous` state.
    Failed { why: String, previous: Box<PrefixState> },
    /// The turn passed, but the command exited afterwards.
    ExitedLater { why: String },
}

/// What one process knows about itself that affects the rollout's records.
pub(super) struct ProcessFacts<'a> {
    pub(super) process: &'a str,
    /// The fencing token from the last time that the process was granted the rollout's lock.
    pub(super) token: Option<u64>,
    pub(super) unrecorded: Option<(&'a RolloutTurn, &'a TurnResult)>,
    /// Why the current keys give no usable variables. Only a healthy process sets this.
    pub(super) objection: Option<String>,
    /// Whether the process has run the current state healthily long enough to mark it as `good`.
    pub(super) has_proven_current: bool,
}

pub(super) fn wanted_records(view: &RolloutView, facts: ProcessFacts<'_>) -> RolloutRecords {
    let mut records = view.records().clone();
    follow_current_state(view, &mut records);
    if let Some((turn, result)) = facts.unrecorded {
        // Compare the process too: a new cluster issues the same lock tokens again.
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
    if facts.has_proven_current && is_last && !is_open && !view.is_good(&view.current) {
        records.good = Some(view.current.to_record());
    }
    records
}

/// Builds a `trying` or `failed` record that names `state` and the process that writes it.
pub(super) fn marker(state: &PrefixState, turn: Option<u64>, process: &str) -> RolloutRecord {
    RolloutRecord { turn, process: Some(process.to_owned()), ..state.to_record() }
}

/// Deletes a `failed` record for an earlier state. Moves the records for the current state to its
/// latest revision, so that they survive the compaction of their old revision.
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
            // Move `good` back by one step at most: a machine that missed several rollouts must not
            // take the others back to its old state.
            let one_step_back = view.previous_good.as_ref().filter(|_| is_good);
            if let Some(state) = one_step_back.filter(|state| state.is_same_as(previous)) {
                records.good = Some(state.to_record());
            }
            why
        }
    };
    records.failed.get_or_insert(RolloutRecord { why: Some(why.clone()), ..marker });
}

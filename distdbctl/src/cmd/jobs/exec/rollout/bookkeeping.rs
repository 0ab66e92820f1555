//! Computes what the records `good`, `trying` and `failed` should be, from a view of the rollout
//! and what this process knows about itself. See rules 4 to 6 of the [parent module](super).

use crate::support::rollout::records::{PrefixState, RolloutRecord, RolloutRecords};
use crate::support::rollout::view::{RecordSubject, RolloutView};

/// A turn of a rolling restart: one process holds the rollout's lock, and restarts its command with
/// the new settings `state`.
#[derive(Debug, Clone)]
pub(super) struct RolloutTurn {
    pub(super) token: u64,
    pub(super) state: PrefixState,
    /// Whether the command's health check passed just before this restart. Only then may a failure
    /// mark the new settings as `failed` and stop the rollout. An unhealthy process doesn't
    /// announce its restart in the rollout's key `trying` either.
    pub(super) was_healthy: bool,
    /// Whether the command was already in a crash loop before this restart. If so, another crash is
    /// not blamed on the new settings.
    pub(super) was_looping: bool,
}

impl RolloutTurn {
    /// Whether a later crash of the command counts against the new settings. It does only if the
    /// command was healthy, and not in a crash loop, before it was restarted with them.
    pub(super) fn is_counted(&self) -> bool {
        self.was_healthy && !self.was_looping
    }
}

/// How a process's restart with new settings (its turn) ended. This decides whether the rollout
/// marks those settings as `failed`.
#[derive(Debug, Clone)]
pub(super) enum TurnResult {
    /// The restart gives no reason to stop the rollout, for example because it succeeded or was
    /// interrupted.
    Harmless,
    /// The command failed with the new settings, so the process rolls back to the `previous` ones.
    Failed { why: String, previous: Box<PrefixState> },
    /// The restart with the new settings was accepted as a success, but the command exited later.
    ExitedLater { why: String },
}

/// The local state of one `exec --rollout` process. From it, the process decides which settings to
/// mark in the cluster as `good` (known to work), `trying` (on trial) or `failed`.
pub(super) struct ProcessFacts<'a> {
    pub(super) process: &'a str,
    /// The fencing token with which this process last acquired the rollout's lock.
    pub(super) token: Option<u64>,
    pub(super) unrecorded: Option<(&'a RolloutTurn, &'a TurnResult)>,
    /// The reason to mark the newest settings as `failed` without trying them: they give no usable
    /// environment variables. Always `None` while this process's command is unhealthy.
    pub(super) objection: Option<String>,
    /// Whether this process's command has been healthy with the newest settings for long enough
    /// that the rollout may mark them as `good`.
    pub(super) has_proven_current: bool,
}

pub(super) fn wanted_records(view: &RolloutView, facts: ProcessFacts<'_>) -> RolloutRecords {
    let mut records = view.records().clone();
    follow_current_state(view, &mut records);
    if let Some((turn, result)) = facts.unrecorded {
        // Match the `trying` and `failed` markers that this process wrote for this restart. Compare
        // the process name as well as the lock's fencing token, because a rebuilt or restored
        // cluster may issue the same token again.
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

/// Builds the value that marks the settings `state` as on trial or as failed, for the rollout's key
/// `trying` or `failed`. `process` names the writer, and `turn` is its lock's fencing token.
pub(super) fn marker(state: &PrefixState, turn: Option<u64>, process: &str) -> RolloutRecord {
    RolloutRecord { turn, process: Some(process.to_owned()), ..state.to_record() }
}

/// Refreshes the rollout's `good` and `failed` markers, which refer to settings by revision. A
/// `failed` marker for outdated settings is deleted. A marker for the current settings moves to
/// their latest revision, so that it stays valid when its old revision is compacted.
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
            // If the settings that failed are the ones marked `good`, move that mark back to the
            // settings that this process rolls back to. Do so only if those were the previous
            // `good` ones. Otherwise a machine that missed several rollouts would revert all others
            // to its old settings.
            let one_step_back = view.previous_good.as_ref().filter(|_| is_good);
            if let Some(state) = one_step_back.filter(|state| state.is_same_as(previous)) {
                records.good = Some(state.to_record());
            }
            why
        }
    };
    records.failed.get_or_insert(RolloutRecord { why: Some(why.clone()), ..marker });
}

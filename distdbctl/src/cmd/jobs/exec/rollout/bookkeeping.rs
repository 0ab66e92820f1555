//! Computes what the records `good`, `trying` and `failed` should be, from a view of the rollout
//! and what this process knows about itself. See rules 4 to 6 of the [parent module](super).

use crate::rollout::records::{PrefixState, RolloutRecord, RolloutRecords};
use crate::rollout::view::{RecordSubject, RolloutView};

/// A turn of a rolling restart: one process holds the rollout's lock, and restarts its command with
/// the new settings `state`.
#[derive(Debug, Clone)]
pub(super) struct RolloutTurn {
    pub(super) token: u64,
    pub(super) state: PrefixState,
    /// Whether the command was healthy just before this restart. If it wasn't, a failure says
    /// nothing about the new settings, and must not stop the rollout. The process then writes
    /// neither of the rollout's keys `trying` and `failed`.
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
    /// The restart with the new settings was accepted as a success, but the command exited later,
    /// or the kernel killed one of its processes for lack of memory.
    ExitedLater { why: String },
}

/// The local state of one `exec --rollout` process. From it, the process decides which settings to
/// mark in the cluster as `good` (known to work), `trying` (on trial) or `failed`.
pub(super) struct ProcessFacts<'a> {
    pub(super) process: &'a str,
    /// The fencing token with which this process last acquired the rollout's lock.
    pub(super) token: Option<u64>,
    pub(super) unrecorded: Option<(&'a RolloutTurn, &'a TurnResult)>,
    /// Why the newest settings can't be turned into environment variables, if so. This process then
    /// stops the rollout without trying them. Always `None` unless this process's command is
    /// healthy.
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

/// Builds a record which says that `process` is trying the settings `state`, or that they failed
/// there. `turn` is the fencing token with which `process` acquired the rollout's lock, if any.
pub(super) fn marker(state: &PrefixState, turn: Option<u64>, process: &str) -> RolloutRecord {
    RolloutRecord { turn, process: Some(process.to_owned()), ..state.to_record() }
}

/// Updates the records that say which settings are known to work (`good`) and which have failed
/// (`failed`).
///
/// `failed` is deleted once the user has replaced the failed settings. A record about the current
/// settings is updated to their latest revision, because its older revision may get compacted.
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
            // Suppose version B of the settings is marked `good`, but fails here, so this process
            // rolls back to version A. Then mark A as `good`, but only if A had that mark just
            // before B. Otherwise a machine that missed several rollouts would revert all others to
            // its old settings.
            let one_step_back = view.previous_good.as_ref().filter(|_| is_good);
            if let Some(state) = one_step_back.filter(|state| state.is_same_as(previous)) {
                records.good = Some(state.to_record());
            }
            why
        }
    };
    records.failed.get_or_insert(RolloutRecord { why: Some(why.clone()), ..marker });
}

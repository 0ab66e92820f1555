//! What goes into the state machine, and what comes out of it.

use common::identity::ClusterId;

use crate::support::rollout::observer::RolloutObserver;
use crate::support::rollout::records::{
    CrashCount, FORGOTTEN_REVISION, PrefixState, ProcessReport, RolloutRecords, StoredRecords,
};
use crate::support::rollout::source::RolloutSource;
use crate::support::rollout::view::RolloutView;
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;

#[derive(Debug)]
pub(super) enum RolloutEvent {
    /// Only the time has passed.
    Tick,
    /// The prefix or the records may have changed.
    Changed,
    /// The reply to a request.
    Replied(Result<StoreReply, CliError>),
    Granted(u64),
    /// The claim or the lock is gone; with the reason, unless its lease has just ended.
    LockLost(Option<CliError>),
    Checked(Result<(), String>),
    /// The command runs with the new state.
    Restarted,
    /// The command could not start with the new state, so it was not stopped.
    Refused(String),
    /// A signal has asked us to stop. The command has got it, too.
    Signalled,
    /// The command has exited or could not be started, with a sentence that says so.
    Exited(CliExitCode, String),
}

#[derive(Debug)]
pub(super) enum RolloutAction {
    /// At most one is open at a time.
    Request(StoreRequest),
    Lock,
    /// Gives up the claim or the lock. No further event is about it.
    Unlock,
    Check,
    /// Restarts the command, unless it could not start with this state.
    Try(PrefixState),
    /// Restarts the command in any case. Both forget a running check, and their outcome is the next
    /// event.
    Restart(PrefixState),
    Report(OwnReport),
    /// Replaces or deletes the count for the next start on this host.
    CountCrashes(Option<CrashCount>),
    Note(String),
    Exit,
}

/// The report of this process, and the cluster whose revision it names.
#[derive(Debug, Clone)]
pub(super) struct OwnReport {
    pub(super) report: ProcessReport,
    pub(super) cluster_id: Option<ClusterId>,
}

impl OwnReport {
    /// The report to store in a cluster. The process may not know yet that its own was replaced.
    pub(super) fn for_cluster(&self, cluster_id: Option<ClusterId>) -> ProcessReport {
        let mut report = self.report.clone();
        if cluster_id != self.cluster_id {
            report.runs.revision = FORGOTTEN_REVISION;
        }
        report
    }
}

#[derive(Debug)]
pub(super) enum StoreRequest {
    /// With `is_for_turn`, the view also has what is needed to record a failed turn.
    Look { is_for_turn: bool },
    /// Replaces the records, unless they have changed.
    Replace(Box<(StoredRecords, RolloutRecords)>),
}

impl StoreRequest {
    /// Carries the request out. `replace` writes the records, and returns false on a conflict.
    pub(super) fn execute<S: RolloutSource>(
        self,
        observer: &mut RolloutObserver,
        store: &mut S,
        replace: impl FnOnce(&mut S, &StoredRecords, &RolloutRecords) -> Result<bool, CliError>,
    ) -> Result<StoreReply, CliError> {
        match self {
            Self::Look { is_for_turn } => {
                let mut view = observer.look(store)?;
                if is_for_turn && view.is_good(&view.current) {
                    view.previous_good = observer.read_previous_good(store, &view)?;
                }
                Ok(StoreReply::View(Box::new(view)))
            }
            Self::Replace(change) => {
                let (old, new) = *change;
                let is_done = !observer.is_cluster_replaced(store)? && replace(store, &old, &new)?;
                Ok(if is_done { StoreReply::Replaced } else { StoreReply::Conflict })
            }
        }
    }
}

#[derive(Debug)]
pub(super) enum StoreReply {
    View(Box<RolloutView>),
    Replaced,
    /// Another process was faster, or the cluster was replaced.
    Conflict,
}

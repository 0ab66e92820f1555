//! The events that the rollout's state machine receives, and the actions that it returns.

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
    /// Time has passed, and nothing else has happened.
    Tick,
    /// A key below the prefix, or one of the rollout's records, may have changed.
    Changed,
    /// The reply to a [`RolloutAction::Request`].
    Replied(Result<StoreReply, CliError>),
    Granted(u64),
    /// The lock, or the place in its queue, was lost. The error is `None` if its lease has ended.
    LockLost(Option<CliError>),
    Checked(Result<(), String>),
    /// The command was restarted with the requested state.
    Restarted,
    /// The command would not be able to start with the new state, so the old one was left running.
    Refused(String),
    /// A signal has requested that `exec` stop. It was also forwarded to the command.
    Signalled,
    /// The command has exited or could not be started: its exit code, and a message for the user.
    Exited(CliExitCode, String),
}

#[derive(Debug)]
pub(super) enum RolloutAction {
    /// Sends a request to the cluster. At most one is in flight at a time.
    Request(StoreRequest),
    Lock,
    /// Releases the lock, or leaves its queue. No further event refers to that claim.
    Unlock,
    Check,
    /// Restarts the command with this state, unless it would not be able to start with it.
    Try(PrefixState),
    /// Restarts the command with this state unconditionally. Any restart, also by `Try`, cancels a
    /// running health check. The next event is the outcome of the restart.
    Restart(PrefixState),
    Report(OwnReport),
    /// Stores this host's crash count for the next start, or deletes it if `None`.
    CountCrashes(Option<CrashCount>),
    Note(String),
    Exit,
}

/// This process's report, and the cluster that the revision in the report belongs to.
#[derive(Debug, Clone)]
pub(super) struct OwnReport {
    pub(super) report: ProcessReport,
    pub(super) cluster_id: Option<ClusterId>,
}

impl OwnReport {
    /// Returns the report to store in the cluster `cluster_id`. If that cluster has replaced the
    /// one that the report refers to, the revision is meaningless and is cleared.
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
    /// Reads a view of the rollout. With `is_for_turn`, it also reads the previous `good` state if
    /// a failed turn could move `good` back to it.
    Look { is_for_turn: bool },
    /// Replaces the stored records with the new ones, unless they changed after they were read.
    Replace(Box<(StoredRecords, RolloutRecords)>),
}

impl StoreRequest {
    /// Executes the request. `replace` writes the records, and returns `false` on a conflict.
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
    /// Nothing was written: another process changed the records first, or the cluster was replaced.
    Conflict,
}

//! The events that the rollout's state machine receives, and the actions that it returns.

use distdb_protocol::identity::ClusterId;

use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::rollout::observer::RolloutObserver;
use crate::rollout::records::{
    CrashCount, FORGOTTEN_REVISION, PrefixState, ProcessReport, RolloutRecords, StoredRecords,
};
use crate::rollout::source::RolloutSource;
use crate::rollout::view::RolloutView;

#[derive(Debug)]
pub(super) enum RolloutEvent {
    /// Time has passed, and nothing else has happened.
    Tick,
    /// The command's settings, or the rollout's progress, may have changed in the cluster.
    Changed,
    /// The reply to a [`RolloutAction::Request`].
    Replied(Result<StoreReply, CliError>),
    Granted(u64),
    /// The process no longer holds or waits for the rollout's lock. The field is the error that
    /// caused this, or `None` if the lock's lease has ended.
    LockLost(Option<CliError>),
    Checked(Result<(), String>),
    /// The user's command was restarted with the settings that the state machine requested.
    Restarted,
    /// The command could not be started with the new settings, for this reason. The running command
    /// was therefore not stopped.
    Refused(String),
    /// The kernel has killed a process in the cgroup of `exec` for lack of memory, since the
    /// command was last started. If that has caused the command's exit, this event comes first.
    OomKill,
    /// `exec` has received a stop signal, and has forwarded it to the user's command.
    Signalled,
    /// The command has exited or could not be started: its exit code, and a message for the user.
    Exited(CliExitCode, String),
}

#[derive(Debug)]
pub(super) enum RolloutAction {
    /// Reads or writes the rollout's keys in the cluster. At most one request is in flight at a
    /// time.
    Request(StoreRequest),
    Lock,
    /// Releases the rollout's lock, or stops waiting for it. No `Granted` or `LockLost` event
    /// arrives afterwards for this attempt to lock.
    Unlock,
    Check,
    /// Restarts the command with these settings. If a check beforehand shows that it could not
    /// start with them, the running command is left alone.
    Try(PrefixState),
    /// Restarts the command with these settings, without first checking that it can start with
    /// them. Like `Try`, this cancels a running health check, and the next event is the restart's
    /// outcome.
    Restart(PrefixState),
    Report(OwnReport),
    /// Stores this host's crash count for the next start, or deletes it if `None`.
    CountCrashes(Option<CrashCount>),
    Note(String),
    Exit,
}

/// This process's status report (its health, and the revision of its settings), together with the
/// id of the cluster that issued that revision.
#[derive(Debug, Clone)]
pub(super) struct OwnReport {
    pub(super) report: ProcessReport,
    pub(super) cluster_id: Option<ClusterId>,
}

impl OwnReport {
    /// Returns the report as it should be stored in the cluster `cluster_id`. The revision in the
    /// report is cleared if it comes from another cluster, because it means nothing in this one.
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
    /// Reads the current settings and the rollout's progress.
    ///
    /// Set `is_for_turn` during a restart with new settings, until its result is stored. Settings
    /// that are marked `good` can still fail in that restart. So the read then also fetches the
    /// previous `good` settings, to fall back to.
    Look { is_for_turn: bool },
    /// Updates the rollout's progress (its keys `good`, `trying` and `failed`) by compare-and-swap.
    /// The pair holds the expected old values, and the new values.
    Replace(Box<(StoredRecords, RolloutRecords)>),
}

impl StoreRequest {
    /// Executes this read or write of the rollout's state in `store`. The callback `replace` does
    /// the compare-and-swap for a write, and returns `false` on a conflict.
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
    /// The rollout's keys were not written, because another process changed them first, or because
    /// the cluster was replaced by a different one.
    Conflict,
}

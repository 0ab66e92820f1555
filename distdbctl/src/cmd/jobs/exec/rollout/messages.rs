//! What goes into the state machine, and what comes out of it.

use crate::support::rollout::records::{
    CrashCount, PrefixState, ProcessReport, RolloutRecords, StoredRecords,
};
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
    Report(ProcessReport),
    /// Replaces or deletes the count for the next start on this host.
    CountCrashes(Option<CrashCount>),
    Note(String),
    Exit,
}

#[derive(Debug)]
pub(super) enum StoreRequest {
    Look,
    /// Replaces the records, unless they have changed.
    Replace(Box<(StoredRecords, RolloutRecords)>),
}

#[derive(Debug)]
pub(super) enum StoreReply {
    View(Box<RolloutView>),
    Replaced,
    /// Another process was faster.
    Conflict,
}

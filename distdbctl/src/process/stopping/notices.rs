//! The messages about a run that is slow to end, or whose processes are killed.

use crate::output::{CliOutputStreams, StderrMessageStyle};
use crate::process::stopping::held_pipes::READER_KILL_AFTER;
use crate::process::stopping::{
    CommandKind, KillReason, ORPHAN_WAIT_MAX, SLOW_COMMAND_AFTER, StopNotice,
};

/// Tells the user on stderr that a command is slow to stop, or that its processes were killed.
/// `processes` lists the names and pids of the processes concerned.
pub(crate) fn print(
    notice: StopNotice,
    kind: CommandKind,
    processes: &str,
    style: StderrMessageStyle,
) {
    if let Some(message) = message(notice, kind, processes) {
        CliOutputStreams::with_style(style).note(&message);
    }
}

/// Returns the text that tells the user about a slow or killed command; `None` if `notice` needs no
/// message.
fn message(notice: StopNotice, kind: CommandKind, processes: &str) -> Option<String> {
    let slow_seconds = SLOW_COMMAND_AFTER.as_secs();
    Some(match notice {
        StopNotice::SlowCommand { is_quit: true } => format!(
            "warning: the command still runs {slow_seconds}s after SIGQUIT, which distdbctl takes \
             as a request to stop{}; for a thread dump, send SIGQUIT to the program itself: \
             {processes}",
            effect_of_stop(kind)
        ),
        StopNotice::SlowCommand { is_quit: false } => format!(
            "the command still runs {slow_seconds}s after it was asked to stop{}; waiting for \
             {processes}",
            effect_of_stop(kind)
        ),
        StopNotice::SlowLeftovers => format!("the command has ended; waiting for {processes}"),
        StopNotice::SlowJob => format!(
            "the command has ended; waiting for {processes}, whose stdin is a pipe of the job; a \
             server that should outlive the job needs </dev/null or setsid"
        ),
        StopNotice::ReadersLeft => format!(
            "warning: the job ends without waiting for {processes}, whose input a background \
             process keeps open; if that is the job's work, end the script with wait"
        ),
        StopNotice::Killed(KillReason::UnfinishedInput) => format!(
            "warning: killed {processes}, which still ran {}s after SIGTERM; a stop never ends \
             the input of a pipeline's reader, because that input is incomplete",
            READER_KILL_AFTER.as_secs()
        ),
        StopNotice::Survivors => format!(
            "SIGKILL has no effect on a process of another user, or one that waits for a disk; \
             waiting for {processes}"
        ),
        StopNotice::Killed(KillReason::Leftovers) => format!(
            "warning: killed what the command left running: {processes}; keep a server in the \
             foreground, or start it through a service manager"
        ),
        StopNotice::Killed(KillReason::StopDeadline) if kind == CommandKind::Restartable => {
            format!(
                "warning: the command did not end within --kill-after, and was killed: \
                 {processes}; allow for its shutdown and for any --drain, or set --stop-signal"
            )
        }
        StopNotice::Killed(KillReason::OrphanWaitOver) => format!(
            "warning: killed what still ran {}s after the command had been stopped: {processes}",
            ORPHAN_WAIT_MAX.as_secs()
        ),
        // Print nothing for these kills: either the user has asked for them, or another message
        // already reports their cause.
        StopNotice::Killed(
            KillReason::LeaseDeadline | KillReason::StopDeadline | KillReason::SecondInterrupt,
        ) => return None,
    })
}

/// Returns the end of the warning about a command that was asked to stop but still runs. It names
/// the consequence for this `kind` of command, and may be empty.
fn effect_of_stop(kind: CommandKind) -> &'static str {
    match kind {
        CommandKind::Registered => ", so the service is no longer registered",
        CommandKind::Restartable => ", so changes of its keys have to wait for its end",
        CommandKind::Job | CommandKind::Leader | CommandKind::Hook | CommandKind::HealthCheck => "",
    }
}

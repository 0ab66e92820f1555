//! The rules of a stop, as checks of what the stand-ins have logged.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::SIGTERM;
use nix::unistd::Pid;

use crate::process_trees::case::{Case, Stop};
use crate::process_trees::procfs;
use crate::process_trees::record::{Baseline, LoggedSignal, StandIn, StandInLog};
use crate::process_trees::tree::{CLEANUP, SURVIVOR};

/// How long distdb waits in a stop for the processes that outlive CMD.
pub(super) const ORPHAN_WAIT: Duration = Duration::from_secs(60);

/// How long the leftovers of a service that has ended by itself get between TERM and KILL.
const LEFTOVER_GRACE: Duration = Duration::from_secs(1);

/// How long the reader of a pipe that distdb holds open gets between TERM and KILL.
const READER_GRACE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Property {
    /// distdb sends a process TERM no more often than the user has asked for a stop.
    NoSecondTerm,
    NoEarlyKill,
    /// No process is left when the successor starts or the wrapper exits, except a job's daemons,
    /// and the leftovers of a job that has ended by itself.
    NoneLeft,
    /// A job's daemons, and the leftovers of a job that has ended by itself, get no signal.
    WorkUndisturbed,
    /// A stop's signal goes only to CMD and the children of shells; later, TERM goes to orphans.
    OnlyDownwards,
    /// A process gets no signal while its stdin is a pipe with a writer.
    ReaderSpared,
    /// A reader whose writer distdb has stopped does not see the end of its input.
    NoEndOfInput,
    /// CMD and the children of shells get the stop's signal, and each orphan gets TERM after CMD's
    /// end.
    SignalArrives,
    /// `once` and `queue take` don't record a run that was stopped.
    InterruptedIsNotDone,
    /// No message calls a process killed that has survived.
    SurvivorNotKilled,
    /// The tree starts, the wrapper ends, and the successor runs.
    Progress,
}

/// The violated properties, each with one example.
pub(super) type Violations = BTreeMap<Property, String>;

/// Judges the log of a run that is over.
pub(super) fn check(case: &Case, baseline: &Baseline, log: &StandInLog) -> Violations {
    let mut violations = Violations::new();
    for stand_in in &log.stand_ins {
        let mut report = |property, what: String| {
            violations.insert(property, format!("{} (pid {}) {what}", stand_in.name, stand_in.pid));
        };
        let is_from_distdb =
            |logged: &&LoggedSignal| !baseline.members.contains_key(&logged.sender);
        let from_distdb = || stand_in.signals.iter().filter(is_from_distdb);
        let term_count = from_distdb().filter(|logged| logged.signal == SIGTERM).count();
        if term_count > case.stop.request_count() {
            report(Property::NoSecondTerm, format!("got TERM {term_count} times from distdb"));
        }
        let is_spared = |pid| case.spares_daemons() && baseline.is_daemon(pid);
        for logged in from_distdb() {
            let delay = logged.seen_at - baseline.stopped_at;
            let what = format!("got {} from distdb {delay:.2?} after the stop", logged.signal);
            if case.spares_leftovers() || is_spared(stand_in.pid) {
                report(Property::WorkUndisturbed, what);
            } else if logged.writers.iter().any(|writer| !is_spared(*writer)) {
                report(Property::ReaderSpared, what);
            } else if !may_get(case, baseline, stand_in, logged) {
                report(Property::OnlyDownwards, what);
            }
        }
        let is_writer_stopped = !matches!(case.stop, Stop::CmdEnds | Stop::Int | Stop::KillGuard)
            && case.stop_signal.is_none()
            && baseline.is_below_shells(stand_in.pid);
        if stand_in.has_seen_end_of_input && is_writer_stopped && !is_spared(stand_in.pid) {
            report(Property::NoEndOfInput, "has seen the end of its input".to_owned());
        }
        let is_reader = baseline.is_below_reader(stand_in.pid)
            || stand_in.name == CLEANUP && case.tree.has_pipe;
        let of_reader = is_reader.then(|| baseline.stopped_at + READER_GRACE);
        let earliest = earliest_kill(case, baseline).into_iter().chain(of_reader).min();
        if let Some(killed_at) = stand_in.gone_at.filter(|_| !stand_in.has_logged_exit)
            && (is_spared(stand_in.pid) || earliest.is_none_or(|earliest| killed_at < earliest))
        {
            let delay = killed_at - baseline.stopped_at;
            report(Property::NoEarlyKill, format!("was killed {delay:.2?} after the stop"));
        }
    }
    violations
}

/// A running stand-in that has yet to get a signal that the stop owes it.
pub(super) fn awaiting_signal<'log>(
    case: &Case,
    baseline: &Baseline,
    log: &'log StandInLog,
) -> Option<&'log StandIn> {
    if case.spares_leftovers() {
        return None;
    }
    let has_cmd_ended = !procfs::is_running(baseline.cmd);
    log.running().find(|stand_in| {
        let first_signal_count = stand_in.count(case.first_signal());
        if stand_in.pid == baseline.cmd {
            return first_signal_count < case.stop.request_count();
        }
        let is_spared = baseline.is_below_reader(stand_in.pid)
            || case.spares_daemons() && is_of_daemon(baseline, stand_in.pid);
        if is_spared || stand_in.name == SURVIVOR || procfs::reads_pipe(stand_in.pid) {
            return false;
        }
        let is_reached = case.stop_signal.is_none() && baseline.is_below_shells(stand_in.pid);
        if is_reached && first_signal_count == 0 {
            return true;
        }
        // A shell's second signal may also hit its cleanup command before the exec, and be swallowed.
        let has_one_signal = case.stop != Stop::TermTwice && case.tree.scripts.len() == 1;
        let may_miss_term = stand_in.name == CLEANUP && !has_one_signal;
        let parent = procfs::parent(stand_in.pid);
        let is_orphan = parent.is_some_and(|parent| !baseline.members.contains_key(&parent));
        has_cmd_ended && is_orphan && !may_miss_term && stand_in.count(SIGTERM) == 0
    })
}

/// Whether `pid` was a daemon before the stop, or has since been started in a daemon's session.
pub(super) fn is_of_daemon(baseline: &Baseline, pid: Pid) -> bool {
    if baseline.members.contains_key(&pid) {
        return baseline.is_daemon(pid);
    }
    // A process that has ended has no session any more.
    let session = procfs::session(pid);
    let mut daemons = baseline.members.iter().filter(|(pid, _)| baseline.is_daemon(**pid));
    daemons.any(|(_, daemon)| session.is_none() || daemon.other_session == session)
}

/// Whether a stop may send this signal to this stand-in.
fn may_get(case: &Case, baseline: &Baseline, stand_in: &StandIn, logged: &LoggedSignal) -> bool {
    let is_top = baseline.members.get(&logged.parent).is_none_or(|parent| parent.is_shell);
    // While CMD runs, an orphan gets TERM only if it holds up the reader of a pipe.
    if logged.signal == SIGTERM && is_top && (!logged.was_cmd_running || case.tree.has_pipe) {
        return true;
    }
    if logged.signal != case.first_signal() || case.stop == Stop::CmdEnds {
        return false;
    }
    if case.stop_signal.is_some() {
        return stand_in.pid == baseline.cmd;
    }
    if stand_in.name == CLEANUP {
        // It starts after the first signal, so only a second one can reach it.
        return matches!(case.stop, Stop::TermTwice | Stop::TermThenDisconnect);
    }
    baseline.is_below_shells(stand_in.pid)
        || case.wrapper.runs_jobs() && baseline.is_behind_launchers(stand_in.pid)
}

/// When distdb may first kill a process; `None` if never.
fn earliest_kill(case: &Case, baseline: &Baseline) -> Option<Instant> {
    match case.stop {
        Stop::Term
        | Stop::Int
        | Stop::TermTwice
        | Stop::KillExec
        | Stop::TermBeyondTtl
        | Stop::TermBeyondLimit => {
            (!case.wrapper.registers()).then(|| baseline.cmd_last_seen_at + ORPHAN_WAIT)
        }
        Stop::Restart | Stop::RestartWithDeadline => Some(baseline.stopped_at + case.kill_after()),
        // The bound is exact unless the lease was renewed before the stop.
        Stop::TermThenDisconnect | Stop::Disconnect | Stop::PauseHolder => {
            Some(baseline.wrapper_started_at + case.ttl() * 9 / 10)
        }
        Stop::RevokeLease => {
            let deadline = baseline.wrapper_started_at + case.ttl() * 9 / 10;
            Some(deadline.min(baseline.stopped_at + case.ttl() * 15 / 100))
        }
        Stop::KillHolder | Stop::KillGuard => Some(baseline.stopped_at),
        Stop::CmdEnds if case.spares_leftovers() => None,
        Stop::CmdEnds => Some(baseline.stopped_at + LEFTOVER_GRACE),
    }
}

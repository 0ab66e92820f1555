//! The rules of a stop, as checks of what the stand-ins have logged.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::SIGTERM;

use crate::process_trees::case::{Case, Stop};
use crate::process_trees::procfs;
use crate::process_trees::record::{Baseline, LoggedSignal, StandIn, StandInLog};
use crate::process_trees::tree::CLEANUP;

/// How long distdb waits in a stop for the processes that outlive CMD.
pub(super) const ORPHAN_WAIT: Duration = Duration::from_secs(60);

/// How long the leftovers of a job that has ended by itself get before TERM.
const JOB_LEFTOVER_WAIT: Duration = Duration::from_secs(2);

/// How long the leftovers of a CMD that has ended by itself get between TERM and KILL.
const LEFTOVER_GRACE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Property {
    /// distdb sends a process TERM no more often than the user has asked for a stop.
    NoSecondTerm,
    NoEarlyKill,
    /// No process is left when the successor starts or the wrapper exits.
    NoneLeft,
    /// The leftovers of a CMD that has ended by itself get their time before TERM.
    NoEarlyTerm,
    /// A stop's signal goes only to CMD or its group; later, TERM goes only to orphans.
    OnlyDownwards,
    /// CMD or its group gets the stop's signal, and each orphan gets TERM after CMD's end.
    SignalArrives,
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
        let is_from_distdb = |logged: &&LoggedSignal| !baseline.members.contains(&logged.sender);
        let from_distdb = || stand_in.signals.iter().filter(is_from_distdb);
        let term_count = from_distdb().filter(|logged| logged.signal == SIGTERM).count();
        if term_count > case.stop.request_count() {
            report(Property::NoSecondTerm, format!("got TERM {term_count} times from distdb"));
        }
        for logged in from_distdb() {
            let delay = logged.seen_at - baseline.stopped_at;
            let what = format!("got {} from distdb {delay:.2?} after the stop", logged.signal);
            if case.stop == Stop::CmdEnds {
                if case.spares_leftovers() || delay < leftover_wait(case) {
                    report(Property::NoEarlyTerm, what);
                }
            } else if !may_get(case, baseline, stand_in, logged) {
                report(Property::OnlyDownwards, what);
            }
        }
        if let Some(killed_at) = stand_in.gone_at.filter(|_| !stand_in.has_logged_exit)
            && earliest_kill(case, baseline).is_none_or(|earliest| killed_at < earliest)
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
    let has_cmd_ended = !procfs::is_running(baseline.cmd);
    log.running().find(|stand_in| {
        let first_signal_count = stand_in.count(case.first_signal());
        if stand_in.pid == baseline.cmd {
            return first_signal_count < case.stop.request_count();
        }
        // On a terminal the group is also the caller's, so it is not signalled as a whole.
        let is_group_signalled = case.stop_signal.is_none() && !case.has_terminal;
        let was_in_group = stand_in.group == baseline.cmd_group && stand_in.name != CLEANUP;
        if is_group_signalled && was_in_group && first_signal_count == 0 {
            return true;
        }
        // The user's second TERM may hit a cleanup command before its exec, and be swallowed.
        let may_miss_term = stand_in.name == CLEANUP && case.stop == Stop::TermTwice;
        let parent = procfs::parent(stand_in.pid);
        let is_orphan = parent.is_some_and(|parent| !baseline.members.contains(&parent));
        has_cmd_ended && is_orphan && !may_miss_term && stand_in.count(SIGTERM) == 0
    })
}

/// Whether a stop may send this signal to this stand-in.
fn may_get(case: &Case, baseline: &Baseline, stand_in: &StandIn, logged: &LoggedSignal) -> bool {
    let is_orphan = !baseline.members.contains(&logged.parent);
    if logged.signal == SIGTERM && is_orphan && !logged.was_cmd_running {
        return true;
    }
    if logged.signal != case.first_signal() {
        return false;
    }
    if case.stop_signal.is_some() {
        return stand_in.pid == baseline.cmd;
    }
    // A cleanup command starts after the first signal, so only a second one can reach it.
    let signals_again = matches!(case.stop, Stop::TermTwice | Stop::TermThenDisconnect);
    stand_in.group == baseline.cmd_group && (stand_in.name != CLEANUP || signals_again)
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
        Stop::RevokeLease | Stop::KillHolder | Stop::KillGuard => Some(baseline.stopped_at),
        Stop::CmdEnds if case.spares_leftovers() => None,
        Stop::CmdEnds => Some(baseline.stopped_at + leftover_wait(case) + LEFTOVER_GRACE),
    }
}

/// How long leftovers run undisturbed after CMD has ended by itself.
fn leftover_wait(case: &Case) -> Duration {
    if case.wrapper.runs_jobs() { JOB_LEFTOVER_WAIT } else { Duration::ZERO }
}

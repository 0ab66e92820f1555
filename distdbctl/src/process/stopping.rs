//! The rules by which a user's command and its descendants end. This module only decides, without
//! IO; the command's parent gathers the facts and sends the signals, in [`run`](super::run).
//!
//! A *run* is the command with all its descendants. A *stop* begins when `distdbctl` gets a signal
//! that asks it to end, when `exec` restarts its command, when a hook times out, or when a lease
//! can't be renewed. A *leftover* is a process that outlives the command. A *daemon* is a process
//! that has left the command's session.
//!
//! # Rules
//!
//! 1. **A stop begins with one signal:** the user's, or else TERM. It goes to the command. A shell
//!    runs its trap only after its foreground child has ended, so each shell that gets the signal
//!    has it sent to its children, too, also if make or sudo forwards it to that shell. In a job,
//!    it also reaches a trap behind any launcher. With `--stop-signal`, that signal goes to the
//!    command alone instead. A terminal's signals are never translated.
//! 2. **A stop travels downwards.** Once the command has ended, each orphan that has not had TERM
//!    gets it, as in rule 1. So a master process can stop its own workers.
//! 3. **A pipe's reader is spared** until its writers in the run have been gone for 2 s, so a
//!    logger outlives the cleanup that it logs. If only orphans still write to it, or to a shell's
//!    `$(...)`, they get TERM at once.
//! 4. **A reader of data sees no end of input** when its writer is stopped, because the pipe is
//!    held open. It gets TERM as in rule 3, and KILL 10 s later. Under `register`, or in a stop
//!    with a deadline, that KILL is only for a reader that ignores TERM. A pipe that is a writer's
//!    stderr is a log, and ends, because sed and gzip flush only then.
//! 5. **A stop spares a job's daemons,** also those that its trap starts. A session that belongs to
//!    the job when a stop is requested stays the job's.
//! 6. **A stopped run ends with its last process.** The whole run gets KILL only at a deadline:
//!    that of the lease, of `--kill-after` or of `--command-timeout`. Without one, KILL comes a
//!    minute after the command's end, except for `register`. A further Ctrl-C after the command's
//!    end kills, too. A process that survives KILL is waited for.
//! 7. **If the command ends without a stop,** [`LeftoverRule`] says what happens to the leftovers.
//!    A stop that begins meanwhile takes over.
//! 8. **Nobody waits in silence.** A slow end is reported, with the processes that it waits for.
//!
//! # Properties
//!
//! The same program without distdb decides what is right, so `make services` runs real jobs both
//! ways. The seeded tests check these properties with model processes and with real ones:
//!
//! - No process gets TERM twice, unless the user sends it twice.
//! - No process gets a signal while its parent runs, unless that parent is a shell that has had
//!   one, the process leads to a job's shell with a trap, or it reads a held pipe.
//! - A shell's trap runs, unless a process that has had the signal ignores it.
//! - No reader of data outlives a stopped writer without its pipe being held.
//! - A job that nobody stops gets no signal, and lasts until its output is read.
//! - No process is killed earlier than rules 4, 6 and 7 say, and none later.
//! - A run that is being ended lasts as long as any of its processes, except a job's daemons.
//!
//! # Not done
//!
//! The manual's page on processes lists what users can meet. Beyond that:
//!
//! - A child that a nested shell forks between the listing and the signal does not get the signal
//!   until it is an orphan. Only the command itself is paused for the listing.
//! - A stop ignores the signals that the run sends to its own group, but only if the sender is
//!   listed. One that lives for a moment, such as /bin/kill, looks like the user.

pub(super) mod graph;
mod held_pipes;
pub(super) mod job;
#[cfg(test)]
mod model;
pub(crate) mod notices;
pub(super) mod recipients;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use crate::process::boottime::BootClockInstant;
use crate::process::forward::ForwardedSignal;
use crate::process::signal_number::SignalNumber;
use crate::process::stopping::graph::{Process, StdinState};
use crate::process::stopping::job::{JobEnd, LOOK_PAUSE};
use crate::process::stopping::recipients::{Deliveries, PIPE_DRAIN_TIME, Recipients};

/// The time between TERM and KILL under [`LeftoverRule::End`].
pub(super) const LEFTOVER_KILL_AFTER: Duration = Duration::from_secs(1);

/// In a stop without a deadline, the time between the command's end and KILL for its leftovers.
pub(super) const ORPHAN_WAIT_MAX: Duration = Duration::from_secs(60);

/// How long after the beginning of a stop the user is notified that the command still runs.
pub(super) const SLOW_COMMAND_AFTER: Duration = Duration::from_secs(10);

/// In a stop, how long after the command's end the user is notified of processes that still run.
const SLOW_LEFTOVERS_AFTER: Duration = Duration::from_secs(1);

/// How long after the end of a job's command the user is notified that the job's work goes on.
const SLOW_JOB_AFTER: Duration = Duration::from_secs(2);

/// A process that still runs this long after KILL belongs to another user, or waits for a disk.
pub(super) const SURVIVORS_AFTER: Duration = Duration::from_secs(2);

/// The bounds of the pause between two listings of a run that is ending. The kernel announces
/// neither a new orphan, nor a new session, nor a closed pipe. The pause grows over time, because
/// each listing reads all of /proc.
const SCAN_PAUSE_MIN: Duration = Duration::from_millis(10);
const SCAN_PAUSE_MAX: Duration = Duration::from_secs(1);

/// What a user's command is run for. This decides what happens to processes that it leaves behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CommandKind {
    /// The command of `lock`, `once` or `queue take`.
    Job,
    /// The command of `elect`.
    Leader,
    /// The command of `register`.
    Registered,
    /// The command of `exec --restart`.
    Restartable,
    /// The command of `watch`, the `--check` or `--reload` of `render`, or the editor of `edit`.
    Hook,
    /// The `--check` of a rollout.
    HealthCheck,
}

impl CommandKind {
    fn leftover_rule(self) -> LeftoverRule {
        match self {
            Self::Job => LeftoverRule::AwaitReaders,
            Self::Leader | Self::Registered | Self::HealthCheck => LeftoverRule::End,
            Self::Restartable | Self::Hook => LeftoverRule::Leave,
        }
    }
}

/// What happens to the leftovers of a command that has ended by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeftoverRule {
    /// Those that read the rest of its output, like gzip in `tee >(gzip >dump.gz)`, are waited for
    /// without a limit. The others keep running.
    AwaitReaders,
    /// They get TERM as in rules 2 to 4, and KILL a second later.
    End,
    /// They keep running, like a server that a hook has started.
    Leave,
}

/// The times at which a command is stopped unless its lease is renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KillDeadlines {
    /// When the command is asked to stop.
    pub(crate) term_at: BootClockInstant,
    /// When all processes of the run get SIGKILL.
    pub(crate) kill_at: BootClockInstant,
}

impl KillDeadlines {
    /// The deadlines of a command that depends on no lease.
    pub(crate) fn never() -> Self {
        let century = Duration::from_secs(100 * 365 * 24 * 3_600);
        let never = BootClockInstant::now() + century;
        Self { term_at: never, kill_at: never }
    }
}

/// A signal that has asked `distdbctl` to terminate, and so begins a stop of the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UserStopRequest {
    pub(super) signal: SignalNumber,
    pub(super) is_from_terminal: bool,
    /// The pid of the process that has sent the signal, or 0.
    pub(super) sender: i32,
    /// The signal to forward; `None` if the terminal has already sent it to the command.
    pub(super) forward: Option<ForwardedSignal>,
}

/// What [`StopPolicy::next_step`] needs to know about the processes of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NeededFacts {
    Nothing,
    Processes,
    /// Also the [`StdinState`] of each process.
    StdinStates,
    /// Also which processes are shells, and which pipes connect them. That takes longer to read.
    ShellsAndPipes,
}

/// What the command's parent is to do next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StopStep {
    /// Send this signal to the command. If it is for a shell's children too,
    /// [`StopPolicy::recipients`] names them.
    SignalCommand(ForwardedSignal),
    /// Send these signals to descendants of the command.
    SignalDescendants(Deliveries),
    /// Kill all processes of the run, and wait as in [`Self::Wait`].
    Kill(BootClockInstant),
    /// Print this notice for the user.
    Notify(StopNotice),
    /// End the run, and leave the leftovers running.
    Leave,
    /// Wait for an instruction, the end of a child, or this time.
    Wait(BootClockInstant),
}

/// Why the processes of a run are killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum KillReason {
    LeaseDeadline,
    /// The time of `--kill-after` or `--command-timeout` is over.
    StopDeadline,
    /// A stop without a deadline has waited for [`ORPHAN_WAIT_MAX`].
    OrphanWaitOver,
    SecondInterrupt,
    /// The reader of a held pipe has outlived TERM.
    UnfinishedInput,
    /// The command has ended by itself, and its leftovers may not stay.
    Leftovers,
}

/// Something about the end of a run that the user should know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StopNotice {
    /// The command still runs [`SLOW_COMMAND_AFTER`] after a stop began. `is_quit` says that the
    /// user has sent QUIT, which some programs take as a request for a thread dump.
    SlowCommand { is_quit: bool },
    /// The command has ended, and the stop waits for its leftovers.
    SlowLeftovers,
    /// A job's command has ended by itself, and its output is still being read.
    SlowJob,
    /// A job ends although processes read a pipe that one of its leftovers keeps open.
    ReadersLeft,
    /// Processes have survived KILL.
    Survivors,
    /// `distdbctl` has killed processes of the run.
    Killed(KillReason),
}

/// The state of one run, from which [`Self::next_step`] decides which signal to send or how long to
/// wait.
#[derive(Debug)]
pub(super) struct StopPolicy {
    kind: CommandKind,
    stop_signal: Option<SignalNumber>,
    /// The session in which the command has started, and the one that it may have created itself.
    sessions: [Pid; 2],
    lease: KillDeadlines,
    /// Whether a stop has begun because the lease was not renewed in time. A later renewal does not
    /// undo that.
    is_late: bool,
    command_ended_at: Option<BootClockInstant>,
    stop: Option<Stop>,
    recipients: Recipients,
    leftover_rule: LeftoverRule,
    leftovers: LeftoverPhase,
    job_end: JobEnd,
    /// The sessions that belonged to a job when a stop was requested, such as that of `su`. Their
    /// orphans are no daemons.
    pub(super) job_sessions: BTreeSet<Pid>,
    /// Whether `job_sessions` has those of the latest request.
    has_job_sessions: bool,
    /// When the run first got KILL, and why.
    killed: Option<(BootClockInstant, KillReason)>,
    /// The notices about processes that outlive the command or KILL. Each is given only once.
    notified: Vec<StopNotice>,
}

/// The state of an attempt to stop the command and its descendants.
#[derive(Debug)]
struct Stop {
    began_at: BootClockInstant,
    /// The signals that have yet to be sent to the command.
    unsent: VecDeque<ForwardedSignal>,
    /// Whether the signal of [`StopPolicy::own_stop_signal`] has been queued, and for whom.
    own_signal: OwnSignal,
    /// The deadline of `--kill-after` or `--command-timeout`.
    kill_at: Option<BootClockInstant>,
    has_second_interrupt: bool,
    /// When to report that the command still runs, and whether the user has sent QUIT.
    slow_command_notice: Option<(BootClockInstant, bool)>,
}

impl Stop {
    fn new(now: BootClockInstant, is_quit: bool) -> Self {
        Self {
            began_at: now,
            unsent: VecDeque::new(),
            own_signal: OwnSignal::Unsent,
            kill_at: None,
            has_second_interrupt: false,
            slow_command_notice: Some((now + SLOW_COMMAND_AFTER, is_quit)),
        }
    }
}

/// Whether the signal that `distdbctl` uses to stop the command has been queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OwnSignal {
    Unsent,
    /// `distdbctl` has sent the signal on its own initiative. The user's first request for the same
    /// signal is then not forwarded.
    SentUnasked,
    SentForUser,
}

/// The progress in ending the processes left behind by a command that has ended without a stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeftoverPhase {
    /// It is not known yet whether the command ended by itself. `distdbctl` may still report a
    /// signal that ended it, which begins a stop instead.
    Unconfirmed,
    Confirmed,
    /// The leftovers are being ended, and get KILL at this time.
    EndingBy(BootClockInstant),
}

impl StopPolicy {
    /// `command` is the command's pid, and `session` the session in which it has started.
    pub(super) fn new(
        kind: CommandKind,
        stop_signal: Option<SignalNumber>,
        lease: KillDeadlines,
        command: Pid,
        session: Pid,
    ) -> Self {
        // No signal is forwarded to a health check, so it is known to have ended by itself.
        let is_check = kind == CommandKind::HealthCheck;
        let leftovers =
            if is_check { LeftoverPhase::Confirmed } else { LeftoverPhase::Unconfirmed };
        let mut recipients = Recipients::new(command, kind == CommandKind::Job);
        recipients.held.kills_readers = kind != CommandKind::Registered;
        Self {
            kind,
            stop_signal,
            sessions: [session, command],
            lease,
            is_late: false,
            command_ended_at: None,
            stop: None,
            recipients,
            leftover_rule: kind.leftover_rule(),
            leftovers,
            job_end: JobEnd::default(),
            job_sessions: [session, command].into(),
            has_job_sessions: false,
            killed: None,
            notified: Vec::new(),
        }
    }

    /// Whether a stop has begun, or the leftovers of a command that has ended are being ended.
    pub(super) fn is_ending(&self) -> bool {
        let ends_leftovers = self.leftover_rule == LeftoverRule::End
            && self.leftovers != LeftoverPhase::Unconfirmed
            && self.command_ended_at.is_some();
        self.stop.is_some() || ends_leftovers
    }

    /// Returns why the signals that are sent now count as killing; `None` if they only ask for a
    /// stop.
    pub(super) fn kill_reason(&self) -> Option<KillReason> {
        let ends_leftovers = self.is_ending() && self.stop.is_none();
        self.killed.map(|(_, reason)| reason).or(ends_leftovers.then_some(KillReason::Leftovers))
    }

    /// Whether the process has left the command's session.
    pub(super) fn is_daemon(&self, process: &Process) -> bool {
        process.session.is_some_and(|session| !self.sessions.contains(&session))
    }

    /// Whether `notice` names the process.
    pub(super) fn is_named_in(&self, notice: StopNotice, process: &Process) -> bool {
        match notice {
            StopNotice::SlowJob => self.job_end.readers.contains(&process.pid),
            StopNotice::ReadersLeft => {
                process.stdin == StdinState::PipeWithWriter && !self.is_daemon(process)
            }
            StopNotice::SlowCommand { .. }
            | StopNotice::SlowLeftovers
            | StopNotice::Survivors
            | StopNotice::Killed(_) => true,
        }
    }

    /// Whether [`Self::choose_daemons`] must be called before the next step.
    pub(super) fn may_find_daemons(&self, run: &[Process]) -> bool {
        self.is_stopping_job()
            && (!self.has_job_sessions || job::may_have_daemons(run, &self.job_sessions))
    }

    /// Returns the sessions that a job's stop spares (rule 5), to be left out of all later
    /// listings. `run` must have the roles of its processes.
    pub(super) fn choose_daemons(&mut self, run: &[Process]) -> BTreeSet<Pid> {
        let [daemons, of_job] = job::sort_sessions(run, &self.job_sessions);
        if !self.has_job_sessions {
            self.has_job_sessions = true;
            self.job_sessions = of_job;
        }
        daemons
    }

    fn is_stopping_job(&self) -> bool {
        self.kind == CommandKind::Job && self.stop.is_some()
    }

    /// The pipes whose write end must be open before the signals of the latest step are sent.
    pub(super) fn held_pipes(&self) -> impl Iterator<Item = &Path> {
        self.recipients.held.pipes()
    }

    /// Whether the run was stopped because its lease was not renewed in time.
    pub(super) fn is_late(&self) -> bool {
        self.is_late
    }

    pub(super) fn on_lease_deadlines(&mut self, deadlines: KillDeadlines) {
        if self.is_late {
            self.lease.kill_at = self.lease.kill_at.min(deadlines.kill_at);
        } else {
            self.lease = deadlines;
        }
    }

    pub(super) fn on_user_stop(&mut self, now: BootClockInstant, request: UserStopRequest) {
        let is_interrupt = request.is_from_terminal && request.signal == Signal::SIGINT;
        let is_quit = request.signal == Signal::SIGQUIT;
        let is_repeated = self.stop.is_some();
        self.has_job_sessions = false;
        let own = self.own_stop_signal();
        let is_translated = self.stop_signal.is_some() && !request.is_from_terminal;
        let forward = if is_translated { Some(own) } else { request.forward };
        let stop = self.stop.get_or_insert_with(|| Stop::new(now, is_quit));
        // While the command runs, Ctrl-C is the command's to interpret, as under flock(1).
        stop.has_second_interrupt |= is_interrupt && is_repeated && self.command_ended_at.is_some();
        // A job may be interactive, like psql, where Ctrl-C only cancels a query.
        let may_be_interactive = is_interrupt && self.kind == CommandKind::Job;
        if !is_repeated && may_be_interactive {
            stop.slow_command_notice = None;
        }
        if forward == Some(own) {
            let is_met = stop.own_signal == OwnSignal::SentUnasked;
            stop.own_signal = OwnSignal::SentForUser;
            if is_met {
                return;
            }
        }
        stop.unsent.extend(forward);
    }

    /// Begins a stop on distdbctl's own initiative. `kill_at` is its deadline for SIGKILL, if any.
    pub(super) fn begin_stop(&mut self, now: BootClockInstant, kill_at: Option<BootClockInstant>) {
        let own = self.own_stop_signal();
        if let Some(kill_at) = kill_at {
            self.recipients.shorten_waits(kill_at - now);
            self.recipients.held.kills_readers = false;
        }
        let stop = self.stop.get_or_insert_with(|| Stop::new(now, false));
        stop.kill_at = stop.kill_at.into_iter().chain(kill_at).min();
        if stop.own_signal == OwnSignal::Unsent {
            stop.own_signal = OwnSignal::SentUnasked;
            stop.unsent.push_back(own);
        }
    }

    pub(super) fn on_command_ended(&mut self, now: BootClockInstant) {
        self.command_ended_at.get_or_insert(now);
    }

    /// Records that `distdbctl` has passed on all signals that may have ended the command.
    /// `is_signalled` says that it died of one that begins no stop, such as SIGHUP. A job is then
    /// stopped, because a shell's foreground command must not go on without the lock.
    pub(super) fn on_command_end_seen(&mut self, now: BootClockInstant, is_signalled: bool) {
        if is_signalled && self.kind == CommandKind::Job {
            self.begin_stop(now, None);
        }
        if self.leftovers == LeftoverPhase::Unconfirmed {
            self.leftovers = LeftoverPhase::Confirmed;
        }
    }

    /// Makes leftover processes get TERM at once, because the command is to be started again.
    pub(super) fn forbid_leftovers(&mut self) {
        self.leftover_rule = LeftoverRule::End;
    }

    /// Returns the processes of `run` that get the signal of a [`StopStep::SignalCommand`] now.
    pub(super) fn recipients(
        &mut self,
        now: BootClockInstant,
        signal: ForwardedSignal,
        run: &[Process],
    ) -> Deliveries {
        self.recipients.of_stop_signal(now, signal, run)
    }

    /// When the run is killed unless something changes.
    pub(super) fn kill_at(&self, now: BootClockInstant) -> BootClockInstant {
        self.next_kill(now).0
    }

    /// Says what the caller must find out for [`Self::next_step`] at the time `now`.
    pub(super) fn needed_facts(&mut self, now: BootClockInstant) -> NeededFacts {
        if now >= self.lease.term_at.min(self.lease.kill_at) && !self.is_late {
            self.is_late = true;
            self.recipients.shorten_waits(self.lease.kill_at - now);
            self.begin_stop(now, None);
        }
        let has_ended = self.command_ended_at.is_some();
        if now >= self.kill_at(now) {
            NeededFacts::Processes
        } else if self.recipients.has_pending() || has_ended && self.is_ending() {
            NeededFacts::ShellsAndPipes
        } else if has_ended && self.leftover_rule == LeftoverRule::AwaitReaders {
            NeededFacts::StdinStates
        } else if has_ended || self.is_stopping_job() {
            NeededFacts::Processes
        } else {
            NeededFacts::Nothing
        }
    }

    /// Returns the next step, and assumes that the caller takes it. `run` has the facts that
    /// [`Self::needed_facts`] has asked for at the same `now`. The run must not be over: if the
    /// command has ended and `run` is empty, processes are left that the caller can't see.
    pub(super) fn next_step(&mut self, now: BootClockInstant, run: &[Process]) -> StopStep {
        let (kill_at, reason) = self.next_kill(now);
        if now >= kill_at {
            return self.kill(now, reason);
        }
        let wake_at = if self.is_late { kill_at } else { kill_at.min(self.lease.term_at) };
        let step = match (self.command_ended_at, self.stop.is_some()) {
            (None, false) => StopStep::Wait(wake_at),
            (None, true) => self.stop_command(now, run),
            (Some(ended_at), true) => self.stop_orphans(now, ended_at, run),
            (Some(ended_at), false) => self.handle_leftovers(now, ended_at, run),
        };
        if let StopStep::Wait(at) = step { StopStep::Wait(at.min(wake_at)) } else { step }
    }

    /// The signal with which `distdbctl` stops the command (rule 1).
    fn own_stop_signal(&self) -> ForwardedSignal {
        let default = ForwardedSignal::through_shells(Signal::SIGTERM);
        self.stop_signal.map_or(default, ForwardedSignal::to_command)
    }

    /// When the run is killed unless something changes, and why (rules 6 and 7).
    fn next_kill(&self, now: BootClockInstant) -> (BootClockInstant, KillReason) {
        let earlier = match (&self.stop, self.leftovers) {
            _ if self.killed.is_some() => self.killed,
            (Some(Stop { has_second_interrupt: true, .. }), _) => {
                Some((now, KillReason::SecondInterrupt))
            }
            (Some(Stop { kill_at: Some(at), .. }), _) => Some((*at, KillReason::StopDeadline)),
            // Two cases need no limit here. A run whose lease was not renewed is killed at the
            // lease's deadline. Whatever runs `register`, such as systemd or `exec --restart`, has
            // its own limit.
            (Some(_), _) if self.is_late || self.kind == CommandKind::Registered => None,
            // The readers of a job's output may have run for hours when the stop begins.
            (Some(stop), _) => self
                .command_ended_at
                .map(|at| (at.max(stop.began_at) + ORPHAN_WAIT_MAX, KillReason::OrphanWaitOver)),
            (None, LeftoverPhase::EndingBy(at)) => Some((at, KillReason::Leftovers)),
            (None, _) => None,
        };
        let of_lease = (self.lease.kill_at, KillReason::LeaseDeadline);
        earlier.filter(|(at, _)| *at < self.lease.kill_at).unwrap_or(of_lease)
    }

    /// Returns the next step of a run whose deadline has passed (rules 6 and 8).
    fn kill(&mut self, now: BootClockInstant, reason: KillReason) -> StopStep {
        let (killed_at, _) = *self.killed.get_or_insert((now, reason));
        if now >= killed_at + SURVIVORS_AFTER {
            // A health check protects nothing, and its result is awaited.
            if self.kind == CommandKind::HealthCheck && self.command_ended_at.is_some() {
                return StopStep::Leave;
            }
            if self.note_once(StopNotice::Survivors) {
                return StopStep::Notify(StopNotice::Survivors);
            }
        }
        StopStep::Kill(next_scan(now, killed_at))
    }

    /// Returns the next step of a stop while the command still runs (rules 1, 3, 4 and 8).
    fn stop_command(&mut self, now: BootClockInstant, run: &[Process]) -> StopStep {
        let stop = self.stop.as_mut().expect("a stop is under way");
        if let Some(signal) = stop.unsent.pop_front() {
            return StopStep::SignalCommand(signal);
        }
        if let Some((_, is_quit)) = stop.slow_command_notice.take_if(|(at, _)| *at <= now) {
            return StopStep::Notify(StopNotice::SlowCommand { is_quit });
        }
        let wake_at = stop.slow_command_notice.map_or(self.lease.kill_at, |(at, _)| at);
        if !self.recipients.has_pending() {
            return StopStep::Wait(wake_at);
        }
        let scan_at = next_scan(now, stop.began_at);
        self.signal_those_due(now, run).unwrap_or(StopStep::Wait(wake_at.min(scan_at)))
    }

    /// Returns the next step of a stop after the command has ended (rules 2 to 4, and 8).
    fn stop_orphans(
        &mut self,
        now: BootClockInstant,
        ended_at: BootClockInstant,
        run: &[Process],
    ) -> StopStep {
        let since = ended_at.max(self.stop.as_ref().expect("a stop is under way").began_at);
        if let Some(step) = self.signal_those_due(now, run) {
            return step;
        }
        if now >= since + SLOW_LEFTOVERS_AFTER && self.note_once(StopNotice::SlowLeftovers) {
            return StopStep::Notify(StopNotice::SlowLeftovers);
        }
        StopStep::Wait(next_scan(now, since))
    }

    /// Returns the next step after the command has ended by itself, without a stop (rule 7).
    fn handle_leftovers(
        &mut self,
        now: BootClockInstant,
        ended_at: BootClockInstant,
        run: &[Process],
    ) -> StopStep {
        if self.leftovers == LeftoverPhase::Unconfirmed {
            return StopStep::Wait(self.lease.kill_at);
        }
        match self.leftover_rule {
            LeftoverRule::Leave => StopStep::Leave,
            LeftoverRule::AwaitReaders => self.await_readers(now, ended_at, run),
            LeftoverRule::End => {
                let step = self.signal_those_due(now, run);
                if self.leftovers == LeftoverPhase::Confirmed {
                    let drain =
                        if self.recipients.spares_any() { PIPE_DRAIN_TIME } else { Duration::ZERO };
                    self.leftovers = LeftoverPhase::EndingBy(now + drain + LEFTOVER_KILL_AFTER);
                }
                step.unwrap_or(StopStep::Wait(next_scan(now, ended_at)))
            }
        }
    }

    /// Returns the next step of a job whose command has ended by itself.
    fn await_readers(
        &mut self,
        now: BootClockInstant,
        ended_at: BootClockInstant,
        run: &[Process],
    ) -> StopStep {
        let leftovers: Vec<_> = run.iter().filter(|process| !self.is_daemon(process)).collect();
        let has_only_daemons = leftovers.is_empty() && !run.is_empty();
        if has_only_daemons || self.job_end.has_ended(now, &leftovers) {
            let notice = StopNotice::ReadersLeft;
            let has_readers = leftovers.iter().any(|process| self.is_named_in(notice, process));
            let is_due = has_readers && self.note_once(notice);
            if is_due { StopStep::Notify(notice) } else { StopStep::Leave }
        } else if self.job_end.readers.is_empty() {
            StopStep::Wait(now + LOOK_PAUSE)
        } else if now >= ended_at + SLOW_JOB_AFTER && self.note_once(StopNotice::SlowJob) {
            StopStep::Notify(StopNotice::SlowJob)
        } else {
            StopStep::Wait(next_scan(now, ended_at))
        }
    }

    fn signal_those_due(&mut self, now: BootClockInstant, run: &[Process]) -> Option<StopStep> {
        let due = self.recipients.due(now, self.command_ended_at, run);
        if due.is_empty() { None } else { Some(StopStep::SignalDescendants(due)) }
    }

    /// Records that `notice` is given. Returns `false` if it was given before.
    fn note_once(&mut self, notice: StopNotice) -> bool {
        let is_new = !self.notified.contains(&notice);
        if is_new {
            self.notified.push(notice);
        }
        is_new
    }
}

/// Returns when to list the processes again, in a wait that has lasted from `since` until `now`.
fn next_scan(now: BootClockInstant, since: BootClockInstant) -> BootClockInstant {
    now + ((now - since) / 10).clamp(SCAN_PAUSE_MIN, SCAN_PAUSE_MAX)
}

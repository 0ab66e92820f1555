//! One run of a user's command, seen from the command's parent, which applies the rules of
//! [`stopping`](super::stopping). That parent is a subreaper, so the run's orphans become its
//! children. For a hook, the parent is a subreaper only during a stop, because a hook may start
//! daemons.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{ChildStdin, Command, ExitStatus};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpgid, getsid};
use rustix::process::WaitOptions;
use serde::{Deserialize, Serialize};

use crate::error::exit::CliExitCode;
use crate::process::boottime::BootClockInstant;
use crate::process::descriptors;
use crate::process::forward::{ForwardedSignal, SignalReach};
use crate::process::helper::death_signal::DeathSignalSender;
use crate::process::helper::{ChildLaunchSpec, ChildSetup, LaunchedChild, descendants};
use crate::process::signal_number::SignalNumber;
use crate::process::signals::ReceivedSignal;
use crate::process::stopping::recipients::Deliveries;
use crate::process::stopping::{
    CommandKind, KillDeadlines, KillReason, NeededFacts, StopNotice, StopPolicy, StopStep,
    UserStopRequest,
};
use crate::process::tree::{self, ProcessNames, ProcessTree};

/// While a job's output is read, the end of each leftover wakes this process. After a listing, it
/// rests this many times as long as the listing took, so that it leaves the CPU to the job.
const REST_FACTOR: u32 = 9;

/// The longest such rest, which may delay the beginning of a stop at a lease's deadline.
const REST_MAX: Duration = Duration::from_millis(250);

/// The commands that this process is running, each with its status once it has been reaped.
/// `render` runs a check beside a reload, and each of these runs may reap the other's command.
static COMMANDS: Mutex<BTreeMap<Pid, Option<ExitStatus>>> = Mutex::new(BTreeMap::new());

/// A command that the user has given, and how it is to be stopped.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UserCommand<'a> {
    pub(crate) words: &'a [OsString],
    pub(crate) kind: CommandKind,
    /// The value of `--stop-signal`; `None` means SIGTERM.
    pub(crate) stop_signal: Option<SignalNumber>,
}

impl<'a> UserCommand<'a> {
    /// Wraps the user's command of `lock`, `once` or `queue take`. Such a job is stopped with the
    /// default signal, SIGTERM.
    pub(crate) fn job(words: &'a [OsString]) -> Self {
        Self { words, kind: CommandKind::Job, stop_signal: None }
    }
}

/// The settings with which a user's command is started and stopped.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RunSettings {
    pub(crate) kind: CommandKind,
    /// The signal that asks the command to stop, from `--stop-signal`. `None` means SIGTERM.
    pub(crate) stop_signal: Option<SignalNumber>,
    pub(crate) deadlines: KillDeadlines,
    pub(crate) setup: ChildSetup,
}

/// An instruction from `distdbctl` to the code that supervises a user's command. That code runs
/// either in `distdbctl` itself, or in a separate guard process, which gets each instruction as a
/// line of JSON.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RunInstruction {
    /// The lease has new deadlines: stop and kill the command at these times, unless later ones
    /// arrive.
    Until(KillDeadlines),
    /// Send the command a signal that does not ask it to stop.
    Signal(ForwardedSignal),
    /// Begin to stop the command, because `distdbctl` has received a signal that requests this.
    UserStop(UserStopRequest),
    /// Begin to stop the command, and at this time kill whatever is left of it and its descendants.
    StopBy(BootClockInstant),
    /// `distdbctl` has seen the command's exit, and has passed on all signals that it had received
    /// by then. Only now can the supervisor tell whether the command was asked to stop, or has
    /// ended by itself.
    CommandEndSeen {
        /// The id under which an [`ended_guard`](super::helper::ended_guard) frees the leftovers.
        job_id: Option<u128>,
    },
    /// Terminate the processes that the command left behind, even if its [`CommandKind`] lets them
    /// stay.
    EndLeftovers,
    /// Let the child process, which waits after its creation, execute the user's command. This
    /// closes [`LaunchedChild::gate`]. `distdbctl` sends it after forwarding the signals that
    /// arrived before the child existed.
    Begin,
}

impl RunInstruction {
    /// Translates a signal that `distdbctl` has received into an instruction to stop the command or
    /// to forward the signal; `None` if neither is needed. `running` is the command's pid, if that
    /// process existed before the signal arrived.
    pub(crate) fn for_signal(
        received: ReceivedSignal,
        running: Option<Pid>,
        kind: CommandKind,
    ) -> Option<Self> {
        let ReceivedSignal { signal, is_from_terminal, sender, .. } = received;
        let forward = ForwardedSignal::of(received, running);
        // A hook may be an editor, to which Ctrl-C means something else.
        let is_left_to_hook = kind == CommandKind::Hook && is_from_terminal;
        if received.asks_to_stop() && !is_left_to_hook {
            let request = UserStopRequest { signal, is_from_terminal, sender, forward };
            return Some(Self::UserStop(request));
        }
        forward.map(Self::Signal)
    }
}

/// Whether a user's command still needs supervision, or has ended with an exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunProgress {
    /// The command or its descendants still run. Call [`CommandRun::advance`] again at this time,
    /// or earlier after SIGCHLD or a new instruction.
    RunsUntil(BootClockInstant),
    /// The command has ended with this exit code, and no descendant is left to wait for.
    Over(CliExitCode),
}

/// One execution of a user's command, as its parent process sees it. It tracks the command and its
/// descendants, signals them, and reaps them.
pub(crate) struct CommandRun {
    command: LaunchedChild,
    kind: CommandKind,
    pub(super) policy: StopPolicy,
    /// The descendants that this process had before it started the command, which must not be
    /// killed with it. For example, with `distdbctl ... 2> >(logger)`, the logger is a child of
    /// distdbctl, because a process keeps its children across exec. A stop adds the pids of the
    /// processes that it spares, and the ids of their sessions.
    bystanders: BTreeSet<Pid>,
    inherited_files: BTreeSet<PathBuf>,
    /// The write ends of [`StopPolicy::held_pipes`].
    held_pipes: BTreeMap<PathBuf, File>,
    /// The command's exit code, once the command has been reaped.
    exit: Option<CliExitCode>,
    /// Whether the command has exited, rather than died of a signal.
    has_exited: bool,
    /// The signals of each [`RunInstruction::Signal`] so far.
    forwarded: BTreeSet<i32>,
    /// The id of [`RunInstruction::CommandEndSeen`].
    job_id: Option<u128>,
    /// Whether the run has ended with processes in the command's session.
    has_left_processes: bool,
    /// Signals the command if this process dies; only for [`CommandKind::Restartable`], and only
    /// while the command runs.
    death_signal: Option<DeathSignalSender>,
    /// The command, and all processes that were listed while the run was being ended.
    seen: BTreeSet<Pid>,
    /// The processes to report as killed once the run is over. `None` if any has survived KILL.
    killed: Option<ProcessNames>,
    /// Until then, the processes are listed again only to end them. See [`REST_FACTOR`].
    rests_until: BootClockInstant,
    may_begin: bool,
    is_over: bool,
}

impl CommandRun {
    /// Starts the command `words`. `configure` may set its environment and stdin. Call this on the
    /// main thread: the kernel signals the command when the thread that spawned it ends.
    pub(crate) fn start(
        settings: RunSettings,
        words: &[OsString],
        configure: impl FnOnce(&mut Command),
    ) -> io::Result<Self> {
        let RunSettings { kind, stop_signal, deadlines, setup } = settings;
        prctl::set_child_subreaper(kind != CommandKind::Hook)?;
        let on_orphaned = match kind {
            CommandKind::Job
            | CommandKind::Leader
            | CommandKind::Registered
            | CommandKind::HealthCheck => Some(Signal::SIGKILL),
            // These hold no lock and no registration, so they get the time to stop.
            CommandKind::Hook => Some(Signal::SIGTERM),
            CommandKind::Restartable => None,
        };
        let bystanders = descendants::present();
        let session = getsid(None)?;
        let inherited_files = descriptors::inherited_files();
        let command = UserCommand { words, kind, stop_signal };
        let mut command = ChildLaunchSpec::spawn(command, setup, on_orphaned, configure)?;
        let mut death_signal = None;
        if on_orphaned.is_none() {
            let signal = stop_signal.unwrap_or(Signal::SIGTERM.into());
            let sender = DeathSignalSender::start(command.pid, signal);
            death_signal = Some(sender.inspect_err(|_| _ = command.process.kill())?);
        }
        commands().insert(command.pid, None);
        Ok(Self {
            kind,
            policy: StopPolicy::new(kind, stop_signal, deadlines, command.pid, session),
            bystanders,
            inherited_files,
            held_pipes: BTreeMap::new(),
            exit: None,
            has_exited: false,
            forwarded: BTreeSet::new(),
            job_id: None,
            has_left_processes: false,
            death_signal,
            seen: BTreeSet::from([command.pid]),
            killed: Some(ProcessNames::default()),
            rests_until: BootClockInstant::now(),
            may_begin: false,
            is_over: false,
            command,
        })
    }

    pub(crate) fn command_pid(&self) -> Pid {
        self.command.pid
    }

    pub(super) fn take_stdin(&mut self) -> Option<ChildStdin> {
        self.command.process.stdin.take()
    }

    /// Returns the command's exit code once the command has ended, even if its descendants still
    /// run.
    pub(crate) fn command_exit(&self) -> Option<CliExitCode> {
        self.exit
    }

    /// Whether the command was stopped because its lease was not renewed in time.
    pub(super) fn is_late(&self) -> bool {
        self.policy.is_late()
    }

    /// Returns the job's id if the run has ended without a stop or a kill, and has left processes
    /// that its lock would fence.
    pub(super) fn job_to_free(&self) -> Option<u128> {
        self.job_id.filter(|_| self.has_exited && self.has_left_processes)
    }

    /// Whether a signal from the process `sender` is only the run's own reaction to being stopped.
    /// Apache, for example, sends TERM to its process group, which on a terminal includes
    /// `distdbctl`.
    pub(super) fn is_echo_of_stop(&self, sender: i32) -> bool {
        let sender = Pid::from_raw(sender);
        let runs = || ProcessTree::read(&self.bystanders).pids().any(|pid| pid == sender);
        self.policy.is_ending() && (self.seen.contains(&sender) || runs())
    }

    /// Applies an instruction. Most take effect only at the next [`Self::advance`].
    pub(crate) fn instruct(&mut self, instruction: RunInstruction) {
        let now = BootClockInstant::now();
        self.note_exit();
        match instruction {
            RunInstruction::Until(deadlines) => self.policy.on_lease_deadlines(deadlines),
            // Once the command has been reaped, its pid may belong to another process.
            RunInstruction::Signal(_) if self.exit.is_some() => {}
            RunInstruction::Signal(forwarded) => {
                self.forwarded.insert(forwarded.signal.as_raw());
                forwarded.send(self.command.pid, false);
            }
            RunInstruction::UserStop(request) if self.is_echo_of_stop(request.sender) => {}
            RunInstruction::UserStop(request) => {
                self.prepare_stop_of_hook(true);
                self.policy.on_user_stop(now, request);
            }
            RunInstruction::StopBy(kill_at) => {
                self.prepare_stop_of_hook(false);
                self.policy.begin_stop(now, Some(kill_at));
            }
            RunInstruction::CommandEndSeen { job_id } => {
                self.job_id = job_id;
                let mut deaths = self.forwarded.iter().copied().map(CliExitCode::of_signal);
                self.policy.on_command_end_seen(now, deaths.any(|exit| self.exit == Some(exit)));
            }
            RunInstruction::EndLeftovers => self.policy.forbid_leftovers(),
            RunInstruction::Begin => self.may_begin = true,
        }
    }

    /// Sends the command and its descendants any signals that are due to stop them, and reaps the
    /// children that have ended. `notify` gets each notice for the user, with the names and pids of
    /// the processes that still run.
    pub(crate) fn advance(&mut self, mut notify: impl FnMut(StopNotice, String)) -> RunProgress {
        loop {
            let had_ended = self.exit.is_some();
            // Check the lease's deadline (in `take_steps`) before reaping the command. Suppose this
            // process was paused, and the command ended after the deadline. If it were reaped
            // first, `take_steps` would find nothing left to stop, and never notice the missed
            // deadline.
            let wake_at = if self.is_over { None } else { self.take_steps(&mut notify) };
            if self.may_begin && !self.policy.is_late() {
                self.command.gate = None;
            }
            let has_reaped = self.reap();
            match (wake_at, self.exit) {
                (None, Some(exit)) => {
                    self.is_over = true;
                    let killed = self.killed.take().and_then(|names| names.describe());
                    if let Some((reason, names)) = self.policy.kill_reason().zip(killed) {
                        notify(StopNotice::Killed(reason), names);
                    }
                    return RunProgress::Over(exit);
                }
                (Some(_), Some(_)) if !had_ended => {}
                // Return to the caller first, which may have later deadlines: children can end
                // faster than they are listed.
                (Some(_), Some(_)) if has_reaped => {
                    return RunProgress::RunsUntil(BootClockInstant::now());
                }
                (Some(wake_at), _) => return RunProgress::RunsUntil(wake_at),
                (None, None) => unreachable!("a run lasts at least as long as its command"),
            }
        }
    }

    /// Kills the command and all its descendants, and waits a short time until they are gone.
    pub(super) fn kill(&self) {
        descendants::pause(ProcessTree::read(&self.bystanders).pids());
        self.kill_command();
        descendants::kill_except(&self.bystanders);
    }

    /// Prepares to stop a hook, such as the reload command of `render`, together with its children.
    /// Daemons that the hook has already detached must keep running. With `spares_sessions`, so do
    /// its children in another session, such as a server that it has just started.
    fn prepare_stop_of_hook(&mut self, spares_sessions: bool) {
        if self.kind != CommandKind::Hook || self.policy.is_ending() {
            return;
        }
        for process in ProcessTree::read(&self.bystanders).processes() {
            // If this process is PID 1, it has already adopted the detached daemons.
            let is_detached = process.parent.is_none() && process.pid != self.command.pid;
            if is_detached || spares_sessions && self.policy.is_daemon(process) {
                self.bystanders.insert(process.pid);
            }
        }
        // Adopt the hook's children if they are orphaned from now on, so that they can be stopped.
        let _ = prctl::set_child_subreaper(true);
    }

    /// Sends the signals and notices that `StopPolicy` says are due now. Returns when to call this
    /// again, or `None` if no process is left to wait for.
    fn take_steps(
        &mut self,
        notify: &mut impl FnMut(StopNotice, String),
    ) -> Option<BootClockInstant> {
        loop {
            if self.exit.is_some() && !tree::has_children() {
                return None;
            }
            let now = BootClockInstant::now();
            let facts = self.policy.needed_facts(now);
            self.spare_orphans_of_other_hook();
            let is_only_waiting = facts != NeededFacts::Nothing && !self.policy.is_ending();
            if is_only_waiting && now < self.rests_until {
                return Some(self.rests_until);
            }
            let Some(mut tree) = self.list(facts, self.policy.kill_at(now)) else {
                // KILL is due, unless the caller has a later deadline.
                return Some(now);
            };
            if self.policy.may_find_daemons(tree.processes()) {
                tree = tree.with_roles();
                let sessions = self.policy.choose_daemons(tree.processes());
                if !sessions.is_empty() {
                    self.bystanders.extend(sessions);
                    continue;
                }
            }
            if self.exit.is_some() && tree.is_empty() {
                return None;
            }
            match self.policy.next_step(now, tree.processes()) {
                StopStep::SignalCommand(signal) => self.send_stop_signal(signal, notify),
                StopStep::SignalDescendants(deliveries) => {
                    self.deliver(&deliveries, &tree, notify);
                    return Some(now);
                }
                StopStep::Notify(notice) => self.report(notice, &tree, notify),
                StopStep::Kill(until) => {
                    descendants::pause(tree.pids());
                    self.kill_command();
                    let kill = SignalNumber::from(Signal::SIGKILL);
                    self.deliver(&tree.pids().map(|pid| (pid, kill)).collect(), &tree, notify);
                    return Some(until);
                }
                StopStep::Leave => {
                    let is_fenced = |process| !self.policy.is_daemon(process);
                    self.has_left_processes = tree.processes().iter().any(is_fenced);
                    return None;
                }
                StopStep::Wait(until) => {
                    self.hold_pipes(&tree);
                    return Some(until);
                }
            }
        }
    }

    /// Beside another hook, an orphan that no listing of this run has shown may be that hook's.
    fn spare_orphans_of_other_hook(&mut self) {
        if self.policy.is_ending() && commands().keys().any(|pid| *pid != self.command.pid) {
            let tree = ProcessTree::read(&self.bystanders);
            let orphans = tree.processes().iter().filter(|process| process.parent.is_none());
            let unknown = orphans.map(|orphan| orphan.pid).filter(|pid| !self.seen.contains(pid));
            self.bystanders.extend(unknown);
        }
    }

    /// Opens the write ends of the pipes that the policy holds, and closes the others.
    fn hold_pipes(&mut self, tree: &ProcessTree) {
        let mut before = std::mem::take(&mut self.held_pipes);
        for pipe in self.policy.held_pipes() {
            let write_end = before.remove(pipe).or_else(|| tree.open_write_end(pipe));
            self.held_pipes.extend(write_end.map(|file| (pipe.to_owned(), file)));
        }
    }

    /// Lists the run's processes. The search for shells and pipes is slow, so it is given up at
    /// `until`, and the result is then `None`.
    fn list(&mut self, facts: NeededFacts, until: BootClockInstant) -> Option<ProcessTree> {
        let began_at = BootClockInstant::now();
        let tree = match facts {
            NeededFacts::Nothing => ProcessTree::default(),
            NeededFacts::Processes => ProcessTree::read(&self.bystanders),
            NeededFacts::StdinStates => ProcessTree::read(&self.bystanders)
                .with_stdin_states(&self.inherited_files, until)?,
            NeededFacts::ShellsAndPipes => ProcessTree::read(&self.bystanders)
                .with_shells_and_pipes(&self.inherited_files, until)?,
        };
        let now = BootClockInstant::now();
        self.rests_until = now + ((now - began_at) * REST_FACTOR).min(REST_MAX);
        if self.policy.is_ending() {
            self.seen.extend(tree.pids());
        }
        Some(tree)
    }

    /// Sends the signal with which a stop begins. The command has not been reaped yet.
    fn send_stop_signal(
        &mut self,
        signal: ForwardedSignal,
        notify: &mut impl FnMut(StopNotice, String),
    ) {
        let command = self.command.pid;
        // This listing has no deadline, so that KILL never comes without this signal.
        let never = KillDeadlines::never().kill_at;
        if signal.reach == SignalReach::Group {
            // Note the processes while they still run, for `is_echo_of_stop`.
            self.list(NeededFacts::Processes, never);
            return signal.send(command, true);
        }
        // Pause a shell while its children are listed. A child that it started afterwards would
        // miss the signal, and delay the trap.
        if signal.reach == SignalReach::ThroughShells && tree::may_pass_on_stop(command) {
            descendants::pause([command]);
        }
        let tree = self.list(NeededFacts::ShellsAndPipes, never).expect("it has no deadline");
        let deliveries = self.policy.recipients(BootClockInstant::now(), signal, tree.processes());
        self.deliver(&deliveries, &tree, notify);
    }

    /// Sends signals to processes of `tree`, and notes or reports which of them count as killed.
    fn deliver(
        &mut self,
        deliveries: &Deliveries,
        tree: &ProcessTree,
        notify: &mut impl FnMut(StopNotice, String),
    ) {
        self.hold_pipes(tree);
        let mut reached = Vec::new();
        for (pid, signal) in deliveries {
            if signal.send_to(*pid) {
                reached.push((*pid, *signal));
            } else if *signal == Signal::SIGKILL && getpgid(Some(*pid)).is_ok() {
                self.killed = None;
            }
        }
        // A stopped process can't act on its signal until it is resumed.
        let must_act =
            |signal: &SignalNumber| !signal.is_among(&[Signal::SIGKILL, Signal::SIGSTOP]);
        for (pid, _) in deliveries.iter().filter(|(_, signal)| must_act(signal)) {
            SignalNumber::from(Signal::SIGCONT).send_to(*pid);
        }
        let is_killing = self.policy.kill_reason().is_some();
        reached.retain(|(_, signal)| is_killing || *signal == Signal::SIGKILL);
        let reached: BTreeSet<_> = reached.into_iter().map(|(pid, _)| pid).collect();
        let names = tree.names(|process| reached.contains(&process.pid));
        if let Some(readers) = names.describe().filter(|_| !is_killing && !reached.is_empty()) {
            notify(StopNotice::Killed(KillReason::UnfinishedInput), readers);
        } else if let Some(killed) = &mut self.killed {
            killed.by_pid.extend(names.by_pid);
        }
    }

    /// Kills the command, and its process group if it leads one. That needs no listing, so it also
    /// reaches the processes that are being forked, and those that /proc hides.
    fn kill_command(&self) {
        let command = self.command.pid;
        // The pid of a reaped command is not reused as long as a child of ours is in its group.
        if tree::has_child_in_group(command) {
            SignalNumber::from(Signal::SIGKILL).send_to_group(command);
        } else if self.exit.is_none() {
            SignalNumber::from(Signal::SIGKILL).send_to(command);
        }
    }

    /// Calls `notify` with `notice` and the names and pids of the processes that the run waits for.
    /// Does nothing if they have all ended meanwhile.
    fn report(
        &mut self,
        notice: StopNotice,
        tree: &ProcessTree,
        notify: &mut impl FnMut(StopNotice, String),
    ) {
        // While the command runs, a step may need no listing.
        let listed = tree.is_empty().then(|| ProcessTree::read(&self.bystanders));
        let is_named = |process: &_| self.policy.is_named_in(notice, process);
        let names = listed.as_ref().unwrap_or(tree).names(is_named);
        let Some(names) = names.describe() else { return };
        if notice == StopNotice::Survivors {
            self.killed = None;
        }
        notify(notice, names);
    }

    /// Reaps all child processes that have ended. Returns whether there was any.
    fn reap(&mut self) -> bool {
        let mut has_reaped = false;
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            has_reaped = true;
            if let Some(slot) = commands().get_mut(&Pid::from_raw(pid.as_raw_pid())) {
                slot.get_or_insert(ExitStatus::from_raw(status.as_raw()));
            }
        }
        self.note_exit();
        has_reaped
    }

    /// Records the command's exit code, if any run of this process has reaped the command.
    fn note_exit(&mut self) {
        let status = commands().get(&self.command.pid).copied().flatten();
        let Some(status) = status.filter(|_| self.exit.is_none()) else { return };
        commands().remove(&self.command.pid);
        self.exit = Some(CliExitCode::of_child(status));
        self.has_exited = status.code().is_some();
        self.death_signal = None;
        self.policy.on_command_ended(BootClockInstant::now());
    }
}

fn commands() -> MutexGuard<'static, BTreeMap<Pid, Option<ExitStatus>>> {
    COMMANDS.lock().expect("no holder panics")
}

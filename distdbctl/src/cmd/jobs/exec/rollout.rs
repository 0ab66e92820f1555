//! `exec --rollout NAME`: a change restarts one process at a time, and stops at the first failure.
//!
//! A *state* is the set of variables that the prefix yields at one revision. A *turn* is the
//! restart of one process with a new state; a lock orders the turns. Three
//! [records](crate::rollout) each name a state: `good` (known to work), `trying` (being
//! tried in a turn) and `failed` (which *halts* the rollout of that state).
//!
//! [`machine`] makes the decisions, without IO. This file and its [`threads`] carry them out.
//!
//! # Rules
//!
//! 1. **A start** takes no lock. It uses the `good` state, or the current state if there is none.
//!    If the command fails at its start, it gets the current state at once, unless that is halted.
//! 2. **A turn.** A process queues for the lock if the current state is neither its own nor halted.
//!    With the lock, it runs its health check, rereads the rollout, writes `trying`, and restarts
//!    its command. The turn passes once the check has passed for `--min-healthy`. It fails and is
//!    rolled back if the command can't start or exits, or the check still fails after its timeout.
//! 3. **A sick process,** whose last check failed, does not check again before its turn, and writes
//!    neither `trying` nor `failed`. Its turn passes once the check has passed for 3 s at most. It
//!    rolls back only if its command exits, and then tries again later.
//! 4. **`failed`** is written for the current state: when a turn fails, when a command exits after
//!    its turn while the state is not yet good, and when the keys give no valid variables. Any
//!    process deletes it once the current state has changed.
//! 5. **An orphan** is a `trying` whose writer has lost the lock. Any process turns it into
//!    `failed`. The writer still ends its turn, and stores its own result instead when it can.
//! 6. **`good`** becomes the current state when a process has run that state healthily for
//!    `--min-healthy`, and no other process wants the lock. `good` moves back only if a turn for
//!    its state fails, and the process rolls back to the state that `good` named just before.
//! 7. **A crash loop** is two crashes with one state on a host, or one OOM kill or exit with 0 at
//!    the start. If that state is `good`, the next process starts with the current state unless
//!    that is halted, and for a minute its exits halt nothing. If the state has only passed its
//!    turns, the next process writes `failed`. During a rollout, each run counts as a crash in
//!    advance, as a kill of the whole systemd unit leaves no process to count it. A clean stop
//!    resets the count. So does a minute without a crash, except for the state being rolled out.
//! 8. **A replaced cluster's** [records][old] count as absent, and its revisions are forgotten.
//! 9. **An OOM kill** in the cgroup of `exec` fails a turn, or a state that is not yet good, as an
//!    exit of the command does. Unless a stop follows, as it does under systemd, two kinds of kill
//!    are ignored: those in the turn of a sick process, and those that the previous run had too.
//!
//! ```text
//!  process                                       cluster
//!    | lock ------------------------------------->|
//!    | check; read; put trying ------------------>|
//!    | stop, start, check           keep-alives ->|
//!    | delete trying; perhaps put good or failed ->|
//!    | after a failure, roll back; unlock ------->|
//! ```
//!
//! [old]: crate::rollout::observer
//!
//! # Invariants
//!
//! After its start, the main thread never waits for the cluster. So neither an outage nor a lost
//! lock stops the command, or delays its signals or its rollback. The `simulation` module states
//! the properties that the rules guarantee, and checks them.
//!
//! # Not done
//!
//! - A command that keeps exiting with 0 long after its start looks like one that has done its
//!   work, so it does not count as a crash loop. Its exit during a turn can halt the rollout of a
//!   fix.
//! - Processes whose turn for a state has passed keep that state when it fails elsewhere.
//! - A process that has lost its lock looks dead, so a turn for a newer state may overlap its own.
//! - An exit after a turn is recorded only if the cluster is reachable within a few seconds.
//! - An OOM kill of another program in the same cgroup is blamed on the command.
//! - Crashes are counted only within one boot and one pid namespace, so kills of a whole container
//!   are not counted.
//! - The cluster's id is checked before a write, not atomically with it. A write that is being
//!   retried during a restore may store a lost revision, which then counts as compacted.

mod bookkeeping;
mod crashes;
mod health;
mod machine;
mod messages;
mod oom_counter;
mod reporter;
#[cfg(test)]
mod simulation;
mod start;
mod threads;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Receiver, SyncSender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use distdb_protocol::key::Key;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Hello;
use distdb_protocol::time::Time;

use crate::cmd::jobs::exec::ExecArgs;
use crate::cmd::jobs::exec::command::{RESTARTING, RestartableCommand};
use crate::cmd::jobs::exec::rollout::health::HealthLimits;
use crate::cmd::jobs::exec::rollout::machine::{LEAVE_MAX, RolloutMachine, RolloutSettings};
use crate::cmd::jobs::exec::rollout::messages::{RolloutAction, RolloutEvent, StoreRequest};
use crate::cmd::jobs::exec::rollout::oom_counter::OomKillCounter;
use crate::cmd::jobs::exec::rollout::reporter::ProcessReporter;
use crate::cmd::jobs::exec::rollout::threads::{EventBell, LockThread, RequestServer};
use crate::connect::change_watcher::KeyChangeWatcher;
use crate::connect::client::CliNodeClient;
use crate::connect::key_snapshot::LazyKeyValueSnapshot;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;
use crate::process::check::RunningCheck;
use crate::process::signals::{self, UnixSignalReader};
use crate::rollout::observer::RolloutObserver;
use crate::rollout::records::PrefixState;
use crate::rollout::store::RolloutStore;

/// How long an exiting `exec --rollout` waits for its health report to be deleted from the cluster.
/// If the deletion doesn't finish, the report expires with its lease.
const UNLIST_MAX: Duration = Duration::from_millis(500);

/// The interval at which `exec` polls, at exit, whether its background threads have ended.
const THREAD_POLL_PAUSE: Duration = Duration::from_millis(20);

pub(super) fn run(
    globals: &GlobalFlags,
    args: &ExecArgs,
    name: &str,
    prefix: &str,
    reader: LazyKeyValueSnapshot,
    output: &CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut store = RolloutStore::new(name, prefix, Some(args.naming.clone()), reader)?;
    let Hello { node, cluster, .. } = store.client().call(&Request::Hello)?;
    let mut observer = RolloutObserver::new(cluster);
    let view = observer.look_for_start(&mut store)?;
    let crashes = store.read_crashes()?;
    let (own, note) = start::first_state(name, &view, crashes.as_ref());
    if let Some(note) = note {
        output.note(&note);
    }
    let changes = KeyChangeWatcher::new(globals, store.to_watch()?)?;
    let variables = own.variables.clone()?;
    let lock_name = store.key("lock")?;
    let crash_key = store.crash_key()?;
    let client = store.client().another();
    let bell = EventBell::new()?;
    let signals = UnixSignalReader::catch()?;
    signals::catch_for_command();
    let oom_kills = OomKillCounter::open();
    let command = RestartableCommand::start(args, variables, signals, output)?;

    let style = output.style();
    let has_reconnected = Arc::<AtomicBool>::default();
    let server = RequestServer {
        store: store.into_linearizable(),
        observer,
        has_reconnected: Arc::clone(&has_reconnected),
    };
    let (requests, replies) = server.start(&bell);
    let driver = RolloutDriver {
        args,
        output,
        command,
        oom_kills,
        has_reported_signal: false,
        has_reported_exit: false,
        start_error: None,
        check: None,
        outcomes: VecDeque::new(),
        requests,
        replies,
        changes: threads::watch(changes, has_reconnected, &bell),
        reporter: ProcessReporter::start(client.another(), name, style),
        bell,
        client,
        lock_name,
        crash_key,
        crash_writer: None,
        lock: None,
        awaited: Vec::new(),
    };
    let host = nix::unistd::gethostname().unwrap_or_default();
    let settings = RolloutSettings {
        name: name.to_owned(),
        process: format!("{}:{} at {node}", host.display(), std::process::id()),
        limits: HealthLimits { min_healthy: args.min_healthy, check_timeout: args.check_timeout },
    };
    driver.drive(RolloutMachine::new(Time::default(), settings, own, view, crashes))
}

/// The I/O side of `exec --rollout`. It feeds events from the user's command and from background
/// threads to the [`RolloutMachine`], and carries out the actions that this state machine returns.
struct RolloutDriver<'a> {
    args: &'a ExecArgs,
    output: &'a CliOutputStreams,
    command: RestartableCommand<'a>,
    oom_kills: OomKillCounter,
    has_reported_signal: bool,
    has_reported_exit: bool,
    /// The error of the last restart, if the command could not be started.
    start_error: Option<CliError>,
    check: Option<RunningCheck>,
    /// The immediate results of the state machine's actions, such as the outcome of a restart. They
    /// are fed to the state machine before any other event.
    outcomes: VecDeque<RolloutEvent>,
    requests: SyncSender<StoreRequest>,
    replies: Receiver<RolloutEvent>,
    changes: Receiver<RolloutEvent>,
    reporter: ProcessReporter,
    bell: EventBell,
    client: CliNodeClient,
    lock_name: Key,
    crash_key: Key,
    crash_writer: Option<JoinHandle<()>>,
    lock: Option<LockThread>,
    /// The background threads that are still releasing the rollout's lock in the cluster. `exec`
    /// waits for them before it exits.
    awaited: Vec<JoinHandle<()>>,
}

impl RolloutDriver<'_> {
    fn drive(mut self, mut machine: RolloutMachine) -> Result<CliExitCode, CliError> {
        let began = Instant::now();
        loop {
            let event = self.next_event(machine.wake_at().map(|at| began + at.0));
            for action in machine.step(Time(began.elapsed()), event) {
                match action {
                    RolloutAction::Request(request) => {
                        self.requests.send(request).expect("the thread runs until we exit");
                    }
                    RolloutAction::Lock => self.lock(),
                    RolloutAction::Unlock => self.unlock(),
                    RolloutAction::Check => self.begin_check(),
                    RolloutAction::Try(state) => self.try_state(&state),
                    RolloutAction::Restart(state) => self.restart(&state),
                    RolloutAction::Report(report) => self.reporter.report(report),
                    RolloutAction::CountCrashes(count) => {
                        let client = self.client.another();
                        let key = self.crash_key.clone();
                        let previous = self.crash_writer.take();
                        self.crash_writer =
                            Some(threads::count_crashes(client, key, count, previous));
                    }
                    RolloutAction::Note(message) => self.output.note(&message),
                    RolloutAction::Exit => return self.leave(),
                }
            }
        }
    }

    fn next_event(&mut self, tick_at: Option<Instant>) -> RolloutEvent {
        loop {
            if let Some(event) = self.outcomes.pop_front().or_else(|| self.event_of_command()) {
                return event;
            }
            self.bell.reset();
            let of_lock = self.lock.as_ref().map(|lock| &lock.events);
            let mut channels = of_lock.into_iter().chain([&self.replies, &self.changes]);
            if let Some(event) = channels.find_map(|channel| channel.try_recv().ok()) {
                return event;
            }
            if tick_at.is_some_and(|at| at <= Instant::now()) {
                return RolloutEvent::Tick;
            }
            self.command.wait(Some(self.bell.as_fd()), tick_at);
        }
    }

    fn event_of_command(&mut self) -> Option<RolloutEvent> {
        self.command.poll();
        if self.command.is_ending() && !self.has_reported_signal {
            self.has_reported_signal = true;
            self.cancel_check();
            return Some(RolloutEvent::Signalled);
        }
        if !self.has_reported_exit && self.oom_kills.take_rise() {
            return Some(RolloutEvent::OomKill);
        }
        if let Some(exit) = self.command.exit().filter(|_| !self.has_reported_exit) {
            self.has_reported_exit = true;
            self.cancel_check();
            return Some(match &self.start_error {
                Some(error) => RolloutEvent::Exited(error.exit(), error.message.clone()),
                None => {
                    let why = format!("the command exited with code {}", exit.code());
                    RolloutEvent::Exited(exit, why)
                }
            });
        }
        let check = self.check.take_if(|check| !check.is_running())?;
        Some(RolloutEvent::Checked(check.outcome()))
    }

    fn begin_check(&mut self) {
        let Some(line) = &self.args.check else {
            return self.outcomes.push_back(RolloutEvent::Checked(Ok(())));
        };
        let variables = self.command.variables();
        match RunningCheck::start(line, variables, self.args.check_timeout, self.output.style()) {
            Ok(check) => self.check = Some(check),
            Err(why) => self.outcomes.push_back(RolloutEvent::Checked(Err(why))),
        }
    }

    fn cancel_check(&mut self) {
        if let Some(mut check) = self.check.take() {
            check.cancel();
            let _ = check.outcome();
        }
    }

    fn try_state(&mut self, state: &PrefixState) {
        let variables = state.variables.as_ref().expect("a turn has valid variables");
        if let Err(why) = self.command.check_start(variables) {
            return self.outcomes.push_back(RolloutEvent::Refused(why));
        }
        self.output.note(RESTARTING);
        self.restart(state);
    }

    fn restart(&mut self, state: &PrefixState) {
        let variables = state.variables.clone().expect("a command gets valid variables");
        self.cancel_check();
        self.command.stop();
        // An OOM kill during the stop is not the fault of the next run.
        self.oom_kills.take_rise();
        let outcome = self.command.restart(variables);
        if outcome == Ok(true) {
            self.outcomes.push_back(RolloutEvent::Restarted);
        }
        self.start_error = outcome.err();
        self.has_reported_exit = false;
    }

    fn lock(&mut self) {
        let client = self.client.another();
        match LockThread::start(client, self.lock_name.clone(), &self.bell, self.output.style()) {
            Ok(lock) => self.lock = Some(lock),
            Err(error) => self.outcomes.push_back(RolloutEvent::LockLost(Some(error))),
        }
    }

    fn unlock(&mut self) {
        self.awaited.retain(|thread| !thread.is_finished());
        self.awaited.extend(self.lock.take().map(LockThread::release));
    }

    fn leave(mut self) -> Result<CliExitCode, CliError> {
        self.unlock();
        let began = Instant::now();
        let reporter = self.reporter.close();
        let limits =
            self.awaited.iter().chain(&self.crash_writer).map(|thread| (thread, LEAVE_MAX));
        for (thread, limit) in limits.chain([(&reporter, UNLIST_MAX)]) {
            while !thread.is_finished() && began.elapsed() < limit {
                self.command.wait(None, Some(Instant::now() + THREAD_POLL_PAUSE));
            }
        }
        let exit = self.command.finish();
        self.start_error.map_or(Ok(exit), Err)
    }
}

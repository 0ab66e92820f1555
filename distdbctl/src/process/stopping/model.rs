//! Random runs of model processes, played against the policy, with checks of its properties.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::process::stopping::graph::Role;
use crate::process::stopping::held_pipes::READER_KILL_AFTER;
use crate::process::stopping::tests::{SESSION, from_process, pid, policy};

const SEEDS: u64 = 3_000;

/// The step of the model's clock. The guard also decides at every time that it has asked for.
const TICK: Duration = Duration::from_millis(250);

/// Every limit of the policy is over by then.
const HORIZON: Duration = Duration::from_secs(200);

const KINDS: [CommandKind; 6] = [
    CommandKind::Job,
    CommandKind::Leader,
    CommandKind::Registered,
    CommandKind::Restartable,
    CommandKind::Hook,
    CommandKind::HealthCheck,
];

#[test]
fn random_runs_keep_the_properties() {
    for seed in 0..SEEDS {
        let mut run = ModelRun::new(seed);
        run.play();
        run.check_kill();
        run.check_end();
    }
}

/// A process of the model. Its pid is its index in [`ModelRun::processes`]; 0 is the command.
#[derive(Debug)]
struct ModelProcess {
    parent: Option<usize>,
    is_shell: bool,
    /// The process that writes its stdin.
    writer: Option<usize>,
    /// Whether its stdin is its writer's stderr.
    is_logger: bool,
    /// When it leaves the command's session.
    detaches_at: Option<Duration>,
    is_unkillable: bool,
    /// How long it takes to end after a signal. `None` if it ignores all signals but KILL.
    shutdown_time: Option<Duration>,
    ends_at: Option<Duration>,
    is_signalled: bool,
    term_at: Option<Duration>,
    /// Whether a stop has left it out of the run, as a daemon or below one.
    is_spared: bool,
}

/// A run, with what happens to it. All times count from its start.
#[derive(Debug)]
struct ModelRun {
    seed: u64,
    start: BootClockInstant,
    kind: CommandKind,
    policy: StopPolicy,
    processes: Vec<ModelProcess>,
    /// Whether the command is a shell that acts on a signal only after its foreground children have
    /// ended.
    has_trap: bool,
    /// Whether every process ends at once when it gets a signal.
    is_obedient: bool,
    user_stop: Option<(Duration, Signal)>,
    /// When a restart or a timeout begins, and when its deadline is.
    own_stop: Option<(Duration, Duration)>,
    /// The deadlines of a lease that is not renewed.
    lease: Option<(Duration, Duration)>,
    killed_at: Option<Duration>,
    left_at: Option<Duration>,
}

impl ModelRun {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let kind = KINDS[rng.random_range(..KINDS.len())];
        let count = rng.random_range(1..=6_usize);
        let stop_signals = [None, None, Some(Signal::SIGTERM), Some(Signal::SIGQUIT)];
        let stop_signal = stop_signals[rng.random_range(..stop_signals.len())];
        let is_obedient = stop_signal.is_none() && rng.random_bool(0.5);
        let processes = (0..count).map(|index| ModelProcess {
            parent: (index > 0).then(|| rng.random_range(..index)),
            is_shell: rng.random_bool(0.6),
            writer: Some(rng.random_range(..2 * count)).filter(|writer| *writer < count),
            is_logger: rng.random_bool(0.3),
            detaches_at: maybe_time(&mut rng, 0.3).filter(|_| index > 0),
            is_unkillable: !is_obedient && rng.random_bool(0.1),
            shutdown_time: if is_obedient {
                Some(Duration::ZERO)
            } else {
                maybe_time(&mut rng, 0.8)
            },
            ends_at: maybe_time(&mut rng, 0.4),
            is_signalled: false,
            term_at: None,
            is_spared: false,
        });
        let processes: Vec<_> = processes.collect();
        let signal = [Signal::SIGTERM, Signal::SIGINT][rng.random_range(..2_usize)];
        let user_stop = maybe_time(&mut rng, 0.5).map(|at| (at, signal));
        let deadlines = maybe_time(&mut rng, 0.5).map(|at| (at, at + random_time(&mut rng)));
        let is_guarded = !matches!(kind, CommandKind::Restartable | CommandKind::Hook);
        let lease = deadlines.filter(|_| is_guarded && kind != CommandKind::Registered);
        let own_stop = deadlines.filter(|_| !is_guarded);
        let start = BootClockInstant::now();
        let mut policy = policy(kind, stop_signal);
        if let Some((term_at, kill_at)) = lease {
            let deadlines = KillDeadlines { term_at: start + term_at, kill_at: start + kill_at };
            policy.on_lease_deadlines(deadlines);
        }
        Self {
            seed,
            start,
            kind,
            policy,
            has_trap: is_obedient && processes[0].is_shell,
            processes,
            is_obedient,
            user_stop,
            own_stop,
            lease,
            killed_at: None,
            left_at: None,
        }
    }

    fn play(&mut self) {
        let mut time = Duration::ZERO;
        let mut next_tick = Duration::ZERO;
        while time < HORIZON {
            let now = self.start + time;
            if time == next_tick {
                next_tick += TICK;
                if let Some((_, signal)) = self.user_stop.filter(|(at, _)| *at == time) {
                    self.policy.on_user_stop(now, from_process(signal));
                }
                if let Some((_, kill_at)) = self.own_stop.filter(|(at, _)| *at == time) {
                    self.policy.begin_stop(now, Some(self.start + kill_at));
                }
            }
            let Some(wake_at) = self.take_steps(time) else { return };
            assert!(wake_at > now, "the guard spins: {self:?}");
            time = next_tick.min(wake_at - self.start);
        }
    }

    /// Does what the guard does. Returns when it decides again, or `None` if the run is over.
    fn take_steps(&mut self, time: Duration) -> Option<BootClockInstant> {
        let now = self.start + time;
        loop {
            self.run_trap(time);
            if !self.runs(0, time) {
                self.policy.on_command_ended(now);
                self.policy.on_command_end_seen(now, false);
            }
            let facts = self.policy.needed_facts(now);
            self.spare_daemons(time);
            self.running(time).next()?;
            match self.policy.next_step(now, &self.list(time, facts)) {
                StopStep::SignalCommand(signal) => {
                    let run = self.list(time, NeededFacts::ShellsAndPipes);
                    let deliveries = self.policy.recipients(now, signal, &run);
                    self.deliver(&deliveries, time);
                }
                StopStep::SignalDescendants(deliveries) => self.deliver(&deliveries, time),
                StopStep::Notify(_) => {}
                StopStep::Wait(until) => return Some(until),
                StopStep::Kill(until) => {
                    self.killed_at.get_or_insert(time);
                    for process in self.processes.iter_mut().filter(|one| !one.is_unkillable) {
                        process.end_by(time);
                    }
                    return Some(until);
                }
                StopStep::Leave => {
                    self.left_at = Some(time);
                    return None;
                }
            }
        }
    }

    fn spare_daemons(&mut self, time: Duration) {
        let run = self.list(time, NeededFacts::ShellsAndPipes);
        if !self.policy.may_find_daemons(&run) {
            return;
        }
        let sessions = self.policy.choose_daemons(&run);
        for index in Vec::from_iter(self.running(time)) {
            let is_below_daemon = self.live_parent(index, time).is_none()
                && self.processes[index]
                    .parent
                    .is_some_and(|parent| self.processes[parent].is_spared);
            self.processes[index].is_spared = sessions.contains(&pid(index)) || is_below_daemon;
        }
    }

    /// Returns only the `facts` that the policy has asked for.
    fn list(&self, time: Duration, facts: NeededFacts) -> Vec<Process> {
        let describe = |index: usize| {
            let ModelProcess { is_shell, writer, .. } = self.processes[index];
            let mut process = Process::new(pid(index), self.live_parent(index, time).map(pid));
            process.session = Some(if self.is_daemon(index, time) { pid(index) } else { SESSION });
            if facts == NeededFacts::StdinStates && self.has_unread_input(index, time) {
                process.stdin = StdinState::PipeWithoutWriter;
            } else if facts == NeededFacts::ShellsAndPipes {
                process.role = if is_shell { Role::Shell } else { Role::Other };
                process.stdin_pipe = writer.map(|_| pipe_of(index));
                process.given_inputs.extend(process.stdin_pipe.clone());
                process.write_ends = self.readers_of(index, time).map(pipe_of).collect();
                process.given_outputs = process.write_ends.clone();
                process.stderr = self.logger_of(index, time).map(pipe_of);
            }
            process
        };
        self.running(time).filter(|_| facts != NeededFacts::Nothing).map(describe).collect()
    }

    fn deliver(&mut self, deliveries: &[(Pid, SignalNumber)], time: Duration) {
        let index_of = |pid: &Pid| usize::try_from(pid.as_raw()).unwrap();
        for (recipient, signal) in deliveries {
            self.check_signal(index_of(recipient), *signal, time);
            let process = &mut self.processes[index_of(recipient)];
            process.is_signalled = true;
            if *signal == Signal::SIGTERM {
                process.term_at = Some(time);
            } else if *signal == Signal::SIGKILL && !process.is_unkillable {
                process.end_by(time);
            }
        }
        for (recipient, _) in deliveries {
            let waits_for_children = self.has_trap && index_of(recipient) == 0;
            let process = &mut self.processes[index_of(recipient)];
            if let Some(shutdown) = process.shutdown_time.filter(|_| !waits_for_children) {
                process.end_by(time + shutdown);
            }
        }
    }

    /// Ends a command with a trap once it has had its signal, and its foreground children are gone.
    /// A child that depends on the command's output is not in the foreground.
    fn run_trap(&mut self, time: Duration) {
        let is_foreground = |child: &usize| {
            let mut upstream = self.upstream(*child, None).into_iter().chain([*child]);
            let is_logger =
                upstream.any(|index| index != 0 && self.processes[index].writer == Some(0));
            self.processes[*child].parent == Some(0) && !is_logger
        };
        if self.has_trap
            && self.processes[0].is_signalled
            && !self.running(time).any(|child| is_foreground(&child))
        {
            self.processes[0].end_by(time);
        }
    }

    /// Checks that the process `index` may get `signal` now.
    fn check_signal(&self, index: usize, signal: SignalNumber, time: Duration) {
        let fail = |what: &str| panic!("seed {}: {index} {what} at {time:?}: {self:?}", self.seed);
        let process = &self.processes[index];
        let is_held = |reader| self.policy.held_pipes().any(|pipe| pipe == pipe_of(reader));
        for reader in self.readers_of(index, time) {
            let is_cycle = self.upstream(reader, Some(time)).contains(&reader);
            if !is_held(reader) && !is_cycle && Some(reader) != self.logger_of(index, time) {
                fail("gets a signal, and its reader would see the end of its input");
            }
        }
        if signal == Signal::SIGKILL {
            let is_due = process.term_at.is_some_and(|at| time >= at + READER_KILL_AFTER);
            if !(is_held(index) && is_due) {
                fail("is killed early");
            }
            return;
        }
        if signal == Signal::SIGTERM && process.term_at.is_some() {
            fail("gets TERM twice");
        }
        if time < self.stop_start() && self.kind.leftover_rule() != LeftoverRule::End {
            fail("gets a signal without a stop");
        }
        if index == 0 {
            return;
        }
        let first_parent = &self.processes[process.parent.expect("it is not the command")];
        let was_spared =
            process.writer.is_some() && first_parent.is_shell && first_parent.is_signalled;
        let is_upstream = |reader| self.upstream(reader, Some(time)).contains(&index);
        match self.live_parent(index, time).map(|parent| &self.processes[parent]) {
            _ if is_held(index) => {}
            Some(parent) if !(parent.is_shell && parent.is_signalled) => {
                fail("gets a signal past its parent");
            }
            None if self.runs(0, time) && !was_spared && !self.running(time).any(is_upstream) => {
                fail("is an orphan, and gets a signal while the command runs");
            }
            Some(_) | None => {}
        }
        let Some(writer) = process.writer else { return };
        // A writer that was gone when the run began to end was never seen.
        let began_at = self.stop_start().min(self.processes[0].ends_at.unwrap_or(HORIZON));
        let is_hurried = is_held(index) && self.own_stop.or(self.lease).is_some();
        let drain_time = if is_hurried { Duration::ZERO } else { PIPE_DRAIN_TIME };
        let is_draining = self.processes[writer].ends_at.is_none_or(|end| {
            time < end + drain_time
                && (end > time || end > began_at && self.processes[writer].is_signalled)
        });
        if is_draining
            && !self.processes[writer].is_spared
            && !(self.runs(writer, time) && is_upstream(index))
        {
            fail("gets a signal while it reads a pipe");
        }
    }

    /// Checks when KILL came.
    fn check_kill(&self) {
        let seed = self.seed;
        let end = self.killed_at.or(self.left_at).unwrap_or(HORIZON);
        let Some((earliest, latest)) = self.kill_times() else {
            return assert_eq!(self.killed_at, None, "seed {seed}: {self:?}");
        };
        assert!(self.killed_at.is_none_or(|at| at >= earliest), "seed {seed}: early: {self:?}");
        let is_late = end > latest + TICK && self.running(latest + TICK).next().is_some();
        assert!(!is_late, "seed {seed}: KILL was due at {latest:?}: {self:?}");
    }

    /// Checks that the run lasted as long as its work, and no longer.
    fn check_end(&self) {
        let seed = self.seed;
        let has_work = |time| {
            let mut orphans =
                self.running(time).filter(|index| self.live_parent(*index, time).is_none());
            orphans.any(|index| {
                index == 0 || !self.is_daemon(index, time) && self.has_unread_input(index, time)
            })
        };
        if let Some(time) = self.left_at {
            let may_leave = match self.kind.leftover_rule() {
                LeftoverRule::AwaitReaders => time < self.stop_start() && !has_work(time),
                LeftoverRule::Leave => time < self.stop_start(),
                LeftoverRule::End => {
                    self.kind == CommandKind::HealthCheck && self.killed_at.is_some()
                }
            };
            return assert!(may_leave, "seed {seed}: processes are left: {self:?}");
        }
        // A job that lasts until its stop has had work in every two seconds.
        let ticks = (0..).map(|count| TICK * count).take_while(|time| *time < self.stop_start());
        let is_idle = |time| !has_work(time) && self.running(time).next().is_some();
        let idle: Vec<_> = ticks.map(is_idle).collect();
        let holds_on = idle.windows(8).any(|window| !window.contains(&false));
        assert!(self.kind != CommandKind::Job || !holds_on, "seed {seed}: it holds on: {self:?}");
        // Each process is at most one pipe's delay behind another.
        let calm_at = self.stop_start() + (PIPE_DRAIN_TIME + SCAN_PAUSE_MAX) * 6;
        if self.is_obedient && self.killed_at.is_none_or(|at| at > calm_at) && calm_at < HORIZON {
            assert_eq!(self.running(calm_at).next(), None, "seed {seed}: it hangs: {self:?}");
        }
    }

    /// The earliest and the latest time at which rules 6 and 7 kill a run that has not ended.
    fn kill_times(&self) -> Option<(Duration, Duration)> {
        let command_end = self.processes[0].ends_at;
        let stop_start = self.stop_start();
        let has_limit = stop_start < HORIZON && self.kind != CommandKind::Registered;
        let limit =
            command_end.filter(|_| has_limit).map(|end| end.max(stop_start) + ORPHAN_WAIT_MAX);
        let of_stop = match self.own_stop.or(self.lease) {
            Some((begins_at, _)) if limit.is_some_and(|at| at < begins_at) => limit,
            Some((_, kill_at)) => Some(kill_at),
            None => limit,
        };
        let ends_leftovers = self.kind.leftover_rule() == LeftoverRule::End;
        let of_leftovers =
            command_end.filter(|_| ends_leftovers).map(|end| end + LEFTOVER_KILL_AFTER);
        match of_leftovers.filter(|at| *at < stop_start) {
            Some(at) if at + PIPE_DRAIN_TIME < stop_start => Some((at, at + PIPE_DRAIN_TIME)),
            Some(at) => Some((at, of_stop.unwrap_or(HORIZON))),
            None => of_stop.map(|at| (at, at)),
        }
    }

    fn stop_start(&self) -> Duration {
        let own_start = self.own_stop.or(self.lease).map(|(at, _)| at);
        self.user_stop.map(|(at, _)| at).into_iter().chain(own_start).min().unwrap_or(HORIZON)
    }

    /// The writer of `reader`, and in turn the parents and writers of that. With a `time`, it has
    /// only those that run then.
    fn upstream(&self, reader: usize, time: Option<Duration>) -> Vec<usize> {
        let mut found = Vec::new();
        let mut pending = Vec::from_iter(self.processes[reader].writer);
        while let Some(index) = pending.pop() {
            if !found.contains(&index) && time.is_none_or(|time| self.runs(index, time)) {
                found.push(index);
                pending.extend(
                    self.processes[index].parent.into_iter().chain(self.processes[index].writer),
                );
            }
        }
        found
    }

    fn running(&self, time: Duration) -> impl Iterator<Item = usize> {
        (0..self.processes.len()).filter(move |index| self.runs(*index, time))
    }

    /// Whether the process runs, and is part of the run.
    fn runs(&self, index: usize, time: Duration) -> bool {
        !self.processes[index].is_spared
            && self.processes[index].ends_at.is_none_or(|end| time < end)
    }

    fn readers_of(&self, writer: usize, time: Duration) -> impl Iterator<Item = usize> {
        self.running(time).filter(move |reader| self.processes[*reader].writer == Some(writer))
    }

    fn logger_of(&self, writer: usize, time: Duration) -> Option<usize> {
        self.readers_of(writer, time).find(|reader| self.processes[*reader].is_logger)
    }

    fn has_unread_input(&self, reader: usize, time: Duration) -> bool {
        self.processes[reader].writer.is_some_and(|writer| !self.runs(writer, time))
    }

    fn live_parent(&self, index: usize, time: Duration) -> Option<usize> {
        self.processes[index].parent.filter(|parent| self.runs(*parent, time))
    }

    fn is_daemon(&self, index: usize, time: Duration) -> bool {
        self.processes[index].detaches_at.is_some_and(|at| at <= time)
    }
}

impl ModelProcess {
    fn end_by(&mut self, time: Duration) {
        self.ends_at = Some(self.ends_at.map_or(time, |end| end.min(time)));
    }
}

fn pipe_of(reader: usize) -> std::path::PathBuf {
    reader.to_string().into()
}

fn maybe_time(rng: &mut ChaCha8Rng, probability: f64) -> Option<Duration> {
    rng.random_bool(probability).then(|| random_time(rng))
}

/// Mostly a few seconds, and sometimes more than [`ORPHAN_WAIT_MAX`].
fn random_time(rng: &mut ChaCha8Rng) -> Duration {
    let ticks_max = if rng.random_bool(0.85) { 16 } else { 280 };
    TICK * rng.random_range(0..ticks_max)
}

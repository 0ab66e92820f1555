//! Plays random runs of model processes against the policy, and checks the module's properties.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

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
        run.check();
    }
}

#[test]
fn a_stop_signal_goes_to_the_command_alone_unless_the_terminal_has_sent_the_signal() {
    let now = BootClockInstant::now();
    let quit = Some(Signal::SIGQUIT.into());
    let mut policy = StopPolicy::new(CommandKind::Registered, quit, KillDeadlines::never());
    policy.on_user_stop(now, ctrl_c());
    assert!(matches!(policy.next_step(now, &[]), StopStep::Wait(_)));
    policy.on_user_stop(now, from_process(Signal::SIGTERM));
    let expected = ForwardedSignal::to_command(Signal::SIGQUIT.into());
    assert_eq!(policy.next_step(now, &[]), StopStep::SignalCommand(expected));
}

#[test]
fn each_term_of_the_user_is_forwarded() {
    let now = BootClockInstant::now();
    let mut policy = StopPolicy::new(CommandKind::Job, None, KillDeadlines::never());
    for _ in 0..2 {
        policy.on_user_stop(now, from_process(Signal::SIGTERM));
        let expected = ForwardedSignal::to_group(Signal::SIGTERM);
        assert_eq!(policy.next_step(now, &[]), StopStep::SignalCommand(expected));
    }
}

#[test]
fn ctrl_c_kills_only_after_the_command_has_ended() {
    let now = BootClockInstant::now();
    let mut policy = StopPolicy::new(CommandKind::Job, None, KillDeadlines::never());
    policy.on_user_stop(now, ctrl_c());
    policy.on_user_stop(now, ctrl_c());
    policy.on_command_ended(now, false);
    assert!(matches!(policy.next_step(now, &[]), StopStep::Wait(_)));
    policy.on_user_stop(now, ctrl_c());
    assert_eq!(policy.next_step(now, &[]), StopStep::Kill(KillReason::SecondInterrupt));
}

#[test]
fn a_command_that_outlives_quit_is_reported_once() {
    let now = BootClockInstant::now();
    let mut policy = StopPolicy::new(CommandKind::Restartable, None, KillDeadlines::never());
    policy.on_user_stop(now, from_process(Signal::SIGQUIT));
    assert!(matches!(policy.next_step(now, &[]), StopStep::SignalCommand(_)));
    let later = now + SLOW_COMMAND_AFTER;
    assert_eq!(policy.next_step(now, &[]), StopStep::Wait(later));
    let notice = StopNotice::SlowCommand { is_quit: true };
    assert_eq!(policy.next_step(later, &[]), StopStep::Notify(notice));
    assert!(matches!(policy.next_step(later, &[]), StopStep::Wait(_)));
}

#[test]
fn leftovers_are_left_alone_until_the_command_is_known_to_have_ended_by_itself() {
    let now = BootClockInstant::now();
    let master = Leftover { pid: pid(1), is_orphan: true, is_nested: false };
    let worker = Leftover { pid: pid(2), is_orphan: false, is_nested: false };
    let mut policy = StopPolicy::new(CommandKind::Registered, None, KillDeadlines::never());
    policy.on_command_ended(now, false);
    assert!(matches!(policy.next_step(now, &[master, worker]), StopStep::Wait(_)));
    policy.on_user_stop(now, ctrl_c());
    policy.on_command_end_seen();
    assert_eq!(policy.next_step(now, &[master, worker]), StopStep::Terminate(vec![master.pid]));
}

fn ctrl_c() -> UserStopRequest {
    UserStopRequest { signal: Signal::SIGINT.into(), is_from_terminal: true, forward: None }
}

fn from_process(signal: Signal) -> UserStopRequest {
    let forward = Some(ForwardedSignal::to_group(signal));
    UserStopRequest { signal: signal.into(), is_from_terminal: false, forward }
}

/// A process of the model. Its pid is its index in [`ModelRun::processes`]; 0 is the command.
#[derive(Debug)]
struct ModelProcess {
    parent: Option<usize>,
    is_in_commands_group: bool,
    /// How long it takes to end after a signal. `None` if it ignores all signals but KILL.
    shutdown_time: Option<Duration>,
    ends_at: Option<Duration>,
    signalled_at: Option<Duration>,
    term_count: u32,
}

/// A run, with what happens to it. All times count from its start.
#[derive(Debug)]
struct ModelRun {
    seed: u64,
    start: BootClockInstant,
    kind: CommandKind,
    policy: StopPolicy,
    processes: Vec<ModelProcess>,
    user_stop: Option<(Duration, Signal)>,
    /// When a restart or a timeout begins, and when its deadline is.
    own_stop: Option<(Duration, Duration)>,
    /// The deadlines of a lease that is not renewed.
    lease: Option<(Duration, Duration)>,
    killed_at: Option<Duration>,
    has_left: bool,
}

impl ModelRun {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let kind = KINDS[rng.random_range(..KINDS.len())];
        let count = rng.random_range(1..=6_usize);
        let processes = (0..count).map(|index| ModelProcess {
            parent: (index > 0).then(|| rng.random_range(..index)),
            is_in_commands_group: index == 0 || rng.random_bool(0.6),
            shutdown_time: maybe_time(&mut rng, 0.8),
            ends_at: maybe_time(&mut rng, 0.4),
            signalled_at: None,
            term_count: 0,
        });
        let processes = processes.collect();
        let signal = [Signal::SIGTERM, Signal::SIGINT][rng.random_range(..2_usize)];
        let user_stop = maybe_time(&mut rng, 0.5).map(|at| (at, signal));
        let deadlines = maybe_time(&mut rng, 0.5).map(|at| (at, at + random_time(&mut rng)));
        let has_lease = kind.dies_with_holder();
        let lease = deadlines.filter(|_| has_lease && kind != CommandKind::Registered);
        let own_stop = deadlines.filter(|_| !has_lease);
        let start = BootClockInstant::now();
        let deadlines = lease.map_or_else(KillDeadlines::never, |(term_at, kill_at)| {
            KillDeadlines { term_at: start + term_at, kill_at: start + kill_at }
        });
        let stop_signals = [None, None, Some(Signal::SIGTERM), Some(Signal::SIGQUIT)];
        let stop_signal = stop_signals[rng.random_range(..stop_signals.len())];
        let policy = StopPolicy::new(kind, stop_signal.map(Into::into), deadlines);
        Self {
            seed,
            start,
            kind,
            policy,
            processes,
            user_stop,
            own_stop,
            lease,
            killed_at: None,
            has_left: false,
        }
    }

    fn play(&mut self) {
        let mut time = Duration::ZERO;
        let mut next_tick = Duration::ZERO;
        while time < HORIZON && (0..self.processes.len()).any(|index| self.runs(index, time)) {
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
            assert!(wake_at > now, "the guard spins: {self:#?}");
            time = next_tick.min(wake_at - self.start);
        }
    }

    /// Does what the guard does. Returns when it decides again, or `None` if the run is over.
    fn take_steps(&mut self, time: Duration) -> Option<BootClockInstant> {
        let now = self.start + time;
        loop {
            if !self.runs(0, time) {
                self.policy.on_command_ended(now, self.seed.is_multiple_of(2));
                self.policy.on_command_end_seen();
            }
            let running = (0..self.processes.len()).filter(|index| self.runs(*index, time));
            let leftovers: Vec<_> = running
                .map(|index| Leftover {
                    pid: pid(index),
                    is_orphan: self.is_orphan(index, time),
                    is_nested: false,
                })
                .collect();
            if leftovers.is_empty() {
                return None;
            }
            match self.policy.next_step(now, &leftovers) {
                StopStep::SignalCommand(signal) => {
                    let is_reached = |index: &usize| {
                        *index == 0
                            || signal.is_for_group && self.processes[*index].is_in_commands_group
                    };
                    let reached = (0..self.processes.len()).filter(is_reached);
                    let recipients: Vec<_> = reached.map(pid).collect();
                    self.policy.on_signalled(signal, &recipients);
                    self.deliver(&recipients, signal.signal, time);
                }
                StopStep::Terminate(pids) => self.deliver(&pids, Signal::SIGTERM.into(), time),
                StopStep::Notify(_) => {}
                StopStep::Wait(until) => return Some(until),
                StopStep::Kill(_) => {
                    self.killed_at = Some(time);
                    return None;
                }
                StopStep::Leave => {
                    self.has_left = true;
                    return None;
                }
            }
        }
    }

    fn deliver(&mut self, recipients: &[Pid], signal: SignalNumber, time: Duration) {
        for recipient in recipients {
            let process = &mut self.processes[usize::try_from(recipient.as_raw()).unwrap()];
            process.term_count += u32::from(signal == Signal::SIGTERM);
            process.signalled_at.get_or_insert(time);
            let shutdown_end = process.shutdown_time.map(|shutdown| time + shutdown);
            process.ends_at = process.ends_at.into_iter().chain(shutdown_end).min();
        }
    }

    fn runs(&self, index: usize, time: Duration) -> bool {
        self.processes[index].ends_at.is_none_or(|end| time < end)
    }

    fn is_orphan(&self, index: usize, time: Duration) -> bool {
        self.processes[index].parent.is_some_and(|parent| !self.runs(parent, time))
    }

    fn check(&self) {
        let seed = self.seed;
        for process in &self.processes {
            assert!(process.term_count <= 1, "seed {seed}: TERM twice: {self:#?}");
        }
        let end = self.killed_at.unwrap_or(HORIZON);
        let survivors = (0..self.processes.len()).filter(|index| self.runs(*index, end));
        let survivors: Vec<_> = survivors.collect();
        if self.has_left {
            assert_eq!(self.kind.leftover_time(), None, "seed {seed}: leftovers stay");
        } else if self.killed_at.is_some() || !survivors.is_empty() {
            let due = self.kill_time();
            let is_on_time = match (self.killed_at, due) {
                (Some(killed_at), Some(due)) => (due..=due + TICK).contains(&killed_at),
                (killed_at, due) => killed_at == due,
            };
            assert!(is_on_time, "seed {seed}: KILL was due at {due:?}: {self:#?}");
        }
        // An orphan that lives long enough after the command's end has been asked to end.
        let before = end.saturating_sub(JOB_LEFTOVER_TIME + TICK);
        for index in survivors.into_iter().filter(|_| !self.has_left && !self.runs(0, before)) {
            let was_asked = self.processes[index].term_count > 0;
            assert!(was_asked || !self.is_orphan(index, before), "seed {seed}: {self:#?}");
        }
    }

    /// When rules 3 and 4 kill a run that does not end otherwise.
    fn kill_time(&self) -> Option<Duration> {
        let command_end = self.processes[0].ends_at;
        let with_deadline = self.own_stop.or(self.lease);
        let stops = [self.user_stop.map(|(at, _)| at), with_deadline.map(|(at, _)| at)];
        let stop_start = stops.into_iter().flatten().min().unwrap_or(HORIZON);
        let leftover_time = self.kind.leftover_time();
        let without_stop = command_end.zip(leftover_time);
        let without_stop = without_stop.map(|(end, time)| end + time + LEFTOVER_KILL_AFTER);
        if without_stop.is_some_and(|at| at < stop_start) {
            return without_stop;
        }
        let has_limit = stop_start < HORIZON && self.kind != CommandKind::Registered;
        let limit = command_end.filter(|_| has_limit).map(|end| end + ORPHAN_WAIT_MAX);
        match with_deadline {
            Some((begins_at, _)) if limit.is_some_and(|at| at < begins_at) => limit,
            Some((_, kill_at)) => Some(kill_at),
            None => limit,
        }
    }
}

fn pid(index: usize) -> Pid {
    Pid::from_raw(index.try_into().unwrap())
}

fn maybe_time(rng: &mut ChaCha8Rng, probability: f64) -> Option<Duration> {
    rng.random_bool(probability).then(|| random_time(rng))
}

/// Mostly a few seconds, and sometimes more than [`ORPHAN_WAIT_MAX`].
fn random_time(rng: &mut ChaCha8Rng) -> Duration {
    let ticks_max = if rng.random_bool(0.85) { 16 } else { 280 };
    TICK * rng.random_range(0..ticks_max)
}

//! The machines, their services and their links to the store, in simulated time.

use std::collections::BTreeMap;
use std::time::Duration;

use common::ops::failure::{ErrorCode, Failure};
use common::time::Time;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::cmd::jobs::exec::rollout::health::HealthLimits;
use crate::cmd::jobs::exec::rollout::machine::{LOCK_TTL, RolloutMachine, RolloutSettings};
use crate::cmd::jobs::exec::rollout::messages::{
    RolloutAction, RolloutEvent, StoreReply, StoreRequest,
};
use crate::cmd::jobs::exec::rollout::simulation::checks::{ObservedProcess, PropertyChecker};
use crate::cmd::jobs::exec::rollout::simulation::faults::ServiceBehavior;
use crate::cmd::jobs::exec::rollout::simulation::store::{ModelClaim, ModelSettings, ModelStore};
use crate::cmd::jobs::exec::rollout::start;
use crate::support::rollout::records::{CrashCount, RolloutRecord};
use crate::support::rollout::view::RolloutView;
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;

/// As `RestartSec=` and `--timeout` have it.
const RESTART_PAUSE: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const KILLED: u8 = 137;
/// Stands for an end that `exec` does not live to see.
pub(super) const UNIT_KILLED: u8 = u8::MAX;

/// Something that happens at a machine.
#[derive(Debug)]
pub(super) enum MachineOccurrence {
    Boot,
    Event(RolloutEvent),
    /// A request arrives at the store.
    Request(StoreRequest),
    /// The command of this run exits.
    Exit(u64, u8),
    CheckEnds(u64),
    /// The claim with this token arrives at the store, or its process learns of its grant or end.
    Claim(u64),
    Grant(u64),
    Loss(u64),
}

pub(super) struct SimulatedProcess {
    machine: RolloutMachine,
    pub(super) observed: ObservedProcess,
    known: Option<RolloutRecord>,
    /// The token that it waits for or holds.
    pub(super) claim: Option<u64>,
    /// The number of the command's run, while it runs.
    pub(super) run: Option<u64>,
    pub(super) settings: ModelSettings,
    started_at: Time,
    pub(super) is_signalled: bool,
}

#[derive(Default)]
pub(super) struct SimulatedMachine {
    pub(super) process: Option<SimulatedProcess>,
    pub(super) is_retired: bool,
    pub(super) is_always_sick: bool,
    /// A frozen machine has no contact, either.
    pub(super) frozen_until: Time,
    pub(super) cut_until: Time,
    pub(super) start_time: Duration,
    pub(super) crashes: Option<CrashCount>,
}

pub(super) struct SimulatedFleet {
    pub(super) rng: ChaCha8Rng,
    pub(super) now: Time,
    pub(super) limits: HealthLimits,
    pub(super) store: ModelStore,
    pub(super) machines: Vec<SimulatedMachine>,
    /// By the value of the settings.
    pub(super) behaviors: Vec<ServiceBehavior>,
    pub(super) dependency_down_until: Time,
    /// While any machine has these settings, all commands crash.
    pub(super) exhausting: Option<ModelSettings>,
    pub(super) checker: PropertyChecker,
    agenda: BTreeMap<(Time, u64), (usize, MachineOccurrence)>,
    /// When the claims end that nobody renews.
    lapses: BTreeMap<u64, Time>,
    counter: u64,
    shows_events: bool,
}

impl SimulatedFleet {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut pick = |values: &[u64]| values[rng.random_range(..values.len())];
        let min_healthy = Duration::from_secs(pick(&[0, 1, 3, 3, 3, 20]));
        let check_timeout = Duration::from_secs(pick(&[5, 15]));
        let count = pick(&[1, 2, 2, 3, 3, 4, 6, 9, 20]);
        let mut fleet = Self {
            rng,
            now: Time::default(),
            limits: HealthLimits { min_healthy, check_timeout },
            store: ModelStore::default(),
            machines: Vec::new(),
            behaviors: Vec::new(),
            dependency_down_until: Time::default(),
            exhausting: None,
            checker: PropertyChecker::default(),
            agenda: BTreeMap::new(),
            lapses: BTreeMap::new(),
            counter: 0,
            shows_events: std::env::var_os("SHOW_EVENTS").is_some(),
        };
        fleet.change_to(ServiceBehavior::Works);
        for _ in 0..count {
            fleet.add_machine();
        }
        fleet
    }

    pub(super) fn show(&self, what: impl std::fmt::Debug) {
        if self.shows_events {
            println!("{:.3?} {what:?}", self.now.0);
        }
    }

    pub(super) fn up_to(&mut self, millis: u64) -> Duration {
        Duration::from_millis(self.rng.random_range(0..=millis))
    }

    pub(super) fn after(&mut self, delay: Duration, at: usize, what: MachineOccurrence) {
        self.counter += 1;
        self.agenda.insert((self.now + delay, self.counter), (at, what));
    }

    fn soon(&mut self, at: usize, what: MachineOccurrence) {
        let delay = self.up_to(40);
        self.after(delay, at, what);
    }

    pub(super) fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        loop {
            let wake_at = |(at, machine): (usize, &SimulatedMachine)| {
                Some((machine.process.as_ref()?.machine.wake_at()?.max(machine.frozen_until), at))
            };
            let tick = self.machines.iter().enumerate().filter_map(wake_at).min();
            let planned_at = self.agenda.first_key_value().map(|((at, _), _)| *at);
            let lapse = self.lapses.iter().map(|(token, at)| (*at, *token)).min();
            let times = [tick.map(|it| it.0), planned_at, lapse.map(|it| it.0)];
            let next = times.into_iter().flatten().fold(end, Time::min);
            self.now = self.now.max(next);
            self.check_recorded();
            if next == end {
                return;
            } else if let Some((_, token)) = lapse.filter(|it| it.0 == next) {
                self.lapse(token);
            } else if planned_at == Some(next) {
                let (_, (at, what)) = self.agenda.pop_first().unwrap();
                self.occur(at, what);
            } else {
                self.step(tick.unwrap().1, RolloutEvent::Tick);
            }
        }
    }

    pub(super) fn has_contact(&self, at: usize) -> bool {
        self.machines[at].cut_until <= self.now
    }

    pub(super) fn process(&mut self, at: usize) -> &mut SimulatedProcess {
        self.machines[at].process.as_mut().unwrap()
    }

    fn occur(&mut self, at: usize, what: MachineOccurrence) {
        let machine = &self.machines[at];
        let waits_until = match what {
            MachineOccurrence::Boot
            | MachineOccurrence::Event(RolloutEvent::Changed)
            | MachineOccurrence::Grant(_)
            | MachineOccurrence::Loss(_) => machine.cut_until,
            MachineOccurrence::Event(_)
            | MachineOccurrence::Request(_)
            | MachineOccurrence::Exit(..)
            | MachineOccurrence::CheckEnds(_)
            | MachineOccurrence::Claim(_) => machine.frozen_until,
        };
        if waits_until > self.now {
            // Links return a little after each other.
            let spread = if machine.frozen_until < waits_until { 1_000 } else { 0 };
            let delay = waits_until.since(self.now) + self.up_to(spread);
            return self.after(delay, at, what);
        }
        let Some(process) = &machine.process else { return self.boot(at) };
        let claim = process.claim;
        let run = process.run;
        match what {
            MachineOccurrence::Event(event) => self.step(at, event),
            MachineOccurrence::Request(request) => self.serve(at, request),
            MachineOccurrence::Exit(of, code) if run == Some(of) => self.exit(at, code),
            MachineOccurrence::CheckEnds(of) if run == Some(of) => self.end_check(at),
            MachineOccurrence::Claim(token) if claim == Some(token) => self.claim(at, token),
            MachineOccurrence::Grant(token) if claim == Some(token) => {
                self.step(at, RolloutEvent::Granted(token));
            }
            MachineOccurrence::Loss(token) if claim == Some(token) => {
                self.process(at).claim = None;
                self.step(at, RolloutEvent::LockLost(None));
            }
            MachineOccurrence::Boot
            | MachineOccurrence::Exit(..)
            | MachineOccurrence::CheckEnds(_)
            | MachineOccurrence::Claim(_)
            | MachineOccurrence::Grant(_)
            | MachineOccurrence::Loss(_) => {}
        }
    }

    fn boot(&mut self, at: usize) {
        let view = RolloutView::read_for_start(&mut self.store).unwrap();
        let crashes = self.machines[at].crashes.clone();
        let (own, _) = start::first_state("web", &view, crashes.as_ref());
        if own.variables.is_err() {
            return self.after(RESTART_PAUSE, at, MachineOccurrence::Boot);
        }
        let settings = ModelSettings::of(&own);
        self.show(("boot", at, settings));
        self.check_boot(at, settings, view.good.is_none());
        let observed = self.observe_start(at);
        let name = "web".to_owned();
        let options = RolloutSettings { name, process: at.to_string(), limits: self.limits };
        self.machines[at].process = Some(SimulatedProcess {
            machine: RolloutMachine::new(self.now, options, own, view, crashes),
            observed,
            known: None,
            claim: None,
            run: None,
            settings,
            started_at: self.now,
            is_signalled: false,
        });
        self.start_command(at, settings);
    }

    /// The process is gone. Its claim stays until its lease ends, unless it was released.
    pub(super) fn end_process(&mut self, at: usize, downtime: Duration) {
        self.agenda.retain(|_, (machine, _)| *machine != at);
        if let Some(token) = self.machines[at].process.take().and_then(|it| it.claim) {
            self.lapses.entry(token).or_insert(self.now + LOCK_TTL);
        }
        if !self.machines[at].is_retired {
            self.after(downtime, at, MachineOccurrence::Boot);
        }
    }

    pub(super) fn step(&mut self, at: usize, event: RolloutEvent) {
        if !matches!(event, RolloutEvent::Tick | RolloutEvent::Replied(Ok(StoreReply::View(_)))) {
            self.show((at, &event));
        }
        let now = self.now;
        let mut outcome = None;
        for action in self.process(at).machine.step(now, event) {
            self.show((at, &action));
            self.check_action(at, &action);
            match action {
                RolloutAction::Request(it) => self.soon(at, MachineOccurrence::Request(it)),
                RolloutAction::Lock => {
                    let token = self.store.next_revision();
                    self.process(at).claim = Some(token);
                    self.soon(at, MachineOccurrence::Claim(token));
                }
                RolloutAction::Unlock => self.release(at),
                RolloutAction::Check => {
                    let run = self.process(at).run.unwrap();
                    self.soon(at, MachineOccurrence::CheckEnds(run));
                }
                RolloutAction::Try(state) if self.is_refused(ModelSettings::of(&state)) => {
                    self.on_command_failed(at);
                    outcome = Some(RolloutEvent::Refused("no such program".to_owned()));
                }
                RolloutAction::Try(state) | RolloutAction::Restart(state) => {
                    self.start_command(at, ModelSettings::of(&state));
                    outcome = Some(RolloutEvent::Restarted);
                }
                RolloutAction::CountCrashes(count) if self.has_contact(at) => {
                    self.machines[at].crashes = count;
                }
                RolloutAction::CountCrashes(_)
                | RolloutAction::Report(_)
                | RolloutAction::Note(_) => {}
                RolloutAction::Exit => {
                    self.release(at);
                    return self.end_process(at, RESTART_PAUSE);
                }
            }
        }
        if let Some(outcome) = outcome {
            self.step(at, outcome);
        }
    }

    fn start_command(&mut self, at: usize, settings: ModelSettings) {
        self.counter += 1;
        let run = self.counter;
        let now = self.now;
        let process = self.process(at);
        process.run = Some(run);
        process.settings = settings;
        process.started_at = now;
        if let Some((lifetime, code)) = self.draw_crash(settings) {
            self.after(lifetime, at, MachineOccurrence::Exit(run, code));
        }
    }

    fn exit(&mut self, at: usize, code: u8) {
        if code == UNIT_KILLED {
            return self.end_process(at, RESTART_PAUSE);
        }
        // After an OOM kill, systemd stops the unit.
        if code == KILLED && !self.process(at).is_signalled {
            self.process(at).is_signalled = true;
            self.step(at, RolloutEvent::Signalled);
        }
        self.process(at).run = None;
        if code == KILLED || !self.process(at).is_signalled {
            self.on_command_failed(at);
        }
        let code = CliExitCode::of_code(Some(code.into()));
        self.step(at, RolloutEvent::Exited(code, "it exited".to_owned()));
    }

    fn end_check(&mut self, at: usize) {
        let now = self.now;
        let age = now.since(self.process(at).started_at);
        let settings = self.process(at).settings;
        let passes = age >= self.machines[at].start_time && self.passes_check(at, settings);
        if !self.process(at).is_signalled {
            self.on_checked(at, passes, age);
            self.step(at, RolloutEvent::Checked(passes.then_some(()).ok_or("1".to_owned())));
        }
    }

    fn serve(&mut self, at: usize, request: StoreRequest) {
        // A write may arrive just before the link fails.
        let arrives = self.has_contact(at) || self.rng.random_bool(0.1);
        let reply = arrives.then(|| self.execute(at, request)).filter(|_| self.has_contact(at));
        let delay = if reply.is_some() { self.up_to(40) } else { REQUEST_TIMEOUT };
        let reply = reply.ok_or_else(timed_out);
        self.after(delay, at, MachineOccurrence::Event(RolloutEvent::Replied(reply)));
    }

    fn execute(&mut self, at: usize, request: StoreRequest) -> StoreReply {
        self.on_request(at);
        let StoreRequest::Replace(change) = request else {
            let known = self.process(at).known.take();
            let view = RolloutView::read(&mut self.store, known.as_ref()).unwrap();
            self.process(at).known = Some(view.current.to_record());
            self.on_look(at);
            return StoreReply::View(Box::new(view));
        };
        let (old, new) = *change;
        if !self.store.replace(&old, new) {
            return StoreReply::Conflict;
        }
        self.check_write(at, &old.records);
        self.notify();
        StoreReply::Replaced
    }

    /// Tells the watches.
    pub(super) fn notify(&mut self) {
        for at in 0..self.machines.len() {
            if self.machines[at].process.is_some() {
                self.soon(at, MachineOccurrence::Event(RolloutEvent::Changed));
            }
        }
    }

    fn claim(&mut self, at: usize, token: u64) {
        if !self.has_contact(at) {
            self.process(at).claim = None;
            return self.step(at, RolloutEvent::LockLost(Some(timed_out())));
        }
        self.store.claims.push(ModelClaim { token, machine: at });
        if self.store.claims.len() == 1 {
            self.soon(at, MachineOccurrence::Grant(token));
        }
    }

    fn release(&mut self, at: usize) {
        let Some(token) = self.process(at).claim.take() else { return };
        let delay = if self.has_contact(at) { self.up_to(40) } else { LOCK_TTL };
        self.lapses.entry(token).or_insert(self.now + delay);
    }

    /// A machine loses contact. If that lasts, its claim ends.
    pub(super) fn cut(&mut self, at: usize, duration: Duration) {
        let until = self.machines[at].cut_until.max(self.now + duration);
        self.machines[at].cut_until = until;
        let claim = self.machines[at].process.as_ref().and_then(|it| it.claim);
        if let Some(token) = claim.filter(|_| until.since(self.now) >= LOCK_TTL) {
            self.lapses.entry(token).or_insert(self.now + LOCK_TTL);
        }
        // A watch that begins again counts as a change.
        if self.machines[at].process.is_some() {
            self.after(duration, at, MachineOccurrence::Event(RolloutEvent::Changed));
        }
    }

    fn lapse(&mut self, token: u64) {
        self.lapses.remove(&token);
        let Some(rank) = self.store.claims.iter().position(|it| it.token == token) else { return };
        let ended = self.store.claims.remove(rank);
        let next = self.store.claims.first().copied().filter(|_| rank == 0);
        let loss = (ended.machine, MachineOccurrence::Loss(token));
        let grant = next.map(|it| (it.machine, MachineOccurrence::Grant(it.token)));
        for (at, what) in [loss].into_iter().chain(grant) {
            if self.machines[at].process.is_some() {
                self.soon(at, what);
            }
        }
    }
}

fn timed_out() -> CliError {
    Failure::new(ErrorCode::Timeout, "timed out").into()
}

//! The machines, their services and their links to the store, in simulated time.

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::time::Time;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::cmd::jobs::exec::rollout::health::HealthLimits;
use crate::cmd::jobs::exec::rollout::machine::{LOCK_TTL, RolloutMachine, RolloutSettings};
use crate::cmd::jobs::exec::rollout::messages::{
    OwnReport, RolloutAction, RolloutEvent, StoreReply, StoreRequest,
};
use crate::cmd::jobs::exec::rollout::simulation::checks::{ObservedProcess, PropertyChecker};
use crate::cmd::jobs::exec::rollout::simulation::faults::ServiceBehavior;
use crate::cmd::jobs::exec::rollout::simulation::store::{ModelClaim, ModelSettings, ModelStore};
use crate::cmd::jobs::exec::rollout::simulation::waiter::SimulatedWaiter;
use crate::cmd::jobs::exec::rollout::start;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::rollout::observer::RolloutObserver;
use crate::rollout::progress::FINAL_POLL;
use crate::rollout::records::CrashCount;

/// How long the simulated systemd waits before it restarts `exec` (`RestartSec=`).
const RESTART_PAUSE: Duration = Duration::from_secs(5);
/// The simulated value of the flag `--timeout` of `exec`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a process's report key survives after the last renewal of its lease.
pub(super) const REPORT_TTL: Duration = Duration::from_secs(15);

pub(super) const KILLED: u8 = 137;
/// A pseudo exit code for a kill of the whole systemd unit, which `exec` can't observe.
pub(super) const UNIT_KILLED: u8 = u8::MAX;
/// A pseudo exit code for an OOM kill of a worker, which the command itself survives.
pub(super) const WORKER_KILLED: u8 = u8::MAX - 1;

/// A scheduled event of the simulation that concerns one machine.
#[derive(Debug)]
pub(super) enum MachineOccurrence {
    Boot,
    Event(RolloutEvent),
    /// A request arrives at the store.
    Request(StoreRequest),
    /// The command exits. The fields are the number of its run, and the exit code.
    Exit(u64, u8),
    CheckEnds(u64),
    /// A request for the rollout's lock arrives at the store. The field is its fencing token.
    Claim(u64),
    /// The process learns that its lock request with this fencing token was granted.
    Grant(u64),
    /// The process learns that the store has dropped its lock request with this fencing token.
    Loss(u64),
}

pub(super) struct SimulatedProcess {
    machine: RolloutMachine,
    pub(super) observed: ObservedProcess,
    pub(super) name: String,
    observer: RolloutObserver,
    /// The process's latest report, and whether the store has received it.
    report: Option<(OwnReport, bool)>,
    /// The fencing token of the process's request for the rollout's lock, while it waits for or
    /// holds that lock.
    pub(super) claim: Option<u64>,
    /// A unique id for the current run of the simulated command; `None` while it is not running.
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
    /// Settings that make this machine's health check fail, even if they work on other machines.
    pub(super) sick_with: Option<ModelSettings>,
    /// Until when the machine is frozen. A frozen machine also has no contact with the store.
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
    /// The service's behavior, indexed by [`ModelSettings::value`].
    pub(super) behaviors: Vec<ServiceBehavior>,
    pub(super) dependency_down_until: Time,
    /// Simulates settings that overload a shared database. While any machine runs with them, the
    /// services on all machines crash.
    pub(super) exhausting: Option<ModelSettings>,
    /// The exit code of commands in the crash loop scenario.
    pub(super) crash_code: u8,
    /// Whether systemd stops a unit after an OOM kill in it, as it does by default.
    pub(super) does_oom_kill_stop_unit: bool,
    /// Whether a check hangs until its timeout while the dependency is down.
    do_checks_hang: bool,
    pub(super) backup: Option<ModelStore>,
    pub(super) waiter: Option<SimulatedWaiter>,
    /// When the rollout's lock was last in use. After that time, `wait rollout` must wait a while
    /// before it ignores an unhealthy process with old settings. Very brief uses are not recorded,
    /// because `wait rollout` only polls the lock, and could miss them.
    pub(super) lock_busy_at: Time,
    lock_wanted_since: Time,
    pub(super) checker: PropertyChecker,
    agenda: BTreeMap<(Time, u64), (usize, MachineOccurrence)>,
    /// The lock requests that their process has abandoned or can't renew. Maps each request's
    /// fencing token to the time at which the store will drop it.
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
        let crash_code = u8::try_from(pick(&[0, 1])).unwrap();
        let do_checks_hang = pick(&[0, 0, 1]) == 1;
        let does_oom_kill_stop_unit = pick(&[0, 1]) == 1;
        let mut fleet = Self {
            rng,
            now: Time::default(),
            limits: HealthLimits { min_healthy, check_timeout },
            store: ModelStore::new(0, 1),
            machines: Vec::new(),
            behaviors: Vec::new(),
            dependency_down_until: Time::default(),
            exhausting: None,
            crash_code,
            does_oom_kill_stop_unit,
            do_checks_hang,
            backup: None,
            waiter: None,
            lock_busy_at: Time::default(),
            lock_wanted_since: Time::default(),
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

    /// Returns a unique, increasing number.
    pub(super) fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    pub(super) fn after(&mut self, delay: Duration, at: usize, what: MachineOccurrence) {
        let number = self.next_number();
        self.agenda.insert((self.now + delay, number), (at, what));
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
            let wait_at = self.waiter.as_ref().map(|waiter| waiter.look_at);
            let times = [tick.map(|tick| tick.0), planned_at, lapse.map(|lapse| lapse.0), wait_at];
            let next = times.into_iter().flatten().fold(end, Time::min);
            self.now = self.now.max(next);
            self.check_recorded();
            if next == end {
                return;
            } else if let Some((_, token)) = lapse.filter(|lapse| lapse.0 == next) {
                self.lapse(token);
            } else if planned_at == Some(next) {
                let (_, (at, what)) = self.agenda.pop_first().unwrap();
                self.occur(at, what);
            } else if wait_at.is_some_and(|at| at <= next) {
                self.step_waiter();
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
            // Postpone the event until the machine can receive it. If the wait outlasts any freeze,
            // its cause is a partition. Then add up to 1 s at random, because the machines' links
            // don't all recover at the same moment.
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
                self.on_granted(at);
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
        let mut observer = RolloutObserver::new(self.store.cluster_id());
        let view = observer.look_for_start(&mut self.store);
        let view = view.unwrap_or_else(|error| panic!("7: a start fails: {error}"));
        let crashes = self.machines[at].crashes.clone();
        let (own, _) = start::first_state("web", &view, crashes.as_ref());
        if own.variables.is_err() {
            return self.after(RESTART_PAUSE, at, MachineOccurrence::Boot);
        }
        let settings = ModelSettings::of(&own);
        self.show(("boot", at, settings));
        let is_good_lost = view.good.as_ref().is_none_or(|good| good.variables.is_err());
        self.check_boot(at, settings, is_good_lost);
        let observed = self.observe_start(at);
        let name = format!("{at}:{}", self.next_number());
        let options =
            RolloutSettings { name: "web".to_owned(), process: name.clone(), limits: self.limits };
        self.machines[at].process = Some(SimulatedProcess {
            machine: RolloutMachine::new(self.now, options, own, view, crashes),
            observed,
            name,
            observer,
            report: None,
            claim: None,
            run: None,
            settings,
            started_at: self.now,
            is_signalled: false,
        });
        self.start_command(at, settings);
    }

    /// Removes the simulated `exec` process of machine `at` after an exit or a kill. If it still
    /// held or waited for the rollout's lock, it keeps doing so until its lease expires.
    pub(super) fn end_process(&mut self, at: usize, downtime: Duration) {
        self.agenda.retain(|_, (machine, _)| *machine != at);
        self.stop_renewing_report(at);
        if let Some(token) = self.machines[at].process.take().and_then(|process| process.claim) {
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
                RolloutAction::Request(request) => {
                    self.soon(at, MachineOccurrence::Request(request));
                }
                RolloutAction::Lock => {
                    let token = self.store.next_revision();
                    self.process(at).claim = Some(token);
                    self.soon(at, MachineOccurrence::Claim(token));
                }
                RolloutAction::Unlock => self.release(at),
                RolloutAction::Check => self.begin_check(at),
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
                RolloutAction::Report(report) => self.process(at).report = Some((report, false)),
                RolloutAction::CountCrashes(_) | RolloutAction::Note(_) => {}
                RolloutAction::Exit => {
                    self.release(at);
                    if self.has_contact(at) {
                        let name = self.process(at).name.clone();
                        self.store.reports.remove(&name);
                    }
                    return self.end_process(at, RESTART_PAUSE);
                }
            }
        }
        if let Some(outcome) = outcome {
            return self.step(at, outcome);
        }
        self.renew_report(at);
    }

    /// Stores the process's report if it is new or missing, as the real `ProcessReporter` does.
    fn renew_report(&mut self, at: usize) {
        if !self.has_contact(at) {
            return;
        }
        let process = self.machines[at].process.as_mut().unwrap();
        let Some((report, is_stored)) = &mut process.report else { return };
        let listed = self.store.reports.get(&process.name);
        if !*is_stored || listed.is_none_or(|listed| listed.expires_at.is_some()) {
            *is_stored = true;
            self.store.put_report(report.for_cluster(self.store.cluster_id()));
            self.checker.reported_states.insert(process.name.clone(), process.settings);
        }
    }

    fn stop_renewing_report(&mut self, at: usize) {
        let process = self.machines[at].process.as_ref();
        if let Some(listed) = process.and_then(|process| self.store.reports.get_mut(&process.name))
        {
            listed.expires_at.get_or_insert(self.now + REPORT_TTL);
        }
    }

    fn begin_check(&mut self, at: usize) {
        let end = MachineOccurrence::CheckEnds(self.process(at).run.unwrap());
        if self.do_checks_hang && self.now < self.dependency_down_until {
            let hang = self.limits.check_timeout.min(self.dependency_down_until.since(self.now));
            self.after(hang, at, end);
        } else {
            self.soon(at, end);
        }
    }

    fn start_command(&mut self, at: usize, settings: ModelSettings) {
        let run = self.next_number();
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
        if code == WORKER_KILLED {
            return self.kill_worker(at);
        }
        // After an OOM kill, systemd stops the unit.
        if code == KILLED && !self.process(at).is_signalled {
            self.process(at).is_signalled = true;
            self.step(at, RolloutEvent::Signalled);
        }
        self.process(at).run = None;
        if code == KILLED || !self.process(at).is_signalled {
            self.on_command_failed(at);
            self.on_exit_code(at, code);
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
        // Sometimes a request reaches the store although its reply is lost.
        let arrives = self.has_contact(at) || self.rng.random_bool(0.1);
        let reply = arrives.then(|| self.execute(at, request)).filter(|_| self.has_contact(at));
        let delay = if reply.is_some() { self.up_to(40) } else { REQUEST_TIMEOUT };
        let reply = reply.ok_or_else(timed_out);
        self.after(delay, at, MachineOccurrence::Event(RolloutEvent::Replied(reply)));
    }

    fn execute(&mut self, at: usize, request: StoreRequest) -> StoreReply {
        self.on_request(at);
        let before = self.observe_records();
        let observer = &mut self.machines[at].process.as_mut().unwrap().observer;
        let reply = request
            .execute(observer, &mut self.store, |store, old, new| Ok(store.replace(old, new)));
        let reply = reply.unwrap_or_else(|error| panic!("7: a request of {at} fails: {error}"));
        match reply {
            StoreReply::View(_) => self.on_look(at),
            StoreReply::Replaced => {
                self.check_write(at, &before);
                self.notify();
            }
            StoreReply::Conflict => {}
        }
        reply
    }

    /// Simulates the watches: notifies all processes and `wait rollout` of a change.
    pub(super) fn notify(&mut self) {
        if let Some(waiter) = &mut self.waiter {
            waiter.look_at = self.now;
        }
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
            self.lock_wanted_since = self.now;
            self.soon(at, MachineOccurrence::Grant(token));
        }
    }

    fn release(&mut self, at: usize) {
        let Some(token) = self.process(at).claim.take() else { return };
        let delay = if self.has_contact(at) { self.up_to(40) } else { LOCK_TTL };
        self.lapses.entry(token).or_insert(self.now + delay);
    }

    /// Partitions machine `at` from the store for `duration`. If the partition lasts for the TTL of
    /// the rollout's lock, the machine loses the lock, or its place in the lock's queue.
    pub(super) fn cut(&mut self, at: usize, duration: Duration) {
        let until = self.machines[at].cut_until.max(self.now + duration);
        self.machines[at].cut_until = until;
        let claim = self.machines[at].process.as_ref().and_then(|process| process.claim);
        if let Some(token) = claim.filter(|_| until.since(self.now) >= LOCK_TTL) {
            self.lapses.entry(token).or_insert(self.now + LOCK_TTL);
        }
        self.stop_renewing_report(at);
        // When the partition ends, the process's watch reconnects, which yields a `Changed` event.
        if self.machines[at].process.is_some() {
            self.after(duration, at, MachineOccurrence::Event(RolloutEvent::Changed));
        }
    }

    /// Ends all lock claims because the cluster was replaced, and notifies their processes.
    pub(super) fn drop_claims(&mut self) {
        self.lapses.clear();
        self.agenda.retain(|_, (_, what)| {
            use MachineOccurrence::{Claim, Grant, Loss};
            !matches!(what, Claim(_) | Grant(_) | Loss(_))
        });
        for at in 0..self.machines.len() {
            let process = self.machines[at].process.as_mut();
            if let Some(claim) = process.and_then(|process| process.claim.as_mut()) {
                // Replace the lost request's fencing token with a dummy. The new cluster may issue
                // the same token to another process, and the two requests must not be confused.
                *claim = u64::MAX - at as u64;
                let loss = MachineOccurrence::Loss(*claim);
                self.soon(at, loss);
            }
        }
    }

    fn lapse(&mut self, token: u64) {
        self.lapses.remove(&token);
        let Some(rank) = self.store.claims.iter().position(|claim| claim.token == token) else {
            return;
        };
        let ended = self.store.claims.remove(rank);
        if self.now.since(self.lock_wanted_since) > FINAL_POLL * 2 {
            // The lock was in use for long enough that the polls of `wait rollout` must have
            // noticed. Record the time, to assert later that `wait rollout` did not return too
            // soon.
            self.lock_busy_at = self.now;
        }
        let next = self.store.claims.first().copied().filter(|_| rank == 0);
        let loss = (ended.machine, MachineOccurrence::Loss(token));
        let grant = next.map(|claim| (claim.machine, MachineOccurrence::Grant(claim.token)));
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

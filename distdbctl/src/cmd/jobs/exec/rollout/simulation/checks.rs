//! Checks the simulation's properties, using only what is observable from outside a machine. The
//! number in each assertion's message is that of the property.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use distdb_protocol::time::Time;

use crate::cmd::jobs::exec::rollout::messages::RolloutAction;
use crate::cmd::jobs::exec::rollout::simulation::fleet::SimulatedFleet;
use crate::cmd::jobs::exec::rollout::simulation::store::ModelSettings;
use crate::rollout::records::{RolloutRecord, StoredRecords};

/// How long a simulated process may take to report that new settings have failed, once it can reach
/// the cluster. This leaves time to repeat a request that timed out.
const RECORDING_MAX: Duration = Duration::from_secs(9);

/// A process that was already unhealthy must accept new settings once its health check has passed
/// for this long. Its failure can't stop the rollout, so waiting for the full `--min-healthy` would
/// be pointless.
const HARMLESS_TURN_MAX: Duration = Duration::from_secs(3);

/// The longest delay that the simulation allows between acquiring the rollout's lock and restarting
/// an unhealthy service. It is short, because such a service must not wait for another health
/// check. The limit applies only while the store is reachable.
const DECISION_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct PropertyChecker {
    /// The settings that count as having worked at some time: those ever marked `good`, and those
    /// that a process started with while no settings were marked `good`.
    once_good: BTreeSet<ModelSettings>,
    /// By process name: the settings that its command ran with when the process last stored its
    /// status report.
    pub(super) reported_states: BTreeMap<String, ModelSettings>,
    /// The machines whose command exited with code 0 during startup. That counts as a crash loop,
    /// so the machine's next start must use the newest settings, unless those are invalid or have
    /// failed.
    ///
    /// The value is the rollout's record of known-good settings when that command started. The
    /// check is skipped if that record has changed since.
    quiet_exits: BTreeMap<usize, RolloutRecord>,
    /// When the simulated cluster was last rebuilt, or restored from a backup.
    replaced_at: Option<Time>,
}

/// A snapshot of the rollout's keys `good`, `trying` and `failed`, taken before a simulated write
/// so that the write can be checked.
pub(super) struct ObservedRecords {
    stored: StoredRecords,
    good: Option<ModelSettings>,
    previous_good: Option<ModelSettings>,
}

#[derive(Default)]
pub(super) struct ObservedProcess {
    has_check_passed: bool,
    has_check_ever_passed: bool,
    has_restarted: bool,
    /// Whether the service was already in a crash loop when this process started. If so, another
    /// crash says nothing about new settings, so it need not stop the rollout.
    has_looped: bool,
    /// The new settings that the process last tried in the rollout, and whether its health check
    /// passed before it tried them.
    turn: Option<(ModelSettings, bool)>,
    is_in_turn: bool,
    /// Whether the process held the rollout's lock when it sent its last request to the store.
    held_lock: bool,
    /// `Some` if the rollout was stopped at the time of this process's last request. It holds the
    /// settings whose failure stopped it.
    halted: Option<ModelSettings>,
    /// What the process saw at its last read: the newest settings, and whether other processes held
    /// or waited for the rollout's lock.
    saw: Option<(ModelSettings, bool)>,
    /// Settings that have failed in this process, which it has yet to mark as `failed` in the
    /// store, and the time of the failure.
    failure: Option<(ModelSettings, Time)>,
    /// Whether the command exited at its first start, before its health was known. The simulation
    /// treats that as a crash loop, until this process restarts the command.
    is_looping: bool,
    has_exited_with_zero: bool,
    good_at_start: Option<RolloutRecord>,
    /// When this simulated process last acquired the rollout's lock. The flag says whether its
    /// service has been failing the health check ever since.
    grant: Option<(Time, bool)>,
    /// When the running check began, and when the last finished check began.
    check_begun_at: Time,
    last_check_begun_at: Time,
    /// Whether the service is failing its health check. Failures within `--check-timeout` of its
    /// start don't count.
    is_sick: bool,
    passing_since: Option<Time>,
    /// The number of health checks that the process ran after it could already have accepted the
    /// new settings. Each one delays the rollout needlessly.
    needless_checks: u32,
    /// The last settings with which the command's health check kept passing for `--min-healthy`.
    proven: Option<ModelSettings>,
    /// Whether a worker was killed for lack of memory in this run of the command, and in the run
    /// before it.
    has_lost_worker: bool,
    had_lost_worker: bool,
}

impl ObservedProcess {
    fn on_restart(&mut self) {
        self.is_sick = false;
        self.passing_since = None;
        self.needless_checks = 0;
        self.had_lost_worker = std::mem::take(&mut self.has_lost_worker);
    }
}

impl SimulatedFleet {
    pub(super) fn on_request(&mut self, at: usize) {
        let holder = self.store.claims.first().map(|claim| claim.token);
        let halted = self.store.is_halted().then(|| self.store.current());
        let process = self.process(at);
        process.observed.held_lock = holder.is_some() && holder == process.claim;
        process.observed.halted = halted;
    }

    pub(super) fn on_look(&mut self, at: usize) {
        let do_others_wait = self.store.claims.iter().any(|claim| claim.machine != at);
        self.process(at).observed.saw = Some((self.store.current(), do_others_wait));
    }

    pub(super) fn on_checked(&mut self, at: usize, passes: bool, age: Duration) {
        let is_late = age >= self.limits.check_timeout;
        let now = self.now;
        let min_healthy = self.limits.min_healthy;
        let process = self.process(at);
        let observed = &mut process.observed;
        observed.has_check_passed = passes;
        observed.has_check_ever_passed |= passes || is_late;
        observed.last_check_begun_at = observed.check_begun_at;
        observed.is_sick = !passes && is_late;
        if !passes {
            observed.passing_since = None;
            return;
        }
        if let Some((_, has_stayed_sick)) = &mut observed.grant {
            *has_stayed_sick = false;
        }
        let passed_for = now.since(*observed.passing_since.get_or_insert(now));
        if passed_for >= min_healthy {
            observed.proven = Some(process.settings);
        }
        let is_harmless = observed.is_in_turn && observed.turn == Some((process.settings, false));
        if is_harmless && passed_for >= min_healthy.min(HARMLESS_TURN_MAX) {
            observed.needless_checks += 1;
            assert!(
                observed.needless_checks < 3,
                "6: the turn of {at} can halt nothing, and lasts"
            );
        }
    }

    pub(super) fn on_granted(&mut self, at: usize) {
        let now = self.now;
        let observed = &mut self.process(at).observed;
        observed.grant = Some((now, observed.is_sick));
    }

    /// Records the exit code of a failed command. Call it after [`Self::on_command_failed`].
    pub(super) fn on_exit_code(&mut self, at: usize, code: u8) {
        let has_contact = self.has_contact(at);
        let good = self.store.good();
        let process = self.machines[at].process.as_mut().unwrap();
        let observed = &mut process.observed;
        observed.has_exited_with_zero = code == 0;
        let is_quiet_exit = code == 0 && observed.is_looping && good == Some(process.settings);
        if let Some(record) =
            observed.good_at_start.clone().filter(|_| is_quiet_exit && has_contact)
        {
            self.checker.quiet_exits.insert(at, record);
        }
    }

    /// Tells the property checker that the simulated cluster was rebuilt or restored. The checker
    /// drops expectations that relied on the old cluster, such as a failure still to be recorded.
    pub(super) fn on_cluster_replaced(&mut self) {
        self.checker.replaced_at = Some(self.now);
        self.checker.quiet_exits.clear();
        self.checker.once_good.extend(self.store.good());
        // Treat the new cluster's current settings as known to work. A process that starts there
        // may have no others to choose, so the rollout is allowed to mark them as `good`.
        self.checker.once_good.insert(self.store.current());
        for process in self.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
            process.observed.failure = None;
            process.observed.good_at_start = None;
        }
    }

    pub(super) fn observe_records(&self) -> ObservedRecords {
        ObservedRecords {
            stored: self.store.stored.clone(),
            good: self.store.good(),
            previous_good: self.store.previous_good(),
        }
    }

    pub(super) fn on_command_failed(&mut self, at: usize) {
        let now = self.now;
        let was_good = |settings| self.checker.once_good.contains(&settings);
        let process = self.machines[at].process.as_mut().unwrap();
        let observed = &mut process.observed;
        observed.is_looping =
            !observed.has_restarted && !observed.has_check_ever_passed && !process.is_signalled;
        if let Some((settings, true)) = observed.turn
            && (observed.is_in_turn && !process.is_signalled || settings == process.settings)
            && !was_good(settings)
            && !observed.has_looped
        {
            observed.failure = Some((settings, now));
        }
    }

    pub(super) fn on_worker_killed(&mut self, at: usize) {
        let process = self.machines[at].process.as_mut().unwrap();
        let observed = &mut process.observed;
        observed.has_lost_worker = true;
        let is_chronic = observed.had_lost_worker && !self.does_oom_kill_stop_unit;
        let is_on_trial = observed.turn == Some((process.settings, true))
            && !self.checker.once_good.contains(&process.settings);
        if is_on_trial && !is_chronic && !observed.has_looped {
            observed.failure = Some((process.settings, self.now));
        }
    }

    fn looping_state(&self, at: usize) -> Option<ModelSettings> {
        let count = self.machines[at].crashes.as_ref().filter(|count| count.crashes >= 2)?;
        self.store.at(count.state.revision)
    }

    pub(super) fn observe_start(&self, at: usize) -> ObservedProcess {
        ObservedProcess {
            has_looped: self.looping_state(at).is_some(),
            good_at_start: self.store.stored.records.good.clone(),
            ..ObservedProcess::default()
        }
    }

    pub(super) fn check_boot(&mut self, at: usize, settings: ModelSettings, is_good_lost: bool) {
        let current = self.store.current();
        let quiet_exit = self.checker.quiet_exits.remove(&at);
        if quiet_exit.is_some() && quiet_exit == self.store.stored.records.good {
            let has_repair = !self.store.is_halted() && !current.is_invalid;
            assert!(
                settings == current || !has_repair,
                "4: {at} has exited with 0, and gets no repair"
            );
        }
        if is_good_lost {
            assert_eq!(settings, self.store.current());
            self.checker.once_good.insert(settings);
        } else if Some(settings) != self.store.good() {
            assert_eq!(self.looping_state(at), self.store.good(), "1: a start has not used good");
            assert!(!self.store.is_halted(), "1: a start uses a halted state");
        }
    }

    pub(super) fn check_action(&mut self, at: usize, action: &RolloutAction) {
        match action {
            RolloutAction::Try(state) => self.check_turn(at, ModelSettings::of(state)),
            RolloutAction::Restart(_) => self.check_restart(at),
            RolloutAction::Unlock => self.process(at).observed.is_in_turn = false,
            RolloutAction::Exit => self.check_exit(at),
            RolloutAction::Check => self.process(at).observed.check_begun_at = self.now,
            RolloutAction::Request(_)
            | RolloutAction::Lock
            | RolloutAction::Report(_)
            | RolloutAction::CountCrashes(_)
            | RolloutAction::Note(_) => {}
        }
    }

    fn check_turn(&mut self, at: usize, settings: ModelSettings) {
        for other in (0..self.machines.len()).filter(|other| *other != at) {
            let machine = &self.machines[other];
            let Some(observed) = machine.process.as_ref().map(|process| &process.observed) else {
                continue;
            };
            // A machine on which these settings have just failed still holds the rollout's lock, so
            // no other machine may try them. Skip this check shortly after a partition or a cluster
            // replacement, which can make a machine lose the lock.
            let cut_until = machine.cut_until.max(self.checker.replaced_at.unwrap_or_default());
            let has_had_contact = cut_until + RECORDING_MAX * 4 < self.now;
            let is_unrecorded = observed.failure.is_some_and(|failure| failure.0 == settings);
            let is_overtaken = has_had_contact && observed.is_in_turn && is_unrecorded;
            assert!(!is_overtaken, "1: the failure of {other} has not stopped {at}");
        }
        self.check_wait_for_check(at);
        let is_refused = self.is_refused(settings);
        let observed = &mut self.process(at).observed;
        if !is_refused {
            observed.on_restart();
        }
        assert!(observed.held_lock, "1: {at} takes a turn without the lock");
        assert!(observed.halted != Some(settings), "1: {at} takes a turn for a halted state");
        observed.turn = Some((settings, observed.has_check_passed));
        observed.is_in_turn = true;
        observed.has_restarted = true;
    }

    /// Asserts that a process runs its health check after it acquires the rollout's lock and before
    /// it restarts its command. A process whose last check failed is exempt.
    fn check_wait_for_check(&self, at: usize) {
        let machine = &self.machines[at];
        let observed = &machine.process.as_ref().unwrap().observed;
        let (granted_at, has_stayed_sick) = observed.grant.unwrap();
        let has_checked = observed.last_check_begun_at >= granted_at;
        assert!(has_checked || !observed.has_check_passed, "6: {at} skips its check");
        let has_had_contact = machine.cut_until + RECORDING_MAX < granted_at;
        let has_waited = self.now.since(granted_at) > DECISION_MAX;
        assert!(
            !has_stayed_sick || !has_had_contact || !has_waited,
            "6: {at} is sick, and checks again"
        );
    }

    /// Checks that machine `at` may restart its command for a reason other than a normal rollout
    /// step: to roll back, or to retry a failed startup.
    fn check_restart(&mut self, at: usize) {
        let now = self.now;
        let process = self.process(at);
        let observed = &mut process.observed;
        match observed.turn.take().filter(|_| observed.is_in_turn) {
            Some((_, true)) if observed.has_looped => {}
            Some((settings, true)) => observed.failure = Some((settings, now)),
            Some((_, false)) => {
                assert!(process.run.is_none(), "3: {at} was sick, and refuses a change");
            }
            None => {
                assert!(process.run.is_none(), "4: {at} restarts without its turn");
                assert!(!observed.has_exited_with_zero, "4: {at} runs a finished command again");
            }
        }
        observed.on_restart();
        observed.has_restarted = true;
        observed.is_looping = false;
    }

    fn check_exit(&mut self, at: usize) {
        let has_had_contact = self.machines[at].cut_until + RECORDING_MAX * 2 < self.now;
        let process = self.process(at);
        let observed = &process.observed;
        if let Some((current, _)) =
            observed.saw.filter(|_| observed.is_looping && !observed.has_exited_with_zero)
        {
            let has_no_repair =
                current == process.settings || current.is_invalid || observed.halted.is_some();
            let is_excused = has_no_repair || process.is_signalled || !has_had_contact;
            assert!(is_excused, "4: {at} exits at its start, and has not tried the repair");
        }
        let is_unrecorded = observed.failure.is_some();
        assert!(!is_unrecorded || !has_had_contact, "1: {at} exits without recording a failure");
    }

    /// Asserts that the latest write to the rollout's progress records obeys the rules. `at` is the
    /// index of the machine that wrote, and `before` holds the records' old values.
    pub(super) fn check_write(&mut self, at: usize, before: &ObservedRecords) {
        let old = &before.stored.records;
        let new = self.store.stored.records.clone();
        let process = self.machines[at].process.as_ref().unwrap();
        let observed = &process.observed;
        for (record, earlier) in new.each().into_iter().zip(old.each()) {
            let Some(record) = record.filter(|record| Some(*record) != earlier) else { continue };
            let is_orphan =
                old.trying.as_ref().is_some_and(|trying| trying.revision == record.revision);
            let is_ours = self.store.named_by(record, self.store.revision()).is_some();
            assert!(
                is_ours || is_orphan,
                "7: {at} writes a revision of another cluster: {record:?}"
            );
        }
        let failed = new.failed.as_ref().filter(|_| old.failed.is_none());
        if let Some(failed) = failed.filter(|failed| failed.process.as_ref() == Some(&process.name))
        {
            let is_orphan = old.trying.as_ref().is_some_and(|trying| trying.turn == failed.turn);
            let was_sick =
                observed.turn == self.store.at(failed.revision).map(|state| (state, false));
            assert!(is_orphan || !was_sick, "3: {at} was sick, and halts the others");
            assert!(
                is_orphan || self.store.is_change(failed.revision),
                "failed names no change: {failed:?}"
            );
        }
        let is_first_turn = old.trying.is_none() && new.trying.is_some() && !observed.has_restarted;
        let is_first_state = self.store.past().len() == 2 && self.checker.replaced_at.is_none();
        assert!(!is_first_turn || !is_first_state || new.good.is_some(), "1: a turn without good");
        let Some(good) = self.store.good().filter(|good| Some(*good) != before.good) else {
            return;
        };
        if new.failed.is_some() || new.trying.is_some() {
            let is_first = before.good.is_none();
            assert!(
                is_first || Some(good) == before.previous_good,
                "8: good moves back to {good:?}"
            );
            let was_good = self.checker.once_good.contains(&good);
            assert!(
                was_good || is_first && self.checker.replaced_at.is_some(),
                "1: good moves back to {good:?}"
            );
        } else {
            assert_eq!(observed.saw, Some((good, false)), "1: good moves early");
            let is_proven = observed.proven == Some(good) || before.good.is_none();
            assert!(is_proven, "6: good does not wait for --min-healthy");
        }
        self.checker.once_good.insert(good);
    }

    /// Asserts that settings that failed in a process are marked as `failed` in the store in time.
    /// Stops tracking a failure once it is marked or no longer matters.
    pub(super) fn check_recorded(&mut self) {
        for (at, machine) in self.machines.iter_mut().enumerate() {
            let Some(process) = &mut machine.process else { continue };
            let Some((settings, since)) = process.observed.failure else { continue };
            let has_failed_after_turn = process.run.is_none()
                || process.observed.has_lost_worker && process.settings == settings;
            let is_late_exit = has_failed_after_turn && self.store.good() == Some(settings);
            if self.store.is_failed_current() || self.store.current() != settings || is_late_exit {
                process.observed.failure = None;
            } else {
                let is_due = since.max(machine.cut_until) + RECORDING_MAX < self.now;
                assert!(!is_due, "1: the failure of {at} is not recorded");
            }
        }
    }

    pub(super) fn check_outcome(&mut self) {
        if self.store.is_failed_current() {
            return;
        }
        let current = self.store.current();
        let mut is_anyone_healthy = false;
        for (at, machine) in self.machines.iter().enumerate() {
            let Some(process) = &machine.process else { continue };
            let is_healthy =
                self.passes_check(at, process.settings) && self.stays_up(process.settings);
            is_anyone_healthy |= is_healthy;
            // Every process must end up with the newest settings, with two exceptions. An already
            // unhealthy service may have rolled back, because the newest settings make it exit. And
            // a service that keeps crashing may be in the middle of a restart.
            let is_excused = !is_healthy && !self.stays_up(current);
            let may_be_restarting = !self.stays_up(process.settings);
            let is_done = process.settings == current || is_excused || may_be_restarting;
            assert!(is_done, "2: {at} waits in silence with {:?}", process.settings);
        }
        if is_anyone_healthy && self.stays_up(current) {
            assert_eq!(self.store.good(), Some(current), "2: the rollout does not end");
            assert_eq!(self.store.stored.records.trying, None, "2: trying stays");
        }
    }

    pub(super) fn check_no_circling(&self) {
        let can_judge =
            self.machines.iter().any(|machine| !machine.is_retired && !machine.is_always_sick);
        let has_ended = self.store.is_halted() || self.store.good() == Some(self.store.current());
        assert!(has_ended || !can_judge, "2: a change that kills its units circles for ever");
    }

    pub(super) fn check_all_repaired(&mut self) {
        let current = self.store.current();
        assert!(!self.store.is_halted(), "3: a working change is halted");
        for (at, machine) in
            self.machines.iter().enumerate().filter(|(_, machine)| !machine.is_retired)
        {
            let runs = machine.process.as_ref().map(|process| process.settings);
            assert_eq!(runs, Some(current), "2: the repair has not reached {at}");
        }
    }
}

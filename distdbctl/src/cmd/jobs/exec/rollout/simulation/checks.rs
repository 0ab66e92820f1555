//! Checks the properties by what can be seen from outside a machine.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::time::Time;

use crate::cmd::jobs::exec::rollout::messages::RolloutAction;
use crate::cmd::jobs::exec::rollout::simulation::fleet::SimulatedFleet;
use crate::cmd::jobs::exec::rollout::simulation::store::ModelSettings;
use crate::support::rollout::records::{RolloutRecord, StoredRecords};

/// With contact, a request that had timed out is repeated within this time.
const RECORDING_MAX: Duration = Duration::from_secs(9);

/// A turn that can halt nothing needs its check to pass for this long at most.
const HARMLESS_TURN_MAX: Duration = Duration::from_secs(3);

/// With contact, a process that need not run its check begins its turn within this time.
const DECISION_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct PropertyChecker {
    /// The states that were good, or that a process has started with for lack of one.
    once_good: BTreeSet<ModelSettings>,
    /// What each process ran when it last stored its report.
    pub(super) reported_states: BTreeMap<String, ModelSettings>,
    /// By machine: the record `good` with which its last command has exited with 0 at its start.
    quiet_exits: BTreeMap<usize, RolloutRecord>,
    /// When the cluster was last replaced.
    replaced_at: Option<Time>,
}

/// The records before a write.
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
    /// Whether its host was in a crash loop. Then it may count as sick although its check passes.
    has_looped: bool,
    /// Its last turn: the state, and whether the check passed before.
    turn: Option<(ModelSettings, bool)>,
    is_in_turn: bool,
    /// At its last request: whether it held the lock, and which state was halted.
    held_lock: bool,
    halted: Option<ModelSettings>,
    /// At its last look: the state, and whether others waited for the lock.
    saw: Option<(ModelSettings, bool)>,
    /// A failure that has to be recorded, and since when.
    failure: Option<(ModelSettings, Time)>,
    /// Whether its command has exited at its first start, and was not started again.
    is_looping: bool,
    has_exited_with_zero: bool,
    good_at_start: Option<RolloutRecord>,
    /// When its last grant came, and whether all checks since the one before it have failed.
    grant: Option<(Time, bool)>,
    /// When the running check began, and when the last finished one did.
    check_begun_at: Time,
    last_check_begun_at: Time,
    /// Whether its last check has failed after the time for a start.
    is_sick: bool,
    passing_since: Option<Time>,
    /// The checks that have ended in a turn after that turn could have.
    needless_checks: u32,
    /// The last state whose check has passed for `--min-healthy`.
    proven: Option<ModelSettings>,
}

impl ObservedProcess {
    fn on_restart(&mut self) {
        self.is_sick = false;
        self.passing_since = None;
        self.needless_checks = 0;
    }
}

impl SimulatedFleet {
    pub(super) fn on_request(&mut self, at: usize) {
        let holder = self.store.claims.first().map(|it| it.token);
        let halted = self.store.is_halted().then(|| self.store.current());
        let process = self.process(at);
        process.observed.held_lock = holder.is_some() && holder == process.claim;
        process.observed.halted = halted;
    }

    pub(super) fn on_look(&mut self, at: usize) {
        let do_others_wait = self.store.claims.iter().any(|it| it.machine != at);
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

    /// Follows [`Self::on_command_failed`].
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

    /// The records of the earlier cluster no longer bind anybody.
    pub(super) fn on_cluster_replaced(&mut self) {
        self.checker.replaced_at = Some(self.now);
        self.checker.quiet_exits.clear();
        self.checker.once_good.extend(self.store.good());
        // A process may take the first keys of a cluster for good, as one that starts there does.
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
        let was_good = |it| self.checker.once_good.contains(&it);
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

    fn looping_state(&self, at: usize) -> Option<ModelSettings> {
        let count = self.machines[at].crashes.as_ref().filter(|it| it.crashes >= 2)?;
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
        for other in (0..self.machines.len()).filter(|it| *it != at) {
            let machine = &self.machines[other];
            let Some(observed) = machine.process.as_ref().map(|it| &it.observed) else { continue };
            // A turn loses its lock when the cluster is replaced, as it does without contact.
            let cut_until = machine.cut_until.max(self.checker.replaced_at.unwrap_or_default());
            let has_had_contact = cut_until + RECORDING_MAX * 4 < self.now;
            let is_unrecorded = observed.failure.is_some_and(|it| it.0 == settings);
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

    /// Between its grant and its turn, a process runs its check unless the last one has failed.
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

    /// A restart outside a turn returns from one, or repairs a start.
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

    /// `before` are the records before a write of this machine.
    pub(super) fn check_write(&mut self, at: usize, before: &ObservedRecords) {
        let old = &before.stored.records;
        let new = self.store.stored.records.clone();
        let process = self.machines[at].process.as_ref().unwrap();
        let observed = &process.observed;
        for (record, earlier) in new.each().into_iter().zip(old.each()) {
            let Some(record) = record.filter(|record| Some(*record) != earlier) else { continue };
            let is_orphan = old.trying.as_ref().is_some_and(|it| it.revision == record.revision);
            let is_ours = self.store.named_by(record, self.store.revision()).is_some();
            assert!(
                is_ours || is_orphan,
                "7: {at} writes a revision of another cluster: {record:?}"
            );
        }
        let failed = new.failed.as_ref().filter(|_| old.failed.is_none());
        if let Some(failed) = failed.filter(|it| it.process.as_ref() == Some(&process.name)) {
            let is_orphan = old.trying.as_ref().is_some_and(|it| it.turn == failed.turn);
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
        let Some(good) = self.store.good().filter(|it| Some(*it) != before.good) else { return };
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

    /// Forgets the failures that need no record any more, and checks the age of the others.
    pub(super) fn check_recorded(&mut self) {
        for (at, machine) in self.machines.iter_mut().enumerate() {
            let Some(process) = &mut machine.process else { continue };
            let Some((settings, since)) = process.observed.failure else { continue };
            let is_late_exit = process.run.is_none() && self.store.good() == Some(settings);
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
            // A sick process halts nobody, and a command that exits can't keep the state.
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
        let can_judge = self.machines.iter().any(|it| !it.is_retired && !it.is_always_sick);
        let has_ended = self.store.is_halted() || self.store.good() == Some(self.store.current());
        assert!(has_ended || !can_judge, "2: a change that kills its units circles for ever");
    }

    pub(super) fn check_all_repaired(&mut self) {
        let current = self.store.current();
        assert!(!self.store.is_halted(), "3: a working change is halted");
        for (at, machine) in self.machines.iter().enumerate().filter(|(_, it)| !it.is_retired) {
            let runs = machine.process.as_ref().map(|it| it.settings);
            assert_eq!(runs, Some(current), "2: the repair has not reached {at}");
        }
    }
}

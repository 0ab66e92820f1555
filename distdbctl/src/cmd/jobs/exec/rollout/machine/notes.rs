//! What a process reports: its state and health to the cluster, and messages to stderr.

use crate::cmd::jobs::exec::command::KEPT;
use crate::cmd::jobs::exec::rollout::bookkeeping;
use crate::cmd::jobs::exec::rollout::health::HealthVerdict;
use crate::cmd::jobs::exec::rollout::machine::RolloutMachine;
use crate::cmd::jobs::exec::rollout::machine::phases::TurnPhase;
use crate::cmd::jobs::exec::rollout::messages::{OwnReport, RolloutAction};
use crate::error::CliError;
use crate::rollout::records::{ProcessReport, ReportedHealth, RolloutRecord};

impl RolloutMachine {
    pub(super) fn report(&mut self) {
        let state = if let TurnPhase::Trying(turn) = &self.phase { &turn.state } else { &self.own };
        let (health, why) = match self.health.verdict() {
            None => (ReportedHealth::Starting, None),
            Some(HealthVerdict::Sick(why)) => (ReportedHealth::Sick, Some(why.clone())),
            Some(HealthVerdict::Healthy | HealthVerdict::Proven) => (ReportedHealth::Healthy, None),
        };
        let runs =
            RolloutRecord { why, ..bookkeeping::marker(state, None, &self.settings.process) };
        let report = ProcessReport { runs, health };
        if self.is_running() && self.last_report.as_ref() != Some(&report) {
            self.last_report = Some(report.clone());
            let cluster_id = self.view.cluster_id;
            self.actions.push(RolloutAction::Report(OwnReport { report, cluster_id }));
        }
    }

    /// Prints why the newest settings are not being rolled out: they are unusable, or have failed.
    /// The same reason is not printed twice in a row.
    pub(super) fn note_wait(&mut self) {
        let halt = self.view.halt().map(|failed| failed.describe_halt(&self.settings.name));
        let note = self.objection().map(|why| format!("{why}; {KEPT}")).or(halt);
        if let Some(note) = note.clone().filter(|_| note != self.last_note) {
            self.note(note);
        }
        self.last_note = note;
    }

    pub(super) fn note_error(&mut self, error: &CliError) {
        let has_result = self.unrecorded.is_some();
        if self.last_error.replace((error.code, has_result)) == Some((error.code, has_result)) {
            return;
        }
        let what = if has_result {
            "can't record the end of the turn".to_owned()
        } else {
            format!("rollout {}", self.settings.name)
        };
        self.note(format!("{what}: {error}; retrying"));
    }

    pub(super) fn note(&mut self, message: String) {
        self.actions.push(RolloutAction::Note(message));
    }
}

//! The verdict of `distdbctl check`, and its report as text and JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_protocol::time::millis;
use serde::Serialize;

use crate::cmd::check::diagram::{self, HistoryDiagramOperation};
use crate::cmd::check::faults::InjectedFaults;
use crate::cmd::check::run::{CheckRun, OutcomeCounts};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::output::answer::{PrintableAnswer, TextOutput};

/// The verdict of a check, with the counts and durations of its run.
#[derive(Debug)]
pub(super) struct CheckFindings {
    pub(super) counts: OutcomeCounts,
    pub(super) injected: InjectedFaults,
    pub(super) ran: Duration,
    pub(super) judged: Duration,
    pub(super) verdict: Verdict,
}

/// A check can't pass with fewer answered operations than this; it is inconclusive instead.
const ANSWERS_MIN: u64 = 20;

/// The result of a check.
#[derive(Debug)]
pub(super) enum Verdict {
    Pass,
    Violation(ConsistencyViolation),
    /// The check neither passed nor found a violation. The text is the reason.
    Inconclusive(String),
}

impl Verdict {
    /// Turns a pass into an inconclusive verdict if fewer than `ANSWERS_MIN` operations were
    /// answered.
    pub(super) fn require_enough_answers(self, counts: OutcomeCounts) -> Self {
        match self {
            Self::Pass if counts.answered < ANSWERS_MIN => {
                Self::Inconclusive(format!("only {} operations were answered", counts.answered))
            }
            verdict @ (Self::Pass | Self::Violation(_) | Self::Inconclusive(_)) => verdict,
        }
    }
}

/// A violation of a guarantee that a check has found, with its evidence.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct ConsistencyViolation {
    /// The name of the guarantee that is violated.
    pub(super) property: &'static str,
    /// An explanation of the violation, which may have several lines.
    pub(super) what: String,
    /// The operations that demonstrate the violation.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) operations: Vec<HistoryDiagramOperation>,
}

/// The complete report of a check, as it is printed in JSON.
#[derive(Debug, Serialize)]
pub(super) struct CheckReport<'a> {
    check: &'static str,
    verdict: &'static str,
    nodes: Vec<&'a str>,
    mode: &'static str,
    prefix: &'a str,
    keys: usize,
    clients: usize,
    operations: OutcomeCounts,
    faults: &'a BTreeMap<&'static str, u64>,
    run_ms: u64,
    judged_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    violation: Option<&'a ConsistencyViolation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
}

impl<'a> CheckReport<'a> {
    pub(super) fn new(check: &'static str, run: &'a CheckRun, findings: &'a CheckFindings) -> Self {
        let (verdict, violation, reason) = match &findings.verdict {
            Verdict::Pass => ("pass", None, None),
            Verdict::Violation(violation) => ("violation", Some(violation), None),
            Verdict::Inconclusive(reason) => ("inconclusive", None, Some(reason.as_str())),
        };
        Self {
            check,
            verdict,
            nodes: run.nodes.iter().map(|node| node.name.as_str()).collect(),
            mode: run.rule.mode().as_str(),
            prefix: &run.prefix,
            keys: run.keys.len(),
            clients: run.clients,
            operations: findings.counts,
            faults: &findings.injected.counts,
            run_ms: millis(findings.ran),
            judged_ms: millis(findings.judged),
            violation,
            reason,
        }
    }
}

impl PrintableAnswer for CheckReport<'_> {
    fn text(&self) -> Result<TextOutput, CliError> {
        let Self { check, keys, clients, operations, .. } = self;
        let mut text = format!("{} {check}", self.verdict.to_uppercase());
        if let Some(reason) = self.reason {
            text += &format!(": {reason}");
        }
        text += &format!(
            "\n{} operations: {} answered, {} refused, {} of unknown outcome\n\
             {clients} clients, {keys} keys in {} mode, over {}\n",
            operations.all(),
            operations.answered,
            operations.refused,
            operations.unknown,
            self.mode,
            self.nodes.join(", "),
        );
        if !self.faults.is_empty() {
            let faults = self.faults.iter().map(|(kind, count)| format!("{count} {kind}"));
            text += &format!("faults: {}\n", faults.collect::<Vec<_>>().join(", "));
        }
        text +=
            &format!("ran for {}, judged in {}\n", seconds(self.run_ms), seconds(self.judged_ms));
        if let Some(ConsistencyViolation { property, what, operations }) = self.violation {
            text += &format!("\n{property}: {}\n", what.trim_end());
            if !operations.is_empty() {
                text += &format!("\n{}", diagram::draw(operations));
            }
        }
        Ok(TextOutput::Plain(text))
    }

    /// The exit code for the verdict.
    fn exit(&self) -> CliExitCode {
        match (self.violation, self.reason) {
            (Some(_), _) => CliExitCode::FOUND_SOMETHING,
            (None, Some(_)) => CliExitCode::UNAVAILABLE,
            (None, None) => CliExitCode::DONE,
        }
    }
}

fn seconds(ms: u64) -> String {
    format!("{}.{:03} s", ms / 1_000, ms % 1_000)
}

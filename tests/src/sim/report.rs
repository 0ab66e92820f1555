//! Runs a seed for a test: checks determinism, and reports a violation with the command that
//! replays it.

use std::fmt::Write as _;

use super::lab::Lab;
use super::recorder::Recording;
use super::statistics::Statistics;
use super::{Outcome, run};

/// Every so many seeds one is run twice, to see that nothing but the seed decides (pitfall Q4).
const TWICE_EVERY: u64 = 20;

/// How many lines before a violation are told: enough to see it come.
const LINES_TOLD: usize = 60;

/// Runs `seed`, and returns its statistics. Every 20th seed and each failing seed is run twice, to
/// check that the run is deterministic.
///
/// # Errors
///
/// Returns a report with the violated property or the two differing runs, the preceding events, and
/// the command that replays the seed.
pub fn examine(lab: Lab, seed: u64) -> Result<Statistics, String> {
    let mut unrecorded = None;
    if !seed.is_multiple_of(TWICE_EVERY) {
        let outcome = run(lab, seed, Recording::Nothing);
        if outcome.violation.is_none() {
            return Ok(outcome.statistics);
        }
        unrecorded = outcome.violation;
    }
    let first = run(lab, seed, Recording::Everything);
    let second = run(lab, seed, Recording::Everything);
    if first.hash != second.hash {
        let one = first.lines.join("\n");
        let other = second.lines.join("\n");
        let runs = format!("one run ended\n{one}\nand the other\n{other}");
        return Err(format!("{lab}, seed {seed}: two runs differ; {runs}\n{}", replay(lab, seed)));
    }
    if first.violation.is_some() {
        return Err(tell(lab, seed, &first, LINES_TOLD));
    }
    if let Some(violation) = unrecorded {
        return Err(format!(
            "{lab}, seed {seed}: VIOLATED {violation}, and not when it was recorded\n{}",
            replay(lab, seed)
        ));
    }
    Ok(first.statistics)
}

/// Formats a report of a run: its profile, the last `lines` lines of its log, and its violation or
/// its statistics.
pub fn tell(lab: Lab, seed: u64, outcome: &Outcome, lines: usize) -> String {
    let mut text = format!("{lab}, seed {seed}\n{:#?}\n", outcome.profile);
    for line in &outcome.lines[outcome.lines.len().saturating_sub(lines)..] {
        writeln!(text, "{line}").expect("a string takes all");
    }
    match &outcome.violation {
        Some(violation) => writeln!(text, "VIOLATED {violation}\n{}", replay(lab, seed)),
        None => writeln!(text, "{}", outcome.statistics),
    }
    .expect("a string takes all");
    text
}

/// Returns a hint with the command that replays `seed`.
pub fn replay(lab: Lab, seed: u64) -> String {
    format!("replay it with: make sim LAB={lab} SEED={seed}")
}

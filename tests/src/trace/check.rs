//! Runs the model checker TLC on converted traces, and finds the first step that the specification
//! does not allow.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::{Behaviour, tla};
use crate::sim::lab::Lab;

/// The most steps in one run of TLC, unless a single behaviour has more. TLC keeps the syntax tree
/// of all steps in memory; this many fit into a heap of 1 GiB.
const BATCH_STEPS_MAX: usize = 30_000;

/// TLC's verdict on a list of behaviours.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// All behaviours passed the check.
    Accepted {
        /// How many distinct states TLC has found.
        states: u64,
    },
    /// A behaviour failed the check.
    Rejected(Box<Rejection>),
}

/// The step at which a behaviour departs from the specification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// The index of the rejected behaviour, among those that were checked.
    pub behaviour: usize,
    /// The index of the rejected step within its behaviour.
    pub step: usize,
    /// The reason: the specification has no such step, or the step breaks the named invariant.
    pub why: String,
    /// The state that TLC printed: before a step that is not allowed, or after a step that breaks
    /// an invariant.
    pub state: String,
}

/// The module that checks traces of a lab.
fn module_of(lab: Lab) -> &'static str {
    match lab {
        Lab::Broadcast => "TraceDistributedDb",
        Lab::Causal => "TraceCausal",
        Lab::Raft => "TraceRaft",
    }
}

/// Checks with TLC that the specification of `lab` allows all `behaviours`. TLC works in a
/// subdirectory of `folder`.
///
/// # Errors
///
/// Fails if there are no behaviours, TLC can't be run, or its output contains no verdict.
pub fn check(lab: Lab, behaviours: &[Behaviour], folder: &Path) -> io::Result<Verdict> {
    in_batches(behaviours, |batch| run(lab, batch, folder, "", &[]))
}

/// Checks with TLC that the specification of `lab` allows none of the falsified `behaviours`: each
/// must get stuck before its last step, or break an invariant. A rejection names a behaviour that
/// TLC could follow to its end.
///
/// # Errors
///
/// Fails as [`check`] does.
pub fn check_corrupted(lab: Lab, behaviours: &[Behaviour], folder: &Path) -> io::Result<Verdict> {
    // One that ends early is no error here, so that one run tells of all.
    in_batches(behaviours, |batch| run(lab, batch, folder, "Corrupted", &["-deadlock"]))
}

/// Judges one batch after another, up to the first rejection.
fn in_batches(
    behaviours: &[Behaviour],
    judge: impl Fn(&[Behaviour]) -> io::Result<Verdict>,
) -> io::Result<Verdict> {
    if behaviours.is_empty() {
        return Err(io::Error::other("there is no trace to check"));
    }
    let mut first = 0;
    let mut total = 0;
    while first < behaviours.len() {
        let mut steps = 0;
        let fitting = behaviours[first..].iter().take_while(|behaviour| {
            steps += behaviour.steps.len();
            steps <= BATCH_STEPS_MAX
        });
        let end = first + fitting.count().max(1);
        match judge(&behaviours[first..end])? {
            Verdict::Accepted { states } => total += states,
            Verdict::Rejected(mut rejection) => {
                rejection.behaviour += first;
                return Ok(Verdict::Rejected(rejection));
            }
        }
        first = end;
    }
    Ok(Verdict::Accepted { states: total })
}

fn run(
    lab: Lab,
    behaviours: &[Behaviour],
    folder: &Path,
    kind: &str,
    options: &[&str],
) -> io::Result<Verdict> {
    let folder = folder.join(lab.to_string());
    fs::create_dir_all(&folder)?;
    for entry in fs::read_dir("spec")? {
        let file = entry?.path();
        let is_needed = file.extension().is_some_and(|kind| kind == "tla" || kind == "cfg");
        if let (true, Some(name)) = (is_needed, file.file_name()) {
            fs::copy(&file, folder.join(name))?;
        }
    }
    let data = tla::module(behaviours).map_err(io::Error::other)?;
    fs::write(folder.join("TraceData.tla"), data)?;
    let module = module_of(lab);
    let folder: PathBuf = fs::canonicalize(folder)?;
    let spec = format!("{module}.tla");
    let config = format!("{module}{kind}.cfg");
    let output = Command::new("spec/tlc.sh")
        .args(["-C".as_ref(), folder.as_os_str()])
        .args([&spec, "-config", &config])
        .args(options)
        .envs(java_options().map(|options| ("TLC_JAVA", options)))
        .output()?;
    let told = String::from_utf8_lossy(&output.stdout).into_owned();
    fs::write(folder.join("tlc.log"), &told)?;
    match output.status.code() {
        Some(0) => Ok(Verdict::Accepted { states: states_in(&told) }),
        Some(11 | 12) => Ok(Verdict::Rejected(Box::new(rejection_in(&told)?))),
        code => {
            let errors = String::from_utf8_lossy(&output.stderr);
            let log = folder.join("tlc.log");
            Err(io::Error::other(format!(
                "TLC ended with {code:?}; see {}\n{errors}",
                log.display()
            )))
        }
    }
}

/// A short run takes half the processor time without Java's second compiler and parallel collector.
fn java_options() -> Option<String> {
    let mut options =
        "-XX:+UseSerialGC -XX:+UseTransparentHugePages -XX:TieredStopAtLevel=1 -Xmn32m".to_owned();
    // `spec/check.sh` leaves TLC's classes there. The options are split at white space.
    if let Ok(archive) = fs::canonicalize("target/tla/tlc.jsa")
        && let Some(archive) = archive.to_str().filter(|path| !path.contains(char::is_whitespace))
    {
        options += &format!(" -XX:SharedArchiveFile={archive}");
    }
    std::env::var_os("TLC_JAVA").is_none().then_some(options)
}

fn states_in(told: &str) -> u64 {
    let line = told.lines().rfind(|line| line.contains("distinct states found"));
    let count = line.and_then(|line| line.split(", ").nth(1)?.split(' ').next()?.parse().ok());
    count.unwrap_or(0)
}

/// The last state that TLC tells has the behaviour's number as `tr` and the next line's as `l`.
fn rejection_in(told: &str) -> io::Result<Rejection> {
    let broken = told.lines().find_map(|line| {
        line.strip_prefix("Error: Invariant ")?.strip_suffix(" is violated.").map(str::to_owned)
    });
    let at = told.rfind("\nState ").ok_or_else(|| io::Error::other("TLC tells no state"))?;
    let state = told[at + 1..].split("\n\n").next().unwrap_or_default().to_owned();
    let number = |name: &str| -> io::Result<usize> {
        let prefix = format!("/\\ {name} = ");
        let value = state.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok());
        value.ok_or_else(|| io::Error::other(format!("TLC's state has no {name}:\n{state}")))
    };
    // An invariant is broken after the step, and `l` is the next.
    let next = number("l")?;
    let (step, why) = match broken {
        Some(invariant) => (next.saturating_sub(2), format!("it breaks {invariant}")),
        None => (next - 1, "the specification has no such step".to_owned()),
    };
    Ok(Rejection { behaviour: number("tr")? - 1, step, why, state })
}

/// Counts the steps in `behaviours` by the name of their action.
pub fn coverage(behaviours: &[Behaviour]) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for step in behaviours.iter().flat_map(|behaviour| &behaviour.steps) {
        let name = step.get("ev").and_then(Value::as_str).unwrap_or("?");
        *counts.entry(name.to_owned()).or_default() += 1;
    }
    counts
}

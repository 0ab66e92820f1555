//! Plants bugs one at a time, and verifies that the check named for each one catches it.
//!
//! Each file in `tests/mutants` is one bug:
//!
//! ```text
//! A line that says what is wrong.
//! file: common/src/consensus/election.rs
//! caught by: sim 400 one leader a term
//! trace: raft 40
//! ---
//! the original code
//! ===
//! its replacement
//! ```
//!
//! `sim N PROPERTY` runs up to N seeds of raft mode in the simulator, and `causal` and `broadcast`
//! do so for the other modes; one seed must violate the property. `test NAME` runs the unit test
//! with that name in `common` or `distdb-store`, or here if it names a module; `cli NAME` and
//! `daemon NAME` run one of those programs, and `real FILE::NAME` runs a test with real daemons.
//! `live FLAGS` starts three real daemons, and `distdbctl check FLAGS` must fail in one of a few
//! runs. `trace LAB N` validates the traces of N seeds with TLC; it may also be given as an
//! additional line.
//!
//! First, all checks must pass without a bug. `--sample N [SEED]` skips that step, because the tree
//! has just been tested, and takes N of the bugs, chosen by the seed or else by the date. The tree
//! is copied to `target/mutants`, so the working copy is not changed.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a program for a terminal")]

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Output};
use std::time::{SystemTime, UNIX_EPOCH};

/// A bug, and what must catch it.
struct Mutant {
    name: String,
    meaning: String,
    file: String,
    checks: Vec<MutantCheck>,
    before: String,
    after: String,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum MutantCheck {
    Simulation { lab: &'static str, seeds: u64, property: String },
    Test(String),
    ProgramTest { program: &'static str, name: String },
    Real { file: String, name: String },
    Trace { lab: String, seeds: u64 },
    Live(String),
}

/// What a check says of a tree.
enum MutantVerdict {
    Passed,
    /// What it has found.
    Failed(String),
}

fn main() -> ExitCode {
    let only: Vec<String> = std::env::args().skip(1).collect();
    match run(&only) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("mutants: {error}");
            ExitCode::from(70)
        }
    }
}

fn run(arguments: &[String]) -> io::Result<bool> {
    let tree = PathBuf::from("target/mutants/tree");
    copy_tree(&tree)?;
    let mut mutants = mutants(Path::new("tests/mutants"))?;
    if let [option, count, seed @ ..] = arguments
        && option == "--sample"
    {
        let seed = seed.first().map_or_else(|| Ok(day()), |seed| seed.parse());
        let count = count.parse();
        let seed = seed.map_err(io::Error::other)?;
        println!("a sample from seed {seed}");
        mutants = sample(mutants, count.map_err(io::Error::other)?, seed);
    } else {
        mutants.retain(|mutant| arguments.is_empty() || arguments.contains(&mutant.name));
        see_that_all_pass(&tree, &mutants)?;
    }
    let mut missed = 0;
    for mutant in &mutants {
        let path = tree.join(&mutant.file);
        let sound = fs::read_to_string(&path)?;
        fs::write(&path, planted(mutant, &sound)?)?;
        let mut told = Vec::new();
        let mut is_caught = true;
        for check in &mutant.checks {
            let (is_one, what) = match check.judge(&tree) {
                Ok(MutantVerdict::Failed(by)) => (true, by),
                Ok(MutantVerdict::Passed) => (false, "NOT CAUGHT".to_owned()),
                Err(error) => (false, format!("NOT CAUGHT: {error}")),
            };
            is_caught &= is_one;
            told.push(what);
        }
        fs::write(&path, sound)?;
        missed += usize::from(!is_caught);
        let told = told.join("; ");
        println!("{:<28} {:<44} {told}", mutant.name, mutant.meaning);
    }
    println!("{} of {} caught", mutants.len() - missed, mutants.len());
    // A name that fits nothing must not pass.
    Ok(missed == 0 && !mutants.is_empty())
}

fn day() -> usize {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    usize::try_from(now.as_secs() / (24 * 3_600)).unwrap_or_default()
}

/// Some of those that take no minutes.
fn sample(mut mutants: Vec<Mutant>, count: usize, seed: usize) -> Vec<Mutant> {
    let is_short = |check: &MutantCheck| {
        matches!(check, MutantCheck::Simulation { .. } | MutantCheck::Test(_))
    };
    mutants.retain(|mutant| mutant.checks.iter().all(is_short));
    let first = seed.wrapping_mul(count) % mutants.len().max(1);
    mutants.rotate_left(first);
    mutants.truncate(count);
    mutants
}

/// A check that fails without a bug would catch any.
fn see_that_all_pass(tree: &Path, mutants: &[Mutant]) -> io::Result<()> {
    let mut checks = BTreeSet::new();
    for check in mutants.iter().flat_map(|mutant| &mutant.checks) {
        let mut check = check.clone();
        if let MutantCheck::Simulation { property, .. } = &mut check {
            property.clear();
        }
        checks.insert(check);
    }
    checks =
        checks.iter().filter(|it| !checks.iter().any(|other| other.covers(it))).cloned().collect();
    for check in &checks {
        if let MutantVerdict::Failed(what) = check.judge(tree)? {
            return Err(io::Error::other(format!("without a bug there is: {what}")));
        }
    }
    println!("without a bug all {} checks pass", checks.len());
    Ok(())
}

/// What git tracks, and nothing that a build, or an earlier copy, has left.
fn copy_tree(to: &Path) -> io::Result<()> {
    let listed = Command::new("git").args(["ls-files"]).output()?;
    let listed = String::from_utf8_lossy(&listed.stdout);
    let kept: BTreeSet<PathBuf> = listed.lines().map(|file| to.join(file)).collect();
    remove_others(to, &kept)?;
    for file in listed.lines() {
        let target = to.join(file);
        fs::create_dir_all(target.parent().unwrap_or(to))?;
        // An unchanged file keeps its time, so that cargo builds only what differs.
        if fs::read(&target).ok() != Some(fs::read(file)?) {
            fs::copy(file, &target)?;
        }
    }
    Ok(())
}

/// Removes all files but those of the copy's sources.
fn remove_others(folder: &Path, kept: &BTreeSet<PathBuf>) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_others(&path, kept)?;
        } else if !kept.contains(&path) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn mutants(folder: &Path) -> io::Result<Vec<Mutant>> {
    let mut files: Vec<PathBuf> =
        fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    files.sort();
    files.iter().map(|file| parse(file)).collect()
}

fn parse(file: &Path) -> io::Result<Mutant> {
    let wrong = || io::Error::other(format!("{} is no mutant", file.display()));
    let text = fs::read_to_string(file)?;
    let (head, change) = text.split_once("\n---\n").ok_or_else(wrong)?;
    let (before, after) = change.split_once("\n===\n").ok_or_else(wrong)?;
    let mut lines = head.lines();
    let meaning = lines.next().ok_or_else(wrong)?.to_owned();
    let mut member = |name: &str| {
        let line = lines.next().and_then(|line| line.strip_prefix(name));
        line.map(|rest| rest.trim().to_owned()).ok_or_else(wrong)
    };
    let target = member("file:")?;
    let mut checks = vec![parse_check(&member("caught by:")?).ok_or_else(wrong)?];
    if let Some(line) = lines.next() {
        let is_trace = line.starts_with("trace:");
        let check = parse_check(&line.replacen(':', "", 1)).filter(|_| is_trace);
        checks.push(check.ok_or_else(wrong)?);
    }
    let name = file.file_stem().ok_or_else(wrong)?.to_string_lossy().into_owned();
    let before = before.to_owned();
    let after = after.trim_end_matches('\n').to_owned();
    Ok(Mutant { name, meaning, file: target, checks, before, after })
}

fn parse_check(text: &str) -> Option<MutantCheck> {
    let (kind, rest) = text.split_once(' ')?;
    let lab = match kind {
        "sim" => "raft",
        "causal" => "causal",
        "broadcast" => "broadcast",
        "test" => return Some(MutantCheck::Test(rest.to_owned())),
        "cli" => {
            return Some(MutantCheck::ProgramTest { program: "distdbctl", name: rest.to_owned() });
        }
        "daemon" => {
            return Some(MutantCheck::ProgramTest { program: "distdbd", name: rest.to_owned() });
        }
        "live" => return Some(MutantCheck::Live(rest.to_owned())),
        "real" => {
            let (file, name) = rest.split_once("::")?;
            return Some(MutantCheck::Real { file: file.to_owned(), name: name.to_owned() });
        }
        "trace" => {
            let (lab, seeds) = rest.split_once(' ')?;
            return Some(MutantCheck::Trace { lab: lab.to_owned(), seeds: seeds.parse().ok()? });
        }
        _ => return None,
    };
    let (seeds, property) = rest.split_once(' ')?;
    Some(MutantCheck::Simulation { lab, seeds: seeds.parse().ok()?, property: property.to_owned() })
}

fn planted(mutant: &Mutant, sound: &str) -> io::Result<String> {
    if sound.matches(&mutant.before).count() != 1 {
        let Mutant { name, file, .. } = mutant;
        return Err(io::Error::other(format!("{name}: {file} has changed; write the mutant anew")));
    }
    Ok(sound.replace(&mutant.before, &mutant.after))
}

impl MutantCheck {
    /// Whether it plays the same seeds, and more.
    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::Simulation { lab, seeds, .. },
                Self::Simulation { lab: its, seeds: fewer, .. },
            ) => lab == its && seeds > fewer,
            (Self::Trace { lab, seeds }, Self::Trace { lab: its, seeds: fewer }) => {
                lab == its && seeds > fewer
            }
            _ => false,
        }
    }

    /// What it says of a tree. One that does not compile is an error: no bug was planted.
    fn judge(&self, tree: &Path) -> io::Result<MutantVerdict> {
        match self {
            Self::Simulation { lab, seeds, property } => simulate(tree, lab, *seeds, property),
            Self::Trace { lab, seeds } => hold_traces(tree, lab, *seeds),
            Self::Test(name) if name.contains("::") => {
                test(tree, &["-p", "tests", "--test", "all"], name)
            }
            Self::Test(name) => test(tree, &["-p", "common", "-p", "distdb-store", "--lib"], name),
            Self::ProgramTest { program, name } => {
                test(tree, &["-p", program, "--bin", program], name)
            }
            Self::Real { file, name } => {
                cargo(tree, &["build", "-p", "distdbd"])?;
                test(tree, &["-p", "tests", "--test", "all"], &format!("{file}::{name}"))
            }
            Self::Live(flags) => {
                cargo(tree, &["build", "--profile=sim", "-p", "distdbd", "-p", "distdbctl"])?;
                let cluster = MutantCluster::start(tree)?;
                for run in 1..=LIVE_RUNS_MAX {
                    let check = cluster.check(flags)?;
                    match check.status.code() {
                        Some(VIOLATION) => {
                            let what = format!("check {flags}; run {run} of {LIVE_RUNS_MAX}");
                            return Ok(MutantVerdict::Failed(what));
                        }
                        Some(0) => {}
                        Some(_) | None => return Err(io::Error::other(text(&check))),
                    }
                }
                Ok(MutantVerdict::Passed)
            }
        }
    }
}

/// Plays seeds until one violates the property. A bug may violate others in earlier seeds.
fn simulate(tree: &Path, lab: &str, seeds: u64, property: &str) -> io::Result<MutantVerdict> {
    cargo(tree, &["build", "--profile=sim", "-p", "tests", "--bin", "sim"])?;
    let mut played = 0;
    let mut other = None;
    while played < seeds
        && let Some((seed, violation)) = first_violation(tree, lab, played + 1, seeds - played)?
    {
        if violation.contains(property) {
            return Ok(MutantVerdict::Failed(format!("{violation}; seed {seed} of {seeds}")));
        }
        other.get_or_insert(violation);
        played = seed;
    }
    match other {
        Some(violation) => Err(io::Error::other(format!("not {property:?}, but {violation}"))),
        None => Ok(MutantVerdict::Passed),
    }
}

/// The lowest seed that violates something, and the violation. A usage error is none.
fn first_violation(
    tree: &Path,
    lab: &str,
    first: u64,
    count: u64,
) -> io::Result<Option<(u64, String)>> {
    let mut sim = Command::new(tree.join("../build/sim/sim"));
    sim.args(["--lab", lab, "--seed", &first.to_string(), "--seeds", &count.to_string()]);
    let output = sim.output()?;
    if output.status.success() {
        return Ok(None);
    }
    let told = text(&output);
    let signs = ["VIOLATED ", "panicked at ", "two runs differ"];
    let found = signs.iter().filter_map(|sign| told.find(sign)).min().map(|at| &told[at..]);
    let replay = told.rsplit_once("SEED=");
    let seed = replay.and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok());
    let (seed, found) = seed.zip(found).ok_or_else(|| io::Error::other(told.clone()))?;
    Ok(Some((seed, found.lines().take(2).collect::<Vec<_>>().join(" "))))
}

/// Runs the one test with that name.
fn test(tree: &Path, of: &[&str], name: &str) -> io::Result<MutantVerdict> {
    let arguments = [&["test"], of].concat();
    cargo(tree, &[arguments.as_slice(), &["--no-run"]].concat())?;
    let output = command(tree, &[arguments.as_slice(), &[name]].concat()).output()?;
    let told = text(&output);
    if told.contains("test result: ok. 1 passed; 0 failed") && !told.contains("skipped: ") {
        return Ok(MutantVerdict::Passed);
    }
    if told.contains("test result: FAILED. 0 passed; 1 failed") {
        return Ok(MutantVerdict::Failed(format!("test {name}")));
    }
    Err(io::Error::other(format!("{name} is not the name of one test that runs here:\n{told}")))
}

/// Whether TLC finds that traces of the tree are not what is specified.
fn hold_traces(tree: &Path, lab: &str, seeds: u64) -> io::Result<MutantVerdict> {
    cargo(tree, &["build", "--profile=sim", "-p", "tests", "--bin", "traces"])?;
    let mut traces = Command::new(fs::canonicalize(tree.join("../build/sim/traces"))?);
    traces.args(["--lab", lab, "--seeds", &seeds.to_string()]).current_dir(tree);
    // The tree has no TLC of its own.
    if let Ok(jar) = fs::canonicalize("target/tla/tla2tools.jar") {
        traces.env("TLA2TOOLS_JAR", jar);
    }
    let output = traces.output()?;
    let told = text(&output);
    let location = told.lines().find_map(|line| line.strip_prefix("REJECTED at "));
    match (output.status.code(), location) {
        (Some(0), _) => Ok(MutantVerdict::Passed),
        (_, Some(location)) => {
            Ok(MutantVerdict::Failed(format!("trace of {location}, of {seeds}")))
        }
        (_, None) => Err(io::Error::other(told)),
    }
}

/// Whether a moment comes at which the bug shows is a matter of chance: it did in each of three.
const LIVE_RUNS_MAX: u32 = 3;

/// What `distdbctl check` exits with.
const VIOLATION: i32 = 7;

/// Real daemons of a tree. They end when it is dropped.
struct MutantCluster {
    tree: PathBuf,
    run: tempfile::TempDir,
}

impl MutantCluster {
    fn start(tree: &Path) -> io::Result<Self> {
        let cluster = Self { tree: tree.to_owned(), run: tempfile::tempdir()? };
        let output = cluster.script("start").output()?;
        if output.status.success() {
            return Ok(cluster);
        }
        Err(io::Error::other(format!("no cluster:\n{}", text(&output))))
    }

    fn script(&self, what: &str) -> Command {
        let mut script = Command::new("tests/cluster.sh");
        script.arg(what).current_dir(&self.tree);
        script.env("DISTDB_BIN", "../build/sim").env("DISTDB_RUN", self.run.path());
        script
    }

    fn check(&self, flags: &str) -> io::Result<Output> {
        let mut check = Command::new(self.tree.join("../build/sim/distdbctl"));
        check.env("DISTDB_RUNTIME_DIR", self.run.path()).arg("check");
        check.args(flags.split(' ')).output()
    }
}

impl Drop for MutantCluster {
    fn drop(&mut self) {
        let _ = self.script("stop").output();
    }
}

fn command(tree: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new("cargo");
    command.args(["--config", "profile.dev.package.common.opt-level=0"]);
    command.args(["--config", "profile.dev.package.distdb-protocol.opt-level=0"]);
    command.args(arguments).current_dir(tree).env("CARGO_TARGET_DIR", "../build");
    command.env("TEST_PART", "all");
    // Each bug is in one file, and runs for seconds: it is built in ten, not in two minutes.
    command.env("CARGO_INCREMENTAL", "1");
    command.env("CARGO_PROFILE_SIM_OPT_LEVEL", "1");
    command
}

fn cargo(tree: &Path, arguments: &[&str]) -> io::Result<()> {
    let output = command(tree, arguments).output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("it does not build:\n{}", text(&output))))
}

fn text(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes)).concat()
}

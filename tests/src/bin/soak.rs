//! Runs real daemons for `--minutes` under faults that are drawn from `--seed`, and checks them.
//!
//! The soak test runs in a child process, with its daemons in its process group. However it ends,
//! even by Ctrl-C, this process kills what is left and removes its mounts.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a program for a terminal")]

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::Pid;
use tests::soak::storm;
use tests::soak::{self, Options};

/// A promise was broken.
const VIOLATED: u8 = 7;

/// Where no number is given.
const MINUTES: f64 = 30.0;

/// What the command line says.
struct SoakArgs {
    minutes: f64,
    seed: u64,
    /// What of a storm is played alone.
    only: Option<String>,
    /// Set where this is the soak itself.
    dir: Option<PathBuf>,
}

fn main() -> ExitCode {
    let Some(SoakArgs { minutes, seed, only, dir }) = arguments() else {
        eprintln!("usage: soak [--minutes N] [--seed N] [--only storm|SCENE]");
        return ExitCode::from(2);
    };
    let Some(dir) = dir else { return guard(minutes, seed, only) };
    let time = Duration::from_secs_f64(minutes * 60.0);
    // A broken promise is a panic: of whichever thread, it has said what it is.
    let options = Options { time, seed, dir };
    match std::panic::catch_unwind(|| match &only {
        Some(name) => storm::run(&options, &storm::scenes(name)),
        None => drop(soak::run(&options)),
    }) {
        Ok(_) => ExitCode::SUCCESS,
        Err(_) => ExitCode::from(VIOLATED),
    }
}

/// None if the command line says anything else.
fn arguments() -> Option<SoakArgs> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut found = SoakArgs { minutes: MINUTES, seed: since.as_secs(), only: None, dir: None };
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        let value = arguments.next()?;
        match name.as_str() {
            "--minutes" => {
                found.minutes = value.parse().ok().filter(|it| (0.0..1e5).contains(it))?;
            }
            "--seed" => found.seed = value.parse().ok()?,
            "--only" if !storm::scenes(&value).is_empty() => found.only = Some(value),
            "--dir" => found.dir = Some(value.into()),
            _ => return None,
        }
    }
    Some(found)
}

/// Runs the soak in a process of its own, and cleans up behind it.
fn guard(minutes: f64, seed: u64, only: Option<String>) -> ExitCode {
    let program = std::env::current_exe().expect("this program has a path");
    let dir = directory(&program, seed);
    fs::create_dir_all(&dir).expect("the target directory can be written");
    let mut command = Command::new(&program);
    command.args(["--minutes", &minutes.to_string(), "--seed", &seed.to_string(), "--dir"]);
    command.arg(&dir).process_group(0);
    if let Some(name) = &only {
        command.args(["--only", name]);
    }
    let child = command.spawn().expect("this program can be started");
    let group = Pid::from_raw(i32::try_from(child.id()).expect("a pid"));
    let code = wait(child);
    let _ = killpg(group, Signal::SIGKILL);
    unmount(&dir);
    if code == Some(0) {
        let _ = fs::remove_dir_all(&dir);
        return ExitCode::SUCCESS;
    }
    println!("logs, data and histories are in {}", dir.display());
    let only = only.map_or_else(String::new, |name| format!(" ONLY={name}"));
    println!("again: make soak MINUTES={minutes} SEED={seed}{only}");
    if code == Some(VIOLATED.into()) { ExitCode::from(VIOLATED) } else { ExitCode::FAILURE }
}

/// Waits for the soak's end or a signal; none for a signal.
fn wait(mut child: Child) -> Option<i32> {
    let mut signals = SigSet::empty();
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGCHLD] {
        signals.add(signal);
    }
    signals.thread_block().expect("these can be blocked");
    loop {
        if let Ok(Some(status)) = child.try_wait() {
            return status.code();
        }
        if signals.wait() != Ok(Signal::SIGCHLD) {
            return None;
        }
    }
}

/// Of this run, as short as can be: sockets are in it.
fn directory(program: &Path, seed: u64) -> PathBuf {
    let target = program.ancestors().nth(2).expect("TARGET/PROFILE/soak");
    let here = std::env::current_dir().unwrap_or_default();
    let target = target.strip_prefix(here).unwrap_or(target);
    target.join("soak").join(format!("{seed}-{}", std::process::id()))
}

/// Undoes the mounts of a run.
fn unmount(dir: &Path) {
    let Ok(dir) = fs::canonicalize(dir) else { return };
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
    let mount_points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    for mount_point in mount_points.filter(|mount_point| Path::new(mount_point).starts_with(&dir)) {
        let _ = Command::new("umount").args(["--lazy", mount_point]).status();
    }
}

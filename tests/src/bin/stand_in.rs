//! A stand-in for a server, in the tests of process trees: `stand_in NAME REACTION [SCRIPT...]`.
//!
//! It runs each SCRIPT as a child, and appends to the file `log` when it starts, gets a signal, or
//! exits. REACTION says what it does about TERM, INT and USR2:
//!
//! - a number: it exits after that many milliseconds;
//! - `ignore`: nothing;
//! - `forward`: it sends TERM to its children, and exits after them;
//! - `abandon`: it sends TERM to its children, and exits at once;
//! - `logger`: it exits at once, and without a signal a moment after its stdin has ended;
//! - `unkillable`: nothing, and it becomes another user, which takes root.
//!
//! USR1 always makes it exit. It ignores HUP, so that a terminal's hangup removes no leftovers.

use std::error::Error;
use std::fs::{self, DirEntry, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::process::{self, Child, Command};
use std::time::Duration;
use std::{env, thread};

use nix::sys::signal::Signal::{self, SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2};
use nix::sys::signal::{SigSet, kill};
use nix::sys::signalfd::SignalFd;
use nix::unistd::{Pid, Uid, dup2_stdout, getppid, setuid};

/// Ends a stand-in whose test was killed. No test runs a tree this long.
const LIFETIME_MAX: Duration = Duration::from_secs(900);

const NOBODY: Uid = Uid::from_raw(65_534);

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [name, reaction, scripts @ ..] = arguments.as_slice() else {
        return Err("usage: stand_in NAME REACTION [SCRIPT...]".into());
    };
    // The children start before signals are blocked, because they would inherit the mask.
    let mut children = Vec::new();
    for script in scripts {
        children.push(Command::new("sh").arg(script).spawn()?);
    }
    let caught = SigSet::from_iter([SIGTERM, SIGINT, SIGUSR1, SIGUSR2]);
    (caught | SIGHUP).thread_block()?;
    let signals = SignalFd::new(&caught)?;
    if reaction == "unkillable" {
        setuid(NOBODY)?;
    }
    log(&format!("start {name}"));
    // A script can wait for the start by reading this program's output to its end.
    dup2_stdout(File::options().write(true).open("/dev/null")?)?;
    exit_after(LIFETIME_MAX);
    if reaction == "logger" {
        thread::spawn(|| {
            io::copy(&mut io::stdin(), &mut io::sink()).expect("stdin is a pipe");
            log("end-of-input");
            exit_after(Duration::from_millis(300));
        });
    }
    while let Some(received) = signals.read_signal()? {
        let signal = Signal::try_from(i32::try_from(received.ssi_signo)?)?;
        if signal == SIGUSR1 {
            exit();
        }
        let sender = received.ssi_pid;
        log(&format!("signal {signal} {sender} {} {} {}", getppid(), is_cmd_running(), writers()?));
        match reaction.as_str() {
            "ignore" | "unkillable" => {}
            "logger" => exit(),
            "abandon" => {
                terminate(&children)?;
                exit();
            }
            "forward" if children.is_empty() => {}
            "forward" => {
                terminate(&children)?;
                exit_after_children(std::mem::take(&mut children));
            }
            delay_ms => exit_after(Duration::from_millis(delay_ms.parse()?)),
        }
    }
    Ok(())
}

/// Whether the root of the tree, which `CMD_PID` names, runs. A zombie has no environment.
fn is_cmd_running() -> bool {
    let pid = env::var("CMD_PID").expect("the tree's start script sets CMD_PID");
    fs::read(format!("/proc/{pid}/environ")).is_ok_and(|variables| !variables.is_empty())
}

/// If stdin is a pipe, returns the pids of the tree's processes that write to it, each before a
/// space. distdb's own processes are not among them.
fn writers() -> Result<String, Box<dyn Error>> {
    if !fs::metadata("/proc/self/fd/0")?.file_type().is_fifo() {
        return Ok(String::new());
    }
    let pipe = fs::read_link("/proc/self/fd/0")?;
    let mark = format!("TREE={}\0", env::var("TREE")?);
    let writes = |link: DirEntry| {
        let is_writable = link.metadata().is_ok_and(|link| link.mode() & 0o200 != 0);
        is_writable && fs::read_link(link.path()).is_ok_and(|file| file == pipe)
    };
    let mut pids = String::new();
    for process in fs::read_dir("/proc")?.flatten() {
        let variables = fs::read_to_string(process.path().join("environ")).unwrap_or_default();
        let links = || fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten();
        let name = process.file_name().display().to_string();
        if name.parse::<u32>().is_ok() && variables.contains(&mark) && links().any(writes) {
            pids += &format!("{name} ");
        }
    }
    Ok(pids)
}

fn terminate(children: &[Child]) -> Result<(), Box<dyn Error>> {
    for child in children {
        kill(Pid::from_raw(i32::try_from(child.id())?), SIGTERM)?;
    }
    Ok(())
}

fn exit_after(delay: Duration) {
    thread::spawn(move || {
        thread::sleep(delay);
        exit();
    });
}

fn exit_after_children(children: Vec<Child>) {
    thread::spawn(move || {
        for mut child in children {
            child.wait().expect("it is our child");
        }
        exit();
    });
}

fn exit() -> ! {
    log("exit");
    process::exit(0)
}

/// Appends a line with one write, so that the lines of different processes don't mix.
fn log(event: &str) {
    let line = format!("{} {event}\n", process::id());
    let file = File::options().append(true).create(true).open("log");
    file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the log is writable");
}

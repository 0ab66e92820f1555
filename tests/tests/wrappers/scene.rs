//! Runs one row with one wrapper, in its own session and directory.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command};
use std::{env, thread};

use nix::fcntl::OFlag;
use nix::pty::{PtyMaster, grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, mkfifo};
use tempfile::TempDir;
use tests::cluster::daemon::program;
use tests::cluster::eventually;
use tests::cluster::slowness::scaled_ms;

use crate::wrappers::Wrapper;
use crate::wrappers::rows::{CONTAINER, Row, Step};

const SAY: &str = r#"say() { echo "$*" >>log; }"#;

/// The shell writes the scripts. A file that this process has written may be open in the child of
/// another thread, and could not be executed.
const PRELUDE: &str = r#"ulimit -c 0
printf '#!/bin/sh\n%s\n' "$W" >w; printf '#!/bin/sh\n%s\n' "$JOB" >job; chmod +x w job"#;

pub(super) struct Scene {
    row: &'static Row,
    title: String,
    /// Unique, and in the environment of all its processes.
    name: String,
    shell: Child,
    terminal: Option<PtyMaster>,
    gate: File,
    dir: TempDir,
}

impl Scene {
    pub(super) fn begin(row: &'static Row, under: &Wrapper, has_tty: bool, socket: &Path) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let name = format!("scene{}", dir.path().file_name().expect("its name").display());
        for fifo in ["gate", "never"] {
            mkfifo(&dir.path().join(fifo), Mode::S_IRWXU).expect("a named pipe");
        }
        let gate = open(&dir.path().join("gate"));
        let (terminal, theirs) = if has_tty {
            let (ours, theirs) = terminal();
            (Some(ours), theirs)
        } else {
            (None, open(&dir.path().join("shown")))
        };
        let copy = || theirs.try_clone().expect("a descriptor");
        let bin = program("distdbctl").with_file_name("");
        let path = env::var("PATH").expect("PATH");
        let shell = Command::new("setsid")
            .args(has_tty.then_some("--ctty"))
            .args(["env", "--default-signal", "bash", "-c"])
            .arg([SAY, PRELUDE, under.before, row.line].join("\n"))
            .env_clear()
            .env("PATH", format!("{}:{path}", bin.display()))
            .env("W", format!("echo $$ >pid; set -- ${{1:-./job}}; exec {}", under.line))
            .env("JOB", [SAY, row.job].join("\n"))
            .envs([("NAME", name.as_str()), ("TTL", "1h"), ("CONTAINER", CONTAINER)])
            .env("DISTDB_SOCKET", socket)
            .env("DISTDB_TIMEOUT", scaled_ms(20_000))
            .env("SHORT_TTL", scaled_ms(8_000))
            .current_dir(&dir)
            .stdin(copy())
            .stdout(copy())
            .stderr(copy())
            .spawn()
            .expect("setsid runs");
        let title = format!("{} (under {}, terminal: {has_tty})", row.name, under.name);
        Self { row, title, name, shell, terminal, gate, dir }
    }

    pub(super) fn play(mut self) {
        for step in self.row.steps {
            self.take(step);
        }
        let mut status = None;
        eventually("the shell ends", || {
            status = self.shell.try_wait().expect("it is our child");
            status.is_some()
        });
        let end = status.and_then(|it| it.signal()).map(|number| format!("shell dies of {number}"));
        // flock dies without waiting for its command, so the order may differ, and notes come late.
        let mut expected = self.row.notes.to_vec();
        expected.sort_unstable();
        let notes = || self.read("log").lines().map(str::to_owned).chain(end.clone()).collect();
        let mut found: Vec<String> = Vec::new();
        eventually("all notes are there", || {
            found = notes();
            found.len() >= expected.len()
        });
        found.sort();
        assert_eq!(found, expected, "{}", self.title);
    }

    fn take(&mut self, step: &Step) {
        match step {
            Step::Await(note) => eventually(&format!("{note:?} is noted"), || {
                self.read("log").lines().any(|line| line == *note)
            }),
            Step::Type(keys) => {
                let terminal = self.terminal.as_mut().expect("the row has a terminal");
                terminal.write_all(keys.as_bytes()).expect("it is open");
            }
            Step::HangUp => self.terminal = None,
            Step::Send(signal) => {
                kill(self.wrapper(), *signal).expect("the wrapper is running");
                // Otherwise a later signal could overtake it.
                if *signal == Signal::SIGSTOP {
                    let is_stopped = |it: String| it.contains("State:\tT");
                    eventually("the wrapper stops", || self.status().is_some_and(is_stopped));
                }
            }
            Step::Settle => eventually("the wrapper has read its signals", || {
                let is_idle = |it: &str| it.contains("ShdPnd:\t0000000000000000");
                self.status().is_none_or(|it| is_idle(&it) || it.contains("State:\tZ"))
            }),
            Step::OpenGate => self.gate.write_all(b"\n").expect("it is open"),
        }
    }

    fn wrapper(&self) -> Pid {
        Pid::from_raw(self.read("pid").trim().parse().expect("the wrapper has started"))
    }

    /// The wrapper's proc_pid_status(5), if it still exists.
    fn status(&self) -> Option<String> {
        fs::read_to_string(format!("/proc/{}/status", self.wrapper())).ok()
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir.path().join(file)).unwrap_or_default()
    }

    /// Kills what is left: a command may outlive flock, and anything a row that fails.
    fn kill_all(&self) {
        let mark = format!("NAME={}", self.name);
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let Ok(pid) = entry.file_name().to_string_lossy().parse() else { continue };
            let variables = fs::read(entry.path().join("environ")).unwrap_or_default();
            if variables.split(|byte| *byte == 0).any(|it| it == mark.as_bytes()) {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
    }
}

impl Drop for Scene {
    #[expect(clippy::print_stderr, reason = "it explains a failure")]
    fn drop(&mut self) {
        self.kill_all();
        let _ = self.shell.wait();
        if thread::panicking() {
            let mut shown = self.read("shown");
            let _ = self.terminal.as_mut().map(|it| it.read_to_string(&mut shown));
            eprintln!("failed: {}\nnotes: {:?}\noutput: {shown}", self.title, self.read("log"));
        }
    }
}

/// Both sides of a new pseudo-terminal.
fn terminal() -> (PtyMaster, File) {
    let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK;
    let ours = posix_openpt(flags).expect("a pseudo-terminal");
    let path = grantpt(&ours).and(unlockpt(&ours)).and(ptsname_r(&ours)).expect("its other side");
    (ours, open(Path::new(&path)))
}

fn open(path: &Path) -> File {
    let mut options = OpenOptions::new();
    options.read(true).append(true).create(true).custom_flags(OFlag::O_NOCTTY.bits());
    options.open(path).expect("it is ours")
}

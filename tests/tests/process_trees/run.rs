//! Runs one case in a directory and a session of its own: starts the tree, stops it, and watches.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use nix::fcntl::OFlag;
use nix::pty::{PtyMaster, grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::sys::signal::Signal::{self, SIGCONT, SIGINT, SIGKILL, SIGSTOP, SIGTERM, SIGUSR1};
use nix::sys::signal::{kill, killpg};
use nix::unistd::Pid;
use tempfile::TempDir;
use tests::cluster::daemon::program;
use tests::cluster::slowness::{scaled, scaled_ms};
use tests::cluster::{WAIT_TIME_MAX, eventually};

use crate::process_trees::case::{Case, Stop, Wrapper};
use crate::process_trees::procfs;
use crate::process_trees::record::{Baseline, Member, StandIn, StandInLog};
use crate::process_trees::rules::{self, ORPHAN_WAIT, Property, Violations};
use crate::process_trees::tree::SURVIVOR;

/// CMD. Its first run becomes the tree, whose processes have the variable `TREE`. The next run,
/// which is a restart or the successor's, lists those that still exist in the file `left`. It
/// fails for a queue's item, which therefore shows whether the first run has removed it.
const START: &str = r#"if [ -e cmd ]; then
    grep -lsxzF "TREE=$NAME" /proc/[0-9]*/environ >listing; mv listing left
    [ -z "$DISTDB_ITEM" ]; exit
fi
echo $$ >cmd; echo "$DISTDB_LEASE" >lease; echo "$DISTDB_ITEM" >item
exec env TREE="$NAME" CMD_PID=$$"#;

const POLL_PERIOD: Duration = Duration::from_millis(25);

/// The time between making one lingering stand-in exit and the next, in which its orphans run on.
const DISMISSAL_PERIOD: Duration = Duration::from_millis(100);

pub(super) struct TreeRun<'case> {
    case: &'case Case,
    /// Unique to the run: the name of its lock, and the variable `NAME` of all its processes.
    name: String,
    socket: PathBuf,
    log: StandInLog,
    /// The processes that the test has started. They are reaped last, so their pids stay theirs.
    children: Vec<Child>,
    /// The socat between the wrapper and the node, which is paused to disconnect them.
    relay: Option<Pid>,
    terminal: Option<PtyMaster>,
    dir: TempDir,
}

type Violation = (Property, String);

impl<'case> TreeRun<'case> {
    /// Writes the scripts, and starts nothing yet.
    pub(super) fn prepare(case: &'case Case, socket: &Path) -> Self {
        let dir = tempfile::Builder::new().prefix("tree").tempdir_in("/tmp").expect("a directory");
        let start = ("start".to_owned(), format!("{START} {}", case.tree.root));
        for (name, text) in case.tree.scripts.iter().chain([&start]) {
            fs::write(dir.path().join(name), text).expect("the directory is writable");
        }
        // The survivor logs as another user.
        fs::write(dir.path().join("log"), "").expect("the directory is writable");
        for (name, mode) in [(".", 0o711), ("log", 0o666)] {
            fs::set_permissions(dir.path().join(name), Permissions::from_mode(mode))
                .expect("it is ours");
        }
        Self {
            case,
            name: dir.path().file_name().expect("its name").display().to_string(),
            socket: socket.to_owned(),
            log: StandInLog::new(dir.path().join("log")),
            children: Vec::new(),
            relay: None,
            terminal: None,
            dir,
        }
    }

    pub(super) fn play(&mut self) -> Violations {
        let (wrapper, mut baseline) = match self.start_tree() {
            Ok(started) => started,
            Err(violation) => return Violations::from([violation]),
        };
        // If `exec` is killed, the `register` above CMD's guard finishes the stop.
        let is_exec_killed = self.case.stop == Stop::KillExec;
        let last = if is_exec_killed { parent(parent(baseline.cmd)) } else { wrapper };
        let outcome = self
            .stop(wrapper, &baseline)
            .and_then(|()| self.await_end(last, &mut baseline))
            .and_then(|()| self.check_none_left(&baseline))
            .and_then(|()| self.check_reports());
        self.log.update();
        let mut violations = rules::check(self.case, &baseline, &self.log);
        violations.extend(outcome.err());
        violations
    }

    pub(super) fn describe(&self, violations: &Violations) -> String {
        let Case { label, stop, has_terminal, tree, .. } = self.case;
        let mut text = format!("--- seed {label}: {stop:?}, terminal: {has_terminal}\n");
        text += &format!("{violations:#?}\n{}\nCMD: {}\n", self.case.wrapper_line(), tree.root);
        for (name, script) in &tree.scripts {
            text += &format!("{name}: {script}\n");
        }
        text += &format!("CMD's pid: {}", self.read("cmd"));
        text += "log (a signal has its sender, the receiver's parent, whether CMD ran, and the writers of stdin):\n";
        text + &self.read("log") + "output:\n" + &self.read("output")
    }

    /// Starts the wrapper, and its successor once the tree is complete. Returns the wrapper's pid.
    fn start_tree(&mut self) -> Result<(Pid, Baseline), Violation> {
        if self.case.wrapper == Wrapper::Queue {
            self.run_line("distdbctl queue push $NAME first");
        } else if self.case.wrapper.restarts() {
            self.run_line("distdbctl put $NAME/VERSION 1");
        }
        let mut command = self.wrapper_command();
        let wrapper_started_at = Instant::now();
        let wrapper = self.spawn(&mut command);
        let count = self.case.tree.stand_in_count;
        let is_complete = |run: &Self| run.log.stand_ins.len() == count;
        self.wait_until("the tree starts", |run| is_complete(run) || !procfs::is_running(wrapper))?;
        let cmd = self.read("cmd").trim().parse().map(Pid::from_raw).ok();
        let Some(cmd) = cmd.filter(|cmd| procfs::is_running(*cmd)) else {
            return Err((Property::Progress, "CMD does not run".to_owned()));
        };
        if let Some(line) = self.case.successor_line() {
            self.spawn(&mut self.command(&[], &line));
        }
        let members = procfs::with_variable(&format!("TREE={}", self.name));
        let baseline = Baseline {
            cmd,
            cmd_wait_count: procfs::wait_count(cmd),
            members: members.iter().map(|pid| (*pid, Member::read(*pid, wrapper, cmd))).collect(),
            wrapper_started_at,
            stopped_at: Instant::now(),
            cmd_last_seen_at: Instant::now(),
        };
        Ok((wrapper, baseline))
    }

    /// Also starts the relay and opens the terminal, if the case has them.
    fn wrapper_command(&mut self) -> Command {
        let flags: &[&str] = if self.case.has_terminal { &["--ctty"] } else { &[] };
        let mut command = self.command(flags, &self.case.wrapper_line());
        if self.case.has_terminal {
            let (master, slave) = open_terminal();
            self.terminal = Some(master);
            command.stdin(slave);
        }
        if self.case.stop.disconnects() {
            let line = "socat UNIX-LISTEN:relay,fork UNIX-CONNECT:$DISTDB_SOCKET";
            self.relay = Some(self.spawn(&mut self.command(&[], line)));
            let socket = self.dir.path().join("relay");
            eventually("the relay listens", || UnixStream::connect(&socket).is_ok());
            command.env("DISTDB_SOCKET", socket);
        }
        command
    }

    fn stop(&mut self, wrapper: Pid, baseline: &Baseline) -> Result<(), Violation> {
        match self.case.stop {
            Stop::Term | Stop::TermBeyondTtl | Stop::TermBeyondLimit => send(wrapper, SIGTERM),
            Stop::Int => send(wrapper, SIGINT),
            Stop::TermTwice => {
                send(wrapper, SIGTERM);
                self.await_effect(baseline)?;
                // Two signals that are pending together count as one.
                let signal = self.case.first_signal();
                self.wait_until("CMD gets the first signal", |run| {
                    let mut running = run.log.running();
                    running.all(|other| other.pid != baseline.cmd || other.count(signal) > 0)
                })?;
                send(wrapper, SIGTERM);
            }
            Stop::TermThenDisconnect => {
                send(wrapper, SIGTERM);
                self.await_effect(baseline)?;
                self.disconnect();
            }
            Stop::Restart | Stop::RestartWithDeadline => {
                self.run_line("distdbctl put $NAME/VERSION 2");
            }
            Stop::Disconnect => self.disconnect(),
            Stop::PauseHolder => {
                send(wrapper, SIGSTOP);
                self.await_successor()?;
                send(wrapper, SIGCONT);
            }
            // A worker's command is not told the lease, but the key of its item has it.
            Stop::RevokeLease if self.case.wrapper == Wrapper::Queue => self.run_line(
                "distdbctl lease revoke \
                 $(distdbctl get queue/$NAME/taken/$(cat item) --output json | jq -r .lease)",
            ),
            Stop::RevokeLease => self.run_line("distdbctl lease revoke $(cat lease)"),
            Stop::KillHolder => send(parent(parent(baseline.cmd)), SIGKILL),
            Stop::KillExec => send(wrapper, SIGKILL),
            Stop::KillGuard => send(parent(baseline.cmd), SIGKILL),
            Stop::CmdEnds => send(baseline.cmd, SIGUSR1),
        }
        Ok(())
    }

    fn disconnect(&self) {
        killpg(self.relay.expect("the case has a relay"), SIGSTOP).expect("the relay runs");
    }

    /// Waits until the stop has reached the tree. If CMD ended before that, other rules would apply.
    fn await_effect(&mut self, baseline: &Baseline) -> Result<(), Violation> {
        self.wait_until("the stop reaches the tree", |run| {
            // A shell runs a trap only after its foreground command has ended, but it wakes up.
            let has_woken = (run.case.first_signal() == SIGINT || procfs::is_shell(baseline.cmd))
                && procfs::wait_count(baseline.cmd) != baseline.cmd_wait_count;
            let has_logged = run.log.line_count > run.case.tree.stand_in_count;
            has_woken || has_logged || !procfs::is_running(baseline.cmd)
        })
    }

    /// Waits until the wrapper has exited. Where no deadline will end the stand-ins, it makes them
    /// exit one by one, but only while none of them awaits a signal.
    fn await_end(&mut self, wrapper: Pid, baseline: &mut Baseline) -> Result<(), Violation> {
        let linger_time = self.case.linger_time();
        if linger_time.is_some() {
            self.await_effect(baseline)?;
        }
        let mut dismiss_at = linger_time.map(|time| Instant::now() + time);
        let limit =
            if self.case.stop == Stop::TermBeyondLimit { ORPHAN_WAIT } else { Duration::ZERO };
        let give_up_at = Instant::now() + linger_time.unwrap_or(limit) + scaled(WAIT_TIME_MAX);
        let mut is_cmd_running = true;
        while procfs::is_running(wrapper) {
            let now = Instant::now();
            // Once CMD has ended, another process may get its pid.
            is_cmd_running = is_cmd_running && procfs::is_running(baseline.cmd);
            if is_cmd_running {
                baseline.cmd_last_seen_at = now;
            }
            self.log.update();
            if let Some(survivor) = self.survivor().filter(|survivor| survivor.gone_at.is_none())
                && self.read("output").contains("SIGKILL has no effect")
            {
                send(survivor.pid, SIGUSR1);
            }
            if dismiss_at.is_some_and(|at| now >= at) {
                match rules::awaiting_signal(self.case, baseline, &self.log) {
                    Some(stand_in) if now >= give_up_at => {
                        let what = format!("{} (pid {}) still waits", stand_in.name, stand_in.pid);
                        return Err((Property::SignalArrives, what));
                    }
                    Some(_) => {}
                    None => {
                        if let Some(oldest) = self.next_to_dismiss(baseline) {
                            send(oldest.pid, SIGUSR1);
                        }
                        dismiss_at = Some(now + DISMISSAL_PERIOD);
                    }
                }
            }
            if now >= give_up_at + DISMISSAL_PERIOD {
                return Err((Property::Progress, "the wrapper does not exit".to_owned()));
            }
            thread::park_timeout(POLL_PERIOD);
        }
        Ok(())
    }

    /// The oldest stand-in that the wrapper may wait for. After a job's own end, that is only a
    /// reader.
    fn next_to_dismiss(&self, baseline: &Baseline) -> Option<&StandIn> {
        let has_ended = self.case.stop == Stop::CmdEnds;
        self.log.running().find(|stand_in| !has_ended || baseline.is_below_reader(stand_in.pid))
    }

    fn survivor(&self) -> Option<&StandIn> {
        self.log.stand_ins.iter().find(|stand_in| stand_in.name == SURVIVOR)
    }

    /// Checks what the wrapper has stored and said about the run.
    fn check_reports(&self) -> Result<(), Violation> {
        if let Some(survivor) = self.survivor() {
            let name = format!("(pid {})", survivor.pid);
            let calls_killed = |line: &&str| line.contains("killed") && line.contains(&name);
            if let Some(line) = self.read("output").lines().find(calls_killed) {
                return Err((Property::SurvivorNotKilled, line.to_owned()));
            }
        }
        let is_done = match self.case.wrapper {
            _ if self.case.stop == Stop::CmdEnds => false,
            Wrapper::Once => {
                self.run_line("distdbctl get once/$NAME >record");
                !self.read("record").trim().is_empty()
            }
            Wrapper::Queue => {
                self.run_line("distdbctl list queue/$NAME/items/ >record || true");
                !self.read("record").contains(self.read("item").trim())
            }
            Wrapper::Lock
            | Wrapper::Elect
            | Wrapper::Register
            | Wrapper::Exec
            | Wrapper::ExecAroundRegister => false,
        };
        if is_done {
            return Err((Property::InterruptedIsNotDone, "the run is recorded".to_owned()));
        }
        Ok(())
    }

    /// Checks that no process of the tree has outlived the wrapper, or met its successor.
    fn check_none_left(&mut self, baseline: &Baseline) -> Result<(), Violation> {
        let mark = format!("TREE={}", self.name);
        if self.case.stop == Stop::KillHolder {
            // Nothing waits for the guard of a killed holder, which kills the tree.
            self.wait_until("the tree ends", |_| procfs::with_variable(&mark).is_empty())
                .map_err(|(_, what)| (Property::NoneLeft, what))?;
        }
        let case = self.case;
        let may_stay = |pid: &Pid| {
            case.spares_leftovers() || case.spares_daemons() && rules::is_of_daemon(baseline, *pid)
        };
        let mut left = procfs::with_variable(&mark);
        left.retain(|pid| !may_stay(pid));
        if !left.is_empty() {
            return Err((Property::NoneLeft, format!("{left:?} outlive the wrapper")));
        }
        if self.case.successor_line().is_none() && !self.case.stop.restarts() {
            return Ok(());
        }
        if self.case.wrapper == Wrapper::Queue {
            // If CMD has succeeded, the first item is gone.
            self.run_line("distdbctl queue push $NAME second");
        }
        self.await_successor()?;
        let listing = self.read("left");
        let mut pids = listing.split('/').filter_map(|part| part.parse().ok()).map(Pid::from_raw);
        match pids.find(|pid| !may_stay(pid)) {
            None => Ok(()),
            Some(pid) => Err((Property::NoneLeft, format!("the successor has found {pid}"))),
        }
    }

    fn await_successor(&mut self) -> Result<(), Violation> {
        self.wait_until("the successor runs", |run| run.dir.path().join("left").exists())
    }

    /// Follows the log until `is_so`.
    fn wait_until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) -> Result<(), Violation> {
        let give_up_at = Instant::now() + scaled(WAIT_TIME_MAX);
        loop {
            self.log.update();
            if is_so(self) {
                return Ok(());
            }
            if Instant::now() >= give_up_at {
                return Err((Property::Progress, format!("it did not become true that {what}")));
            }
            thread::park_timeout(POLL_PERIOD);
        }
    }

    fn run_line(&self, line: &str) {
        let status = self.command(&[], line).status().expect("setsid runs");
        assert!(status.success(), "seed {}: {line}: {}", self.case.label, self.read("output"));
    }

    fn spawn(&mut self, command: &mut Command) -> Pid {
        let child = command.spawn().expect("setsid runs");
        let pid = Pid::from_raw(i32::try_from(child.id()).expect("a pid"));
        self.children.push(child);
        pid
    }

    /// A command that executes the shell line `line` as the leader of a new session.
    fn command(&self, setsid_flags: &[&str], line: &str) -> Command {
        let dirs = [program("distdbctl"), PathBuf::from(env!("CARGO_BIN_EXE_stand_in"))];
        let [ours, stand_ins] = dirs.map(|program| program.with_file_name(""));
        let path = env::var("PATH").expect("PATH");
        let output = File::options().append(true).create(true).open(self.dir.path().join("output"));
        let output = output.expect("the directory is writable");
        let mut command = Command::new("setsid");
        command
            .args(setsid_flags)
            .args(["env", "--default-signal", "sh", "-c", &format!("exec {line}")])
            .env_clear()
            .env("PATH", format!("{}:{}:{path}", ours.display(), stand_ins.display()))
            .env("NAME", &self.name)
            .env("DISTDB_SOCKET", &self.socket)
            .env("DISTDB_TIMEOUT", scaled_ms(10_000))
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(output.try_clone().expect("a descriptor"))
            .stderr(output);
        command
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir.path().join(file)).unwrap_or_default()
    }
}

impl Drop for TreeRun<'_> {
    fn drop(&mut self) {
        for pid in procfs::with_variable(&format!("NAME={}", self.name)) {
            send(pid, SIGKILL);
        }
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn parent(pid: Pid) -> Pid {
    procfs::parent(pid).expect("before the stop, the tree and its wrapper run")
}

/// Signals a process that may just have ended.
fn send(pid: Pid, signal: Signal) {
    let _ = kill(pid, signal);
}

/// Both sides of a new pseudo-terminal.
fn open_terminal() -> (PtyMaster, File) {
    let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
    let master = posix_openpt(flags).expect("a pseudo-terminal");
    let path = grantpt(&master).and(unlockpt(&master)).and(ptsname_r(&master)).expect("its path");
    let mut options = File::options();
    options.read(true).write(true).custom_flags(OFlag::O_NOCTTY.bits());
    (master, options.open(path).expect("it is ours"))
}

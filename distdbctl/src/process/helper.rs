//! Internal helper processes, which launch or guard a user's command. A helper is this same binary,
//! started with a special first argument that `main` checks before it parses the command line.
//!
//! Little can be done safely between fork and exec. So the child first executes this program again,
//! which sets up the process and then executes the command.

pub(crate) mod check_guard;
pub(crate) mod death_signal;
pub(crate) mod descendants;
pub(super) mod ended_guard;
pub(crate) mod guard;

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr, OsString};
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, PipeWriter, Read};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{Pid, execvp, getpid, getppid};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::exit::CliExitCode;
use crate::error::{CliError, LocalErrorCode};
use crate::files::inherited::{self, CLOSING_HELPER};
use crate::flags::GlobalFlags;
use crate::helper_processes::pid_of;
use crate::output::{CliOutputStreams, StderrMessageStyle};
use crate::process::run::UserCommand;
use crate::process::signal_number::SignalNumber;
use crate::process::signals::SignalsBlockedByUs;
use crate::process::stopping::CommandKind;
use crate::process::terminal;

const LAUNCH: &str = "__launch";
const GUARD: &str = "__guard";
const ENDED_GUARD: &str = "__ended";
const CHECK_GUARD: &str = "__check_guard";
const DRY_RUN: &str = "__dry_run";
const DEATH_SIGNAL: &str = "__death_signal";
const KEEP_SIGPIPE: &str = "__keep_sigpipe";

const LISTEN_PID: &str = "LISTEN_PID";

/// The variable in which systemd names the process that it has started for a unit.
const SYSTEMD_EXEC_PID: &str = "SYSTEMD_EXEC_PID";

/// The safety margin when testing whether a command's arguments and environment fit the kernel's
/// size limit. It leaves room for what a wrapper program adds.
const SPARE_BYTES: usize = 2_048;

/// How the process of a command is set up before the command is executed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ChildSetup {
    /// Whether the command stays in distdbctl's process group, instead of leading its own.
    shares_group: bool,
    blocked_signals: SignalsBlockedByUs,
    /// Whether the command inherits the file descriptors above 2 that distdbctl's caller left open.
    gets_descriptors: bool,
    /// Whether systemd has passed sockets to distdbctl (socket activation) that the command is to
    /// take over. `LISTEN_PID` must then be changed to the command's pid, because a server ignores
    /// the sockets otherwise.
    gets_listen_pid: bool,
    /// Whether systemd has started distdbctl, so that the command stands in for a unit's main
    /// process. A service then keeps SIGPIPE ignored, also below a nested `distdbctl`.
    is_main_process: bool,
    /// How to format the error message on stderr if the user's command can't be executed.
    style: StderrMessageStyle,
}

impl ChildSetup {
    /// Returns the process settings for a command that may use the terminal. If there is a
    /// terminal, the command stays in distdbctl's process group.
    pub(crate) fn new(style: StderrMessageStyle) -> Self {
        Self { shares_group: terminal::exists(), ..Self::apart(style) }
    }

    /// Returns the process settings for a command that gets its own process group, so that the
    /// terminal's signals, such as Ctrl-C, don't reach it.
    pub(crate) fn apart(style: StderrMessageStyle) -> Self {
        Self {
            shares_group: false,
            blocked_signals: SignalsBlockedByUs::now(),
            gets_descriptors: false,
            gets_listen_pid: false,
            is_main_process: false,
            style,
        }
    }

    /// Passes the file descriptors of distdbctl's caller on to the command, as if it were run
    /// directly.
    pub(crate) fn with_callers_descriptors(self) -> Self {
        let gets_listen_pid = names_this_process(LISTEN_PID);
        let is_main_process = names_this_process(SYSTEMD_EXEC_PID);
        Self { gets_descriptors: true, gets_listen_pid, is_main_process, ..self }
    }

    pub(super) fn style(&self) -> StderrMessageStyle {
        self.style
    }

    /// Builds the command line that runs this program as the helper process `name`.
    fn command(&self, name: &str, settings: &impl Serialize, words: &[OsString]) -> Command {
        let mut command = helper_command(name, settings, words);
        if !self.shares_group {
            command.process_group(0);
        }
        command
    }
}

fn helper_command(name: &str, settings: &impl Serialize, words: &[OsString]) -> Command {
    // /proc/self/exe works even if the program's file has been replaced or deleted meanwhile.
    let mut command = Command::new("/proc/self/exe");
    let settings = serde_json::to_string(settings).expect("numbers serialize");
    command.arg0("distdbctl").arg(name).arg(settings).args(words);
    command
}

fn names_this_process(variable: &str) -> bool {
    std::env::var(variable).is_ok_and(|pid| pid.parse() == Ok(std::process::id()))
}

/// Builds the command with which this process replaces itself by the user's command `words`.
pub(crate) fn replacement(words: &[OsString]) -> Command {
    user_command(words, names_this_process(SYSTEMD_EXEC_PID))
}

/// Builds the user's command `words`. systemd starts a unit's main process with SIGPIPE ignored, but
/// `Command` resets that signal. So with `ignores_sigpipe`, a helper executes the command instead.
///
/// Whether the signal was really ignored can't be found out: Rust ignores it before `main`. So only
/// services ignore it. In a job, `while ...; done | head` would otherwise never end.
fn user_command(words: &[OsString], ignores_sigpipe: bool) -> Command {
    if ignores_sigpipe {
        return helper_command(KEEP_SIGPIPE, &(), words);
    }
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    command
}

/// The settings of the launcher: a child process that runs this program again, sets up its own
/// process, and then replaces itself with the user's command.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ChildLaunchSpec {
    /// The pid of the process that starts the command.
    parent: i32,
    kind: CommandKind,
    /// The signal that the kernel sends the user's command when its parent dies
    /// (`PR_SET_PDEATHSIG`).
    on_orphaned: Option<SignalNumber>,
    /// The value of `--stop-signal`, which the command must be able to receive.
    stop_signal: Option<SignalNumber>,
    /// The reading end of a pipe that delays the start. The child waits for end of file on it
    /// before it executes the user's command. The parent holds the writing end,
    /// [`LaunchedChild::gate`]. `None` means no delay.
    gate: Option<i32>,
    setup: ChildSetup,
}

/// A child process that executes a user's command, or is about to.
#[derive(Debug)]
pub(crate) struct LaunchedChild {
    pub(crate) process: Child,
    pub(crate) pid: Pid,
    /// A pipe that holds the child back: the child executes the user's command only once this is
    /// dropped. It is `Some` if the child shares distdbctl's process group, or if it is to get a
    /// [`death_signal`] sender first.
    ///
    /// This keeps a Ctrl-C during startup from arriving twice, once from the terminal and once
    /// forwarded by distdbctl. The waiting child blocks signals, and the kernel merges two pending
    /// SIGINTs into one.
    pub(crate) gate: Option<PipeWriter>,
}

impl ChildLaunchSpec {
    /// Starts the command. Call this only on the main thread: the kernel sends
    /// `on_orphaned` when the spawning thread ends.
    pub(crate) fn spawn(
        UserCommand { words, kind, stop_signal }: UserCommand<'_>,
        setup: ChildSetup,
        on_orphaned: Option<Signal>,
        configure: impl FnOnce(&mut Command),
    ) -> io::Result<LaunchedChild> {
        let has_gate = setup.shares_group || on_orphaned.is_none();
        let (theirs, gate) = has_gate.then(io::pipe).transpose()?.unzip();
        if let Some(theirs) = &theirs {
            fcntl(theirs, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
        let launch = Self {
            parent: getpid().as_raw(),
            kind,
            on_orphaned: on_orphaned.map(SignalNumber::from),
            stop_signal,
            gate: theirs.as_ref().map(AsRawFd::as_raw_fd),
            setup,
        };
        let mut command = launch.setup.command(LAUNCH, &launch, words);
        configure(&mut command);
        let process = command.spawn()?;
        Ok(LaunchedChild { pid: pid_of(&process), process, gate })
    }

    fn run(self, words: &[OsString]) -> CliExitCode {
        let Some(program) = words.first() else { return CliExitCode::USAGE };
        let is_service = !matches!(self.kind, CommandKind::Job | CommandKind::Hook);
        let mut command = user_command(words, self.setup.is_main_process && is_service);
        if self.setup.is_main_process {
            command.env(SYSTEMD_EXEC_PID, getpid().to_string());
        }
        if self.setup.gets_listen_pid {
            // Pass on the sockets of systemd's socket activation. `LISTEN_PID` must name the
            // process that uses them. That is this child process, which is about to become the
            // user's command. Remove `LISTEN_PIDFDID`, set by newer systemd versions, because it
            // still identifies the parent `distdbctl`.
            command.env(LISTEN_PID, getpid().to_string()).env_remove("LISTEN_PIDFDID");
        }
        let error = match self.prepare() {
            Ok(()) => command.exec(),
            Err(error) => error,
        };
        CliOutputStreams::with_style(self.setup.style).fail(&not_run(program, &error))
    }

    fn prepare(&self) -> io::Result<()> {
        prctl::set_pdeathsig(self.on_orphaned.and_then(SignalNumber::named))?;
        if let Some(gate) = self.gate {
            take_over(gate, OpenOptions::new().read(true))?.read_to_end(&mut Vec::new())?;
        }
        if getppid() != Pid::from_raw(self.parent) {
            // The parent died before `set_pdeathsig` took effect, so the kernel will send no signal
            // for its death. Don't start the command.
            return Err(Errno::ESRCH.into());
        }
        if !self.setup.gets_descriptors {
            inherited::close_all();
        }
        if let Some(signal) = self.stop_signal {
            make_receivable(signal)?;
        }
        Ok(self.setup.blocked_signals.unblock()?)
    }
}

/// Makes the program that this process executes start with `signal` neither ignored nor blocked. A
/// script's `&` ignores SIGINT and SIGQUIT, and a shell can't trap a signal that it has inherited as
/// ignored.
fn make_receivable(signal: SignalNumber) -> io::Result<()> {
    let number = signal.as_raw();
    if !signal_hook::consts::FORBIDDEN.contains(&number) {
        // Executing a program resets a handler to the default action. Until then, the handler exits
        // as if by that action, so that an early stop is not lost.
        signal_hook::flag::register_conditional_shutdown(
            number,
            128 + number,
            Arc::new(true.into()),
        )?;
    }
    Ok(SigSet::from_iter(signal.named()).thread_unblock()?)
}

/// Tests whether a command's arguments and variables fit the kernel's size limit, by starting a
/// helper process with them that exits at once.
pub(crate) fn dry_run(
    setup: &ChildSetup,
    words: &[OsString],
    variables: &BTreeMap<String, OsString>,
) -> io::Result<()> {
    let mut command = setup.command(DRY_RUN, &" ".repeat(SPARE_BYTES), words);
    let status = command.envs(variables).stdin(Stdio::null()).status()?;
    status.success().then_some(()).ok_or_else(|| io::Error::other(status.to_string()))
}

/// Turns the inherited pipe `number` into a file that is closed on exec.
fn take_over(number: i32, options: &OpenOptions) -> io::Result<File> {
    let file = options.open(format!("/proc/self/fd/{number}"))?;
    nix::unistd::close(number)?;
    Ok(file)
}

/// If `words` are the command line of a helper process, runs that helper and returns its exit code.
pub(crate) fn run(words: &[OsString]) -> Option<CliExitCode> {
    let [_, name, settings, words @ ..] = words else { return None };
    match name.to_str()? {
        CLOSING_HELPER => Some(execute_without_descriptors(settings, words)),
        LAUNCH => Some(parse_settings::<ChildLaunchSpec>(settings)?.run(words)),
        GUARD => Some(guard::run(&parse_settings(settings)?, words)),
        ENDED_GUARD => Some(ended_guard::run()),
        CHECK_GUARD => Some(check_guard::run(&parse_settings(settings)?, words)),
        DEATH_SIGNAL => Some(death_signal::run(parse_settings(settings)?)),
        KEEP_SIGPIPE => Some(execute_with_sigpipe_ignored(words.first()?, words)),
        DRY_RUN => Some(CliExitCode::DONE),
        _ => None,
    }
}

fn execute_without_descriptors(program: &OsStr, arguments: &[OsString]) -> CliExitCode {
    inherited::close_all();
    let error = Command::new(program).args(arguments).exec();
    CliOutputStreams::new(&GlobalFlags::default()).fail(&not_run(program, &error))
}

fn execute_with_sigpipe_ignored(program: &OsStr, words: &[OsString]) -> CliExitCode {
    let c_string = |word: &OsString| CString::new(word.as_encoded_bytes()).expect("it has no NUL");
    let words: Vec<_> = words.iter().map(c_string).collect();
    let Err(errno) = execvp(&words[0], &words);
    CliOutputStreams::new(&GlobalFlags::default()).fail(&not_run(program, &errno.into()))
}

fn parse_settings<T: DeserializeOwned>(settings: &OsStr) -> Option<T> {
    serde_json::from_str(settings.to_str()?).ok()
}

/// The error for a command that could not be started.
pub(crate) fn not_run(program: &OsStr, error: &io::Error) -> CliError {
    let code = if error.kind() == ErrorKind::NotFound {
        LocalErrorCode::CommandNotFound
    } else {
        LocalErrorCode::CannotRun
    };
    CliError::new(code, format!("can't run {}: {error}", program.display()))
}

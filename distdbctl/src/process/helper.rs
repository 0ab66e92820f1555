//! Internal helper processes, which launch or guard a command. They are this same binary, and take
//! over before the command line is parsed.
//!
//! Little can be done safely between fork and exec. So the child first executes this program again,
//! which sets up the process and then executes the command.

pub(crate) mod check_guard;
pub(crate) mod descendants;
pub(crate) mod guard;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, PipeWriter, Read};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{Pid, getpid, getppid};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::process::{signals, terminal};
use crate::term::error::{CliError, LocalErrorCode};
use crate::term::exit::CliExitCode;
use crate::term::output::{CliOutputStreams, StderrMessageStyle};

const LAUNCH: &str = "__launch";
const GUARD: &str = "__guard";
const CHECK_GUARD: &str = "__check_guard";
const DRY_RUN: &str = "__dry_run";

/// Left free beside a command's arguments and variables, for those that a wrapper adds.
const SPARE_BYTES: usize = 2_048;

/// What a command gets from the process that the user has started.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ChildSetup {
    /// Whether it stays in that process's group, instead of leading its own.
    shares_group: bool,
    /// The signals to unblock for it.
    unblocked: Vec<i32>,
    /// How to say that there is no such command.
    style: StderrMessageStyle,
}

impl ChildSetup {
    /// For a command that may use the terminal, if there is one.
    pub(crate) fn new(style: StderrMessageStyle) -> Self {
        Self { shares_group: terminal::exists(), ..Self::apart(style) }
    }

    /// For a command that the terminal does not concern.
    pub(crate) fn apart(style: StderrMessageStyle) -> Self {
        Self { shares_group: false, unblocked: signals::blocked_by_us(), style }
    }

    fn unblock_signals(&self) -> io::Result<()> {
        let unblocked = self.unblocked.iter().map(|number| Signal::try_from(*number));
        Ok(unblocked.collect::<Result<SigSet, _>>()?.thread_unblock()?)
    }

    /// A command that runs this program as the helper `name`.
    fn command(&self, name: &str, settings: &impl Serialize, words: &[OsString]) -> Command {
        // Whatever has become of the file that we were started from.
        let mut command = Command::new("/proc/self/exe");
        let settings = serde_json::to_string(settings).expect("numbers serialize");
        command.arg0("distdbctl").arg(name).arg(settings).args(words);
        if !self.shares_group {
            command.process_group(0);
        }
        command
    }
}

/// How a command is started.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ChildLaunchSpec {
    /// Who starts it. The command does not outlive it.
    parent: i32,
    /// What the command gets at the parent's death.
    on_orphaned: i32,
    /// The descriptor whose end lets the command begin.
    gate: Option<i32>,
    setup: ChildSetup,
}

/// A child that was started for a command.
#[derive(Debug)]
pub(crate) struct LaunchedChild {
    pub(crate) process: Child,
    pub(crate) pid: Pid,
    /// In a shared group, the child waits with its signals blocked until this is dropped. A Ctrl-C
    /// from before then can be forwarded: if the child has got it, too, the two merge into one.
    pub(crate) gate: Option<PipeWriter>,
}

impl ChildLaunchSpec {
    /// Only for the first thread, while no other starts a process.
    pub(crate) fn spawn(
        setup: ChildSetup,
        on_orphaned: Signal,
        words: &[OsString],
        configure: impl FnOnce(&mut Command),
    ) -> io::Result<LaunchedChild> {
        let (theirs, gate) = setup.shares_group.then(io::pipe).transpose()?.unzip();
        if let Some(theirs) = &theirs {
            fcntl(theirs, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
        let parent = getpid().as_raw();
        let on_orphaned = on_orphaned as i32;
        let launch =
            Self { parent, on_orphaned, gate: theirs.as_ref().map(AsRawFd::as_raw_fd), setup };
        let mut command = launch.setup.command(LAUNCH, &launch, words);
        configure(&mut command);
        let process = command.spawn()?;
        Ok(LaunchedChild { pid: pid_of(&process), process, gate })
    }

    fn run(self, words: &[OsString]) -> CliExitCode {
        let [program, arguments @ ..] = words else { return CliExitCode::USAGE };
        let error = match self.prepare() {
            Ok(()) => Command::new(program).args(arguments).exec(),
            Err(error) => error,
        };
        CliOutputStreams::with_style(self.setup.style).fail(&not_run(program, &error))
    }

    fn prepare(&self) -> io::Result<()> {
        prctl::set_pdeathsig(Signal::try_from(self.on_orphaned)?)?;
        if let Some(gate) = self.gate {
            take_over(gate, OpenOptions::new().read(true))?.read_to_end(&mut Vec::new())?;
        }
        if getppid() != Pid::from_raw(self.parent) {
            // The parent died before the death signal was set.
            return Err(Errno::ESRCH.into());
        }
        self.setup.unblock_signals()
    }
}

/// Starts a process that exits at once, with the arguments and variables of a command. Only the
/// kernel knows whether they fit together.
pub(crate) fn dry_run(
    setup: &ChildSetup,
    words: &[OsString],
    variables: &BTreeMap<String, OsString>,
) -> io::Result<()> {
    let mut command = setup.command(DRY_RUN, &" ".repeat(SPARE_BYTES), words);
    let status = command.envs(variables).stdin(Stdio::null()).status()?;
    status.success().then_some(()).ok_or_else(|| io::Error::other(status.to_string()))
}

pub(crate) fn pid_of(child: &Child) -> Pid {
    Pid::from_raw(i32::try_from(child.id()).expect("it is a process id"))
}

/// A pipe that was left open for us, as a file that the command does not get.
fn take_over(number: i32, options: &OpenOptions) -> io::Result<File> {
    let file = options.open(format!("/proc/self/fd/{number}"))?;
    nix::unistd::close(number)?;
    Ok(file)
}

/// Runs as a helper process, if we were started as one.
pub(crate) fn run(words: &[OsString]) -> Option<CliExitCode> {
    let [_, name, settings, words @ ..] = words else { return None };
    match name.to_str()? {
        LAUNCH => Some(read::<ChildLaunchSpec>(settings)?.run(words)),
        GUARD => Some(guard::run(&read(settings)?, words)),
        CHECK_GUARD => Some(check_guard::run(&read(settings)?, words)),
        DRY_RUN => Some(CliExitCode::DONE),
        _ => None,
    }
}

fn read<T: DeserializeOwned>(settings: &OsStr) -> Option<T> {
    serde_json::from_str(settings.to_str()?).ok()
}

/// What to say of a command that did not start.
pub(crate) fn not_run(program: &OsStr, error: &io::Error) -> CliError {
    let code = if error.kind() == ErrorKind::NotFound {
        LocalErrorCode::CommandNotFound
    } else {
        LocalErrorCode::CannotRun
    };
    CliError::new(code, format!("can't run {}: {error}", program.display()))
}

//! Internal helper processes, which launch or guard a command. They are this same binary, and take
//! over before the command line is parsed.
//!
//! Little can be done safely between fork and exec. So the child first executes this program again,
//! which sets up the process and then executes the command.

pub(crate) mod guard;
pub(crate) mod offspring;

use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpid, getppid, tcsetpgrp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::process::signals;
use crate::term::exit::Exit;
use crate::term::output::{Output, Voice};
use crate::term::problem::{OwnCode, Problem};

const LAUNCH: &str = "__launch";
const GUARD: &str = "__guard";

/// How a command is started.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Launch {
    /// Who starts it. The command does not outlive it.
    parent: i32,
    /// What the command gets at the parent's death.
    on_orphaned: i32,
    /// Whether it is to be in the foreground of the terminal.
    takes_terminal: bool,
    /// How to say that there is no such command.
    voice: Voice,
}

impl Launch {
    /// As a child of this process.
    pub(crate) fn new(on_orphaned: Signal, takes_terminal: bool, voice: Voice) -> Self {
        let parent = getpid().as_raw();
        Self { parent, on_orphaned: on_orphaned as i32, takes_terminal, voice }
    }

    /// The command, to be spawned by the first thread, in a process group of its own.
    pub(crate) fn command(&self, words: &[OsString]) -> Command {
        stage(LAUNCH, self, words)
    }

    fn run(self, words: &[OsString]) -> Exit {
        let [program, arguments @ ..] = words else { return Exit::USAGE };
        let outcome = self.prepare().map_err(io::Error::from);
        let error = match outcome {
            Ok(()) => Command::new(program).args(arguments).exec(),
            Err(error) => error,
        };
        Output::speaking(self.voice).fail(&not_run(program, &error))
    }

    fn prepare(&self) -> Result<(), Errno> {
        prctl::set_pdeathsig(Signal::try_from(self.on_orphaned)?)?;
        if getppid() != Pid::from_raw(self.parent) {
            // It died before it could be told.
            return Err(Errno::ESRCH);
        }
        if self.takes_terminal {
            tcsetpgrp(io::stdin(), getpid())?;
        }
        signals::release();
        Ok(())
    }
}

/// A command that runs this program as the helper `name`.
fn stage(name: &str, settings: &impl Serialize, words: &[OsString]) -> Command {
    // Whatever has become of the file that we were started from.
    let mut command = Command::new("/proc/self/exe");
    let settings = serde_json::to_string(settings).expect("numbers serialize");
    command.arg0("distdbctl").arg(name).arg(settings).args(words).process_group(0);
    command
}

/// Runs as a helper process, if we were started as one.
pub(crate) fn run(words: &[OsString]) -> Option<Exit> {
    let [_, name, settings, words @ ..] = words else { return None };
    match name.to_str()? {
        LAUNCH => Some(read::<Launch>(settings)?.run(words)),
        GUARD => Some(guard::run(&read(settings)?, words)),
        _ => None,
    }
}

fn read<T: DeserializeOwned>(settings: &OsStr) -> Option<T> {
    serde_json::from_str(settings.to_str()?).ok()
}

/// What to say of a command that did not start.
pub(crate) fn not_run(program: &OsStr, error: &io::Error) -> Problem {
    let code = if error.kind() == ErrorKind::NotFound {
        OwnCode::CommandNotFound
    } else {
        OwnCode::CannotRun
    };
    Problem::new(code, format!("can't run {}: {error}", program.display()))
}

//! The commands that are run for users.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::Write;
use std::process::{Child, Stdio};
use std::thread;

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{AccessFlags, Pid, access};

use crate::process::signals::{self, Signals};
use crate::process::stage::{Launch, not_run};
use crate::process::waiting;
use crate::term::exit::Exit;
use crate::term::output::Voice;
use crate::term::problem::Problem;

/// Closes what our caller left open beyond 0, 1 and 2: a command that runs for long must not hold
/// somebody's pipe or lock. Our own descriptors are closed on exec; there are none yet.
pub(crate) fn close_inherited() {
    let entries = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    for number in numbers.filter(|number| *number > 2).collect::<Vec<_>>() {
        // The directory's own is among them, and closed already.
        let _ = nix::unistd::close(number);
    }
}

/// Fails as its start would if there is no such program, before anything is done for it.
pub(crate) fn check(program: &OsStr) -> Result<(), Problem> {
    let path = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let is_path = program.as_encoded_bytes().contains(&b'/');
    let mut errno = Errno::ENOENT;
    for directory in env::split_paths(if is_path { OsStr::new("") } else { &path }) {
        let file = directory.join(program);
        if file.is_file() && access(&file, AccessFlags::X_OK).is_ok() {
            return Ok(());
        }
        errno = if file.exists() { Errno::EACCES } else { errno };
    }
    Err(not_run(program, &errno.into()))
}

/// The words that run a line of the shell.
pub(crate) fn shell(line: &str) -> [OsString; 3] {
    ["/bin/sh".into(), "-c".into(), line.into()]
}

/// A command that is run again and again, one run after the other.
#[derive(Debug)]
pub(crate) struct Runner<'a> {
    words: &'a [OsString],
    voice: Voice,
    pub(crate) signals: Signals,
}

impl<'a> Runner<'a> {
    pub(crate) fn new(words: &'a [OsString], voice: Voice) -> Result<Self, Problem> {
        Ok(Self { words, voice, signals: Signals::catch()? })
    }

    /// Runs it once, with `input` on its stdin.
    pub(crate) fn run(
        &self,
        variables: &[(&str, String)],
        input: Vec<u8>,
    ) -> Result<Exit, Problem> {
        self.run_instead(self.words, variables, input)
    }

    /// The same for another command, with the same signals.
    pub(crate) fn run_instead(
        &self,
        words: &[OsString],
        variables: &[(&str, impl AsRef<OsStr>)],
        input: Vec<u8>,
    ) -> Result<Exit, Problem> {
        // Its next run may come soon: two at the same time are one too many.
        let launch = Launch::new(Signal::SIGTERM, false, self.voice);
        let mut command = launch.command(words);
        command.envs(variables.iter().map(|(name, value)| (name, value))).stdin(Stdio::piped());
        let mut child = command.spawn().map_err(|error| not_run(&words[0], &error))?;
        if let Some(mut stdin) = child.stdin.take() {
            // A command that does not care for the value closes its stdin; that is no failure. Nor
            // is it waited for: what it has left behind may hold its stdin open.
            thread::spawn(move || stdin.write_all(&input));
        }
        self.attend(&mut child)
    }

    fn attend(&self, child: &mut Child) -> Result<Exit, Problem> {
        let group = i32::try_from(child.id()).map(Pid::from_raw).expect("it is a process id");
        loop {
            if let Some(status) =
                child.try_wait().map_err(|error| not_run(&self.words[0], &error))?
            {
                return Ok(Exit::of_child(status));
            }
            waiting::until_readable([self.signals.as_fd()]);
            while let Some(next) = self.signals.next() {
                for signal in signals::forwarded(next) {
                    let _ = killpg(group, signal);
                }
            }
        }
    }
}

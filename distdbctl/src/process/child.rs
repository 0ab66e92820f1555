//! Runs users' commands.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::process::Stdio;
use std::{env, fs, thread};

use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::{AccessFlags, access};

use crate::process::forward::ForwardedSignal;
use crate::process::helper::{ChildLaunchSpec, ChildSetup, LaunchedChild, descendants, not_run};
use crate::process::signals::UnixSignalReader;
use crate::process::waiting;
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::output::StderrMessageStyle;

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
pub(crate) fn check(program: &OsStr) -> Result<(), CliError> {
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
pub(crate) struct ChildCommandRunner<'a> {
    words: &'a [OsString],
    style: StderrMessageStyle,
    pub(crate) signals: &'static UnixSignalReader,
}

impl<'a> ChildCommandRunner<'a> {
    pub(crate) fn new(words: &'a [OsString], style: StderrMessageStyle) -> Result<Self, CliError> {
        Ok(Self { words, style, signals: UnixSignalReader::catch()? })
    }

    /// Runs it once, with `input` on its stdin.
    pub(crate) fn run(
        &self,
        variables: &[(&str, String)],
        input: Vec<u8>,
    ) -> Result<CliExitCode, CliError> {
        self.run_instead(self.words, variables, input)
    }

    /// Runs another command once, with this runner's signals.
    pub(crate) fn run_instead(
        &self,
        words: &[OsString],
        variables: &[(&str, impl AsRef<OsStr>)],
        input: Vec<u8>,
    ) -> Result<CliExitCode, CliError> {
        // Its next run may come soon: two at the same time are one too many.
        let launched = ChildLaunchSpec::spawn(
            ChildSetup::new(self.style),
            Signal::SIGTERM,
            words,
            |command| {
                command
                    .envs(variables.iter().map(|(name, value)| (name, value)))
                    .stdin(Stdio::piped());
            },
        );
        let mut launched = launched.map_err(|error| not_run(&words[0], &error))?;
        if let Some(mut stdin) = launched.process.stdin.take() {
            // A command that does not care for the value closes its stdin; that is no failure. Nor
            // is it waited for: what it has left behind may hold its stdin open.
            thread::spawn(move || stdin.write_all(&input));
        }
        let exit = self.supervise(launched).map_err(|error| not_run(&words[0], &error));
        if std::process::id() == 1 {
            // In a container, what the runs leave behind becomes our children.
            descendants::reap();
        }
        exit
    }

    /// Runs it once, with our stdin.
    pub(crate) fn run_interactively(&self) -> Result<CliExitCode, CliError> {
        let launched = ChildLaunchSpec::spawn(
            ChildSetup::new(self.style),
            Signal::SIGTERM,
            self.words,
            |_| {},
        );
        launched.and_then(|it| self.supervise(it)).map_err(|error| not_run(&self.words[0], &error))
    }

    fn supervise(&self, mut launched: LaunchedChild) -> io::Result<CliExitCode> {
        loop {
            let running = launched.gate.is_none().then_some(launched.pid);
            while let Some(received) = self.signals.next() {
                if let Some(forward) = ForwardedSignal::of(received, running) {
                    forward.send(launched.pid);
                }
            }
            launched.gate = None;
            if let Some(status) = launched.process.try_wait()? {
                return Ok(CliExitCode::of_child(status));
            }
            waiting::until_readable([self.signals.as_fd()]);
        }
    }
}

//! Runs users' commands.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::{env, fs, thread};

use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::{AccessFlags, access};

use crate::process::forward::ForwardedSignal;
use crate::process::helper::{
    ChildLaunchSpec, ChildSetup, LaunchedChild, descendants, dry_run, not_run,
};
use crate::process::signals::UnixSignalReader;
use crate::process::time_limit::CommandTimeLimit;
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
    find(program, env::var_os("PATH")).map(drop)
}

/// Fails if a command could not be started with these variables.
pub(crate) fn check_start(
    words: &[OsString],
    variables: &BTreeMap<String, OsString>,
    style: StderrMessageStyle,
) -> Result<(), CliError> {
    let file = find(&words[0], variables.get("PATH").cloned().or_else(|| env::var_os("PATH")))?;
    // The kernel reads no more of a script's first line.
    let mut head = Vec::new();
    let _ = File::open(file).and_then(|it| it.take(256).read_to_end(&mut head));
    let line = head.strip_prefix(b"#!").and_then(|it| it.split(|byte| *byte == b'\n').next());
    let mut line_words = line.unwrap_or_default().split(|byte| b" \t".contains(byte));
    if let Some(interpreter) = line_words.find(|it| !it.is_empty()) {
        find(OsStr::from_bytes(interpreter), Some(".".into()))?;
    }
    dry_run(&ChildSetup::apart(style), words, variables).map_err(|it| not_run(&words[0], &it))
}

fn find(program: &OsStr, path: Option<OsString>) -> Result<PathBuf, CliError> {
    let path = path.unwrap_or_else(|| "/bin:/usr/bin".into());
    let is_path = program.as_encoded_bytes().contains(&b'/');
    let mut errno = Errno::ENOENT;
    for directory in env::split_paths(if is_path { OsStr::new("") } else { &path }) {
        let file = directory.join(program);
        if file.is_file() && access(&file, AccessFlags::X_OK).is_ok() {
            return Ok(file);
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
        self.run_instead(self.words, variables, input, None)
    }

    /// Runs another command once, with this runner's signals.
    pub(crate) fn run_instead(
        &self,
        words: &[OsString],
        variables: &[(&str, impl AsRef<OsStr>)],
        input: Vec<u8>,
        limit: Option<CommandTimeLimit>,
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
        let exit = self.supervise(launched, limit).map_err(|error| not_run(&words[0], &error));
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
        launched
            .and_then(|it| self.supervise(it, None))
            .map_err(|error| not_run(&self.words[0], &error))
    }

    fn supervise(
        &self,
        mut launched: LaunchedChild,
        mut limit: Option<CommandTimeLimit>,
    ) -> io::Result<CliExitCode> {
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
            if let Some(exit) = limit.as_mut().and_then(|it| it.enforce(&mut launched, self.style))
            {
                return Ok(exit);
            }
            let wake_at = limit.as_ref().and_then(CommandTimeLimit::wake_at);
            waiting::until_readable_by([self.signals.as_fd()], wake_at);
        }
    }
}

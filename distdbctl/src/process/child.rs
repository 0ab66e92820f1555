//! Checks that a user's command can be started, and runs hooks and editors.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::{env, thread};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};

use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::output::{CliOutputStreams, StderrMessageStyle};
use crate::process::direct::DirectCommand;
use crate::process::helper::{ChildSetup, dry_run, not_run};
use crate::process::run::UserCommand;
use crate::process::signals::UnixSignalReader;
use crate::process::stopping::CommandKind;

/// Warns if systemd expects `sd_notify` messages from this service, because they don't work for a
/// command that runs under distdbctl. By default, systemd accepts them only from the main process,
/// which is distdbctl. With `NotifyAccess=all` it accepts the command's, but then mistakes a
/// restart of the command for the end of the service.
pub(crate) fn warn_of_notify_socket(output: &CliOutputStreams) {
    if env::var_os("NOTIFY_SOCKET").is_some_and(|socket| !socket.is_empty()) {
        output.note(
            "warning: NOTIFY_SOCKET is set, but Type=notify and WatchdogSec= don't work through \
             distdbctl; use Type=exec in the unit",
        );
    }
}

/// Fails if `program` is missing or not executable, with the error that its start would give.
pub(crate) fn check(program: &OsStr) -> Result<(), CliError> {
    find_executable(program, env::var_os("PATH")).map(drop)
}

/// Fails if the command `words` could not be started with `variables` in its environment.
pub(crate) fn check_start(
    words: &[OsString],
    variables: &BTreeMap<String, OsString>,
    style: StderrMessageStyle,
) -> Result<(), CliError> {
    let file =
        find_executable(&words[0], variables.get("PATH").cloned().or_else(|| env::var_os("PATH")))?;
    // Check a script's interpreter too. The kernel reads only 256 bytes of the `#!` line.
    let mut head = Vec::new();
    let _ = File::open(file).and_then(|file| file.take(256).read_to_end(&mut head));
    let line = head.strip_prefix(b"#!").and_then(|rest| rest.split(|byte| *byte == b'\n').next());
    let mut line_words = line.unwrap_or_default().split(|byte| b" \t".contains(byte));
    if let Some(interpreter) = line_words.find(|word| !word.is_empty()) {
        find_executable(OsStr::from_bytes(interpreter), Some(".".into()))?;
    }
    dry_run(&ChildSetup::apart(style), words, variables).map_err(|error| not_run(&words[0], &error))
}

fn find_executable(program: &OsStr, path: Option<OsString>) -> Result<PathBuf, CliError> {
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

/// Returns the arguments that run `line` with `/bin/sh`.
pub(crate) fn shell(line: &str) -> [OsString; 3] {
    ["/bin/sh".into(), "-c".into(), line.into()]
}

/// Runs a user's commands, one at a time: those that `watch` and `render` run on a change, and the
/// editor of `edit`. Background processes that a command leaves behind keep running.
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

    /// Runs the command once, with `input` on its stdin.
    pub(crate) fn run(
        &self,
        variables: &[(&str, String)],
        input: Vec<u8>,
    ) -> Result<CliExitCode, CliError> {
        let setup = ChildSetup::new(self.style);
        let mut hook = self.start(self.words, setup, variables, Stdio::piped())?;
        if let Some(mut stdin) = hook.take_stdin() {
            // Write the input on a detached thread. The write could block for ever if a background
            // process inherits the command's stdin and never reads it. Write errors are ignored,
            // because a command need not read its input.
            thread::spawn(move || stdin.write_all(&input));
        }
        Ok(hook.finish())
    }

    /// Runs the command once, with the stdin of this process.
    pub(crate) fn run_interactively(&self) -> Result<CliExitCode, CliError> {
        let setup = ChildSetup::new(self.style).with_callers_descriptors();
        let no_variables: &[(&str, &str)] = &[];
        Ok(self.start(self.words, setup, no_variables, Stdio::inherit())?.finish())
    }

    /// Starts the command line `words`, instead of the command that this runner was created with.
    pub(crate) fn start_other(
        &self,
        words: &[OsString],
        variables: &[(&str, impl AsRef<OsStr>)],
    ) -> Result<DirectCommand, CliError> {
        self.start(words, ChildSetup::new(self.style), variables, Stdio::null())
    }

    fn start(
        &self,
        words: &[OsString],
        setup: ChildSetup,
        variables: &[(&str, impl AsRef<OsStr>)],
        stdin: Stdio,
    ) -> Result<DirectCommand, CliError> {
        let hook = UserCommand { words, kind: CommandKind::Hook, stop_signal: None };
        DirectCommand::start(hook, setup, self.signals, |command| {
            command.envs(variables.iter().map(|(name, value)| (name, value))).stdin(stdin);
        })
    }
}

//! Warnings about an argument that is valid, but was probably meant as something else: a pattern
//! or a file in place of a prefix, a prefix in place of a key, a file in place of a value.
//!
//! The command runs as typed, unless it would then silently do nothing useful. A warning is
//! considered only if the argument itself looks suspicious, so ordinary commands send no extra
//! request. The node's local data must then confirm the suspicion, because keys may contain a `*`
//! or end with a slash. If the node is unreachable, there is no warning. Signs that also occur in
//! ordinary commands count only on a terminal.

mod rules;

use std::ffi::OsString;
use std::time::Duration;

use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::{Range, Read};
use distdb_protocol::ops::reply::{Get, List};
use distdb_protocol::ops::request::{Call, Request};
use serde::de::DeserializeOwned;

use crate::cli::args::translation::command_line::RewritableCommandLine;
use crate::cli::args::{CliArgs, redaction};
use crate::connect::client::{CliNodeClient, Deadline, decode};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;

/// The timeout for the extra request that asks a local node whether a usage warning applies.
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);

/// The candidate warnings for a command line that is valid but probably a mistake. Only the first
/// candidate whose conditions hold is printed. That choice is made twice: before the command runs,
/// and after it.
pub(crate) struct UsageWarnings<'a> {
    all: Vec<UsageWarning>,
    globals: GlobalFlags,
    /// The command line, without the program's name.
    words: &'a [OsString],
}

struct UsageWarning {
    timing: UsageWarningTiming,
    /// What must be true for the warning to be printed, such as "no key has this prefix". All
    /// conditions must hold.
    conditions: Vec<UsageWarningCondition>,
    message: String,
    /// Turns the typed command line into the one that the user probably meant, which is printed
    /// with the warning.
    suggestion: Option<Box<dyn Fn(RewritableCommandLine) -> RewritableCommandLine>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UsageWarningTiming {
    /// Fail with the message instead of running the command.
    Refusal,
    /// Print the warning before the command runs. This is for commands that may block or fail.
    Start,
    /// Print the warning after the command has finished, whatever its exit code.
    End,
    /// Print the warning only if the command has found no matching key (exit code 1).
    Miss,
}

#[derive(Debug)]
enum UsageWarningCondition {
    Exists(String),
    Missing(String),
    NoKeyBegins(String),
    SomeKeyBegins(String),
}

impl<'a> UsageWarnings<'a> {
    pub(crate) fn new(args: &CliArgs, words: &'a [OsString], output: &CliOutputStreams) -> Self {
        let globals = args.globals.clone();
        let is_interactive = output.is_terminal() && !output.is_json();
        // Before it warns of a likely mistake, distdbctl may query the node, for example to see
        // whether a key exists. With `--host`, that costs another ssh login, so it looks for fewer
        // mistakes.
        let setting =
            rules::UsageWarningContext { is_interactive, is_local: globals.host.is_none() };
        let mut all = setting.warnings(&args.command);
        all.retain(|warning| !globals.quiet || warning.timing == UsageWarningTiming::Refusal);
        Self { all, globals, words: words.get(1..).unwrap_or_default() }
    }

    /// Refuses the command, or prints the warning that is due before it runs.
    pub(crate) fn check_before(&self, output: &CliOutputStreams) -> Result<(), CliError> {
        if let Some(message) = self.message(&[UsageWarningTiming::Refusal]) {
            return Err(CliError::usage(message));
        }
        self.warn(&[UsageWarningTiming::Start], output);
        Ok(())
    }

    pub(crate) fn warn_after(&self, exit: CliExitCode, output: &CliOutputStreams) {
        let timings: &[_] = match exit {
            CliExitCode::NO => &[UsageWarningTiming::End, UsageWarningTiming::Miss],
            _ => &[UsageWarningTiming::End],
        };
        self.warn(timings, output);
    }

    fn warn(&self, timings: &[UsageWarningTiming], output: &CliOutputStreams) {
        if let Some(message) = self.message(timings) {
            output.note(&message);
        }
    }

    /// Returns the first warning with one of `timings` whose conditions hold.
    fn message(&self, timings: &[UsageWarningTiming]) -> Option<String> {
        let mut probe =
            UsageWarningProbe { globals: &self.globals, client: None, has_failed: false };
        let mut due = self.all.iter().filter(|warning| timings.contains(&warning.timing));
        let is_true = |warning: &&UsageWarning| {
            warning.conditions.iter().all(|condition| probe.check(condition) == Some(true))
        };
        let UsageWarning { message, suggestion, .. } = due.find(is_true)?;
        let message = redaction::in_message(message, self.words);
        let line =
            suggestion.as_ref().and_then(|fix| RewritableCommandLine::own(self.words).map(fix));
        Some(match line {
            Some(line) => format!("{message}; did you mean: {line}"),
            None => message,
        })
    }
}

impl UsageWarning {
    fn new(timing: UsageWarningTiming, message: String) -> Self {
        Self { timing, conditions: Vec::new(), message, suggestion: None }
    }

    fn given(mut self, condition: UsageWarningCondition) -> Self {
        self.conditions.push(condition);
        self
    }

    fn suggesting(
        self,
        suggestion: impl Fn(RewritableCommandLine) -> RewritableCommandLine + 'static,
    ) -> Self {
        Self { suggestion: Some(Box::new(suggestion)), ..self }
    }
}

/// Queries the node to confirm that an argument is a mistake, before the user is warned. For
/// example, `list 'app*'` deserves a warning only if no key really begins with `app*`.
///
/// It never retries, and leaves the user's `--session` file unchanged.
struct UsageWarningProbe<'a> {
    globals: &'a GlobalFlags,
    client: Option<CliNodeClient>,
    /// Whether a request to the node has failed. If so, no more are sent, so that an unresponsive
    /// node delays the command by only one timeout.
    has_failed: bool,
}

impl UsageWarningProbe<'_> {
    fn check(&mut self, condition: &UsageWarningCondition) -> Option<bool> {
        Some(match condition {
            UsageWarningCondition::Exists(key) => self.get(key)?.found,
            UsageWarningCondition::Missing(key) => !self.get(key)?.found,
            UsageWarningCondition::NoKeyBegins(prefix) => !self.has_keys(prefix)?,
            UsageWarningCondition::SomeKeyBegins(prefix) => self.has_keys(prefix)?,
        })
    }

    fn get(&mut self, key: &str) -> Option<Get> {
        self.call(Request::get(Key::try_from(key).ok()?, Some(Read::Stale)))
    }

    fn has_keys(&mut self, prefix: &str) -> Option<bool> {
        let prefix = prefix.to_owned();
        let limit = Some(1);
        let read = Some(Read::Stale);
        let range = Range { prefix, limit, read, keys_only: true, ..Range::new() };
        self.call(Request::List(range)).map(|page: List| page.more || !page.items.is_empty())
    }

    fn call<R: DeserializeOwned>(&mut self, request: Request) -> Option<R> {
        let GlobalFlags { timeout, host, .. } = self.globals;
        let timeout = if host.is_some() { *timeout } else { PROBE_TIME_MAX.min(*timeout) };
        if std::mem::replace(&mut self.has_failed, true) {
            return None;
        }
        let client = self.client.take().or_else(|| CliNodeClient::of_any(self.globals).ok())?;
        let answer =
            self.client.insert(client).call_once(&Call::new(request), Deadline::after(timeout));
        self.has_failed = answer.is_err();
        decode::result(&answer.ok()?).ok()
    }
}

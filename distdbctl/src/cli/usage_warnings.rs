//! Warnings about an argument that is valid, but was probably meant as something else: a pattern
//! or a file in place of a prefix, a prefix in place of a key, a file in place of a value.
//!
//! The command still does what it was asked, with the same output and exit code. A warning starts
//! from a hint in the argument itself, so ordinary commands send no extra request. The node's local
//! data must then confirm it, because keys may contain a `*` or end with a slash. If the node is
//! unreachable, there is no warning. Hints that also occur in ordinary commands count only on a
//! terminal. The warnings of [`stdin`] need no request.

mod rules;
mod stdin;

use std::ffi::OsString;
use std::time::Duration;

use common::key::Key;
use common::ops::keys::{Range, Read};
use common::ops::reply::{Get, List};
use common::ops::request::{Call, Request};
use serde::de::DeserializeOwned;

use crate::cli::args::CliArgs;
use crate::cli::args::translation::command_line::RewritableCommandLine;
use crate::support::operands;
use crate::term::answer;
use crate::term::client::{CliNodeClient, Deadline, decode};
use crate::term::exit::CliExitCode;
use crate::term::flags::GlobalFlags;
use crate::term::output::CliOutputStreams;

/// A warning is not worth a longer wait for a local node.
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);

/// What may be wrong with a command line. Only the first that is confirmed is reported.
pub(crate) struct UsageWarnings<'a> {
    all: Vec<UsageWarning>,
    globals: GlobalFlags,
    /// Without the program's name.
    words: &'a [OsString],
}

struct UsageWarning {
    moment: UsageWarningTiming,
    /// All must be true.
    facts: Vec<UsageWarningCondition>,
    message: String,
    /// Makes the command that was probably meant out of the one that was typed.
    meant: Option<Box<dyn Fn(RewritableCommandLine) -> RewritableCommandLine>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UsageWarningTiming {
    /// Before a command that waits, or may fail.
    Start,
    /// After any answer.
    End,
    /// After the answer that there is no such key.
    Miss,
    /// After exit code 0.
    Success,
}

#[derive(Debug)]
enum UsageWarningCondition {
    Exists(String),
    Missing(String),
    Empty(String),
    NoKeyBegins(String),
    SomeKeyBegins(String),
    /// The command has read its value from a stdin that had no data.
    EmptyStdin,
}

impl<'a> UsageWarnings<'a> {
    pub(crate) fn new(args: &CliArgs, words: &'a [OsString], output: &CliOutputStreams) -> Self {
        let globals = args.globals.clone();
        let is_watched = output.is_terminal() && !output.is_json();
        // Each look at a remote node is another login.
        let setting = rules::UsageWarningContext { is_watched, is_local: globals.host.is_none() };
        let mut all = Vec::new();
        if !globals.quiet {
            all.extend(setting.warnings(&args.command));
            all.extend(stdin::warning(&args.command));
        }
        Self { all, globals, words: words.get(1..).unwrap_or_default() }
    }

    pub(crate) fn warn_before(&self, output: &CliOutputStreams) {
        self.warn(&[UsageWarningTiming::Start], output);
    }

    pub(crate) fn warn_after(&self, exit: CliExitCode, output: &CliOutputStreams) {
        let moments: &[_] = match exit {
            CliExitCode::DONE => &[UsageWarningTiming::End, UsageWarningTiming::Success],
            CliExitCode::NO => &[UsageWarningTiming::End, UsageWarningTiming::Miss],
            _ => &[UsageWarningTiming::End],
        };
        self.warn(moments, output);
    }

    fn warn(&self, moments: &[UsageWarningTiming], output: &CliOutputStreams) {
        let mut probe =
            UsageWarningProbe { globals: &self.globals, client: None, has_failed: false };
        let mut due = self.all.iter().filter(|warning| moments.contains(&warning.moment));
        let is_true =
            |warning: &&UsageWarning| warning.facts.iter().all(|it| probe.check(it) == Some(true));
        let Some(UsageWarning { message, meant, .. }) = due.find(is_true) else { return };
        match meant.as_ref().and_then(|meant| RewritableCommandLine::own(self.words).map(meant)) {
            Some(line) => output.note(&format!("{message}; did you mean: {line}")),
            None => output.note(message),
        }
    }
}

impl UsageWarning {
    fn new(moment: UsageWarningTiming, message: String) -> Self {
        Self { moment, facts: Vec::new(), message, meant: None }
    }

    fn given(mut self, fact: UsageWarningCondition) -> Self {
        self.facts.push(fact);
        self
    }

    fn meaning(
        self,
        meant: impl Fn(RewritableCommandLine) -> RewritableCommandLine + 'static,
    ) -> Self {
        Self { meant: Some(Box::new(meant)), ..self }
    }
}

/// Queries the node without a retry, and leaves the session alone.
struct UsageWarningProbe<'a> {
    globals: &'a GlobalFlags,
    client: Option<CliNodeClient>,
    /// A node that is silent gets only one request.
    has_failed: bool,
}

impl UsageWarningProbe<'_> {
    fn check(&mut self, fact: &UsageWarningCondition) -> Option<bool> {
        Some(match fact {
            UsageWarningCondition::Exists(key) => self.get(key)?.found,
            UsageWarningCondition::Missing(key) => !self.get(key)?.found,
            UsageWarningCondition::Empty(key) => answer::of(&self.get(key)?.item?).ok()?.is_empty(),
            UsageWarningCondition::NoKeyBegins(prefix) => !self.has_keys(prefix)?,
            UsageWarningCondition::SomeKeyBegins(prefix) => self.has_keys(prefix)?,
            UsageWarningCondition::EmptyStdin => operands::has_read_empty_stdin(),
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

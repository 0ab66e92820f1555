//! The command line: the flags of all commands, and how it is read.

/// Words of the command line for what `common` has a type of its own, told there in its own words.
macro_rules! words {
    ($(#[$about:meta])* $name:ident: $of:ty { $($(#[$help:meta])* $word:ident,)* }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
        pub(crate) enum $name {
            $($(#[$help])* $word,)*
        }

        impl From<$name> for $of {
            fn from(word: $name) -> Self {
                match word {
                    $($name::$word => Self::$word,)*
                }
            }
        }
    };
}

pub(crate) mod command;
pub(crate) mod habits;

use std::ffi::OsString;
use std::time::Duration;

use clap::builder::{FalseyValueParser, NonEmptyStringValueParser};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Args as ClapArgs, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use common::clock::Dot;
use common::clock::context::Context;
use common::key::check_prefix;
use common::sizes::VALUE_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::args::command::jobs::{Push, Queue};
use crate::args::command::keys::{Conflicts, Put, Resolve, Source};
use crate::args::command::{Command, Help};
use crate::problem::Problem;

/// The command-line client of distdb, a replicated key-value store
#[derive(Debug, Parser)]
#[command(name = "distdbctl", version, disable_help_subcommand = true)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The flags of all commands, before or after the command.
#[derive(Debug, Clone, Default, ClapArgs)]
pub(crate) struct Globals {
    /// The daemon's control socket
    #[arg(long, global = true, env = "DISTDB_SOCKET", value_name = "PATH")]
    pub(crate) socket: Vec<OsString>,

    /// The node's name; its socket is in the runtime directory
    #[arg(long, global = true, env = "DISTDB_NODE", value_name = "NAME", value_delimiter = ',')]
    pub(crate) node: Vec<String>,

    /// The directory with the sockets of the nodes
    #[arg(long, global = true, env = "DISTDB_RUNTIME_DIR", value_name = "DIR")]
    pub(crate) runtime_dir: Option<OsString>,

    /// Use the node on another machine, over ssh
    #[arg(short = 'H', long, global = true, env = "DISTDB_HOST", value_name = "[USER@]HOST", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) host: Option<String>,

    /// Trust a socket that this user serves
    #[arg(long, global = true, env = "DISTDB_DAEMON_USER", value_name = "USER")]
    pub(crate) daemon_user: Option<String>,

    /// Store in this file what was seen: later commands with it never see an older state
    #[arg(long, global = true, env = "DISTDB_SESSION", value_name = "FILE")]
    pub(crate) session: Option<OsString>,

    /// How long to wait for an answer, including connecting and retries
    #[arg(long, global = true, env = "DISTDB_TIMEOUT", value_name = "DURATION", default_value = "5s", value_parser = duration)]
    pub(crate) timeout: Duration,
    /// Whether somebody has said that, be it by the variable.
    #[arg(skip)]
    pub(crate) is_timeout_given: bool,

    /// The format of stdout
    #[arg(
        short,
        long,
        global = true,
        env = "DISTDB_OUTPUT",
        value_name = "FORMAT",
        value_enum,
        default_value_t
    )]
    pub(crate) output: Format,

    /// Print no messages on stderr; only the exit code counts
    #[arg(short, long, global = true, env = "DISTDB_QUIET", value_parser = FalseyValueParser::new())]
    pub(crate) quiet: bool,

    /// Print more details
    #[arg(short, long, global = true, env = "DISTDB_VERBOSE", value_parser = FalseyValueParser::new())]
    pub(crate) verbose: bool,
}

/// What stdout looks like.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Format {
    /// Text, with tabs between columns
    #[default]
    Text,
    /// One JSON object per line
    Json,
    /// The bytes of the value, unchanged
    Raw,
}

/// Why a command line is not run.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// What clap has to say: a mistake, or the version.
    Parser(clap::Error),
    /// It is that of another tool, and this says what to type instead.
    Habit(Problem),
}

/// Reads a command line of ours, or else one of another tool: `words` then become its translation.
pub(crate) fn read_or_translate(words: &mut Vec<OsString>) -> Result<Args, Refusal> {
    let own = parse(words);
    let is_understood = match &own {
        Ok(Args { command: Command::Help(_), .. }) => !habits::has_false_help(words),
        Ok(_) => true,
        Err(error) => error.kind() == ErrorKind::DisplayVersion,
    };
    let typed = words.get(1..).filter(|_| !is_understood);
    let Some(translation) = typed.and_then(habits::translate) else {
        return own.map_err(Refusal::Parser);
    };
    words.splice(1.., translation.map_err(Refusal::Habit)?);
    parse(words).map_err(Refusal::Parser)
}

/// Reads a command line; `Err` is what clap has to say: a mistake, or the version.
pub(crate) fn parse(words: &[OsString]) -> Result<Args, clap::Error> {
    let read = |definition| without_variables(definition, words).try_get_matches_from(words);
    let matches = match read(narrowed(words)).or_else(|_| read(Args::command())) {
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            return Ok(Args { globals: Globals::default(), command: Command::Help(help(words)) });
        }
        other => other?,
    };
    let mut args = Args::from_arg_matches(&matches)?;
    let is_default = matches.value_source("timeout") == Some(ValueSource::DefaultValue);
    args.globals.is_timeout_given = !is_default;
    args.globals.host.take_if(|_| matches!(args.command, Command::Bridge));
    if let Some(source) = source(&mut args.command) {
        // Behind `--` nothing has a special meaning: `put KEY -- "$value"` must store a `-` too.
        let literals = words.iter().skip_while(|word| *word != "--").skip(1);
        source.is_literal = source.value.is_some() && literals.last() == source.value.as_ref();
    }
    Ok(args)
}

/// What `-h` or `--help` asks about: the commands before it.
fn help(words: &[OsString]) -> Help {
    let lenient = Args::command().disable_help_flag(true).ignore_errors(true);
    let matches = lenient.try_get_matches_from(words).unwrap_or_default();
    let commands = std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand());
    let topic = commands.map(|(name, _)| name.to_owned()).collect();
    Help { topic, is_short: words.iter().all(|word| word != "--help") }
}

/// Reads one command after the other, without the flags of all commands.
#[derive(Debug)]
pub(crate) struct CommandReader {
    /// Kept, because it takes much longer to be made than a line to be read.
    definition: clap::Command,
}

impl CommandReader {
    pub(crate) fn new() -> Self {
        let definition = clap::Command::new("batch").no_binary_name(true).disable_help_flag(true);
        let definition = definition.disable_help_subcommand(true).subcommand_required(true);
        Self { definition: Command::augment_subcommands(definition) }
    }

    pub(crate) fn read(&mut self, words: Vec<OsString>) -> Result<Command, Problem> {
        // Most lines are a put without a flag, and clap takes longer for one than all else does.
        if let [name, key, value] = words.as_slice()
            && name == "put"
            && !key.as_encoded_bytes().starts_with(b"-")
            && !value.as_encoded_bytes().starts_with(b"-")
        {
            return Ok(Command::Put(Put::plain(key, value)));
        }
        let mut command = self.read_any(words)?;
        // Stdin has the lines themselves, so a value stands in the line, and `-` is one.
        let is_missing = match source(&mut command) {
            Some(source) => {
                !std::mem::replace(&mut source.is_literal, true) && source.value.is_none()
            }
            None => matches!(&command, Command::Txn(txn) if txn.is_from_stdin()),
        };
        if is_missing { Err(Problem::usage("VALUE is missing")) } else { Ok(command) }
    }

    fn read_any(&mut self, words: Vec<OsString>) -> Result<Command, Problem> {
        let mut matches = self.definition.try_get_matches_from_mut(&words);
        if matches.is_err()
            && let Some(translation) = habits::translate(&words)
        {
            // A batch prints no hints.
            let whole =
                |it: Problem| Problem::usage(format!("{it}; {}", it.hint.as_deref().unwrap_or("")));
            matches = self.definition.try_get_matches_from_mut(translation.map_err(whole)?);
        }
        let command = matches.and_then(|mut all| Command::from_arg_matches_mut(&mut all));
        command.map_err(|error| problem(&error))
    }
}

/// Where a command has its value from, if it takes one.
fn source(command: &mut Command) -> Option<&mut Source> {
    if let Command::Put(Put { source, .. })
    | Command::Conflicts(Conflicts::Resolve(Resolve { source, take: None, .. }))
    | Command::Queue(Queue::Push(Push { source, .. })) = command
    {
        return Some(source);
    }
    None
}

/// The definition of only those commands that are among the words: clap would copy the flags of
/// all commands to each. What this one refuses is read again by the whole, which explains it.
fn narrowed(words: &[OsString]) -> clap::Command {
    let whole = Command::augment_subcommands(clap::Command::default());
    let named = whole.get_subcommands().filter(|command| {
        let mut names = command.get_all_aliases().chain([command.get_name()]);
        names.any(|name| words.iter().any(|word| word == name))
    });
    let root = Globals::augment_args(clap::Command::new("distdbctl"));
    root.disable_help_subcommand(true).subcommand_required(true).subcommands(named)
}

/// The definition, without the variables of flags that are given: clap would refuse a bad
/// variable although the flag beats it.
fn without_variables(definition: clap::Command, words: &[OsString]) -> clap::Command {
    let flags: Vec<_> = words.iter().take_while(|word| *word != "--").collect();
    let is_given = |arg: &clap::Arg| {
        let long = arg.get_long().map(|long| format!("--{long}"));
        let short = arg.get_short().map(|short| format!("-{short}"));
        let mut forms = [long, short].into_iter().flatten();
        forms.any(|form| flags.iter().any(|flag| flag.to_string_lossy().starts_with(&form)))
    };
    // One that is empty is not set: scripts have many of these.
    let is_blank = |arg: &clap::Arg| {
        arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty())
    };
    let is_unused = |arg: &clap::Arg| is_given(arg) || is_blank(arg);
    definition.mut_args(|arg| if is_unused(&arg) { arg.env(None) } else { arg })
}

/// What is wrong with a command line that clap refused, as one line.
pub(crate) fn problem(error: &clap::Error) -> Problem {
    let is_missing =
        [ErrorKind::MissingSubcommand, ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand];
    if is_missing.contains(&error.kind()) {
        return Problem::usage("a command is missing").with_hint("add -h to list them");
    }
    let text = error.render().to_string();
    let told = text.lines().map(str::trim).take_while(|line| !line.starts_with("Usage:"));
    let told: Vec<_> = told.filter(|line| !line.is_empty()).collect();
    let (tips, told): (Vec<_>, Vec<_>) =
        told.into_iter().partition(|line| line.starts_with("tip:"));
    let told = told.join(" ");
    let message = told.trim_start_matches("error: ").trim_end_matches('.');
    let message = message.split(" For more information").next().unwrap_or(message);
    let tip = tips.first().map(|tip| tip.trim_start_matches("tip: "));
    Problem::usage(message).with_hint(tip.unwrap_or("see --help"))
}

/// Whether a command line that could not be read asks for JSON all the same.
pub(crate) fn wants_json(words: &[OsString]) -> bool {
    let is_json = |value: &OsString| value == "json";
    let flags = words.iter().zip(words.iter().skip(1));
    let mut flags = flags.filter(|(flag, _)| *flag == "-o" || *flag == "--output");
    flags.any(|(_, value)| is_json(value))
        || words.iter().any(|word| word == "-ojson" || word == "--output=json")
        || std::env::var_os("DISTDB_OUTPUT").is_some_and(|value| is_json(&value))
}

/// Nobody waits longer than that; and clocks can be added to it.
const DURATION_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

/// As timeout(1) and flock(1) have it, a number alone is of seconds.
fn duration_or_zero(text: &str) -> Result<Duration, String> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let duration = if is_number {
        text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
    } else {
        humantime::parse_duration(text).ok()
    };
    let duration = duration.ok_or("expected a duration such as 5, 5s, 250ms, 2m or 1h")?;
    if duration > DURATION_MAX { Err("must be at most one year".to_owned()) } else { Ok(duration) }
}

fn duration(text: &str) -> Result<Duration, String> {
    let duration = duration_or_zero(text)?;
    let is_enough = duration >= Duration::from_millis(1);
    if is_enough { Ok(duration) } else { Err("must be at least 1ms".to_owned()) }
}

/// Shorter than an answer may take on a busy machine, a lease would be lost for nothing.
const TTL_MIN: Duration = Duration::from_secs(1);

/// How long a lease lasts.
fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = duration_or_zero(text)?;
    if ttl >= TTL_MIN { Ok(ttl) } else { Err("must be at least 1s".to_owned()) }
}

/// A duration that may be below zero, in milliseconds.
fn offset(text: &str) -> Result<i64, String> {
    let (is_negative, length) = match text.strip_prefix('-') {
        Some(length) => (true, length),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let wrong = "expected a duration with an optional sign, such as 1h, -1h or 0s";
    let length = duration_or_zero(length).map_err(|_| wrong)?;
    let ms = i64::try_from(length.as_millis()).map_err(|_| wrong)?;
    Ok(if is_negative { -ms } else { ms })
}

/// A write, as siblings are shown with it.
fn dot(text: &str) -> Result<Dot, String> {
    let context = text.parse::<Context>().ok().filter(|_| text.contains(':'));
    let mut dots = context.iter().flat_map(Context::iter);
    match (dots.next(), dots.next()) {
        (Some(dot), None) => Ok(dot),
        (None, _) | (Some(_), Some(_)) => {
            Err("expected NODE:COUNTER, as printed by distdbctl conflicts show".to_owned())
        }
    }
}

/// What the digits of the benchmark's keys are put behind.
fn key_prefix(text: &str) -> Result<String, String> {
    if text.len() > KEY_PREFIX_BYTES_MAX {
        return Err(format!("must be at most {KEY_PREFIX_BYTES_MAX} bytes"));
    }
    check_prefix(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

/// Leaves a key room for the digits behind it.
const KEY_PREFIX_BYTES_MAX: usize = 1_000;

fn value_size(text: &str) -> Result<usize, String> {
    let size = size(text)?;
    if size > VALUE_BYTES_MAX { Err("must be at most 1M".to_owned()) } else { Ok(size) }
}

fn rate(text: &str) -> Result<u32, String> {
    u32::try_from(size(text)?).map_err(|_| "must be below 4096M".to_owned())
}

fn size(text: &str) -> Result<usize, String> {
    let (digits, unit) = match text.strip_suffix(['K', 'M']) {
        Some(digits) if text.ends_with('K') => (digits, 1 << 10),
        Some(digits) => (digits, 1 << 20),
        None => (text, 1),
    };
    let size = digits.parse::<usize>().ok().and_then(|digits| digits.checked_mul(unit));
    size.ok_or_else(|| "expected a size such as 256, 64K or 1M".to_owned())
}

#[cfg(test)]
mod tests;

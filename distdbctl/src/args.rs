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
mod doubts;
pub(crate) mod habits;

use std::ffi::OsString;
use std::time::Duration;

use clap::builder::{FalseyValueParser, NonEmptyStringValueParser};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{
    ArgMatches, Args as ClapArgs, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum,
};
use common::clock::Dot;
use common::clock::context::Context;
use common::key::check_prefix;
use common::sizes::VALUE_BYTES_MAX;
use distdb_input::variables::Variables;
use distdb_input::{duration, flags, size};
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
    /// Warnings about what may be meant otherwise.
    #[arg(skip)]
    pub(crate) doubts: Vec<String>,
    #[arg(skip)]
    pub(crate) variables: Variables,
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
    let definition = narrowed(words);
    let variables = Variables::read(&definition, words, &[]);
    let mut definition = variables.apply(definition);
    let matches = definition.try_get_matches_from_mut(words).or_else(|_| {
        definition = variables.apply(Args::command());
        read_in_any_case(&mut definition, words)
    });
    let matches = match matches.map_err(|error| variables.blame(error)) {
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            let (globals, doubts) = Default::default();
            return Ok(Args { globals, command: Command::Help(help(words)), doubts, variables });
        }
        other => other?,
    };
    let mut args = Args::from_arg_matches(&matches)?;
    let is_default = matches.value_source("timeout") == Some(ValueSource::DefaultValue);
    args.globals.is_timeout_given = !is_default || variables.has("DISTDB_TIMEOUT");
    if !matches!(args.command, Command::Complete { .. }) {
        args.doubts = [variables.doubts(), doubts::of(&definition, &matches, &variables)].concat();
    }
    args.variables = variables;
    args.globals.host.take_if(|_| matches!(args.command, Command::Bridge));
    if let Some(source) = source(&mut args.command) {
        // Behind `--` nothing has a special meaning: `put KEY -- "$value"` must store a `-` too.
        let literals = words.iter().skip_while(|word| *word != "--").skip(1);
        source.is_literal = source.value.is_some() && literals.last() == source.value.as_ref();
    }
    Ok(args)
}

/// Enumerations ignore case. That takes building the flags of all commands, so it is done only
/// after a value was refused.
fn read_in_any_case(
    definition: &mut clap::Command,
    words: &[OsString],
) -> clap::error::Result<ArgMatches> {
    match definition.try_get_matches_from_mut(words) {
        Err(error) if error.kind() == ErrorKind::InvalidValue => {
            definition.build();
            *definition = flags::ignoring_case(std::mem::take(definition));
            definition.try_get_matches_from_mut(words)
        }
        outcome => outcome,
    }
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
    /// The warnings so far, each once, and how many of them were taken.
    doubts: Vec<String>,
    doubts_taken: usize,
}

/// A script that makes one mistake makes it in each line.
const DOUBTS_MAX: usize = 10;

impl CommandReader {
    pub(crate) fn new() -> Self {
        let definition = clap::Command::new("batch").no_binary_name(true).disable_help_flag(true);
        let definition = definition.disable_help_subcommand(true).subcommand_required(true);
        Self {
            definition: Command::augment_subcommands(definition),
            doubts: Vec::new(),
            doubts_taken: 0,
        }
    }

    /// The warnings that are new since the last call.
    pub(crate) fn take_doubts(&mut self) -> &[String] {
        &self.doubts[std::mem::replace(&mut self.doubts_taken, self.doubts.len())..]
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
        let mut matches = read_in_any_case(&mut self.definition, &words);
        if matches.is_err()
            && let Some(translation) = habits::translate(&words)
        {
            // A batch prints no hints.
            let whole =
                |it: Problem| Problem::usage(format!("{it}; {}", it.hint.as_deref().unwrap_or("")));
            matches = read_in_any_case(&mut self.definition, &translation.map_err(whole)?);
        }
        let mut matches = matches.map_err(|error| problem(&error))?;
        for doubt in doubts::of(&self.definition, &matches, &Variables::default()) {
            if self.doubts.len() < DOUBTS_MAX && !self.doubts.contains(&doubt) {
                self.doubts.push(doubt);
            }
        }
        Command::from_arg_matches_mut(&mut matches).map_err(|error| problem(&error))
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
    let is_json =
        |value: &OsString| value.as_encoded_bytes().trim_ascii().eq_ignore_ascii_case(b"json");
    let flags = words.iter().zip(words.iter().skip(1));
    let mut flags = flags.filter(|(flag, _)| *flag == "-o" || *flag == "--output");
    flags.any(|(_, value)| is_json(value))
        || words
            .iter()
            .any(|word| ["-ojson", "--output=json"].iter().any(|it| word.eq_ignore_ascii_case(it)))
        || std::env::var_os("DISTDB_OUTPUT").is_some_and(|value| is_json(&value))
}

/// Nobody waits longer than that; and clocks can be added to it.
const DURATION_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

fn duration_or_zero(text: &str) -> Result<Duration, String> {
    let duration = Some(duration::read(text)?).filter(|it| *it <= DURATION_MAX);
    duration.ok_or_else(|| duration::refusal(text, "must be at most one year"))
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
    let text = text.trim();
    let (is_negative, length) = match text.strip_prefix('-') {
        Some(length) => (true, length),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let wrong = "expected a duration with an optional sign, such as 1h, -1h or 0s";
    duration::read(length).map_err(|_| wrong)?;
    let length = duration_or_zero(length)?;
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
    let size = usize::try_from(size::read(text)?).ok().filter(|size| *size <= VALUE_BYTES_MAX);
    size.ok_or_else(|| "must be at most 1M".to_owned())
}

fn rate(text: &str) -> Result<u32, String> {
    u32::try_from(size::read(text.trim().trim_end_matches("/s"))?)
        .map_err(|_| "must be below 4096M".to_owned())
}

#[cfg(test)]
mod tests;

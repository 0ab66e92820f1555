//! Parses the command line, and the lines of a batch, into the global flags and a command.

pub(crate) mod redaction;
pub(crate) mod translation;

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args as ClapArgs, CommandFactory, FromArgMatches, Parser, Subcommand};
use distdb_input::flags;
use distdb_input::variables::Variables;

use crate::cli::args::translation::command_line::RewritableCommandLine;
use crate::cli::command_table::{Command, HelpArgs};
use crate::cmd::data::conflicts::{ConflictsCommand, ResolveConflictArgs};
use crate::cmd::data::get::GetArgs;
use crate::cmd::data::put::PutArgs;
use crate::cmd::jobs::queue::flags::{QueueCommand, QueuePushArgs};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::operands::flags::{PutConditionFlags, ValueSourceArgs};
use crate::output;

/// The command-line client of distdb, a replicated key-value store
#[derive(Debug, Parser)]
#[command(name = "distdbctl", version, disable_help_subcommand = true)]
pub(crate) struct CliArgs {
    #[command(flatten)]
    pub(crate) globals: GlobalFlags,
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Warnings about environment variables, such as a misspelled name.
    #[arg(skip)]
    pub(crate) warnings: Vec<String>,
    #[arg(skip)]
    pub(crate) variables: Variables,
}

/// Why a command line is not run.
#[derive(Debug)]
pub(crate) enum ArgsError {
    /// clap has refused the command line. clap also returns `--version` as an error, which then
    /// holds the version text.
    Parser(clap::Error),
    /// The user typed another tool's command, or a subcommand without its parent (`invite` instead
    /// of `member invite`). The error says what to type instead.
    ForeignCommand(CliError),
}

impl ArgsError {
    /// Prints the usage error about the command line `words`, or the version. Returns the exit code.
    pub(crate) fn print(self, words: &[OsString]) -> CliExitCode {
        let error = match self {
            Self::Parser(error) if error.kind() == ErrorKind::DisplayVersion => {
                let _ = error.print();
                return CliExitCode::DONE;
            }
            Self::Parser(error) => usage_error(&error),
            Self::ForeignCommand(error) => error,
        };
        output::print_error(&redaction::in_error(error, words), wants_json(words), false);
        CliExitCode::USAGE
    }
}

/// Parses a distdbctl command line. If the line is that of another tool, such as etcdctl, this
/// replaces `words` with their translation, and parses that.
pub(crate) fn read_or_translate(words: &mut Vec<OsString>) -> Result<CliArgs, ArgsError> {
    let own = parse(words);
    let is_understood = match &own {
        Ok(CliArgs { command: Command::Help(_), .. }) => !translation::has_false_help(words),
        Ok(_) => true,
        Err(error) => error.kind() == ErrorKind::DisplayVersion,
    };
    let typed = words.get(1..).filter(|_| !is_understood);
    let Some(translation) = typed.and_then(translation::translate) else {
        return own.map_err(|error| {
            missing_group_error(&error, words)
                .map_or(ArgsError::Parser(error), ArgsError::ForeignCommand)
        });
    };
    words.splice(1.., translation.map_err(ArgsError::ForeignCommand)?);
    parse(words).map_err(ArgsError::Parser)
}

/// Returns an error that names the missing group, if the user typed a subcommand such as `invite`
/// without its group, `member`.
fn missing_group_error(error: &clap::Error, words: &[OsString]) -> Option<CliError> {
    let name = error.get(ContextKind::InvalidSubcommand)?.to_string();
    RewritableCommandLine::leading(words.get(1..)?).first().filter(|first| **first == *name)?;
    let mut root = CliArgs::command();
    root.build();
    let groups = root.get_subcommands().filter(|group| group.find_subcommand(&name).is_some());
    let meant =
        Vec::from_iter(groups.map(|group| format!("distdbctl {} {name}", group.get_name())));
    let hint = (!meant.is_empty()).then(|| format!("use: {}", meant.join(", or ")))?;
    Some(CliError::usage(format!("unrecognized subcommand '{name}'")).with_hint(hint))
}

/// Parses a command line without translating it. `Err` is a usage mistake, or the version text.
pub(crate) fn parse(words: &[OsString]) -> Result<CliArgs, clap::Error> {
    let definition = narrowed_definition(words);
    let variables = Variables::read(&definition, words, &[]);
    let mut definition = variables.apply(definition);
    let matches = definition.try_get_matches_from_mut(words).or_else(|_| {
        definition = variables.apply(CliArgs::command());
        parse_ignoring_case(&mut definition, words)
    });
    let matches = match matches.map_err(|error| variables.blame(error)) {
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            return Ok(CliArgs {
                globals: GlobalFlags::default(),
                command: Command::Help(help_args(words)),
                warnings: Vec::new(),
                variables,
            });
        }
        other => other?,
    };
    let mut args = CliArgs::from_arg_matches(&matches)?;
    let is_default = matches.value_source("timeout") == Some(ValueSource::DefaultValue);
    args.globals.is_timeout_given = !is_default || variables.has("DISTDB_TIMEOUT");
    if !matches!(args.command, Command::Complete { .. }) {
        args.warnings = variables.doubts();
    }
    prefer_typed_node(&mut args.globals, &matches);
    args.variables = variables;
    args.globals.host.take_if(|_| matches!(args.command, Command::Bridge));
    if let Some(source) = value_source(&mut args.command) {
        // A value that follows `--` is taken literally. For example, `put KEY -- -` stores a dash,
        // whereas `put KEY -` reads stdin.
        source.is_literal = follows_dashes(source, words);
    }
    Ok(args)
}

/// Whether the command's value comes after a `--` in `words`.
fn follows_dashes(source: &ValueSourceArgs, words: &[OsString]) -> bool {
    let literals = words.iter().skip_while(|word| *word != "--").skip(1);
    source.value.is_some() && literals.last() == source.value.as_ref()
}

/// Makes a `--node` or `--socket` on the command line override both `DISTDB_SOCKET` and
/// `DISTDB_NODE`. An empty value counts as not given.
fn prefer_typed_node(globals: &mut GlobalFlags, matches: &ArgMatches) {
    let is_typed = |id| {
        matches.value_source(id) == Some(ValueSource::CommandLine)
            && matches.get_raw(id).into_iter().flatten().any(|value| !value.is_empty())
    };
    match (is_typed("node"), is_typed("socket")) {
        (true, false) => globals.socket.clear(),
        (false, true) => globals.node.clear(),
        (true, true) | (false, false) => {}
    }
}

/// Parses `words`, accepting enum values in any letter case. Making clap ignore case is slow,
/// because it must build the flags of all commands. So that is done only after a normal parse has
/// refused a value.
fn parse_ignoring_case(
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

/// Returns the help topic for a line with `-h` or `--help`: the command names before that flag.
fn help_args(words: &[OsString]) -> HelpArgs {
    let lenient = CliArgs::command().disable_help_flag(true).ignore_errors(true);
    let matches = lenient.try_get_matches_from(words).unwrap_or_default();
    let commands = std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand());
    let topic = commands.map(|(name, _)| name.to_owned()).collect();
    HelpArgs { topic, is_short: words.iter().all(|word| word != "--help") }
}

/// Parses the commands in the input of `distdbctl batch`, one at a time. It doesn't accept
/// distdbctl's global flags.
#[derive(Debug)]
pub(crate) struct CommandParser {
    /// clap's definition of the commands. It is reused, because building it takes much longer than
    /// parsing a line.
    definition: clap::Command,
}

impl CommandParser {
    pub(crate) fn new() -> Self {
        let definition = clap::Command::new("batch").no_binary_name(true).disable_help_flag(true);
        let definition = definition.disable_help_subcommand(true).subcommand_required(true);
        Self { definition: Command::augment_subcommands(definition) }
    }

    pub(crate) fn read(&mut self, words: Vec<OsString>) -> Result<Command, CliError> {
        // Fast path: most lines are a `put` without flags, and clap would take longer to parse such
        // a line than the rest of its processing takes.
        if let [name, key, value] = words.as_slice()
            && name == "put"
            && !key.as_encoded_bytes().starts_with(b"-")
            && !value.as_encoded_bytes().starts_with(b"-")
        {
            return Ok(Command::Put(PutArgs::plain(key, value)));
        }
        let mut command = self.parse_with_clap(&words)?;
        // Stdin carries the batch itself, so a value must be given in the line, and `-` is a
        // literal value.
        let is_missing = match value_source(&mut command) {
            Some(source) => {
                source.is_literal =
                    follows_dashes(source, &words) || source.value == Some("-".into());
                source.value.is_none()
            }
            None => matches!(&command, Command::Txn(txn) if txn.is_from_stdin()),
        };
        if is_missing { Err(CliError::usage("VALUE is missing")) } else { Ok(command) }
    }

    fn parse_with_clap(&mut self, words: &[OsString]) -> Result<Command, CliError> {
        let mut matches = parse_ignoring_case(&mut self.definition, words);
        if matches.is_err()
            && let Some(translation) = translation::translate(words)
        {
            // `distdbctl batch` prints only an error's message, so append the error's hint (what to
            // type instead) to the message.
            let with_inline_hint = |error: CliError| {
                CliError::usage(format!("{error}; {}", error.hint.as_deref().unwrap_or("")))
            };
            matches =
                parse_ignoring_case(&mut self.definition, &translation.map_err(with_inline_hint)?);
        }
        let mut matches = matches.map_err(|error| usage_error(&error))?;
        Command::from_arg_matches_mut(&mut matches).map_err(|error| usage_error(&error))
    }
}

/// Returns the arguments that supply the command's value, or `None` if it takes no value.
fn value_source(command: &mut Command) -> Option<&mut ValueSourceArgs> {
    if let Command::Put(PutArgs {
        source,
        put_guard: PutConditionFlags { keep_value: false, .. },
        ..
    })
    | Command::Conflicts(ConflictsCommand::Resolve(ResolveConflictArgs {
        source,
        take: None,
        ..
    }))
    | Command::Queue(QueueCommand::Push(QueuePushArgs { source, .. })) = command
    {
        return Some(source);
    }
    None
}

/// Builds a clap definition with only the commands that are named in `words`. This speeds up
/// parsing, because clap copies the global flags to every command in a definition.
///
/// If this definition refuses the line, the caller parses it again with the complete definition, to
/// get the right error message.
fn narrowed_definition(words: &[OsString]) -> clap::Command {
    let root = GlobalFlags::augment_args(clap::Command::new("distdbctl"));
    let root = root.disable_help_subcommand(true).subcommand_required(true);
    if let Some(command) = words.iter().take_while(|word| *word != "--").find_map(frequent_command)
    {
        return root.subcommand(command);
    }
    let whole = Command::augment_subcommands(clap::Command::default());
    let named = whole.get_subcommands().filter(|command| {
        let mut names = command.get_all_aliases().chain([command.get_name()]);
        names.any(|name| words.iter().any(|word| word == name))
    });
    root.subcommands(named)
}

/// A fast path for `put` and `get`, which scripts run in loops: returns clap's definition of just
/// that command. Building the definitions of all commands costs dozens of page faults at startup.
fn frequent_command(word: &OsString) -> Option<clap::Command> {
    match word.to_str()? {
        "put" => Some(PutArgs::augment_args(clap::Command::new("put"))),
        "get" => Some(GetArgs::augment_args(clap::Command::new("get"))),
        _ => None,
    }
}

/// Condenses clap's error into a one-line usage error with a hint.
pub(crate) fn usage_error(error: &clap::Error) -> CliError {
    let is_missing =
        [ErrorKind::MissingSubcommand, ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand];
    if is_missing.contains(&error.kind()) {
        return CliError::usage("a command is missing").with_hint("add -h to list them");
    }
    let text = redaction::render(error);
    let lines = text.lines().map(str::trim).take_while(|line| !line.starts_with("Usage:"));
    let lines: Vec<_> = lines.filter(|line| !line.is_empty()).collect();
    let (tips, lines): (Vec<_>, Vec<_>) =
        lines.into_iter().partition(|line| line.starts_with("tip:"));
    let joined = lines.join(" ");
    let message = joined.trim_start_matches("error: ").trim_end_matches('.');
    let message = message.split(" For more information").next().unwrap_or(message);
    let tip = tips.first().map(|tip| tip.trim_start_matches("tip: "));
    CliError::usage(message).with_hint(tip.unwrap_or("see --help"))
}

/// Whether a command line that failed to parse requests JSON output, so that its error is JSON too.
pub(crate) fn wants_json(words: &[OsString]) -> bool {
    let is_json =
        |value: &OsString| value.as_encoded_bytes().trim_ascii().eq_ignore_ascii_case(b"json");
    let flags = words.iter().zip(words.iter().skip(1));
    let mut flags = flags.filter(|(flag, _)| *flag == "-o" || *flag == "--output");
    flags.any(|(_, value)| is_json(value))
        || words.iter().any(|word| {
            ["-ojson", "--output=json"].iter().any(|flag| word.eq_ignore_ascii_case(flag))
        })
        || std::env::var_os("DISTDB_OUTPUT").is_some_and(|value| is_json(&value))
}

#[cfg(test)]
mod tests;

//! Translates the command lines of other tools: etcdctl (API versions 2 and 3), `consul kv` and
//! `consul lock`.
//!
//! Only a line that distdbctl's own parser rejects is translated, so no valid line changes its
//! meaning. The row of [`RULES`] for the line's command rewrites a [`RewritableCommandLine`]. The
//! result is
//!
//! - run, if it is unambiguous and has the same effect;
//! - shown in the error message, if it differs, or if the line may mean something else.
//!
//! Either way, distdbctl's parser checks it first, so no message suggests an invalid command.

mod cluster;
pub(crate) mod command_line;
mod common_flags;
mod keys;
mod watch_lock;

use std::ffi::{OsStr, OsString};

use crate::cli::args::translation::command_line::{CliFlagSyntax, RewritableCommandLine};
use crate::cli::args::{parse, usage_error};
use crate::error::CliError;

/// The manual page that lists other tools' commands with their distdbctl equivalents.
pub(crate) const TOPIC: &str = "etcdctl";

/// Why another tool's command line, such as etcdctl's, can't be translated into a distdbctl
/// command.
#[derive(Debug)]
enum CliTranslationError {
    /// No translation rule fits the command line, so the user sees clap's original usage error.
    Unknown,
    /// No single distdbctl command has the same effect. The error says what to do instead.
    NoEquivalent(CliError),
}

type CliTranslationResult = Result<(), CliTranslationError>;

fn no_equivalent(message: impl Into<String>, hint: impl Into<String>) -> CliTranslationResult {
    Err(CliTranslationError::NoEquivalent(CliError::usage(message).with_hint(hint)))
}

/// A command of another tool, the closest distdbctl command, and a function that rewrites the flags
/// and operands.
type CliTranslationRule =
    (&'static str, &'static str, fn(&mut RewritableCommandLine) -> CliTranslationResult);

const RULES: &[CliTranslationRule] = &[
    ("get", "get", keys::get),
    ("kv get", "get", keys::get),
    ("list", "list", keys::list),
    ("ls", "list", keys::list),
    ("put", "put", keys::put),
    ("kv put", "put", keys::consul_put),
    ("set", "put", keys::set),
    ("mk", "put", keys::make),
    ("update", "put", keys::update),
    ("delete", "delete", keys::delete),
    ("del", "delete", keys::delete),
    ("rm", "delete", keys::delete),
    ("kv delete", "delete", keys::delete),
    ("remove", "remove", keys::remove),
    ("rmdir", "delete", keys::remove_directory),
    ("mkdir", "put", keys::make_directory),
    ("setdir", "put", keys::make_directory),
    ("updatedir", "put", keys::make_directory),
    ("kv", "help", cluster::unknown_subcommand),
    ("watch", "watch", watch_lock::watch),
    ("exec-watch", "watch", watch_lock::exec_watch),
    ("lock", "lock", watch_lock::lock),
    ("unlock", "lock", watch_lock::unlock),
    ("elect", "elect", watch_lock::elect),
    ("exec", "exec", watch_lock::exec),
    ("once", "once", watch_lock::suggest_dashes),
    ("register", "register", watch_lock::suggest_dashes),
    ("queue take", "queue take", watch_lock::suggest_dashes),
    ("txn", "txn", cluster::txn),
    ("batch", "batch", cluster::batch),
    ("export", "export", cluster::export),
    ("kv export", "export", cluster::consul_export),
    ("kv import", "import", cluster::consul_import),
    ("make-mirror", "export", cluster::mirror),
    ("migrate", "import", cluster::migrate),
    ("lease timetolive", "lease show", cluster::time_to_live),
    ("lease keep-alive", "lease keep", cluster::keep_alive),
    ("compaction", "compact", cluster::compact),
    ("compact", "compact", cluster::compact),
    ("defrag", "compact", cluster::defragment),
    ("endpoint status", "status", cluster::status),
    ("endpoint health", "ready", cluster::health),
    ("endpoint hashkv", "status", cluster::hash),
    ("endpoint", "help", cluster::unknown_subcommand),
    ("cluster-health", "health", unchanged),
    ("alarm list", "health", cluster::alarms),
    ("alarm disarm", "explain", cluster::alarms),
    ("alarm", "help", cluster::unknown_subcommand),
    ("check perf", "bench", cluster::measure),
    ("check datascale", "bench", cluster::measure),
    ("member add", "member invite", cluster::add_member),
    ("member update", "members", cluster::update_member),
    ("move-leader", "member transfer", one_operand),
    ("operator raft list-peers", "members", unchanged),
    ("snapshot save", "backup", cluster::save),
    ("snapshot status", "backup show", unchanged),
    ("snapshot inspect", "backup show", unchanged),
    ("snapshot restore", "backup", cluster::restore),
    ("snapshot", "help", cluster::unknown_subcommand),
    ("backup", "backup", cluster::backup),
    ("restore", "backup", cluster::restore),
    ("auth", "access list", cluster::auth),
    ("user", "access list", cluster::user),
    ("role", "access list", cluster::role),
];

fn unchanged(_: &mut RewritableCommandLine) -> CliTranslationResult {
    Ok(())
}

fn one_operand(line: &mut RewritableCommandLine) -> CliTranslationResult {
    if line.operands.len() == 1 { Ok(()) } else { Err(CliTranslationError::Unknown) }
}

/// Whether `word` begins a command, such as one of etcdctl or Consul, that has a rule for
/// translating it into a distdbctl command.
pub(crate) fn is_known(word: &str) -> bool {
    RULES.iter().any(|(theirs, ..)| theirs.split(' ').next() == Some(word))
}

/// Whether the command line has Consul's flag `-http-addr` or `-shell`. clap reads these as groups
/// of one-letter flags, finds `-h` among them, and would wrongly show the help.
pub(crate) fn has_false_help(words: &[OsString]) -> bool {
    let name =
        |word: &OsStr| word.to_str().and_then(|text| text.split('=').next().map(str::to_owned));
    let mut names = words.iter().take_while(|word| *word != "--").filter_map(|word| name(word));
    names.any(|name| name == "-http-addr" || name == "-shell")
}

/// Translates another tool's command line, given without the program's name. Returns the words to
/// run instead, or an error that says what to type. Returns `None` if the line is not another
/// tool's.
pub(crate) fn translate(words: &[OsString]) -> Option<Result<Vec<OsString>, CliError>> {
    let leading = RewritableCommandLine::leading(words);
    let is_typed = |(theirs, ..): &&CliTranslationRule| {
        (0..)
            .zip(theirs.split(' '))
            .all(|(at, word)| leading.get(at).is_some_and(|typed| typed == word))
    };
    let (mut line, change) = match RULES.iter().filter(is_typed).max_by_key(|rule| rule.0.len()) {
        Some(&(theirs, ours, change)) => {
            let syntax = CliFlagSyntax {
                theirs,
                ours,
                begins_program: watch_lock::program_start_rule(theirs),
            };
            (RewritableCommandLine::foreign(words, &syntax), change)
        }
        None => (
            RewritableCommandLine::own(words)?,
            unchanged as fn(&mut RewritableCommandLine) -> CliTranslationResult,
        ),
    };
    if line.is_foreign() && line.take_switch(&["-h", "--help"]) {
        return Some(Ok(vec!["help".into(), TOPIC.into()]));
    }
    let translated = common_flags::translate(&mut line).and_then(|()| change(&mut line));
    match translated.map(|()| suggest_if_value_lost(&mut line, words)) {
        Ok(()) if line.is_foreign() => Some(words_or_suggestion(&line)),
        Err(CliTranslationError::Unknown) if line.is_renamed() => {
            Some(Err(wrong_arguments_error(&line)))
        }
        Ok(()) | Err(CliTranslationError::Unknown) => None,
        Err(CliTranslationError::NoEquivalent(error)) => Some(Err(error)),
    }
}

/// Stops a command such as `put KEY --debug` from running, and shows the user a suggestion instead.
///
/// `--debug` is an etcdctl flag, which distdbctl would drop. But the user may have meant it as the
/// value. The remaining `put KEY` would then wrongly read a value from stdin.
fn suggest_if_value_lost(line: &mut RewritableCommandLine, words: &[OsString]) {
    let takes_value = ["put", "queue push", "conflicts resolve"].contains(&&*line.command);
    let is_run = line.is_changed() && line.reason().is_none();
    let follows_key = matches!(line.operands.as_slice(), [key] if Some(key) != words.last());
    if takes_value && is_run && follows_key && !line.has(&["--keep-value"]) {
        line.suggest(
            "the value would come from stdin; if the flag is the value, write -- before it",
        );
    }
}

fn words_or_suggestion(line: &RewritableCommandLine) -> Result<Vec<OsString>, CliError> {
    let Some(reason) = line.reason() else { return Ok(line.words()) };
    check(line)?;
    Err(CliError::usage(reason).with_hint(format!("use: {line}")))
}

/// Fails unless distdbctl's own parser accepts the translated line.
fn check(line: &RewritableCommandLine) -> Result<(), CliError> {
    let whole: Vec<_> = ["distdbctl".into()].into_iter().chain(line.words()).collect();
    parse(&whole).map(drop).map_err(|error| usage_error(&error))
}

/// The error for an etcdctl or Consul command with invalid operands. It points the user to the help
/// of the matching distdbctl command.
fn wrong_arguments_error(line: &RewritableCommandLine) -> CliError {
    CliError::usage(format!("wrong arguments for a command that distdbctl calls {}", line.command))
        .with_hint(format!("see distdbctl {} -h, and distdbctl help {TOPIC}", line.command))
}

#[cfg(test)]
mod tests;

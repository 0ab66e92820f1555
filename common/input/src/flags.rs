//! Behaviour that all command-line flags share: variables, and case-insensitive values.

use std::ffi::OsString;
use std::io::{self, IsTerminal};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, Parser};

use crate::variables::Variables;

/// Parses the command line `words` of a server that connects to a node's socket, such as the etcd
/// gateway. Missing flags are taken from environment variables.
///
/// Returns the parsed arguments, warnings about the environment, and the variables that
/// were used. The callback `finish` can adjust the parsed arguments, for example according to
/// whether a value came from a flag or from a variable.
pub fn read<A: Parser>(
    words: &[OsString],
    finish: fn(&mut A, &ArgMatches),
) -> (Result<A, clap::Error>, Vec<String>, Variables) {
    let command = A::command();
    let variables = Variables::read(&command, words, &[]);
    let mut command = ignoring_case(command).mut_args(|arg| arg.hide_env_values(true));
    // `apply` makes clap forget each flag's environment variable, unless that variable supplies the
    // value. Skip it for --help, which should list the variables of all flags.
    if !words.iter().any(|word| word == "-h" || word == "--help") {
        command = variables.apply(command);
    }
    if !io::stdout().is_terminal() && std::env::var_os("COLUMNS").is_none() {
        command = command.term_width(80);
    }
    let matches = command.try_get_matches_from_mut(words).map_err(|error| variables.blame(error));
    let args = matches.and_then(|matches| {
        let mut args = A::from_arg_matches(&matches)?;
        finish(&mut args, &matches);
        Ok(args)
    });
    (args, variables.doubts(), variables)
}

/// Returns whether the user typed `--node` but not `--socket`. In that case, the typed node name
/// overrides a socket path from an environment variable.
pub fn is_socket_overridden(matches: &ArgMatches) -> bool {
    let is_typed = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
    is_typed("node") && !is_typed("socket")
}

/// Makes the enumerated values of a command's flags case-insensitive, also in its subcommands. If a
/// subcommand adds its flags lazily (clap's `Command::defer`), build that subcommand first.
pub fn ignoring_case(command: Command) -> Command {
    let relax = |arg: Arg| {
        let takes_values = arg.get_action().takes_values();
        arg.ignore_case(takes_values)
    };
    command.mut_args(relax).mut_subcommands(ignoring_case)
}

//! Derives synopses, summaries and flags from the definition of the command line.

use clap::{Arg, Command};

use crate::output::manual::markdown::MarkdownBlock;

/// Builds a command's usage lines: one for the command if it works without a subcommand, and one
/// for each subcommand.
pub(crate) fn synopsis(command: &Command) -> MarkdownBlock {
    let line = |command: &Command| {
        let mut words = vec![format!("`{}`", command.get_bin_name().unwrap_or("distdbctl"))];
        words.extend(own(command).any(|arg| !arg.is_positional()).then(|| "[FLAGS]".to_owned()));
        words.extend(command.get_positionals().map(operand));
        words.join(" ")
    };
    MarkdownBlock::Synopsis(if command.get_name() == "distdbctl" {
        vec!["`distdbctl` [--node NAME] [-o text|json|raw] COMMAND ...".to_owned()]
    } else {
        let itself = (!command.is_subcommand_required_set()).then_some(command);
        itself.into_iter().chain(command.get_subcommands()).map(line).collect()
    })
}

fn operand(arg: &Arg) -> String {
    let dashes = if arg.is_last_set() { "-- " } else { "" };
    let dots =
        if arg.get_num_args().is_some_and(|range| range.max_values() > 1) { "..." } else { "" };
    let word = format!("{dashes}{}{dots}", value_name(arg));
    if arg.is_required_set() { word } else { format!("[{word}]") }
}

/// Returns a command's one-line description, followed by its aliases.
pub(crate) fn about(command: &Command) -> String {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    command.get_visible_aliases().fold(about, |about, alias| format!("{about} (also: {alias})"))
}

/// Returns a command's name and description, as a row for a list of commands.
pub(crate) fn summary(command: &Command) -> (String, String) {
    (format!("`{}`", command.get_name()), about(command))
}

/// Lists the operands and flags of a command. With `explains_values`, each possible value of an
/// argument gets its own description.
pub(crate) fn arguments(command: &Command, explains_values: bool) -> MarkdownBlock {
    let flags = own(command).filter(|arg| !arg.is_positional());
    MarkdownBlock::List(
        command.get_positionals().chain(flags).map(|arg| row(arg, explains_values)).collect(),
    )
}

/// Lists the global flags, which all commands accept.
pub(crate) fn common_flags(root: &Command) -> MarkdownBlock {
    MarkdownBlock::List(root.get_arguments().map(|arg| row(arg, true)).collect())
}

fn own(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_own = |arg: &&Arg| !arg.is_global_set() && !arg.is_hide_set() && arg.get_id() != "help";
    command.get_arguments().filter(is_own)
}

fn row(arg: &Arg, explains_values: bool) -> (String, String) {
    let short = arg.get_short().map(|short| format!("`-{short}`,"));
    let long = arg.get_long().map(|long| format!("`--{long}`"));
    let value = arg.get_action().takes_values().then(|| value_name(arg));
    let mut text = arg.get_help().map(ToString::to_string).unwrap_or_default();
    if value.is_some() {
        if let Some(default) = arg.get_default_values().first() {
            text += &format!("; default: {}", default.display());
        }
        for (at, possible) in arg.get_possible_values().iter().enumerate() {
            let name = possible.get_name();
            text += &match possible.get_help().filter(|_| explains_values) {
                Some(help) => format!("\n`{name}`: {help}"),
                None => format!("{} `{name}`", if at == 0 { "; one of" } else { "," }),
            };
        }
    }
    ([short, long, value].into_iter().flatten().collect::<Vec<_>>().join(" "), text)
}

fn value_name(arg: &Arg) -> String {
    let name = arg.get_value_names().and_then(<[_]>::first);
    name.map_or_else(|| arg.get_id().as_str().to_uppercase(), ToString::to_string)
}

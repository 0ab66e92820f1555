//! `completion`: prints a completion script for a shell. To complete keys and node names, the
//! scripts call `distdbctl complete`.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{ArgMatches, CommandFactory, FromArgMatches};
use clap_complete::Shell;
use distdb_protocol::ops::keys::{Range, Read};
use distdb_protocol::ops::reply::List;
use distdb_protocol::ops::request::{Call, OPERATION_NAMES, Request};
use distdb_protocol::ops::status::Members;
use serde::de::DeserializeOwned;

use crate::cli::args::CliArgs;
use crate::cli::help::pages;
use crate::connect::client::{CliNodeClient, Deadline, decode, sockets};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;
use crate::output::escape;
use crate::output::manual::ManualPage;

/// The time limit for looking up completions, while the user waits at the prompt.
const TIME_MAX: Duration = Duration::from_millis(500);

/// The most completions to look up. Nobody reads more, and a page of this many keys is fast.
const WORDS_MAX: usize = 1_000;

/// A placeholder for the word that the shell wants completed. After parsing the command line, the
/// argument that has this value shows what to offer, such as keys or node names.
const MARK: &str = "\u{1}";

pub(crate) fn script(shell: Shell, output: &mut CliOutputStreams) -> Result<CliExitCode, CliError> {
    // These lists are only for completion; `call` and `help` also accept other words.
    let topics: Vec<_> = pages::pages().leak().iter().map(ManualPage::topic).collect();
    let offer = |id: &'static str, words: Vec<&'static str>| {
        move |command: clap::Command| {
            command.mut_args(
                |arg| if arg.get_id() == id { arg.value_parser(words.clone()) } else { arg },
            )
        }
    };
    let mut command = CliArgs::command();
    command.build();
    let mut command = command
        .mut_subcommand("call", offer("op", OPERATION_NAMES.to_vec()))
        .mut_subcommand("help", offer("topic", topics));
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "distdbctl", &mut script);
    let script = String::from_utf8_lossy(&script);
    let head = "_distdbctl() {\n";
    let script = match shell {
        Shell::Bash => {
            script.replacen(head, &[head, include_str!("completion/keys.bash")].concat(), 1)
        }
        Shell::Zsh => {
            script.replacen(head, &[head, include_str!("completion/keys.zsh")].concat(), 1)
        }
        Shell::Fish => [&script, include_str!("completion/keys.fish")].concat(),
        Shell::Elvish | Shell::PowerShell | _ => script.into(),
    };
    output.bytes(script.as_bytes()).map(|()| CliExitCode::DONE)
}

/// Prints shell completions for the last of `words`, the command line typed so far. Only keys and
/// node names are completed; for any other argument, the exit code is 1.
pub(crate) fn complete(
    mut words: Vec<String>,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let last = words.pop().unwrap_or_default();
    let flag = last.find('=').filter(|_| last.starts_with("--")).map_or(0, |at| at + 1);
    let (flag, typed) = last.split_at(flag);
    let is_waited_for = words.last().is_some_and(|word| word == "key");
    words.push(format!("{flag}{MARK}"));
    let matches =
        CliArgs::command().no_binary_name(true).ignore_errors(true).try_get_matches_from(words);
    let matches = matches.unwrap_or_default();
    let globals = GlobalFlags::from_arg_matches(&matches).ok().filter(|_| !typed.starts_with('-'));
    // Offer no completions with `--host`: fetching them would run ssh, which might prompt for a
    // password.
    let Some(globals) = globals.filter(|globals| globals.host.is_none()) else {
        return Ok(CliExitCode::NO);
    };
    let found = match marked_argument(&matches) {
        Some("node") => {
            sockets::all(&globals).map(|all| all.iter().map(|(name, _)| name.to_string()).collect())
        }
        Some("member" | "peer" | "peers") => {
            call(&globals, Request::Members, Deadline::after(TIME_MAX)).map(|all: Members| {
                all.members.iter().map(|member| member.name.to_string()).collect()
            })
        }
        Some("key" | "prefix" | "prefix_flag") => keys(&globals, typed),
        Some("words") if is_waited_for => keys(&globals, typed),
        Some(_) | None => return Ok(CliExitCode::NO),
    };
    // Omit keys that would be parsed as flags, and keys with unsafe characters, which the shell
    // would display unescaped.
    let is_safe_to_offer =
        |word: &&String| !word.starts_with('-') && !word.contains(escape::is_unsafe);
    for word in
        found.iter().flatten().filter(is_safe_to_offer).filter(|word| word.starts_with(typed))
    {
        output.line(format!("{flag}{word}").as_bytes())?;
    }
    Ok(CliExitCode::DONE)
}

/// Returns clap's id of the argument that the user is completing. That argument has the placeholder
/// [`MARK`] as its value.
fn marked_argument(matches: &ArgMatches) -> Option<&str> {
    let has_mark =
        |id: &&str| matches.get_raw(id).is_some_and(|mut all| all.any(|value| value == MARK));
    matches
        .ids()
        .map(clap::Id::as_str)
        .find(has_mark)
        .or_else(|| marked_argument(matches.subcommand()?.1))
}

/// Returns the keys that begin with `typed`, each cut after its next slash, as shells do for paths.
fn keys(globals: &GlobalFlags, typed: &str) -> Result<BTreeSet<String>, CliError> {
    let mut words = BTreeSet::new();
    let mut start = None;
    let deadline = Deadline::after(TIME_MAX);
    while words.len() < WORDS_MAX && !deadline.remaining().is_zero() {
        let prefix = typed.to_owned();
        let limit = Some(WORDS_MAX as u64);
        let read = Some(Read::Stale);
        let range = Range { prefix, start, limit, read, keys_only: true, ..Range::new() };
        let page: List = call(globals, Request::List(range), deadline)?;
        let folder =
            |key: &str| key[typed.len()..].find('/').map(|at| key[..=typed.len() + at].to_owned());
        words.extend(
            page.items.iter().map(|item| folder(item.key.as_str()).unwrap_or(item.key.to_string())),
        );
        let Some(next) = page.next else { return Ok(words) };
        let last = folder(next.as_str());
        // Skip the rest of a folder: `0` is the character after the slash.
        start = Some(
            last.as_ref().map_or(next.to_string(), |name| format!("{}0", &name[..name.len() - 1])),
        );
        words.extend(last);
    }
    // The list of completions is incomplete, because the time or size limit was reached. The shell
    // would insert the common prefix of this partial list, which the missing keys may not share.
    // Add two dummy entries whose common prefix is just the typed text, so that it inserts nothing.
    words.extend([typed.to_owned(), format!("{typed}...")]);
    Ok(words)
}

fn call<R: DeserializeOwned>(
    globals: &GlobalFlags,
    request: Request,
    deadline: Deadline,
) -> Result<R, CliError> {
    decode::result(&CliNodeClient::of_any(globals)?.call_once(&Call::new(request), deadline)?)
}

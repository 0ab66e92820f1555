//! `completion`: the scripts for shells. For keys and nodes they call `distdbctl complete`.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{ArgMatches, CommandFactory, FromArgMatches};
use clap_complete::Shell;
use common::ops::keys::{Range, Read};
use common::ops::reply::List;
use common::ops::request::{Call, OPERATION_NAMES, Request};
use common::ops::status::Members;
use serde::de::DeserializeOwned;

use crate::cli::args::CliArgs;
use crate::cli::help::pages;
use crate::term::client::{CliNodeClient, Deadline, decode, sockets};
use crate::term::error::CliError;
use crate::term::escape;
use crate::term::exit::CliExitCode;
use crate::term::flags::GlobalFlags;
use crate::term::manual::ManualPage;
use crate::term::output::CliOutputStreams;

/// Somebody waits at the prompt.
const TIME_MAX: Duration = Duration::from_millis(500);

/// Nobody reads more words; and a page of keys takes little time.
const WORDS_MAX: usize = 1_000;

/// Stands for the word that is being typed, to see which argument it is.
const MARK: &str = "\u{1}";

pub(crate) fn script(shell: Shell, output: &mut CliOutputStreams) -> Result<CliExitCode, CliError> {
    // The shell offers these words; the commands themselves take others, too.
    let topics: Vec<_> = pages::pages().leak().iter().map(ManualPage::topic).collect();
    let offer = |id: &'static str, words: Vec<&'static str>| {
        move |command: clap::Command| {
            command
                .mut_args(|it| if it.get_id() == id { it.value_parser(words.clone()) } else { it })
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

/// Prints what the last of the words may be. Exits with 1 if it is neither a key nor a node.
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
    // ssh may ask for a password.
    let Some(globals) = globals.filter(|it| it.host.is_none()) else { return Ok(CliExitCode::NO) };
    let found = match marked(&matches) {
        Some("node") => {
            sockets::all(&globals).map(|all| all.iter().map(|(name, _)| name.to_string()).collect())
        }
        Some("member" | "peer" | "peers") => {
            call(&globals, Request::Members, Deadline::after(TIME_MAX))
                .map(|all: Members| all.members.iter().map(|it| it.name.to_string()).collect())
        }
        Some("key" | "prefix" | "prefix_flag") => keys(&globals, typed),
        Some("words") if is_waited_for => keys(&globals, typed),
        Some(_) | None => return Ok(CliExitCode::NO),
    };
    // A key that looks like a flag would be taken for one. The shell shows the others unescaped.
    let is_fit = |it: &&String| !it.starts_with('-') && !it.contains(escape::is_unsafe);
    for word in found.iter().flatten().filter(is_fit).filter(|it| it.starts_with(typed)) {
        output.line(format!("{flag}{word}").as_bytes())?;
    }
    Ok(CliExitCode::DONE)
}

/// The argument that has the mark.
fn marked(matches: &ArgMatches) -> Option<&str> {
    let has_mark = |id: &&str| matches.get_raw(id).is_some_and(|mut all| all.any(|it| it == MARK));
    matches.ids().map(clap::Id::as_str).find(has_mark).or_else(|| marked(matches.subcommand()?.1))
}

/// The keys that begin so, up to their next slash, like files.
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
            page.items.iter().map(|it| folder(it.key.as_str()).unwrap_or(it.key.to_string())),
        );
        let Some(next) = page.next else { return Ok(words) };
        let last = folder(next.as_str());
        // The rest of a folder is skipped: 0 is the sign after the slash.
        start =
            Some(last.as_ref().map_or(next.to_string(), |it| format!("{}0", &it[..it.len() - 1])));
        words.extend(last);
    }
    // There are more. Without this, the shell would insert what only the first ones have in common.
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

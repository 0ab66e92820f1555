//! The commands, a file for each group of them.

mod access;
mod ask;
mod backup;
mod batch;
mod bench;
mod bridge;
mod bundle;
mod call;
mod changes;
mod check;
mod child;
mod cluster;
mod complete;
mod conflicts;
mod dollar_quote;
mod export;
mod fault;
mod help;
mod history;
mod hold;
mod import;
mod kv;
mod leader;
mod lease;
mod merging;
mod nesting;
mod once;
mod pipeline;
mod queue;
mod register;
mod render;
mod siblings;
mod status;
mod top;
mod trace;
mod trust;
mod txn;
mod watch;

use std::ffi::OsStr;

use common::key::{Key, KeyError, check_prefix};
use common::ops::failure::{ErrorCode, Failure};

use crate::args::Args;
use crate::args::command::cluster::{Debugging, Member};
use crate::args::command::data::{History, Lease};
use crate::args::command::keys::{Conflicts, Resolve};
use crate::args::command::{Command, Status};
use crate::client::Client;
use crate::cmd::ask::Ask;
use crate::exit::Exit;
use crate::output::Output;
use crate::problem::Problem;

/// Runs a command to its end.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are one request and one answer")]
pub(crate) fn run(args: Args, output: &mut Output) -> Result<Exit, Problem> {
    let globals = &args.globals;
    let client = || Client::new(globals);
    match args.command {
        Command::Delete(delete) => kv::delete_any(&mut client()?, delete, output),
        Command::Add(add) => merging::all(&mut client()?, merging::add(&add)?, output),
        Command::Remove(remove) => merging::all(&mut client()?, merging::remove(&remove)?, output),
        Command::Conflicts(Conflicts::Resolve(Resolve { key, take: Some(dot), .. })) => {
            conflicts::take(&mut client()?, (&key, dot), output)
        }
        Command::History(History { key, limit: Some(limit) }) => {
            history::latest(&mut client()?, &key, limit, output)
        }
        Command::Revert(revert) => history::revert(&mut client()?, &revert, output),
        Command::Lease(Lease::Show { id }) => lease::show_all(&mut client()?, id, output),
        Command::Lease(Lease::List) => lease::list_all(&mut client()?, output),
        Command::Lease(Lease::Keep { id }) => lease::keep(&mut client()?, id),
        Command::Backup(backup) => backup::run(globals, &backup, output),
        Command::Export(export) => export::export(&mut client()?, &export, output),
        Command::Import(import) => import::import(globals, &import, output),
        Command::Watch(watch) => watch::watch(globals, &watch, output),
        Command::Lock(lock) => hold::lock(globals, &lock, output),
        Command::Elect(elect) => hold::elect(globals, &elect, output),
        Command::Leader(leader) => leader::look(globals, &leader, output),
        Command::Once(once) => once::once(globals, &once, output),
        Command::Queue(queue) => queue::queue(globals, &queue, output),
        Command::Register(register) => register::register(globals, &register, output),
        Command::Render(render) => render::render(globals, &render, output),
        Command::Top(top) => top::top(globals, &top, output),
        Command::Status(Status { all: true }) => status::status_of_all(globals, output),
        Command::Status(_) => status::status_of_one(&mut client()?, output),
        Command::Member(Member::RotateKey { member, all }) => {
            trust::rotate_keys(&mut client()?, member, all, output)
        }
        Command::Debug(Debugging::Bundle { file, keys }) => {
            bundle::bundle(globals, &file, keys, output)
        }
        Command::Trace(args) => trace::trace(globals, &args, output),
        Command::Call(call) => call::call(&mut client()?, &call, output),
        Command::Batch(batch) => batch::batch(globals, &batch, output),
        Command::Check(check) => check::check(globals, &check, output),
        Command::Bench(bench) => bench::bench(globals, &bench, output),
        Command::Completion { shell } => complete::script(shell, output),
        Command::Complete { words } => complete::complete(words, output),
        Command::Bridge => bridge::bridge(globals, output),
        Command::Version => help::version(output),
        Command::Help(topic) => help::help(&topic, output),
        Command::Man { directory } => help::man(&directory),
        command => {
            let ask = Ask::of(command)?;
            let client = &mut client()?;
            cluster::catch_up(client, &ask.request)?;
            ask.run(client, output)
        }
    }
}

/// A key of the command line.
fn key(text: &OsStr) -> Result<Key, Problem> {
    Ok(Key::try_from(utf8(text)?).map_err(|error| key_failure(&error))?)
}

/// A prefix of the command line.
fn prefix(text: &OsStr) -> Result<String, Problem> {
    let text = utf8(text)?;
    check_prefix(text).map_err(|error| key_failure(&error))?;
    Ok(text.to_owned())
}

/// A table cell, or a dash if there is no value.
fn or_dash(cell: Option<impl ToString>) -> String {
    cell.map_or("-".to_owned(), |cell| cell.to_string())
}

fn utf8(text: &OsStr) -> Result<&str, Problem> {
    let wrong = || Failure::bad_request(format!("key {text:?} is not UTF-8")).into();
    text.to_str().ok_or_else(wrong)
}

fn key_failure(error: &KeyError) -> Failure {
    match error {
        KeyError::TooLong(_) => Failure::new(ErrorCode::TooLarge, error.to_string()),
        KeyError::Empty | KeyError::Control(_) => Failure::bad_request(error.to_string()),
    }
}

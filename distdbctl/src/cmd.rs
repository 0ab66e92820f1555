//! The commands, a file for each group of them.

mod access;
mod agents;
mod apply;
pub(crate) mod args;
mod ask;
mod backup;
mod batch;
mod binary;
mod bridge;
mod bundle;
mod call;
mod changed;
mod changes;
mod cluster;
mod command;
mod complete;
mod conflicts;
mod cut;
mod differences;
mod dollar_quote;
mod edit;
mod environment;
mod exec;
mod export;
mod fault;
mod flags;
mod forming;
pub(crate) mod guess;
pub(crate) mod help;
mod history;
mod hold;
mod import;
mod items;
mod job_flags;
mod kv;
mod leader;
mod lease;
mod merging;
mod nesting;
mod once;
mod pipeline;
mod placement;
mod plan;
mod queue;
mod ranges;
mod register;
mod render;
mod revert;
mod siblings;
mod snapshot;
mod status;
mod tree;
mod trust;
mod txn;
mod watch;

use crate::cmd::args::Args;
use crate::cmd::bundle::Debugging;
use crate::cmd::cluster::flags::Member;
use crate::cmd::command::Command;
use crate::cmd::conflicts::{Conflicts, Resolve};
use crate::cmd::lease::Lease;
use crate::cmd::status::StatusFlags;
use crate::term::client::Client;
use crate::term::exit::Exit;
use crate::term::output::Output;
use crate::term::problem::CliError;
use crate::tools::{bench, check, top, trace};

/// Whether the command runs unattended, and its work matters more than its messages. The others
/// wait for a slow reader, such as a pager.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others print their results")]
pub(crate) fn is_service(args: &Args) -> bool {
    match &args.command {
        Command::Backup(backup) => backup.follow.is_some(),
        Command::Watch(watch) => !watch.command.is_empty(),
        Command::Exec(exec) => exec.restart,
        Command::Lock(_)
        | Command::Elect(_)
        | Command::Once(_)
        | Command::Queue(_)
        | Command::Register(_)
        | Command::Render(_)
        | Command::Lease(Lease::Keep { .. }) => true,
        _ => false,
    }
}

/// Runs a command to its end.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are one request and one answer")]
pub(crate) fn run(args: Args, output: &mut Output) -> Result<Exit, CliError> {
    let globals = &args.globals;
    let client = || Client::new(globals);
    if args.command.is_binary() {
        output.escape_controls();
    }
    match args.command {
        Command::Delete(delete) => kv::delete_any(&mut client()?, delete, output),
        Command::List(list) => kv::list_any(globals, &list, output),
        Command::Add(add) => merging::all(&mut client()?, merging::add(&add)?, output),
        Command::Remove(remove) => merging::all(&mut client()?, merging::remove(&remove)?, output),
        Command::Conflicts(Conflicts::Resolve(Resolve { key, take: Some(dot), .. })) => {
            conflicts::take(&mut client()?, (&key, dot), output)
        }
        Command::History(asked) => history::log::print(&mut client()?, &asked, output),
        Command::Diff(diff) => history::diff_any(globals, &diff, output),
        Command::Revert(revert) => revert::revert(globals, &revert, output),
        Command::Apply(apply) => apply::apply(globals, &apply, output),
        Command::Edit(edit) => edit::edit(globals, &edit, output),
        Command::Exec(exec) => exec::exec(globals, &exec, output),
        Command::Lease(Lease::Show { id, binary }) => {
            lease::show_all(&mut client()?, id, binary, output)
        }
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
        Command::Status(StatusFlags { all: true }) => status::status_of_all(globals, output),
        Command::Status(_) => status::status_of_one(globals, output),
        Command::Member(Member::Swap { voter, observer, dry_run }) => {
            placement::swap(&mut client()?, (voter, observer), dry_run, output)
        }
        Command::Member(Member::RotateKey { member, all }) => {
            trust::rotate_keys(&mut client()?, member, all, output)
        }
        Command::Member(Member::Agents) => agents::list(&mut client()?, output),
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
        Command::Secret(forming::Secret { action: None }) => forming::generate(output),
        Command::Version => help::version(output),
        Command::Help(topic) => help::help(&topic, output),
        Command::Man { directory } => help::man(&directory),
        Command::Wait(wait) => {
            let (ask, mut client) = (cluster::wait(&wait)?, client()?);
            cluster::catch_up(&mut client, &ask.request)?;
            agents::wait(globals, client, &ask, output)
        }
        command => command.into_ask()?.run(&mut client()?, output),
    }
}

//! Calls the code of the command that was parsed.

use distdb_protocol::ops::failure::{ErrorCode, Reason};

use crate::cli::args::CliArgs;
use crate::cli::command_table::Command;
use crate::cli::{batch, completion, help, needs};
use crate::cmd::cluster::access::{self, AccessCommand};
use crate::cmd::cluster::debug_bundle::{self, DebugCommand};
use crate::cmd::cluster::member::flags::MemberCommand;
use crate::cmd::cluster::member::{self, agents, credentials, placement};
use crate::cmd::cluster::status::{self, StatusArgs};
use crate::cmd::cluster::{backup, bridge, explain, secret, wait};
use crate::cmd::config::{apply, compact, diff, edit, history, revert};
use crate::cmd::data::lease::{self, LeaseCommand};
use crate::cmd::data::{add_remove, call, conflicts, delete, export, import, list, watch};
use crate::cmd::jobs::{elect, exec, leader, lock, once, queue, register, render, rollout};
use crate::cmd::{bench, check, top, trace};
use crate::connect::client::CliNodeClient;
use crate::connect::refusal;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode};
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;

/// Whether the command typically runs unattended, like `lock` or `backup --follow`. Such a command
/// must keep working if stderr is blocked, so its messages are queued or dropped. Other commands
/// wait until stderr accepts the message.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others print their results")]
pub(crate) fn is_service(args: &CliArgs) -> bool {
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
        | Command::Lease(LeaseCommand::Keep { .. }) => true,
        _ => false,
    }
}

/// Runs the parsed command until it ends, and returns its exit code.
pub(crate) fn run(args: CliArgs, output: &mut CliOutputStreams) -> Result<CliExitCode, CliError> {
    let CliArgs { globals, command, .. } = args;
    if command.is_binary() {
        output.escape_controls();
    }
    let needs = needs::of(&command);
    run_command(&globals, command, output)
        .map_err(|error| refusal::with_whole_hint(&globals, error, || needs))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others are one request and one answer")]
fn run_command(
    globals: &GlobalFlags,
    command: Command,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let client = || CliNodeClient::new(globals);
    match command {
        Command::Delete(delete) => delete::delete_any(&mut client()?, delete, output),
        Command::List(list) => list::list_any(globals, &list, output),
        Command::Add(add) => add_remove::all(&mut client()?, add_remove::add(&add)?, output),
        Command::Remove(remove) => {
            add_remove::all(&mut client()?, add_remove::remove(&remove)?, output)
        }
        Command::Conflicts(command) => conflicts::run(&mut client()?, command, output),
        Command::History(history) => history::log::print(&mut client()?, &history, output),
        Command::Diff(diff) => diff::diff_any(globals, &diff, output),
        Command::Revert(revert) => revert::revert(globals, &revert, output),
        Command::Apply(apply) => apply::apply(globals, &apply, output),
        Command::Edit(edit) => edit::edit(globals, &edit, output),
        Command::Exec(exec) => exec::exec(globals, &exec, output),
        Command::Lease(LeaseCommand::Show { id, binary }) => {
            lease::show_all(&mut client()?, id, binary, output)
        }
        Command::Lease(LeaseCommand::List { all }) => lease::list_all(&mut client()?, all, output),
        Command::Lease(LeaseCommand::Keep { id }) => lease::keep(&mut client()?, id),
        Command::Backup(backup) => backup::run(globals, &backup, output),
        Command::Export(export) => export::export(&mut client()?, &export, output),
        Command::Import(import) => import::import(globals, &import, output),
        Command::Watch(watch) => watch::watch(globals, &watch, output),
        Command::Lock(lock) => lock::lock(globals, &lock, output),
        Command::Elect(elect) => elect::elect(globals, &elect, output),
        Command::Leader(leader) => leader::show(globals, &leader, output),
        Command::Once(once) => once::once(globals, &once, output),
        Command::Queue(queue) => queue::queue(globals, &queue, output).map_err(advise_raft_mode),
        Command::Register(register) => register::register(globals, &register, output),
        Command::Render(render) => render::render(globals, &render, output),
        Command::Rollout(args) => rollout::show(globals, &args, output),
        Command::Explain(args) => explain::run(&mut client()?, &args, output),
        Command::Compact(args) => compact::run(&mut client()?, &args, output),
        Command::Top(top) => top::top(globals, &top, output),
        Command::Status(StatusArgs { all: true }) => status::status_of_all(globals, output),
        Command::Status(_) => status::status_of_one(globals, output),
        Command::Member(MemberCommand::Swap { voter, observer, dry_run }) => {
            placement::swap(&mut client()?, (voter, observer), dry_run, output)
        }
        Command::Member(MemberCommand::Transfer { member }) => {
            placement::transfer(&mut client()?, member, output)
        }
        Command::Member(MemberCommand::RotateKey { member, all }) => {
            credentials::rotate_keys(&mut client()?, member, all, output)
        }
        Command::Member(MemberCommand::Remove(args)) => {
            member::remove(&mut client()?, args, output)
        }
        Command::Member(MemberCommand::Prune { down_for, dry_run }) => {
            member::prune(&mut client()?, down_for, dry_run, output)
        }
        Command::Member(MemberCommand::Agents) => agents::list(&mut client()?, output),
        Command::Access(AccessCommand::Allow(args)) => access::allow(&mut client()?, &args, output),
        Command::Debug(DebugCommand::Bundle { file, keys }) => {
            debug_bundle::bundle(globals, &file, keys, output)
        }
        Command::Trace(args) => trace::trace(globals, &args, output),
        Command::Call(call) => call::call(&mut client()?, &call, output),
        Command::Batch(batch) => batch::batch(globals, &batch, output),
        Command::Check(check) => check::check(globals, &check, output),
        Command::Bench(bench) => bench::bench(globals, &bench, output),
        Command::Completion { shell } => completion::script(shell, output),
        Command::Complete { words } => completion::complete(words, output),
        Command::Bridge => bridge::bridge(globals, output),
        Command::Secret(secret::SecretArgs { action: None }) => secret::generate(output),
        Command::Version => help::version(output),
        Command::Help(topic) => help::help(&topic, output),
        Command::Man { directory } => help::man(&directory),
        Command::Wait(wait) => wait::run(globals, &wait, output),
        command => command.into_request()?.run(&mut client()?, output),
    }
}

/// Replaces the node's `ModeMismatch` error with advice for the `queue` command: all keys of a
/// queue must be in raft mode. The node's own message would describe only the one request that it
/// refused.
fn advise_raft_mode(error: CliError) -> CliError {
    if error.code != CliErrorCode::Node(ErrorCode::ModeMismatch) {
        return error;
    }
    let message = "a queue needs all its keys in raft mode".to_owned();
    let error = CliError { message, ..error };
    // Don't advise `distdbctl mode set` if the cluster was created in broadcast mode, because such
    // a cluster refuses every `mode` command. Keep the node's own hint instead.
    if error.reason == Some(Reason::BroadcastCluster) {
        return error;
    }
    error.with_hint("run distdbctl mode set queue/ raft, if the cluster has raft mode")
}

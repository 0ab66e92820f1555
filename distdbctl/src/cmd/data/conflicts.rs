//! `conflicts`: lists and resolves concurrent values (siblings), which are all kept until resolved.

use std::ffi::{OsStr, OsString};

use clap::{Args as ClapArgs, Subcommand};
use distdb_protocol::clock::Dot;
use distdb_protocol::clock::context::Context;
use distdb_protocol::ops::conflict::{self, ConflictingKey, Sibling};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::permission::Permission;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::{keys, reply};

use crate::cmd::prepared_request::PreparedRequest;
use crate::cmd::printing::{items, siblings};
use crate::connect::client::CliNodeClient;
use crate::connect::omissions;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, LocalErrorCode};
use crate::flags::arguments;
use crate::operands;
use crate::operands::flags::ValueSourceArgs;
use crate::output::CliOutputStreams;
use crate::output::answer::{self, CommandOutput, TextOutput};

/// The subcommands of `conflicts`, which list, show and resolve a key's concurrent values.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum ConflictsCommand {
    /// List the keys with conflicts, and the number of their values; exit 5 if there are any
    #[command(visible_alias = "ls")]
    List {
        /// Only keys with this prefix; default: all
        prefix: Option<OsString>,
    },
    /// Print all concurrent values of a key, like get --siblings; exit 5 if it has a conflict
    Show {
        /// The key
        key: OsString,
    },
    /// Replace all concurrent values with one
    Resolve(ResolveConflictArgs),
}

#[derive(Debug, ClapArgs)]
pub(crate) struct ResolveConflictArgs {
    /// The key
    pub(crate) key: OsString,
    #[command(flatten)]
    pub(crate) source: ValueSourceArgs,
    /// Use the value of this write
    #[arg(long, value_name = "NODE:COUNTER", conflicts_with = "value", value_parser = dot)]
    pub(crate) take: Option<Dot>,
    /// Replace only the values in this context, from an earlier response
    #[arg(long, value_name = "TEXT", conflicts_with = "take")]
    pub(crate) context: Option<Context>,
}

impl ResolveConflictArgs {
    /// Returns the permissions for `--take`, which reads the key first.
    pub(crate) fn needs(&self) -> Option<Vec<Permission>> {
        let key = self.take.and(arguments::key(&self.key).ok())?;
        Some(vec![Permission::to_change(key.as_str())])
    }
}

/// Parses `NODE:COUNTER`, the id of a write as `conflicts show` prints it beside each sibling.
pub(crate) fn dot(text: &str) -> Result<Dot, String> {
    let context = text.parse::<Context>().ok().filter(|_| text.contains(':'));
    let mut dots = context.iter().flat_map(Context::iter);
    match (dots.next(), dots.next()) {
        (Some(dot), None) => Ok(dot),
        (None, _) | (Some(_), Some(_)) => {
            Err("expected NODE:COUNTER, as printed by distdbctl conflicts show".to_owned())
        }
    }
}

pub(crate) fn list(prefix: Option<&OsStr>) -> Result<PreparedRequest, CliError> {
    let prefix = operands::prefix(prefix)?;
    let request = Request::Conflicts(keys::Conflicts { prefix, ..keys::Conflicts::new() });
    Ok(PreparedRequest::new(request, |conflict::Conflicts { items, .. }| {
        let cells = |item: &ConflictingKey| {
            vec![item.key.as_str().into(), item.siblings.to_string().into_bytes()]
        };
        let text = TextOutput::Cells(items.iter().map(cells).collect());
        let is_ok = items.is_empty();
        CommandOutput::each(text, items).or(is_ok, CliExitCode::CONFLICT)
    }))
}

/// Runs a subcommand of `distdbctl conflicts` that was given on the command line.
///
/// `distdbctl batch` bypasses this function, so a batch does not support `resolve --take`.
pub(crate) fn run(
    client: &mut CliNodeClient,
    command: ConflictsCommand,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    match command {
        ConflictsCommand::List { prefix } => {
            let (exit, omitted) = list(prefix.as_deref())?.run_listing(client, output)?;
            omissions::note_forbidden(
                omitted.as_ref(),
                &operands::prefix(prefix.as_deref())?,
                output,
            );
            Ok(exit)
        }
        ConflictsCommand::Show { key } => show(&key)?.run(client, output),
        ConflictsCommand::Resolve(ResolveConflictArgs { key, take: Some(dot), .. }) => {
            resolve_to_sibling(client, (&key, dot), output)
        }
        ConflictsCommand::Resolve(args) => resolve(args)?.run(client, output),
    }
}

pub(crate) fn show(key: &OsStr) -> Result<PreparedRequest, CliError> {
    Ok(PreparedRequest::trying(Request::get(arguments::key(key)?, None), siblings::shown))
}

pub(crate) fn resolve(resolve: ResolveConflictArgs) -> Result<PreparedRequest, CliError> {
    let key = arguments::key(&resolve.key)?;
    let context = resolve.context;
    let resolve = keys::Resolve::new(key, operands::value(&resolve.source)?);
    let request = Request::Resolve(keys::Resolve { context, ..resolve });
    Ok(PreparedRequest::new(request, items::written))
}

/// Replaces the current siblings with the value that the write `dot` stored. A sibling that is
/// written meanwhile is kept.
fn resolve_to_sibling(
    client: &mut CliNodeClient,
    (key, dot): (&OsStr, Dot),
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let key = arguments::key(key)?;
    let reply: reply::Get = client.call(&Request::get(key.clone(), None))?;
    let context = reply.context.as_deref().map(str::parse).transpose().map_err(|error| {
        CliError::new(LocalErrorCode::Protocol, format!("can't parse the node's reply: {error}"))
    })?;
    let found = reply.siblings.into_iter().find(|sibling| sibling.dot() == dot);
    let Sibling { value, value_b64, .. } = found.ok_or_else(|| {
        let message = format!("no sibling of {key} was written by {dot}");
        Failure::new(ErrorCode::NotFound, message).with_hint("distdbctl conflicts show lists them")
    })?;
    let value = operands::checked_value(answer::value(&value, &value_b64)?.unwrap_or_default())?;
    let resolve = keys::Resolve { context, ..keys::Resolve::new(key, value) };
    output.answer(&items::written(client.call(&Request::Resolve(resolve))?))
}

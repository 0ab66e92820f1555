//! `conflicts`: concurrent values, which are all kept until somebody resolves them.

use std::ffi::OsStr;

use common::clock::Dot;
use common::ops::conflict::{ConflictingKey, Conflicts, Sibling};
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys;
use common::ops::reply;
use common::ops::request::Request;

use crate::answer::{self, Said, Text};
use crate::args::command::keys::Resolve;
use crate::client::Client;
use crate::cmd::ask::Ask;
use crate::cmd::{self, kv, siblings};
use crate::exit::Exit;
use crate::output::Output;
use crate::problem::{OwnCode, Problem};

pub(super) fn list(prefix: Option<&OsStr>) -> Result<Ask, Problem> {
    let prefix = kv::prefix(prefix)?;
    let request = Request::Conflicts(keys::Conflicts { prefix, ..keys::Conflicts::new() });
    Ok(Ask::new(request, |Conflicts { items, .. }: Conflicts| {
        let cells = |item: &ConflictingKey| {
            vec![item.key.as_str().into(), item.siblings.to_string().into_bytes()]
        };
        let text = Text::Cells(items.iter().map(cells).collect());
        let is_well = items.is_empty();
        Said::each(text, items).or(is_well, Exit::CONFLICT)
    }))
}

pub(super) fn show(key: &OsStr) -> Result<Ask, Problem> {
    Ok(Ask::trying(Request::get(cmd::key(key)?, None), siblings::shown))
}

pub(super) fn resolve(resolve: Resolve) -> Result<Ask, Problem> {
    let (key, context) = (cmd::key(&resolve.key)?, resolve.context);
    let resolve = keys::Resolve::new(key, kv::value(&resolve.source)?);
    let request = Request::Resolve(keys::Resolve { context, ..resolve });
    Ok(Ask::new(request, kv::written))
}

/// Replaces the current siblings with one of them. A sibling written meanwhile is kept.
pub(super) fn take(
    client: &mut Client,
    (key, dot): (&OsStr, Dot),
    output: &mut Output,
) -> Result<Exit, Problem> {
    let key = cmd::key(key)?;
    let reply: reply::Get = client.ask(&Request::get(key.clone(), None))?;
    let context = reply.context.as_deref().map(str::parse).transpose().map_err(|error| {
        Problem::new(OwnCode::Protocol, format!("can't parse the node's reply: {error}"))
    })?;
    let found = reply.siblings.into_iter().find(|sibling| sibling.dot() == dot);
    let Sibling { value, value_b64, .. } = found.ok_or_else(|| {
        let message = format!("no sibling of {key} was written by {dot}");
        Failure::new(ErrorCode::NotFound, message).with_hint("distdbctl conflicts show lists them")
    })?;
    let value = kv::checked(answer::value(&value, &value_b64)?.unwrap_or_default())?;
    let resolve = keys::Resolve { context, ..keys::Resolve::new(key, value) };
    output.answer(&kv::written(client.ask(&Request::Resolve(resolve))?))
}

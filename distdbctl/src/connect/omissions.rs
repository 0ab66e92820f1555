//! Refuses or reports the keys that a node has left out of an answer about a prefix.
//!
//! The node names them in the answer's header, which these functions take as `reported`. A daemon
//! of 0.8.0 does not. Only the commands that must not miss a key then ask it, with the requests at
//! the end of this file; the others print no note.

use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::prefix::has_binary_key;
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::{Moment, Read, Selection};
use distdb_protocol::ops::omitted::Omitted;
use distdb_protocol::ops::reply::{Header, Item};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::Page;
use distdb_protocol::ops::span::Span;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::connect::binary_keys;
use crate::connect::client::{CliNodeClient, decode};
use crate::error::{CliError, CliErrorCode};
use crate::output::CliOutputStreams;

/// Fails unless the user may read all keys in `span`.
pub(crate) fn require_whole(
    client: &mut CliNodeClient,
    reported: Option<&Omitted>,
    span: &Span,
) -> Result<(), CliError> {
    match reported {
        Some(omitted) => Ok(omitted.refuse_forbidden(span)?),
        None => Ok(probe_permission(client, span)?.refuse_forbidden(span)?),
    }
}

/// Like [`CliNodeClient::pages`], for a `request` that reads `span`. It fails instead of passing on
/// a page from which forbidden keys are missing. Returns what else the pages have left out.
pub(crate) fn whole_pages<R: DeserializeOwned>(
    client: &mut CliNodeClient,
    mut request: Request,
    span: &Span,
    mut take: impl FnMut(&Header, R) -> Result<(), CliError>,
) -> Result<Option<Omitted>, CliError> {
    // The first page speaks for the whole range, and a later one only for the rest.
    let mut first = None;
    loop {
        let line = client.call_raw(&request, None)?;
        let reply = decode::reply(&line)?;
        require_whole(client, reply.header.omitted.as_deref(), span)?;
        take(&reply.header, reply.result.expect("a success has a result"))?;
        first.get_or_insert(reply.header.omitted);
        if !decode::next_page(&mut request, &line)? {
            return Ok(first.flatten().map(|omitted| *omitted));
        }
    }
}

/// Reads only the binary keys of a range, page by page. Fails if some may be forbidden.
pub(crate) fn binary_pages(
    client: &mut CliNodeClient,
    span: &Span,
    at: Option<Moment>,
    mut take: impl FnMut(Vec<Item>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let span = span.with_binary();
    let mut scan = binary_keys::scan(span.clone(), at);
    scan.read = Some(Read::Stale);
    whole_pages(client, Request::Scan(scan), &span, |_, mut page: Page| {
        page.items.retain(|item| item.key.is_binary());
        take(page.items)
    })?;
    Ok(())
}

/// Whether a read of `span` as of `at` has left out binary keys.
pub(crate) fn has_binary(
    client: &mut CliNodeClient,
    reported: Option<&Omitted>,
    span: &Span,
    at: Option<Moment>,
) -> Result<bool, CliError> {
    reported.map_or_else(|| scan_for_binary(client, span, at), |omitted| Ok(omitted.binary > 0))
}

/// Fails if a read of `prefix` has left out a binary key, because no environment variable could be
/// named after it.
pub(crate) fn refuse_binary_variables(
    client: &mut CliNodeClient,
    reported: Option<&Omitted>,
    prefix: &str,
) -> Result<(), CliError> {
    if !has_binary(client, reported, &Span::prefix(prefix), None)? {
        return Ok(());
    }
    let message = format!("a binary key has the prefix {prefix:?}, and can't be a variable");
    Err(Failure::bad_request(message).with_hint("find it with list --binary, and move it").into())
}

/// Prints how many binary keys a read has left out, if any.
pub(crate) fn note_binary(reported: Option<&Omitted>, output: &CliOutputStreams) {
    if let Some(Omitted { binary: count @ 1.., .. }) = reported {
        output.note(&format!("binary keys left out: {count}; list --binary shows them"));
    }
}

/// Prints a hint if the user may read only a part of `prefix`.
pub(crate) fn note_forbidden(reported: Option<&Omitted>, prefix: &str, output: &CliOutputStreams) {
    if reported.is_some_and(|omitted| omitted.forbidden) {
        output.note(&format!("only a part of the prefix {prefix:?} is readable, and is shown"));
    }
}

/// Returns what the successful reply `line` says it has left out.
pub(crate) fn reported_in(line: &[u8]) -> Option<Omitted> {
    decode::reply::<IgnoredAny>(line).ok()?.header.omitted.map(|omitted| *omitted)
}

/// Finds out from a daemon of 0.8.0 whether keys in `span` are forbidden.
fn probe_permission(client: &mut CliNodeClient, span: &Span) -> Result<Omitted, CliError> {
    let mut omitted = Omitted::default();
    if let Some(key) = probe_key(&span.cover()) {
        let get = Request::get(key, Some(Read::Stale));
        match client.call_until::<IgnoredAny>(&get, client.deadline()) {
            Err(CliError { code: CliErrorCode::Node(ErrorCode::Denied), .. }) => {
                omitted.forbidden = true;
            }
            outcome => drop(outcome?),
        }
    }
    Ok(omitted)
}

/// Returns a key that the user may read exactly if they may read all keys with a prefix, with which
/// a daemon of 0.8.0 is tested. Returns `None` if `selection` is a single key.
///
/// The key is the prefix and U+10FFFF, which no rule names. The prefix alone may be a key that a
/// rule for its folder covers, and serves only if it is too long to extend.
pub(super) fn probe_key(selection: &Selection) -> Option<Key> {
    let Selection::Prefix(prefix) = selection else { return None };
    let key = |text: &str| Key::try_from(text).ok();
    key(&format!("{prefix}{}", char::MAX)).or_else(|| key(prefix))
}

/// Finds out from a daemon of 0.8.0 whether `span` has binary keys.
fn scan_for_binary(
    client: &mut CliNodeClient,
    span: &Span,
    at: Option<Moment>,
) -> Result<bool, CliError> {
    match run_blocking(has_binary_key(client, binary_keys::scan(span.clone(), at))) {
        // Current binary keys may be older than the compacted revision.
        Err(error) if at.is_some() && error.compact_revision().is_some() => {
            scan_for_binary(client, span, None)
        }
        outcome => Ok(outcome?),
    }
}

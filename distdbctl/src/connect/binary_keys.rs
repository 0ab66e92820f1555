//! Support for binary keys: the flag `--binary`, and the note that commands print when they omit
//! such keys.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use clap::Args as ClapArgs;
use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::prefix::has_binary_key;
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::keys::{Moment, Read};
use distdb_protocol::ops::reply::Item;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::scan::{Page, Scan};
use distdb_protocol::ops::span::Span;

use crate::connect::client::{CliNodeClient, decode};
use crate::error::CliError;
use crate::flags::arguments;
use crate::formats::dollar_quote;
use crate::output::CliOutputStreams;

// The flag `--binary`, which decides how a command parses its keys and range bounds.
#[derive(Debug, Clone, Copy, Default, ClapArgs)]
pub(crate) struct BinaryKeysFlag {
    /// Include binary keys; keys are typed and printed with escapes such as \x00 (raft mode)
    #[arg(id = "binary", long)]
    pub(crate) is_on: bool,
}

impl BinaryKeysFlag {
    pub(crate) fn key(self, text: &OsStr) -> Result<Key, CliError> {
        if self.is_on {
            return Ok(Key::from_bytes(&unescaped(text)?)
                .map_err(|error| arguments::key_failure(&error))?);
        }
        arguments::key(text).map_err(|error| match Key::from_bytes(text.as_bytes()) {
            Ok(_) => error.with_hint("if it is meant to be a binary key, add --binary"),
            Err(_) => error,
        })
    }

    /// Parses a prefix into the bytes that its keys begin with.
    pub(crate) fn prefix(self, text: &OsStr) -> Result<Vec<u8>, CliError> {
        if self.is_on { unescaped(text) } else { arguments::prefix(text).map(String::into_bytes) }
    }

    /// Parses the range of the keys with `prefix`, from `start` up to but excluding `end`.
    pub(crate) fn span(
        self,
        prefix: Option<&OsStr>,
        start: Option<&OsStr>,
        end: Option<&OsStr>,
    ) -> Result<Span, CliError> {
        let prefix = prefix.unwrap_or_default();
        let bounds = [start, end];
        if self.is_on {
            let [start, end] = bounds.map(|bound| bound.map(unescaped).transpose());
            return Ok(Span::bytes(&unescaped(prefix)?, start?.as_deref(), end?.as_deref()));
        }
        let [start, end] = bounds.map(|bound| bound.map(arguments::prefix).transpose());
        Ok(Span::bounded(&arguments::prefix(prefix)?, start?.as_deref(), end?.as_deref()))
    }
}

fn unescaped(text: &OsStr) -> Result<Vec<u8>, CliError> {
    dollar_quote::unescape_all(text.as_bytes()).map_err(|at| {
        let failure =
            Failure::bad_request(format!("the key has an unknown escape at byte {}", at + 1));
        failure.with_hint(r"with --binary, write a byte as \xNN, and a backslash as \\").into()
    })
}

/// Builds a scan of `span` as of `at`, or of the current keys if `at` is `None`.
pub(crate) fn scan(span: Span, at: Option<Moment>) -> Scan {
    let mut scan = Scan::new(span);
    match at {
        Some(Moment::Revision(revision)) => scan.revision = Some(revision),
        Some(Moment::UnixMs(ms)) => scan.at_ms = Some(ms),
        None => {}
    }
    scan
}

/// Builds a request whose reply says how many binary (non-text) keys are in the range `span`. That
/// number is in the reply's field `omitted`.
///
/// Callers have just read the range's text keys from the same node, so a stale read is recent
/// enough.
fn count_request(span: Span, at: Option<Moment>) -> Request {
    let mut scan = scan(span, at);
    scan.count_only = true;
    scan.read = Some(Read::Stale);
    Request::Scan(scan)
}

/// Whether any binary (non-text) key has `prefix`. Also returns `false` if the node does not
/// support the request in the prefix's replication mode.
pub(crate) fn has_any(
    client: &mut CliNodeClient,
    prefix: &str,
    at: Option<Moment>,
) -> Result<bool, CliError> {
    Ok(run_blocking(has_binary_key(client, scan(Span::prefix(prefix), at)))?)
}

/// Fails if a binary key has `prefix`, because no environment variable could be named after it.
pub(crate) fn refuse_as_variables(
    client: &mut CliNodeClient,
    prefix: &str,
) -> Result<(), CliError> {
    if !has_any(client, prefix, None)? {
        return Ok(());
    }
    let message = format!("a binary key has the prefix {prefix:?}, and can't be a variable");
    Err(Failure::bad_request(message).with_hint("find it with list --binary, and move it").into())
}

/// Reads only the binary keys of a prefix, page by page.
pub(crate) fn pages(
    client: &mut CliNodeClient,
    prefix: &str,
    at: Option<Moment>,
    mut take: impl FnMut(Vec<Item>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut scan = scan(Span::prefix(prefix).with_binary(), at);
    scan.read = Some(Read::Stale);
    client.pages(Request::Scan(scan), |_, mut page: Page| {
        page.items.retain(|item| item.key.is_binary());
        take(page.items)
    })
}

/// Tells the user how many binary (non-text) keys a read of the key range `span` has left out. The
/// note is optional, so this neither retries nor fails.
///
/// The keys are counted at each revision or time in `moments`, where `None` means now. The note
/// shows the largest of these counts.
pub(crate) fn note_omitted(
    client: &mut CliNodeClient,
    span: &Span,
    moments: &[Option<Moment>],
    output: &CliOutputStreams,
) {
    let counts = moments.iter().filter(|_| span.is_text_only()).filter_map(|at| {
        let line =
            client.call_once(&Call::new(count_request(span.clone(), *at)), client.deadline());
        decode::result::<Page>(&line.ok()?).ok()?.omitted
    });
    if let Some(count) = counts.max() {
        output.note(&format!("binary keys left out: {count}; list --binary shows them"));
    }
}

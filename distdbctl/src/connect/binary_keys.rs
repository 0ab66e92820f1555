//! Support for binary keys: the flag `--binary`, and the scan that reads such keys.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use clap::Args as ClapArgs;
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::keys::Moment;
use distdb_protocol::ops::scan::Scan;
use distdb_protocol::ops::span::Span;

use crate::error::CliError;
use crate::flags::arguments;
use crate::formats::dollar_quote;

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

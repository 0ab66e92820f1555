//! Decodes a node's answer line, for commands that send and receive lines themselves.

use common::client::{decode, pages};
use common::ops::reply::ReplyLine;
use common::ops::request::Request;
use serde::de::DeserializeOwned;

use crate::term::error::CliError;

/// Parses a successful reply with its header; a failure becomes an error.
pub(crate) fn reply<R: DeserializeOwned>(line: &[u8]) -> Result<ReplyLine<R>, CliError> {
    Ok(decode::reply(line)?)
}

/// The result of such a line.
pub(crate) fn result<R: DeserializeOwned>(line: &[u8]) -> Result<R, CliError> {
    Ok(decode::result(line)?)
}

/// Advances a request to the page after `line`; `false` if there is none.
pub(crate) fn next_page(request: &mut Request, line: &[u8]) -> Result<bool, CliError> {
    Ok(pages::go_on(request, line)?)
}

/// A line that has neither a result nor an error, or both.
pub(crate) fn contradictory() -> CliError {
    decode::contradictory().into()
}

/// A line that is not what the protocol says.
pub(crate) fn unreadable(error: &serde_json::Error) -> CliError {
    decode::unreadable(error).into()
}

//! Decodes a node's reply lines, for commands that send and receive lines themselves.

use distdb_protocol::client::{decode, pages};
use distdb_protocol::ops::reply::ReplyLine;
use distdb_protocol::ops::request::Request;
use serde::de::DeserializeOwned;

use crate::error::CliError;

/// Parses a node's reply, including its header. If the node reports a failure, returns that as the
/// error.
pub(crate) fn reply<R: DeserializeOwned>(line: &[u8]) -> Result<ReplyLine<R>, CliError> {
    Ok(decode::reply(line)?)
}

/// Parses a successful reply, and returns only its result; a failure becomes an error.
pub(crate) fn result<R: DeserializeOwned>(line: &[u8]) -> Result<R, CliError> {
    Ok(decode::result(line)?)
}

/// Advances a paginated request to the page after the reply `line`. Returns `false` if there is
/// none.
pub(crate) fn next_page(request: &mut Request, line: &[u8]) -> Result<bool, CliError> {
    Ok(pages::go_on(request, line)?)
}

/// Returns the error for an inconsistent reply, such as one with neither a result nor an error.
pub(crate) fn contradictory() -> CliError {
    decode::contradictory().into()
}

/// Returns the error for a reply that can't be parsed.
pub(crate) fn unreadable(error: &serde_json::Error) -> CliError {
    decode::unreadable(error).into()
}

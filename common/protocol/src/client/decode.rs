//! Decodes a node's answer line.

use serde::de::{DeserializeOwned, Error as _};

use crate::client::error::{Error, ErrorKind};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::reply::{Header, ReplyLine};

/// Parses a successful reply, including its header. A reply that reports a failure becomes an
/// `Err`.
pub fn reply<R: DeserializeOwned>(line: &[u8]) -> Result<ReplyLine<R>, Error> {
    let reply = parse(line)?;
    let Some(failure) = reply.error else { return Ok(reply) };
    let revision = revision_refused(&reply.header, &failure);
    Err(Error::from_parts(ErrorKind::Node(failure.code), revision, failure))
}

/// Parses a reply into its header and its result or failure. The outer `Err` is only for a line
/// that is not a valid reply.
pub fn outcome<R: DeserializeOwned>(line: &[u8]) -> Result<(Header, Result<R, Failure>), Error> {
    let ReplyLine { header, result, error, .. } = parse(line)?;
    match (result, error) {
        (Some(result), None) => Ok((header, Ok(result))),
        (None, Some(failure)) => Ok((header, Err(failure))),
        (Some(_), Some(_)) | (None, None) => Err(contradictory()),
    }
}

fn parse<R: DeserializeOwned>(line: &[u8]) -> Result<ReplyLine<R>, Error> {
    // Validating UTF-8 once for the whole line is faster than letting serde validate each string.
    let text = str::from_utf8(line).map_err(serde_json::Error::custom);
    let reply: ReplyLine<R> =
        text.and_then(serde_json::from_str).map_err(|error| unreadable(&error))?;
    let is_reply = reply.error.is_some() || reply.ok && reply.result.is_some();
    if is_reply { Ok(reply) } else { Err(contradictory()) }
}

/// Parses a successful reply, and returns only its result. A reported failure becomes an `Err`.
pub fn result<R: DeserializeOwned>(line: &[u8]) -> Result<R, Error> {
    reply(line).map(|reply| reply.result.expect("a success has a result"))
}

/// Returns the error for a reply that has neither a result nor an error, or has both.
pub fn contradictory() -> Error {
    Error::new(ErrorKind::Protocol, "the node's reply is neither a success nor a failure")
}

/// Returns the error for a line from the node that can't be parsed.
pub fn unreadable(error: &serde_json::Error) -> Error {
    let message = format!("can't parse the node's reply: {error}");
    Error::new(ErrorKind::Protocol, message)
        .with_hint("check that the client and distdbd are the same version")
}

/// Returns the Raft revision that a client has seen once it has this reply, or 0 if there is none.
/// For a write, pass the revision from the reply's result as `of_write`.
///
/// A reply without a Raft term comes from causal or broadcast mode, where `revision` is only a
/// local counter. This then returns `modes_revision`, the Raft revision of the last change of
/// replication modes. Another node must reach that revision to know which mode the key is in.
pub(super) fn revision(header: &Header, of_write: Option<u64>) -> u64 {
    if header.term.is_none() {
        return header.modes_revision.unwrap_or(0);
    }
    // `header.revision` is how far the answering node has applied the log. A follower may confirm a
    // write before applying it, so the write's own revision can be higher.
    header.revision.max(of_write).unwrap_or(0)
}

/// Returns the Raft revision that a client has seen once it has this error reply. Errors reveal
/// data too: after "key exists", for example, the client's next read must find the key.
///
/// Returns 0 if the node reports that it is corrupt. Later reads wait for the returned revision,
/// and the healthy nodes may never reach that of a corrupt one.
pub(super) fn revision_refused(header: &Header, failure: &Failure) -> u64 {
    if failure.code == ErrorCode::Corrupt { 0 } else { revision(header, None) }
}

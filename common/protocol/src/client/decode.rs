//! Decodes a node's answer line.

use serde::de::{DeserializeOwned, Error as _};

use crate::client::error::{Error, ErrorKind};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::reply::{Header, ReplyLine};

/// Parses a successful reply with its header; a failure becomes an error.
pub fn reply<R: DeserializeOwned>(line: &[u8]) -> Result<ReplyLine<R>, Error> {
    let reply = parse(line)?;
    let Some(failure) = reply.error else { return Ok(reply) };
    let revision = revision_refused(&reply.header, &failure);
    Err(Error::from_parts(ErrorKind::Node(failure.code), revision, failure))
}

/// Parses a reply as the node gave it. Only a line that is no reply is an error.
pub fn outcome<R: DeserializeOwned>(line: &[u8]) -> Result<(Header, Result<R, Failure>), Error> {
    let ReplyLine { header, result, error, .. } = parse(line)?;
    match (result, error) {
        (Some(result), None) => Ok((header, Ok(result))),
        (None, Some(failure)) => Ok((header, Err(failure))),
        (Some(_), Some(_)) | (None, None) => Err(contradictory()),
    }
}

fn parse<R: DeserializeOwned>(line: &[u8]) -> Result<ReplyLine<R>, Error> {
    // One check of the whole line is faster than serde's check of each string.
    let text = str::from_utf8(line).map_err(serde_json::Error::custom);
    let reply: ReplyLine<R> = text.and_then(serde_json::from_str).map_err(|it| unreadable(&it))?;
    let is_reply = reply.error.is_some() || reply.ok && reply.result.is_some();
    if is_reply { Ok(reply) } else { Err(contradictory()) }
}

/// The result of such a line.
pub fn result<R: DeserializeOwned>(line: &[u8]) -> Result<R, Error> {
    reply(line).map(|reply| reply.result.expect("a success has a result"))
}

/// A line that has neither a result nor an error, or both.
pub fn contradictory() -> Error {
    Error::new(ErrorKind::Protocol, "the node's reply is neither a success nor a failure")
}

/// A line that is not what the protocol says.
pub fn unreadable(error: &serde_json::Error) -> Error {
    let message = format!("can't parse the node's reply: {error}");
    Error::new(ErrorKind::Protocol, message)
        .with_hint("check that the client and distdbd are the same version")
}

/// The raft revision in a reply. Only raft mode has terms; in other modes revisions are per node,
/// so we use the raft revision by which the node knows the key's mode.
pub(super) fn revision(header: &Header, of_write: Option<u64>) -> u64 {
    if header.term.is_none() {
        return header.modes_revision.unwrap_or(0);
    }
    // A follower answers a write when the leader has it, and may not have it itself yet.
    header.revision.max(of_write).unwrap_or(0)
}

/// The raft revision in a failure: a client that learns that a key exists must then find it. The
/// revision of a corrupt node is ignored, since no other node may ever reach it.
pub(super) fn revision_refused(header: &Header, failure: &Failure) -> u64 {
    if failure.code == ErrorCode::Corrupt { 0 } else { revision(header, None) }
}

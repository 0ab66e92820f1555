//! Reads the line with which a node answers.

use common::ops::failure::{ErrorCode, Failure};
use common::ops::reply::{Header, ReplyLine};
use serde::de::DeserializeOwned;

use crate::problem::{OwnCode, Problem};

/// What a line says, if it is good news; its header may be wanted, too.
pub(crate) fn reply<R: DeserializeOwned>(line: &[u8]) -> Result<ReplyLine<R>, Problem> {
    let reply: ReplyLine<R> = serde_json::from_slice(line).map_err(|error| unreadable(&error))?;
    match &reply.error {
        None if reply.ok && reply.result.is_some() => Ok(reply),
        None => Err(contradictory()),
        Some(failure) => {
            let revision = revision_refused(&reply.header, failure);
            Err(Problem { revision, ..Failure::clone(failure).into() })
        }
    }
}

/// The result of such a line.
pub(crate) fn result<R: DeserializeOwned>(line: &[u8]) -> Result<R, Problem> {
    reply(line).map(|reply| reply.result.expect("what has no result was no good news"))
}

/// A line that has neither a result nor an error, or both.
pub(crate) fn contradictory() -> Problem {
    Problem::new(OwnCode::Protocol, "the node's reply is neither a success nor a failure")
}

/// A line that is not what the protocol says.
pub(crate) fn unreadable(error: &serde_json::Error) -> Problem {
    let message = format!("can't parse the node's reply: {error}");
    Problem::new(OwnCode::Protocol, message)
        .with_hint("are distdbctl and distdbd the same version?")
}

/// The revision that an answer shows of raft mode, which alone has terms. In the other modes each
/// node counts for itself, but knows by one of raft mode that the key is theirs.
pub(crate) fn revision(header: &Header, of_write: Option<u64>) -> u64 {
    if header.term.is_none() {
        return header.modes_revision.unwrap_or(0);
    }
    // A follower answers a write when the leader has it, and may not have it itself yet.
    header.revision.max(of_write).unwrap_or(0)
}

/// The same of a failure: who hears that a key is there must find it. What a node shows whose state is
/// wrong, no other may ever have.
pub(crate) fn revision_refused(header: &Header, failure: &Failure) -> u64 {
    if failure.code == ErrorCode::Corrupt { 0 } else { revision(header, None) }
}

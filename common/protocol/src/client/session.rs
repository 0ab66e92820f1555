//! A session: what a client has seen, across all nodes.
//!
//! A request carries the session's context (causal mode) and revision (raft mode), so that a node
//! which is behind waits until it has them. The answer's context and revision are merged into the
//! session. That gives read-your-writes, monotonic reads and writes-follow-reads (Terry et al.
//! 1994).

use serde::Deserialize;

use crate::client::decode;
use crate::client::error::{Error, ErrorKind};
use crate::clock::context::Context;
use crate::identity::ClusterId;
use crate::ops::keys::Read;
use crate::ops::reply::ReplyLine;
use crate::ops::request::Request;

/// A client's session: the newest data that the client has seen. Requests carry it, so that no node
/// answers with older data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Seen {
    /// The cluster that the session belongs to; `None` if the session has seen nothing yet.
    pub cluster: Option<ClusterId>,
    /// The writes to keys in causal mode that the client has read or made in this session.
    pub context: Context,
    /// The newest Raft revision that the client has seen in this session.
    pub revision: u64,
}

impl Seen {
    /// Restores a session from its stored fields.
    pub fn new(cluster: Option<ClusterId>, context: Context, revision: u64) -> Self {
        Self { cluster, context, revision }
    }

    /// Extracts the Raft revision and the causal context from the answer `line`, for merging into
    /// the client's session.
    pub fn of(line: &[u8]) -> Result<Self, Error> {
        let reply: ReplyLine<SessionReplyFields> =
            serde_json::from_slice(line).map_err(|error| decode::unreadable(&error))?;
        if let Some(error) = reply.error {
            let revision = decode::revision_refused(&reply.header, &error);
            let context = context(error.context.as_deref())?;
            return Ok(Self { context, revision, ..Self::default() });
        }
        let Some(outcome) = reply.result else { return Ok(Self::default()) };
        let context = context(outcome.context.as_deref())?;
        let revision = decode::revision(&reply.header, outcome.revision);
        Ok(Self { context, revision, ..Self::default() })
    }

    /// Extracts the Raft revision and the causal context from `error`, for merging into the
    /// client's session. Even a failed request reveals data: its write may have taken effect, or
    /// the node may have refused it because of a key's value.
    pub fn by(error: &Error) -> Result<Self, Error> {
        let revision = error.revision();
        let context = context(error.context())?;
        Ok(Self { context, revision, ..Self::default() })
    }

    /// Returns this session, reassigned to the cluster of `other`.
    pub fn with_cluster_of(self, other: &Self) -> Self {
        Self { cluster: other.cluster, ..self }
    }

    /// Returns whether the session has seen nothing yet.
    pub fn is_empty(&self) -> bool {
        self.context.is_empty() && self.revision == 0
    }

    /// Merges the revision and the causal context of the session `other` into this session. Returns
    /// whether this session changed.
    pub fn merge(&mut self, other: &Self) -> bool {
        let before = self.clone();
        self.cluster = self.cluster.or(other.cluster);
        self.context.merge(&other.context);
        self.revision = self.revision.max(other.revision);
        *self != before
    }

    /// Adds the session's Raft revision and causal context to `request`, so that the node won't
    /// answer with older data than the client has already seen. A revision or context that the
    /// caller has set in `request` is not overwritten.
    pub fn tell(&self, request: &mut Request) {
        // Requests that need Raft, such as reads of history, are linearizable by default. Don't
        // downgrade them to the weaker session consistency. Their answers still update the session.
        let is_fresh = request.takes_consensus();
        let options = request.options_mut();
        if let Some(read) = options.read {
            if !read.map_or(!is_fresh, |read| read == Read::Session) {
                return; // The request's read level overrides the session.
            }
            // The read must not return older data than the client has seen. Use `min_revision` for
            // that if this kind of request has the field. If not, leave `read` as `None`, which
            // means linearizable.
            *read = None;
            if let Some(min_revision) = options.min_revision {
                *read = Some(Read::Seen);
                *min_revision = min_revision.or(Some(self.revision).filter(|seen| *seen > 0));
            }
        }
        let Some(context) = options.context.filter(|_| !is_fresh) else { return };
        if context.is_none() && !self.context.is_empty() {
            *context = Some(self.context.clone());
        }
    }
}

/// Returns whether session consistency applies to `request`. If so, the client should send what it
/// has seen along with the request, and record what the answer shows.
pub fn concerns(request: &mut Request) -> bool {
    let is_wait = matches!(request, Request::Wait(_));
    let is_requested = request.read() == Some(Read::Session);
    is_wait || is_requested || request.takes_consensus() || request.context_mut().is_some()
}

fn context(text: Option<&str>) -> Result<Context, Error> {
    text.unwrap_or_default().parse().map_err(|error| {
        Error::new(ErrorKind::Protocol, format!("can't parse the node's reply: {error}"))
    })
}

/// The fields of a reply that tell how recent its data is. The client records them, so that its
/// later reads don't return older data.
#[derive(Deserialize)]
struct SessionReplyFields {
    context: Option<String>,
    revision: Option<u64>,
}

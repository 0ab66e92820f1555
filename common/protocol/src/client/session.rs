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
use crate::ops::status::Hello;

/// The newest state that a session has seen. Nodes must not show the session an older state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Seen {
    /// The cluster that the session belongs to; `None` if the session has seen nothing yet.
    pub cluster: Option<ClusterId>,
    /// The writes that the session has seen in causal mode.
    pub context: Context,
    /// The newest revision that the session has seen in raft mode.
    pub revision: u64,
    /// Whether the session's node is too old to support the read level `seen`.
    pub is_for_old_node: bool,
}

impl Seen {
    /// Restores a session from its stored fields.
    pub fn new(cluster: Option<ClusterId>, context: Context, revision: u64) -> Self {
        Self { cluster, context, revision, is_for_old_node: false }
    }

    /// Adapts the session's reads to the node that has sent `hello`.
    pub fn for_node(self, hello: &Hello) -> Self {
        Self { is_for_old_node: lacks_seen(hello), ..self }
    }

    /// Extracts the state that a node has shown to the client in the answer `line`.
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

    /// Extracts the state that a failed request has shown to the client: a write that took effect
    /// despite the error, or the state that made the node refuse.
    pub fn by(error: &Error) -> Result<Self, Error> {
        let revision = error.revision();
        let context = context(error.context())?;
        Ok(Self { context, revision, ..Self::default() })
    }

    /// Takes the cluster id from `other`.
    pub fn with_cluster_of(self, other: &Self) -> Self {
        Self { cluster: other.cluster, ..self }
    }

    /// Returns whether the session has seen nothing yet.
    pub fn is_empty(&self) -> bool {
        self.context.is_empty() && self.revision == 0
    }

    /// Adds what `other` has seen. Returns whether anything changed.
    pub fn merge(&mut self, other: &Self) -> bool {
        let before = self.clone();
        self.cluster = self.cluster.or(other.cluster);
        self.context.merge(&other.context);
        self.revision = self.revision.max(other.revision);
        *self != before
    }

    /// Adds the session's revision and context to `request`, unless the request sets its own.
    pub fn tell(&self, request: &mut Request) {
        // Requests that exist only in raft mode are linearizable by default, and keep that default.
        // Their answers are still merged into the session.
        let is_fresh = request.takes_consensus();
        let options = request.options_mut();
        if let Some(read) = options.read {
            if !read.map_or(!is_fresh, |read| read == Read::Session) {
                return; // The request's read level overrides the session.
            }
            // Default to a linearizable read: if the request can't carry a minimum revision, only
            // that level is sure to be as new as the session.
            *read = None;
            if let Some(min_revision) = options.min_revision {
                *read = Some(if self.is_for_old_node { Read::Session } else { Read::Seen });
                *min_revision = min_revision.or(Some(self.revision).filter(|seen| *seen > 0));
            }
        }
        let Some(context) = options.context.filter(|_| !is_fresh) else { return };
        if context.is_none() && !self.context.is_empty() {
            *context = Some(self.context.clone());
        }
    }
}

/// Returns whether a node refuses the read level `seen`, as version 0.1 does. The fallback
/// `session` is just as fresh, but waits instead of failing if the cluster never had the revision.
pub fn lacks_seen(hello: &Hello) -> bool {
    hello.version.starts_with("0.1.")
}

/// Returns whether a session applies to `request`.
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

/// The fields of a result that a session needs.
#[derive(Deserialize)]
struct SessionReplyFields {
    context: Option<String>,
    revision: Option<u64>,
}

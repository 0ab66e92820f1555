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

/// What a session has seen.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Seen {
    /// In which cluster; none where nothing was seen yet.
    pub cluster: Option<ClusterId>,
    /// In causal mode: these writes.
    pub context: Context,
    /// In raft mode: the state up to this revision.
    pub revision: u64,
    /// Whether the node that is asked lacks the read `seen`.
    pub is_for_old_node: bool,
}

impl Seen {
    /// A session that was stored.
    pub fn new(cluster: Option<ClusterId>, context: Context, revision: u64) -> Self {
        Self { cluster, context, revision, is_for_old_node: false }
    }

    /// Adapts the session's reads to the node that has sent `hello`.
    pub fn for_node(self, hello: &Hello) -> Self {
        Self { is_for_old_node: lacks_seen(hello), ..self }
    }

    /// What the node that gave this answer has seen.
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

    /// What was seen by a request that failed: a write that took effect all the same, or the reason
    /// why it was refused.
    pub fn by(error: &Error) -> Result<Self, Error> {
        let revision = error.revision();
        let context = context(error.context())?;
        Ok(Self { context, revision, ..Self::default() })
    }

    /// Takes the cluster id from `other`.
    pub fn with_cluster_of(self, other: &Self) -> Self {
        Self { cluster: other.cluster, ..self }
    }

    /// Whether nothing was seen.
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

    /// Adds the session's position to a request, unless the request has its own.
    pub fn tell(&self, request: &mut Request) {
        // What only raft mode has is linearizable by default; what it sees counts all the same.
        let is_fresh = request.takes_consensus();
        let options = request.options_mut();
        if let Some(read) = options.read {
            if !read.map_or(!is_fresh, |read| read == Read::Session) {
                return; // So it is wanted, whatever was seen.
            }
            // A read that can't name a revision is only as new as the session if it is linearizable.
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

/// Whether a node refuses the read `seen`, as version 0.1 does. `session` is as fresh, but waits
/// for a revision that the cluster never had.
pub fn lacks_seen(hello: &Hello) -> bool {
    hello.version.starts_with("0.1.")
}

/// Whether sessions apply to this request.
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

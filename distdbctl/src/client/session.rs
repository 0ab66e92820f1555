//! A session: what a shell script has seen, in a small file, whichever nodes it asks and however
//! many commands it runs side by side.
//!
//! The file is one line of JSON:
//!
//! ```text
//! {"version":1,"cluster":"7d1f00c2a9e3b456","context":"000000000000001a:5","revision":42}
//! ```
//!
//! `cluster` is where it was seen: another one is asked nothing. `context` is what was seen in causal
//! mode, `revision` what was seen in raft mode. A request carries both, so that a node which is behind waits until it has them; what the answer has seen
//! is merged into the file before it is printed. That gives read-your-writes, monotonic reads and
//! writes-follow-reads (Terry et al. 1994).
//!
//! # Invariants
//!
//! - The file only grows: a merge takes the greater of each entry.
//! - It is never torn: it is replaced as a whole. Who only reads it needs no lock.
//! - Of commands that run side by side none undoes what another has merged (C17): each holds the
//!   file's own lock from reading to replacing it.
//! - Nothing else is left beside it, unless a process is killed in the instant between writing the
//!   new file and renaming it.
//!
//! A file that is not there, or is empty (`mktemp` makes such), is a session that has seen nothing.
//! It is not synced: after a power cut it may be as it was some seconds before.

pub(crate) mod file;
pub(crate) mod running;

use common::clock::context::Context;
use common::identity::ClusterId;
use common::ops::keys::{Get, Range, Read};
use common::ops::reply::ReplyLine;
use common::ops::request::Request;
use common::ops::status::Hello;
use serde::Deserialize;

use crate::client::decode;
use crate::term::problem::{OwnCode, Problem};

/// What a session has seen.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    /// In which cluster; none where nothing was seen yet.
    cluster: Option<ClusterId>,
    /// In causal mode: these writes.
    context: Context,
    /// In raft mode: the state up to this revision.
    revision: u64,
    /// Whether the node that is asked lacks the read `seen`. It is not kept in the file.
    is_for_old_node: bool,
}

impl Seen {
    /// Adapts the session's reads to the node that has sent `hello`.
    pub(crate) fn for_node(self, hello: &Hello) -> Self {
        Self { is_for_old_node: lacks_seen(hello), ..self }
    }

    /// What the node that gave this answer has seen.
    pub(crate) fn of(line: &[u8]) -> Result<Self, Problem> {
        let reply: ReplyLine<Outcome> =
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
    pub(crate) fn by(problem: &Problem) -> Result<Self, Problem> {
        let revision = problem.revision;
        let context = context(problem.context.as_deref())?;
        Ok(Self { context, revision, ..Self::default() })
    }

    /// Takes the cluster id from `other`.
    pub(crate) fn with_cluster_of(self, other: &Self) -> Self {
        Self { cluster: other.cluster, ..self }
    }

    /// Whether nothing was seen.
    fn is_empty(&self) -> bool {
        self.context.is_empty() && self.revision == 0
    }

    /// Adds what `other` has seen. Returns whether anything changed.
    fn merge(&mut self, other: &Self) -> bool {
        let before = self.clone();
        self.cluster = self.cluster.or(other.cluster);
        self.context.merge(&other.context);
        self.revision = self.revision.max(other.revision);
        *self != before
    }

    /// Adds the session's position to a request, unless the request has its own.
    pub(crate) fn tell(&self, request: &mut Request) {
        // What is asked of raft mode alone is fresh; what was seen by it counts all the same.
        if request.takes_consensus() {
            return;
        }
        if let Request::Get(Get { read, min_revision, .. })
        | Request::List(Range { read, min_revision, .. }) = request
        {
            if !matches!(read, None | Some(Read::Session)) {
                return; // So it is wanted, whatever was seen.
            }
            *read = Some(if self.is_for_old_node { Read::Session } else { Read::Seen });
            *min_revision = min_revision.or(Some(self.revision).filter(|seen| *seen > 0));
        }
        let Some(context) = request.context_mut() else { return };
        if context.is_none() && !self.context.is_empty() {
            *context = Some(self.context.clone());
        }
    }
}

/// Whether a node refuses the read `seen`, as version 0.1 does. `session` is as fresh, but waits
/// for a revision that the cluster never had.
pub(crate) fn lacks_seen(hello: &Hello) -> bool {
    hello.version.starts_with("0.1.")
}

/// Whether sessions apply to this request.
pub(crate) fn concerns(request: &mut Request) -> bool {
    let is_wait = matches!(request, Request::Wait(_));
    is_wait || request.takes_consensus() || request.context_mut().is_some()
}

fn context(text: Option<&str>) -> Result<Context, Problem> {
    text.unwrap_or_default().parse().map_err(|error| {
        Problem::new(OwnCode::Protocol, format!("can't parse the node's reply: {error}"))
    })
}

/// The fields of a result that a session needs.
#[derive(Deserialize)]
struct Outcome {
    context: Option<String>,
    revision: Option<u64>,
}

#[cfg(test)]
mod tests;

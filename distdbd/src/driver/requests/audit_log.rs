//! The audit log: it records who requests changes. Permitted administrative requests are always
//! logged; denied ones and other writes only at debug level. Values are never logged.
//!
//! A request is logged before it is carried out, so one that is then refused gets a second line.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use common::node::Node;
use common::step::RequestId;
use distdb_protocol::ops::agents::AgentInvite;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::needs::Need;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::trust::Invite;
use tracing::Level;

/// The list of keys in an audit log line is cut off after this many characters, so that a client
/// can't fill the log with a few requests.
const KEYS_CHARS_MAX: usize = 256;

/// The most unanswered requests that the audit log remembers in order to log their refusal. A limit
/// is needed, because a request whose client has disconnected may never be answered.
const OPEN_MAX: usize = 1_024;

/// The most refused requests that the audit log records per [`PERIOD`]. The next refusal that is
/// logged says how many were omitted.
const REFUSALS_MAX: u64 = 60;
const PERIOD: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(crate) struct AuditLog {
    open: BTreeMap<RequestId, LoggedRequest>,
    /// For limiting the log lines about refused requests: when the current [`PERIOD`] began, and
    /// the number of refusals since.
    period: Option<(Instant, u64)>,
    omitted: u64,
}

struct LoggedRequest {
    user: String,
    uid: u32,
    etcd_user: Option<String>,
    op: &'static str,
    what: String,
}

impl AuditLog {
    /// Writes the audit log line for a request that changes something, if the log level includes
    /// it. Call this before carrying out the request, so that no change takes effect unlogged.
    pub(super) fn on_request(&mut self, node: &Node, id: RequestId, call: &mut Call) {
        let Some(logged) = log(node, call) else { return };
        if self.open.len() >= OPEN_MAX {
            self.open.pop_first();
        }
        self.open.insert(id, logged);
    }

    /// Writes a second audit log line if a request that was logged at level `info` is then refused.
    /// For any other outcome, logs nothing.
    pub(in crate::driver) fn on_reply(&mut self, id: RequestId, failure: Option<&Failure>) {
        let is_refusal = |failure: &&Failure| match failure.applied {
            Some(applied) => applied == Applied::No,
            None => failure.code == ErrorCode::Denied,
        };
        let Some((logged, failure)) = self.open.remove(&id).zip(failure.filter(is_refusal)) else {
            return;
        };
        self.period.take_if(|(start, _)| start.elapsed() >= PERIOD);
        let (_, count) = self.period.get_or_insert_with(|| (Instant::now(), 0));
        *count += 1;
        if *count > REFUSALS_MAX {
            self.omitted += 1;
            return;
        }
        let LoggedRequest { user, uid, etcd_user, op, what } = logged;
        let omitted = Some(std::mem::take(&mut self.omitted)).filter(|count| *count > 0);
        let error = failure.code.as_str();
        tracing::info!(user, uid, etcd_user, op, error, omitted, %what, "change refused");
    }
}

/// Writes an audit log line if `call` requests a change. Permitted administrative requests are
/// logged at level `info`, and their details are returned. Other changes are logged at level
/// `debug`, and return `None`.
fn log(node: &Node, call: &mut Call) -> Option<LoggedRequest> {
    let administers = call.request.administers();
    if !(administers || tracing::enabled!(Level::DEBUG) && call.request.is_write()) {
        return None;
    }
    // For a request on behalf of an etcd user, assume that this user is authorized. This node's
    // copy of the permissions may be stale, so checking it could log a permitted request as denied.
    let is_named = call.request.etcd_user().is_some_and(|user| !user.name.is_empty());
    let allowed = node.permit(call).is_ok() && (is_named || node.would_authorize(&call.request));
    let (uid, user, node) = call.user.as_ref()?.actor.parts()?;
    let op = call.request.name();
    let what = || details(call.request.unwrapped());
    let etcd_user =
        call.request.etcd_user().map(|user| &*user.name).filter(|name| !name.is_empty());
    // Denied requests are logged only at debug level, because anybody can send them without limit.
    if !(administers && allowed) {
        tracing::debug!(node, user, uid, etcd_user, op, what = %what(), allowed, "change requested");
        return None;
    }
    let what = what();
    tracing::info!(node, user, uid, etcd_user, op, %what, "change requested");
    let user = user.to_owned();
    let etcd_user = etcd_user.map(str::to_owned);
    Some(LoggedRequest { user, uid, etcd_user, op, what })
}

fn details(request: &Request) -> String {
    if !matches!(request.need(), Need::Admin | Need::Urls) {
        let keys = request.selections();
        let mut shown = keys
            .iter()
            .map(|selection| match selection {
                Selection::Key(key) => format!("{key:?}"),
                Selection::Prefix(prefix) => format!("{prefix:?}*"),
            })
            .collect::<Vec<_>>()
            .join(",");
        if let Some((end, _)) = shown.char_indices().nth(KEYS_CHARS_MAX) {
            shown.replace_range(end.., &format!("... ({} in all)", keys.len()));
        }
        return shown;
    }
    // When a cluster secret is added, log only its id. The request holds the secret's full hash,
    // with which a reader of the log could impersonate the cluster.
    if let Request::Secrets(params) = request
        && let Some(added) = params.added()
    {
        return format!("add {}", added.id());
    }
    let mut shown = request.clone();
    if let Request::EtcdAuthChange(change) = &mut shown {
        *change = change.without_secrets();
    }
    let line = Call::new(shown).to_line();
    let line = String::from_utf8_lossy(line.trim_ascii_end());
    if let Request::MemberInvite(Invite { verifier, .. })
    | Request::AgentInvite(AgentInvite { verifier, .. }) = request
    {
        return format!("{line} as {}", verifier.id());
    }
    line.into_owned()
}

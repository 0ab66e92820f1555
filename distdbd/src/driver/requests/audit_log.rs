//! The audit log: it records who requests changes. Permitted administrative requests are always
//! logged; denied ones and other writes only at debug level. Values are never logged.
//!
//! The line is written before the request is judged, so a refusal gets a second one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use common::node::Node;
use common::ops::agents::AgentInvite;
use common::ops::failure::{Applied, ErrorCode, Failure};
use common::ops::keys::Selection;
use common::ops::needs::Need;
use common::ops::request::{Call, Request};
use common::ops::trust::Invite;
use common::protocol::RequestId;
use tracing::Level;

/// So that no writer can fill the log with a few requests.
const KEYS_CHARS_MAX: usize = 256;

/// The most logged requests that wait for an answer. One whose client has left may never get it.
const OPEN_MAX: usize = 1_024;

/// The most lines about refusals in a period. The next line has the number of those left out.
const REFUSALS_MAX: u64 = 60;
const PERIOD: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(crate) struct AuditLog {
    open: BTreeMap<RequestId, LoggedRequest>,
    /// The start of the period, and its refusals.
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
    /// Logs a call before it is carried out, so that nothing takes effect without a line.
    pub(super) fn on_request(&mut self, node: &Node, id: RequestId, call: &mut Call) {
        let Some(logged) = log(node, call) else { return };
        if self.open.len() >= OPEN_MAX {
            self.open.pop_first();
        }
        self.open.insert(id, logged);
    }

    /// Logs it if a request that has a line was refused.
    pub(in crate::driver) fn on_reply(&mut self, id: RequestId, failure: Option<&Failure>) {
        let is_refusal = |it: &&Failure| match it.applied {
            Some(applied) => applied == Applied::No,
            None => it.code == ErrorCode::Denied,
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
        let omitted = Some(std::mem::take(&mut self.omitted)).filter(|it| *it > 0);
        let error = failure.code.as_str();
        tracing::info!(user, uid, etcd_user, op, error, omitted, %what, "change refused");
    }
}

/// Returns the request if its line has the level `info`.
fn log(node: &Node, call: &mut Call) -> Option<LoggedRequest> {
    let administers = call.request.administers();
    if !(administers || tracing::enabled!(Level::DEBUG) && call.request.is_write()) {
        return None;
    }
    // A named user may have got the permission with an entry that this node has yet to apply.
    let is_named = call.request.etcd_user().is_some_and(|it| !it.name.is_empty());
    let allowed = node.permit(call).is_ok() && (is_named || node.would_authorize(&call.request));
    let (uid, user, node) = call.user.as_ref()?.actor.parts()?;
    let op = call.request.name();
    let what = || details(call.request.unwrapped());
    let etcd_user = call.request.etcd_user().map(|it| &*it.name).filter(|it| !it.is_empty());
    // Anybody can send refused requests without end.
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
    // The whole hash is enough to impersonate the cluster.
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

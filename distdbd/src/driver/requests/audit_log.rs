//! The audit log: it records who requests changes. Permitted administrative requests are always
//! logged; denied ones and other writes only at debug level. Values are never logged.

use common::node::Node;
use common::ops::agents::AgentInvite;
use common::ops::keys::Selection;
use common::ops::needs::Need;
use common::ops::request::{Call, Request};
use common::ops::trust::Invite;
use tracing::Level;

/// So that no writer can fill the log with a few requests.
const KEYS_CHARS_MAX: usize = 256;

/// Logs a call before it is carried out, so that nothing takes effect without a line.
pub(super) fn log(node: &Node, call: &mut Call) {
    let administers = call.request.administers();
    if !(administers || tracing::enabled!(Level::DEBUG) && call.request.is_write()) {
        return;
    }
    // A named user may have got the permission with an entry that this node has yet to apply.
    let is_named = call.request.etcd_user().is_some_and(|it| !it.name.is_empty());
    let allowed = node.permit(call).is_ok() && (is_named || node.would_authorize(&call.request));
    let Some((uid, user, node)) = call.user.as_ref().and_then(|it| it.actor.parts()) else {
        return;
    };
    let (op, what) = (call.request.name(), || details(call.request.unwrapped()));
    let etcd_user = call.request.etcd_user().map(|it| &*it.name).filter(|it| !it.is_empty());
    // Anybody can send refused requests without end.
    if administers && allowed {
        tracing::info!(node, user, uid, etcd_user, op, what = %what(), "change requested");
    } else {
        tracing::debug!(node, user, uid, etcd_user, op, what = %what(), allowed, "change requested");
    }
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

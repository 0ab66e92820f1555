//! Warns if the access rules give the gateway's Unix user no permission at all.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::ops::etcd_auth::{AuthFacts, AuthQuery, AuthQuestion};
use distdb_protocol::ops::failure::{ErrorCode, Reason};
use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::request::Request;

use crate::node::{CallContext, NodeHandle, TIMEOUT};

/// How often a background task checks that the gateway's Unix user still has permission to use
/// keys. Health probes make the same check on their own.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Fails if the gateway's Unix user may neither read nor write any key. The error gives the cause
/// and the fix.
pub(crate) async fn check_any(context: &CallContext) -> Result<(), String> {
    // Send a dummy query, to see whether the daemon denies it. The daemon does so only if the
    // gateway's Unix user has no permission for any key at all. Any other outcome passes the check.
    let outcome = query_locally(context, AuthQuestion::Token(String::new())).await;
    match outcome {
        Err(error) if matches!(error.reason(), Some(Reason::EtcdAuth(_))) => Ok(()),
        Err(error) if error.code() == Some(ErrorCode::Denied) => {
            Err(format!("the gateway's user may use no key: {error}"))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Runs [`check_any`] periodically, and logs when it begins to fail and when it passes again.
pub(crate) async fn monitor(node: &Arc<NodeHandle>) -> Infallible {
    let context = CallContext::new(node, TIMEOUT);
    let mut was_denied = false;
    loop {
        let outcome = check_any(&context).await;
        match (&outcome, was_denied) {
            (Err(reason), false) => tracing::error!("{reason}"),
            (Ok(()), true) => tracing::info!("the gateway's user has permissions again"),
            (Err(_), true) | (Ok(()), false) => {}
        }
        was_denied = outcome.is_err();
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn query_locally(context: &CallContext, ask: AuthQuestion) -> Result<AuthFacts, Error> {
    context.request(Request::EtcdAuth(AuthQuery { ask, read: Some(Read::Stale) })).await
}

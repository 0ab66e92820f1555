//! Stops requests that this node has authorized with access rules that may be outdated, because the
//! node lags behind the leader.

use crate::identity::NodeId;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::request::{Call, Request};
use crate::raft_mode::clients::pending::PendingRequest;
use crate::raft_mode::failures::RETRY_AFTER_MS;
use crate::raft_mode::replica::Replica;

/// Returns the digest (hash) of the access rules with which this node authorized a write, if those
/// rules may be outdated. The digest is sent with the write, and the leader accepts the write only
/// if its own rules match.
pub(super) fn rules_to_confirm(
    pending: &PendingRequest,
    replica: &Replica,
    leader: NodeId,
) -> Option<u64> {
    let raft = replica.raft();
    let current = replica.rules_digest();
    let unconfirmed =
        pending.rules.filter(|digest| *digest != current || raft.may_lag(replica.now()));
    unconfirmed.or(pending.omits_user.then_some(current)).filter(|_| raft.sends_reports(leader))
}

/// Fails if this node authorized the request with access rules that may be outdated. Used for
/// administrative requests: unlike writes, they carry no hash of the rules for the leader to check.
pub(super) fn check_rules(pending: &PendingRequest, replica: &Replica) -> Result<(), Failure> {
    if pending.rules.is_some_and(|digest| digest != replica.rules_digest() || lags(replica)) {
        return Err(not_ready("the node lags, and may have outdated access rules"));
    }
    Ok(())
}

/// Fails a write that lacks its etcd user name if the cluster may have reached version 3 by now.
/// Writes encoded before that version omit the user, so the leader could not check the user's
/// permissions.
pub(super) fn check_omission(
    pending: &PendingRequest,
    replica: &Replica,
    leader: NodeId,
) -> Result<(), Failure> {
    let raft = replica.raft();
    let is_unsure = || !raft.leads() && raft.sends_reports(leader) && lags(replica);
    if pending.omits_user && (raft.configuration().version() >= 3 || is_unsure()) {
        return Err(not_ready("the cluster's version may have changed since the write arrived"));
    }
    Ok(())
}

/// Whether a call must be stopped if the access rules change while it is under way. Renewing and
/// releasing are exempt, so that an unrelated change does not end a user's leases and locks.
pub(super) fn depends_on_rules(call: &Call) -> bool {
    use Request::{LeaseKeepAlive, LeaseKeepAliveUnlogged, LeaseRevoke, Resign, Unlock};
    let is_of_holder = matches!(
        call.request,
        LeaseKeepAlive(_) | LeaseKeepAliveUnlogged(_) | LeaseRevoke(_) | Unlock(_) | Resign(_)
    );
    !is_of_holder && call.user.as_ref().is_some_and(|user| !user.is_privileged)
}

fn lags(replica: &Replica) -> bool {
    let raft = replica.raft();
    let now = replica.now();
    raft.was_leaderless(now) || raft.lacking() > 0 && raft.may_lag(now)
}

fn not_ready(message: &'static str) -> Failure {
    Failure::new(ErrorCode::NotReady, message).retry_after_ms(RETRY_AFTER_MS)
}

//! Stops requests that this node has permitted, when it may have missed a change of permissions.

use crate::identity::NodeId;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::request::{Call, Request};
use crate::raft_mode::clients::pending::PendingRequest;
use crate::raft_mode::failures::RETRY_AFTER_MS;
use crate::raft_mode::replica::Replica;

/// The digest that the leader must compare with its own before it accepts a write.
pub(super) fn rules_to_confirm(
    pending: &PendingRequest,
    replica: &Replica,
    leader: NodeId,
) -> Option<u64> {
    let raft = replica.raft();
    let current = replica.rules_digest();
    let unconfirmed = pending.rules.filter(|it| *it != current || raft.may_lag(replica.now()));
    unconfirmed.or(pending.omits_user.then_some(current)).filter(|_| raft.sends_reports(leader))
}

/// For requests that go to the leader without a digest.
pub(super) fn check_rules(pending: &PendingRequest, replica: &Replica) -> Result<(), Failure> {
    if pending.rules.is_some_and(|it| it != replica.rules_digest() || lags(replica)) {
        return Err(not_ready("the node lags, and may have outdated access rules"));
    }
    Ok(())
}

/// A write that omits its etcd user must not reach a cluster that may have users by now.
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

/// Whether a change of the access rules must stop a call. An unrelated one must not end the leases
/// and locks that a user has already.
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

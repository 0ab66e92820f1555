//! Stops requests that this node has authorized with access rules that may be outdated, because the
//! node lags behind the leader.

use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::request::{Call, Request};

use crate::modes::raft::clients::pending::PendingRequest;
use crate::modes::raft::failures::RETRY_AFTER_MS;
use crate::modes::raft::replica::Replica;

/// Returns the hash of the access rules with which this node authorized a write, if they may be
/// outdated. The hash is forwarded with the write, and the leader rejects the write unless its own
/// rules have the same hash. `None` means that the leader does no such check.
pub(super) fn rules_to_confirm(pending: &PendingRequest, replica: &Replica) -> Option<u64> {
    let raft = replica.raft();
    let current = replica.rules_digest();
    pending.rules.filter(|digest| *digest != current || raft.may_lag(replica.now()))
}

/// Fails if this node authorized an administrative request with access rules that may be outdated.
/// For writes the leader does this check, but administrative requests carry no hash of the rules
/// for it to compare.
pub(super) fn check_rules(pending: &PendingRequest, replica: &Replica) -> Result<(), Failure> {
    if pending.rules.is_some_and(|digest| digest != replica.rules_digest() || lags(replica)) {
        return Err(not_ready("the node lags, and may have outdated access rules"));
    }
    Ok(())
}

/// Whether `call` must be rejected if the access rules change between its authorization and its
/// execution.
///
/// Privileged users are exempt. So are calls that renew or release a lease or lock. Otherwise an
/// unrelated change of the rules could make a user lose a lease or lock.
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

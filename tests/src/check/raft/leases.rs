//! A client never believes that it holds a lease or a lock that the cluster has ended.
//!
//! The cluster has ended it as soon as any node knows that entry to be committed. As the state
//! grants an exclusive lock to one claim at a time, no two clients believe that they hold it.
//!
//! Source: pitfalls T1, T4, T6. TLA+: `NoEarlyExpiry`. It catches the mutant
//! `a_lease_counts_from_its_answer`.

use common::identity::LeaseId;
use common::key::Key;
use common::kv::state::State;

/// What the client library tells its user at some moment.
#[derive(Debug, Clone)]
pub struct LeaseBelief {
    pub lease: LeaseId,
    /// The lock that is held under the lease, with its token.
    pub lock: Option<(Key, u64)>,
}

/// `state` has all that is committed at that moment.
pub(super) fn judge(
    state: &State,
    LeaseBelief { lease, lock }: &LeaseBelief,
) -> Result<(), String> {
    if state.leases.get(*lease).is_none() {
        return Err(format!("a client relies on the lease {lease}, which has ended"));
    }
    let Some((name, token)) = lock else { return Ok(()) };
    let is_held = state.locks.is_held(name, *token) == Some(true);
    if is_held && state.locks.lease_of(name, *token) == Some(*lease) {
        return Ok(());
    }
    Err(format!("a client relies on the token {token} of {name}, which it does not hold"))
}

//! A client never believes that it holds a lease or a lock that the cluster has ended.
//!
//! A lease or lock has ended as soon as any node knows that the entry which ends it is committed.
//! The state grants an exclusive lock to one client at a time, so this property also means that two
//! clients never both believe that they hold it.
//!
//! Source: pitfalls T1, T4, T6. TLA+: `NoEarlyExpiry`. It catches the mutant
//! `a_lease_counts_from_its_answer`.

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_store::kv::state::State;

/// The lease and lock that the client library reports as held at some moment.
#[derive(Debug, Clone)]
pub struct LeaseBelief {
    pub lease: LeaseId,
    /// The name and fencing token of the lock that is held under the lease, if any.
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

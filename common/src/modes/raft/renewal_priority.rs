//! Decides which writes overtake those that a busy leader holds back: the renewals of leases and of
//! agents' enrolments. They are short, and a delay would cost a live holder its lease.

use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::request::Request;
use distdb_protocol::sizes::{ENTRY_BYTES_MAX, UNCOMMITTED_BYTES_MAX, UNSYNCED_BYTES_MAX};
use distdb_store::kv::command::{Command, Proposal};

use crate::modes::raft::replica::Replica;

/// The size limit for a command to be recognized as a lease renewal; longer commands are not even
/// decoded. A renewal holds little more than the names of a user and a node.
pub(super) const RENEWAL_BYTES_MAX: usize = 1_024;

/// Lease renewals are still accepted when the leader's backlog of unsynced or unapplied entries is
/// up to this many bytes over its limit. The last ordinary write can overshoot the limit by one
/// maximal entry, so the margin is two.
const EXCESS_BYTES_MAX: u64 = 2 * ENTRY_BYTES_MAX as u64;

/// Whether `command` is a renewal that a busy leader may propose ahead of the writes that it is
/// delaying. Renewals of leases and of agents' enrolments qualify, since a delay could let those
/// expire.
///
/// A lease must already exist, or its renewal might overtake its own grant. Nothing qualifies
/// during a leadership transfer, which needs the log to stop growing.
pub(super) fn may_overtake(replica: &Replica, command: &[u8]) -> bool {
    let raft = replica.raft();
    let is_open = raft.leads() && !raft.is_transferring() && !raft.is_retiring();
    let has_space = raft.unsynced_bytes() < UNSYNCED_BYTES_MAX as u64 + EXCESS_BYTES_MAX
        && raft.unapplied_bytes() < UNCOMMITTED_BYTES_MAX as u64 + EXCESS_BYTES_MAX;
    let is_renewal = |Proposal { command, .. }| {
        let lease = command.request().and_then(renewed_lease);
        lease.is_some_and(|lease| replica.state().leases.get(lease).is_some())
            || matches!(command, Command::Enrol(request) if request.invitation.is_none())
    };
    command.len() <= RENEWAL_BYTES_MAX
        && is_open
        && has_space
        && Proposal::read(command).is_some_and(is_renewal)
}

pub(super) fn renewed_lease(request: &Request) -> Option<LeaseId> {
    let (Request::LeaseKeepAlive(renewal) | Request::LeaseKeepAliveUnlogged(renewal)) = request
    else {
        return None;
    };
    Some(renewal.lease)
}

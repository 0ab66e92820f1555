//! Decides which writes pass those that a leader holds back: the renewals of leases and of agents'
//! enrolments. They are short, and a delay would cost a live holder its lease.

use crate::identity::LeaseId;
use crate::kv::command::{Command, Proposal};
use crate::ops::request::Request;
use crate::raft_mode::replica::Replica;
use crate::sizes::{ENTRY_BYTES_MAX, UNCOMMITTED_BYTES_MAX, UNSYNCED_BYTES_MAX};

/// Longer commands are not decoded. A renewal has little more than the names of a user and a node.
pub(super) const RENEWAL_BYTES_MAX: usize = 1_024;

/// How far renewals may exceed the limits of the log. The last other write may take half of it.
const EXCESS_BYTES_MAX: u64 = 2 * ENTRY_BYTES_MAX as u64;

/// Whether this node leads, and takes a write however full its backlog is. A lease that does not
/// exist may be granted by a held write, and a handover needs a log that stands still.
pub(super) fn may_overtake(replica: &Replica, command: &[u8]) -> bool {
    let raft = replica.raft();
    let is_open = raft.leads() && !raft.is_transferring() && !raft.is_retiring();
    let has_space = raft.unsynced_bytes() < UNSYNCED_BYTES_MAX as u64 + EXCESS_BYTES_MAX
        && raft.unapplied_bytes() < UNCOMMITTED_BYTES_MAX as u64 + EXCESS_BYTES_MAX;
    let is_renewal = |Proposal { command, .. }| {
        let lease = command.request().and_then(renewed_lease);
        lease.is_some_and(|lease| replica.state().leases.get(lease).is_some())
            || matches!(command, Command::Enrol(it) if it.invitation.is_none())
    };
    command.len() <= RENEWAL_BYTES_MAX
        && is_open
        && has_space
        && Proposal::read(command).is_some_and(is_renewal)
}

pub(super) fn renewed_lease(request: &Request) -> Option<LeaseId> {
    let (Request::LeaseKeepAlive(it) | Request::LeaseKeepAliveUnlogged(it)) = request else {
        return None;
    };
    Some(it.lease)
}

//! Keeps a logged lease from expiring while its renewal waits in the log.
//!
//! A renewal counts from the timestamp of its entry, but the client sends the next renewal only
//! after it has the answer. So if the entry is still unapplied after half of the TTL, the leader
//! proposes the renewal again.

use std::collections::BTreeMap;

use bytes::Bytes;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::term::Index;
use distdb_store::kv::command::{Origin, Proposal};

use crate::modes::raft::replica::Replica;

/// The lease renewals that this leader has proposed and that may still be unapplied, the latest one
/// for each lease. A renewal that waits too long is proposed again. Applied ones are removed at the
/// next heartbeat.
#[derive(Debug, Default)]
pub(super) struct UnappliedRenewals(BTreeMap<LeaseId, UnappliedRenewal>);

#[derive(Debug)]
struct UnappliedRenewal {
    /// The log index at which the client's lease renewal was first proposed.
    index: Index,
    command: Bytes,
    /// When this lease renewal was last proposed, in milliseconds on the clock that timestamps log
    /// entries.
    log_ms: u64,
}

impl UnappliedRenewals {
    pub(super) fn on_proposed(
        &mut self,
        lease: LeaseId,
        index: Index,
        command: Bytes,
        log_ms: u64,
    ) {
        self.0.insert(lease, UnappliedRenewal { index, command, log_ms });
    }

    /// Returns the lease renewals to propose again, because their log entries are still unapplied
    /// after half of the lease's TTL. Skips the commands that `has_space` rejects.
    pub(super) fn due(
        &mut self,
        replica: &Replica,
        mut has_space: impl FnMut(&Bytes) -> bool,
    ) -> Vec<Bytes> {
        let raft = replica.raft();
        let now_ms = replica.stamp().log_ms;
        self.0.retain(|_, renewal| raft.leads() && renewal.index.0 > raft.applied_index());
        let repeat = |(lease, renewal): (&LeaseId, &mut UnappliedRenewal)| {
            let half_ms = replica.state().leases.get(*lease)?.ttl_ms / 2;
            let is_due = now_ms.saturating_sub(renewal.log_ms) >= half_ms;
            let Proposal { origin, command, .. } =
                is_due.then(|| Proposal::read(&renewal.command))??;
            // This renewal is stuck in the log, so propose a copy to keep the lease alive. Remove
            // the request id and the idempotency key, or the copy would be skipped as a duplicate.
            // Keep the user, whose permissions are checked again.
            let command = command.encode(&Origin { tag: None, once: None, ..origin });
            has_space(&command).then(|| renewal.log_ms = now_ms).map(|()| command)
        };
        self.0.iter_mut().filter_map(repeat).collect()
    }
}

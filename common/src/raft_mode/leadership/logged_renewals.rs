//! A lease does not end while its renewal waits in the log.
//!
//! A renewal counts from the time in its entry, but its client sends the next one only when it has
//! the answer. So if the entry waits for half of the TTL, the leader repeats it.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::identity::LeaseId;
use crate::kv::command::{Origin, Proposal};
use crate::raft_mode::replica::Replica;
use crate::term::Index;

/// The last renewal of each lease that this leader has proposed since its last heartbeat, or has
/// yet to apply.
#[derive(Debug, Default)]
pub(super) struct UnappliedRenewals(BTreeMap<LeaseId, UnappliedRenewal>);

#[derive(Debug)]
struct UnappliedRenewal {
    /// The client's entry.
    index: Index,
    command: Bytes,
    /// The log's clock in that entry, or in its last repetition.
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

    /// The repetitions that are due, as far as the log `has_space` for them.
    pub(super) fn due(
        &mut self,
        replica: &Replica,
        mut has_space: impl FnMut(&Bytes) -> bool,
    ) -> Vec<Bytes> {
        let raft = replica.raft();
        let now_ms = replica.stamp().log_ms;
        self.0.retain(|_, it| raft.leads() && it.index.0 > raft.applied_index());
        let repeat = |(lease, it): (&LeaseId, &mut UnappliedRenewal)| {
            let half_ms = replica.state().leases.get(*lease)?.ttl_ms / 2;
            let is_due = now_ms.saturating_sub(it.log_ms) >= half_ms;
            let Proposal { origin, command, .. } =
                is_due.then(|| Proposal::read(&it.command))??;
            // With its ids, it would count as a duplicate. Its user is checked again.
            let command = command.encode(&Origin { tag: None, once: None, ..origin });
            has_space(&command).then(|| it.log_ms = now_ms).map(|()| command)
        };
        self.0.iter_mut().filter_map(repeat).collect()
    }
}

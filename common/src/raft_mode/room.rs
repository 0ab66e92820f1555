//! Whether a leader accepts a write: there must be room in its log, on the disks and in the quota.

use bytes::Bytes;

use crate::ops::failure::{ErrorCode, Failure, Refusals, disk_full};
use crate::raft::log::Entry;
use crate::raft_mode::RaftMode;
use crate::raft_mode::request::RETRY_AFTER_MS;
use crate::raft_mode::upkeep::grows;
use crate::raft_mode::work::check_size;
use crate::sizes::UNCOMMITTED_BYTES_MAX;
use crate::storage::UPKEEP_BYTES;
use crate::term::Index;
use crate::time::Time;

impl RaftMode {
    /// Checks whether this leader can accept a write.
    pub(super) fn check_proposal(&mut self, command: &Bytes) -> Result<(), Failure> {
        check_size(command)?;
        self.check_command(command)?;
        let log = self.raft.log();
        let uncommitted = log.bytes_behind(Index(self.raft.commit_index()));
        if uncommitted + self.handover.held_bytes >= UNCOMMITTED_BYTES_MAX as u64 {
            let message = "too many writes are waiting to be committed";
            let failure = Failure::new(ErrorCode::Overloaded, message);
            return Err(failure.retry_after_ms(RETRY_AFTER_MS));
        }
        if let Err(message) = self.check_room_for(command, UPKEEP_BYTES) {
            let now = self.clock.now;
            return Err(disk_full(message, self.raft.full_for(now).max(self.refusals.add(now))));
        }
        self.refusals = Refusals::default();
        self.check_quota(command)
    }

    /// Whether the disks have room for a write, with `spare` bytes left afterwards.
    pub(super) fn check_room_for(&self, command: &Bytes, spare: u64) -> Result<(), String> {
        let now = self.clock.now;
        let Err(message) = self.raft.check_disks(now) else { return Ok(()) };
        if !grows(command) && self.raft.has_reserve_for(now, Entry::OVERHEAD + command.len(), spare)
        {
            return Ok(());
        }
        Err(message)
    }

    /// Whether the cluster accepts writes, as far as this node knows; if not, why.
    pub(crate) fn takes_writes(&self, now: Time) -> Result<(), String> {
        if let Some(quota) = self.config.keeping.quota_bytes
            && self.stored_of(quota) >= quota
        {
            return Err(format!("the quota of {quota} bytes is used up"));
        }
        self.raft.has_room_for_writes(now)
    }

    /// The size of the log entries in the next frames, including those that may be proposed before
    /// then.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        self.raft.unsaved_bytes() + self.handover.held_bytes
    }

    /// The most bytes that the next snapshot takes, including entries that are not applied yet.
    pub(crate) fn saved_bytes(&self) -> u64 {
        self.state.saved_bytes() + self.raft.unapplied_bytes()
    }
}

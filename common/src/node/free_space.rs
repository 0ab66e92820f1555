//! Checks the free disk space for a node's inputs, and for the records that it adds on its own.
//!
//! On a nearly full disk, a write fails with `quota`. During the first second of that state, it may
//! fail with `overloaded` instead.

use std::io;
use std::time::Duration;

use distdb_protocol::time::Time;

use crate::consensus::Raft;
use crate::modes::causal::Causal;
use crate::modes::raft::RaftMode;
use crate::node::Node;
use crate::node::files::Storage;
use crate::step::allowance::BatchLogSpaceBudget;
use crate::step::{Effects, Input, Protocol};
use crate::storage::{Disk, FreeSpace};

/// How long a measurement of the disk's capacity is reused.
const CAPACITY_AGE_MAX: Duration = Duration::from_millis(50);

impl Node {
    /// Reserves space in the log, and notifies the protocols when the disk becomes full or has
    /// space again. Call this before each input, with the input's size as `bytes`, and before each
    /// flush.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. A full disk is not an error.
    pub fn check_free_space<D: Disk>(
        &mut self,
        now: Time,
        storage: &mut Storage<D>,
        bytes: usize,
        effects: &mut Effects<Self>,
    ) -> io::Result<FreeSpace> {
        let raft = self.raft_mode.as_ref().map_or(0, RaftMode::unsaved_bytes);
        let causal = self.causal.as_ref().map_or(0, Causal::unsaved_bytes);
        let unsaved = raft + causal;
        let taken = raft + causal + bytes as u64;
        self.postponed_bytes = self.postponed_bytes.max(effects.allowance.lacked);
        // If this node rejected entries from the leader for lack of disk space (`lacked_bytes`),
        // reserve space for them as well as for the current input (`bytes`). That input may be
        // those entries, resent, so take the maximum and not the sum.
        let sent = self.raft().map_or(0, Raft::lacked_bytes).max(bytes as u64);
        let needed = unsaved + sent + self.postponed_bytes as u64;
        let log_bytes_max = self.log_bytes_max(now, storage, bytes as u64)?;
        let free_space = match storage.reserve(needed, log_bytes_max)? {
            free_space @ (FreeSpace::Free | FreeSpace::Tight) => free_space,
            // The disk is full, and `left` bytes of the log's emergency reserve remain. Subtract
            // the records that were accepted but are not written yet.
            FreeSpace::Reserve(left) => FreeSpace::Reserve(left.saturating_sub(unsaved)),
        };
        effects.allowance = BatchLogSpaceBudget::of(storage.reserved_bytes().saturating_sub(taken));
        if free_space != self.free_space {
            self.free_space = free_space;
            self.step(now, Input::Disk(free_space), effects);
        }
        Ok(free_space)
    }

    /// Returns how large the write-ahead log may grow on this disk. Space must remain for the old
    /// and the new snapshots together, because the old ones are deleted only once the new ones are
    /// complete. Otherwise no snapshot could be written, and the log could never be truncated.
    fn log_bytes_max<D: Disk>(
        &mut self,
        now: Time,
        storage: &Storage<D>,
        input: u64,
    ) -> io::Result<u64> {
        let known =
            self.capacity.filter(|(checked_at, _)| now.since(*checked_at) < CAPACITY_AGE_MAX);
        let (checked_at, capacity) = match known {
            Some(known) => known,
            None => (now, storage.capacity()?),
        };
        self.capacity = Some((checked_at, capacity));
        let raft = self.raft_mode.as_ref().map_or(0, RaftMode::saved_bytes);
        let causal = self.causal.as_ref().map_or(0, Causal::saved_bytes);
        // Estimate the total size of the next Raft and causal snapshots. If causal mode has keys,
        // add `input`, the size of the message that the node is about to handle. It may be a peer's
        // causal write, which arrives without a check for space. Raft writes need no such margin:
        // the leader checks for space before it proposes them.
        let has_causal_keys = self.causal.as_ref().is_some_and(|causal| causal.store().keys() > 0);
        let next = raft + causal + if has_causal_keys { input } else { 0 };
        Ok(capacity.bytes.saturating_sub(next + next.max(capacity.newest)))
    }
}

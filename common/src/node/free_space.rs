//! Checks the free disk space for a node's inputs, and for the records that it adds on its own.
//!
//! On a nearly full disk, a write fails with `quota`. In the first second, it may fail with
//! `overloaded` instead.

use std::io;
use std::time::Duration;

use crate::causal::Causal;
use crate::node::Node;
use crate::node::files::Storage;
use crate::protocol::allowance::BatchLogSpaceBudget;
use crate::protocol::{Effects, Input, Protocol};
use crate::raft::Raft;
use crate::raft_mode::RaftMode;
use crate::storage::{Disk, FreeSpace};
use crate::time::Time;

/// How long the disk's report of its capacity is used.
const CAPACITY_AGE: Duration = Duration::from_millis(50);

impl Node {
    /// Makes space in the log. Notifies the protocols when the disk is full, and when it has space
    /// again. Must be called before each input, with the input's size, and before each flush.
    ///
    /// # Errors
    ///
    /// The disk has failed. A full disk is no error.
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
        self.lacked = self.lacked.max(effects.allowance.lacked);
        // Entries that the leader sends again count only once.
        let sent = self.raft().map_or(0, Raft::lacked_bytes).max(bytes as u64);
        let needed = unsaved + sent + self.lacked as u64;
        let log_bytes_max = self.log_bytes_max(now, storage, bytes as u64)?;
        let free_space = match storage.reserve(needed, log_bytes_max)? {
            free_space @ (FreeSpace::Free | FreeSpace::Tight) => free_space,
            // Inputs accepted before the disk was full need their space, too.
            FreeSpace::Reserve(left) => FreeSpace::Reserve(left.saturating_sub(unsaved)),
        };
        effects.allowance = BatchLogSpaceBudget::of(storage.reserved_bytes().saturating_sub(taken));
        if free_space != self.free_space {
            self.free_space = free_space;
            self.step(now, Input::Disk(free_space), effects);
        }
        Ok(free_space)
    }

    /// The released name of [`Self::check_free_space`].
    #[doc(hidden)]
    pub fn look_for_room<D: Disk>(
        &mut self,
        now: Time,
        storage: &mut Storage<D>,
        bytes: usize,
        effects: &mut Effects<Self>,
    ) -> io::Result<FreeSpace> {
        self.check_free_space(now, storage, bytes, effects)
    }

    /// The most bytes for the log. There must be space for the next snapshots beside the newest, or
    /// the log could never be cut; and then for the ones after them.
    fn log_bytes_max<D: Disk>(
        &mut self,
        now: Time,
        storage: &Storage<D>,
        input: u64,
    ) -> io::Result<u64> {
        let known = self.capacity.filter(|(checked_at, _)| now.since(*checked_at) < CAPACITY_AGE);
        let (checked_at, capacity) = match known {
            Some(known) => known,
            None => (now, storage.capacity()?),
        };
        self.capacity = Some((checked_at, capacity));
        let raft = self.raft_mode.as_ref().map_or(0, RaftMode::saved_bytes);
        let causal = self.causal.as_ref().map_or(0, Causal::saved_bytes);
        // A leader asks for space before it proposes. Causal writes of peers come unasked.
        let has_causal_keys = self.causal.as_ref().is_some_and(|it| it.store().keys() > 0);
        let next = raft + causal + if has_causal_keys { input } else { 0 };
        Ok(capacity.bytes.saturating_sub(next + next.max(capacity.newest)))
    }
}

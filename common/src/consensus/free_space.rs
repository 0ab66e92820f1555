//! Full disks: which nodes may still write what (D4).
//!
//! Each node reserves some space on its disk. It uses the reserve for votes, and for the few
//! entries that a cluster needs to work at all, such as a leader's first entry. So a cluster with
//! full disks can still elect a leader after a restart, and serve reads. Other entries wait:
//!
//! - A follower with a full disk says so in each answer, and gets only heartbeats.
//! - A leader refuses writes if its own disk is full, or if no majority has space. While the
//!   reserve lasts, it still accepts requests that store no new data, so that a client can free
//!   space by deleting. The last part of the reserve is for entries that expire leases and
//!   remembered writes.
//! - A leader with a full disk waits a second, in which a snapshot may free space. Then it
//!   transfers leadership to a member that has space and all its entries. A member with a full disk
//!   lets the others campaign first.

use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::failure::SNAPSHOT_TIME;
use distdb_protocol::sizes::{ENTRY_BYTES_MAX, FRAME_BYTES_MAX};
use distdb_protocol::term::Index;
use distdb_protocol::time::Time;

use crate::consensus::configuration::Configuration;
use crate::consensus::log::{Entry, Log};
use crate::consensus::progress::FollowerProgress;
use crate::consensus::{Effects, Raft, RaftRole};
use crate::observe::Event;
use crate::storage::{FreeSpace, MAINTENANCE_BYTES};

/// The most bytes of log entries in one AppendEntries message. A larger entry is sent alone, and
/// still fits into one network frame.
pub(super) const APPEND_BYTES_MAX: usize = 512 * 1024;

/// The most bytes of entries in one pipelined AppendEntries message. It is small because a large
/// message would delay the heartbeats queued behind it. At 2 Mbit/s, this size takes a quarter of a
/// second.
const STREAMED_BYTES_MAX: usize = 64 * 1024;

const _: () = assert!(APPEND_BYTES_MAX < ENTRY_BYTES_MAX && ENTRY_BYTES_MAX < FRAME_BYTES_MAX);

/// An upper bound on the overhead of one frame of the write-ahead log.
const FRAME_BYTES: usize = 128;

/// After losing its leader, a member with a full disk waits this many election timeouts before it
/// campaigns, so that a member with space can win.
const FULL_DISK_TIMEOUTS: u32 = 2;

impl Raft {
    pub(super) fn on_disk(&mut self, free_space: FreeSpace, effects: &mut Effects) {
        let was_full = self.free_space.is_full();
        let is_full = free_space.is_full();
        self.free_space = free_space;
        if is_full != was_full {
            effects.observe(Event::DiskFull { is_full });
        }
    }

    /// Transfers leadership if this leader is short of disk space, after a short wait in which a
    /// snapshot may free some. Does so only if the preferred successor has free space and the whole
    /// log.
    pub(super) fn transfer_if_disk_full(&mut self, now: Time, effects: &mut Effects) {
        let RaftRole::Leader(leader) = &self.role else { return };
        let is_new = now.since(leader.had_space_at) < SNAPSHOT_TIME;
        if self.free_space == FreeSpace::Free || is_new || leader.transfer.is_some() {
            return;
        }
        let last = self.log.last().index;
        let is_better = |successor: &NodeId| {
            let progress = leader.progress.get(successor);
            progress.is_some_and(|progress| {
                progress.free_space == FreeSpace::Free && progress.match_index() == last
            })
        };
        if let Some(successor) = self.best_successor(now).filter(is_better) {
            // Trying is safe: if the transfer fails, this node stays leader and keeps serving
            // reads.
            self.begin_transfer(now, Some(successor), effects);
        }
    }

    /// Whether this node postpones its campaign because its disk is full, so that a member with
    /// space can become leader.
    pub(super) fn postpones_campaign(&self, now: Time) -> bool {
        let timeout = self.config.election_timeout * FULL_DISK_TIMEOUTS;
        self.free_space.is_full() && now.since(self.leader_heard_at) < timeout
    }

    /// Checks that the disks of this leader and of a majority have space for writes. The error says
    /// whose disk is full. Always succeeds on a node that does not lead.
    pub(crate) fn check_disks(&self, now: Time) -> Result<(), String> {
        self.check_spaces(now, self.configuration(), |free_space| free_space == FreeSpace::Free)
    }

    /// At the leader: whether full disks keep it from committing writes. Either its own disk is
    /// full, or the voters with space are no majority. A disk is full when only its emergency
    /// reserve is left. Always `false` on other nodes.
    pub(crate) fn is_any_full(&self, now: Time) -> bool {
        self.check_spaces(now, self.configuration(), |free_space| !free_space.is_full()).is_err()
    }

    /// Whether an entry of `entry_bytes` fits on the disks of this leader and of a majority, with
    /// `spare` bytes left over. The disks' emergency reserves count as space, so use this only for
    /// entries that add no data, such as deletions.
    pub(crate) fn has_reserve_for(&self, now: Time, entry_bytes: usize, spare: u64) -> bool {
        let bytes = cost(entry_bytes) + spare;
        self.check_spaces(now, self.configuration(), |free_space| free_space.takes(bytes)).is_ok()
    }

    /// Checks that this leader and a majority of `voters` have disk space for a change of the
    /// members or of the leader. The error says whose disk is full.
    pub(crate) fn check_reserves(&self, now: Time, voters: &Configuration) -> Result<(), String> {
        self.check_spaces(now, voters, |free_space| {
            free_space.takes(cost(voters.bytes()) + MAINTENANCE_BYTES)
        })
    }

    /// How long this leader or its majority has had no disk space for writes; zero if this node
    /// does not lead.
    pub(crate) fn full_for(&self, now: Time) -> Duration {
        match &self.role {
            RaftRole::Leader(leader) => now.since(leader.had_space_at),
            RaftRole::Follower { .. }
            | RaftRole::PreCandidate { .. }
            | RaftRole::Candidate { .. } => Duration::ZERO,
        }
    }

    fn check_spaces(
        &self,
        now: Time,
        voters: &Configuration,
        has_any: impl Fn(FreeSpace) -> bool,
    ) -> Result<(), String> {
        let RaftRole::Leader(leader) = &self.role else { return Ok(()) };
        if !has_any(self.free_space) {
            return Err(format!("the disk of {}, the leader, is full", self.config.name));
        }
        let is_full = |voter| {
            leader.progress.get(&voter).is_some_and(|progress| !has_any(progress.free_space))
        };
        if !voters.voters().any(is_full) || self.is_yet_to_hear(now) {
            return Ok(());
        }
        let is_reachable = |voter| self.is_heard(now, voter);
        let has_space = |voter| is_reachable(voter) && !is_full(voter);
        if voters.is_majority(has_space) || !voters.is_majority(is_reachable) {
            return Ok(());
        }
        let names = voters.members().filter(|(voter, _)| is_full(*voter));
        let names: Vec<_> = names.map(|(_, member)| member.name.as_str()).collect();
        Err(format!("no majority can store writes: disk full on {}", names.join(", ")))
    }

    /// Checks that the cluster has disk space for writes. The leader checks its own disk and the
    /// voters' reports. A follower uses the result that the leader sent in its last message.
    pub(crate) fn has_space_for_writes(&self, now: Time) -> Result<(), String> {
        if self.leads() || self.leader().is_none() || self.leader_has_space {
            return self.check_disks(now);
        }
        Err("the leader reports that it, or a majority, is out of space".to_owned())
    }

    /// Whether this node is behind the leader's commit index and can't catch up, because its disk
    /// is full.
    pub(crate) fn falls_behind(&self) -> bool {
        self.free_space.is_full() && !self.leads() && self.last_applied < self.leader_commit
    }

    /// The disk space, in bytes, that this node needs for the entries that it last rejected because
    /// its disk was full. The leader will send those entries again, so this much must be freed.
    /// Returns 0 if the log or the term has changed since the rejection.
    pub(crate) fn lacked_bytes(&self) -> u64 {
        let (term, index, bytes) = self.rejected_entries;
        if term == self.term && index == self.log.last().index.next() { bytes } else { 0 }
    }

    /// Whether this node has disk space for an entry received from another member. If so, deducts
    /// the entry's size from the free space.
    ///
    /// A node with a full disk normally rejects entries. But if `cluster_has_space` is false, the
    /// majority may need this node, so it stores the entry in its disk's emergency reserve.
    pub(super) fn has_space_for(&mut self, entry: &Entry, cluster_has_space: bool) -> bool {
        let bytes = cost(entry.bytes());
        let is_taken =
            !self.free_space.is_full() || !cluster_has_space && self.free_space.takes(bytes);
        if is_taken {
            self.free_space.take(bytes);
        }
        is_taken
    }
}

/// The disk space to budget for a log entry of `bytes`, including the overhead of a separate
/// write-ahead log record.
pub(super) fn cost(bytes: usize) -> u64 {
    (bytes + FRAME_BYTES) as u64
}

/// Returns the entries to send to a member next.
///
/// A member with a full disk normally gets none. But if `cluster_has_space` is false, the majority
/// may need that member, so it gets the entries that fit into its disk's emergency reserve.
pub(super) fn entries_for(
    progress: &FollowerProgress,
    log: &Log,
    cluster_has_space: bool,
) -> Vec<Entry> {
    let from: Index = progress.next_index();
    match progress.free_space {
        FreeSpace::Free | FreeSpace::Tight => log.slice(from, STREAMED_BYTES_MAX),
        FreeSpace::Reserve(left) => {
            let bytes_max = usize::try_from(left).unwrap_or(usize::MAX).min(APPEND_BYTES_MAX);
            let fits = log.get(from).is_some_and(|entry| cost(entry.bytes()) <= bytes_max as u64);
            if fits && !cluster_has_space { log.slice(from, bytes_max) } else { Vec::new() }
        }
    }
}

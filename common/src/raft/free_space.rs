//! Full disks: which nodes may still write what (D4).
//!
//! Each node reserves some space on its disk. It uses this for votes, and for the few entries
//! without which there is no majority, such as a leader's first one. So a cluster with full disks
//! can still elect a leader after a restart, and serve reads. Everything else waits:
//!
//! - A follower with a full disk says so in each answer, and gets only heartbeats.
//! - A leader refuses writes if its own disk is full, or if no majority has space. It still accepts
//!   requests that store nothing, as long as the reserve lasts: a client that has deleted enough
//!   can continue. The last part of the reserve is for entries that expire leases and remembered
//!   writes.
//! - After a second, in which a snapshot may have made space, the leader transfers leadership to a
//!   member with space that has all its entries. A member with a full disk lets the others campaign
//!   first.

use std::time::Duration;

use crate::identity::NodeId;
use crate::observe::Event;
use crate::ops::failure::SNAPSHOT_TIME;
use crate::raft::configuration::Configuration;
use crate::raft::log::{Entry, Log};
use crate::raft::progress::FollowerProgress;
use crate::raft::{Effects, Raft, RaftRole};
use crate::sizes::{ENTRY_BYTES_MAX, FRAME_BYTES_MAX};
use crate::storage::{FreeSpace, MAINTENANCE_BYTES};
use crate::term::Index;
use crate::time::Time;

/// The most bytes of entries in a message. A longer entry is sent alone, and fits into a frame.
pub(super) const APPEND_BYTES_MAX: usize = 512 * 1024;

/// The most bytes of entries in a leader's message, which need not wait for the answer to the last.
/// Nothing overtakes a message once it has begun to leave, and this takes a quarter of a second at
/// 2 Mbit/s.
const STREAMED_BYTES_MAX: usize = 64 * 1024;

const _: () = assert!(APPEND_BYTES_MAX < ENTRY_BYTES_MAX && ENTRY_BYTES_MAX < FRAME_BYTES_MAX);

/// The most bytes that a frame of the log adds to an entry.
const FRAME_BYTES: usize = 128;

/// How many election timeouts without a leader a member with a full disk waits for others to become
/// leader.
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

    /// If this leader has had no space for a while, it hands over to a voter that has space, and
    /// all its entries.
    pub(super) fn leave_full_disk(&mut self, now: Time, effects: &mut Effects) {
        let RaftRole::Leader(leader) = &self.role else { return };
        let is_new = now.since(leader.had_space) < SNAPSHOT_TIME;
        if self.free_space == FreeSpace::Free || is_new || leader.transfer.is_some() {
            return;
        }
        let last = self.log.last().index;
        let is_better = |successor: &NodeId| {
            let progress = leader.progress.get(successor);
            progress.is_some_and(|it| it.free_space == FreeSpace::Free && it.match_index() == last)
        };
        if let Some(successor) = self.best_successor(now).filter(is_better) {
            // If that node does not take over, this one goes on serving reads.
            self.begin_transfer(now, Some(successor), effects);
        }
    }

    /// Whether other members that can accept writes may be about to lead.
    pub(super) fn leaves_it_to_others(&self, now: Time) -> bool {
        let timeout = self.config.election_timeout * FULL_DISK_TIMEOUTS;
        self.free_space.is_full() && now.since(self.leader_heard_at) < timeout
    }

    /// Whether the disks of this leader and of a majority have space for writes; if not, why.
    pub fn check_disks(&self, now: Time) -> Result<(), String> {
        self.check_spaces(now, self.configuration(), |free_space| free_space == FreeSpace::Free)
    }

    /// Whether any of these disks has only its reserve left.
    pub fn is_any_full(&self, now: Time) -> bool {
        self.check_spaces(now, self.configuration(), |free_space| !free_space.is_full()).is_err()
    }

    /// Whether an entry that stores nothing fits into the reserves of these disks, with `spare`
    /// bytes left afterwards.
    pub fn has_reserve_for(&self, now: Time, entry_bytes: usize, spare: u64) -> bool {
        let bytes = cost(entry_bytes) + spare;
        self.check_spaces(now, self.configuration(), |free_space| free_space.takes(bytes)).is_ok()
    }

    /// Whether this leader and a majority of `voters` have space to change the members or the
    /// leader; if not, why.
    pub fn check_reserves(&self, now: Time, voters: &Configuration) -> Result<(), String> {
        self.check_spaces(now, voters, |free_space| {
            free_space.takes(cost(voters.bytes()) + MAINTENANCE_BYTES)
        })
    }

    /// How long the disks have been full, if this node leads.
    pub fn full_for(&self, now: Time) -> Duration {
        match &self.role {
            RaftRole::Leader(leader) => now.since(leader.had_space),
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
        let is_full = |voter| leader.progress.get(&voter).is_some_and(|it| !has_any(it.free_space));
        if !voters.voters().any(is_full) || self.is_yet_to_hear(now) {
            return Ok(());
        }
        let is_there = |voter| self.is_heard(now, voter);
        let has_space = |voter| is_there(voter) && !is_full(voter);
        if voters.is_majority(has_space) || !voters.is_majority(is_there) {
            return Ok(());
        }
        let names = voters.members().filter(|(voter, _)| is_full(*voter));
        let names: Vec<_> = names.map(|(_, member)| member.name.as_str()).collect();
        Err(format!("no majority can store writes: disk full on {}", names.join(", ")))
    }

    /// Whether the members' disks have space for writes, as far as this node knows; if not, why.
    pub(crate) fn has_space_for_writes(&self, now: Time) -> Result<(), String> {
        if self.leads() || self.leader().is_none() || self.leader_has_space {
            return self.check_disks(now);
        }
        Err("the leader reports that it, or a majority, is out of space".to_owned())
    }

    /// Whether this node lacks entries because its disk is full.
    pub(crate) fn falls_behind(&self) -> bool {
        self.free_space.is_full() && !self.leads() && self.last_applied < self.leader_commit
    }

    /// The size of the leader's last entries that had no space. The leader would send them again as
    /// soon as the disk has a little space.
    pub(crate) fn lacked_bytes(&self) -> u64 {
        let (term, index, bytes) = self.lacked;
        if term == self.term && index == self.log.last().index.next() { bytes } else { 0 }
    }

    /// Whether there is space for an entry of the leader.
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

/// How much of the reserve an entry of so many bytes takes: it may need its own frame.
pub(super) fn cost(bytes: usize) -> u64 {
    (bytes + FRAME_BYTES) as u64
}

/// The entries that a member is sent next: none if its disk is full, unless the cluster needs it
/// for a majority.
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

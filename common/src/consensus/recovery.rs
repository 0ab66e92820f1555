//! Recovers a member's Raft state from disk at a restart.

use std::collections::BTreeMap;

use distdb_protocol::term::{EntryId, Index, Term};
use distdb_protocol::time::{Time, Timers};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;

use crate::config::Config;
use crate::consensus::compaction::SnapshotTracker;
use crate::consensus::configuration::{Configuration, Configurations};
use crate::consensus::log::{Entry, Log, Payload};
use crate::consensus::observers::feeding::ObserverReplicationState;
use crate::consensus::persistence::{HardState, UnsavedRaftChanges};
use crate::consensus::placement::Placement;
use crate::consensus::record::Record;
use crate::consensus::state_comparison::{Machine, StateHashCheckpoints};
use crate::consensus::{Raft, RaftRole, Standing};
use crate::storage::FreeSpace;

/// Why a node can't restart from its disk.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// Entries between the snapshot and the log are missing.
    #[error(
        "the log has a gap: it starts after entry {log}, but the newest snapshot ends \
         at {snapshot}"
    )]
    Gap {
        /// The index just before the first entry that the write-ahead log still has.
        log: u64,
        /// The last entry in the snapshot.
        snapshot: u64,
    },
}

/// Rebuilds a [`Raft`] from the write-ahead log at a restart. Committed entries are moved into it
/// after each record. So the node can apply and drop them as it goes, instead of holding the whole
/// log in memory.
///
/// Invariant: until [`Self::finish`], the log in the `Raft` has only committed entries.
#[derive(Debug, Default)]
pub(crate) struct RaftLogReplay {
    /// The entries read from the write-ahead log that have not been moved into the [`Raft`] yet.
    /// They may not connect to the end of its log: they may predate its snapshot, or follow a gap
    /// that a later record fills.
    log: Log,
    commit_index: Index,
    has_records: bool,
}

impl RaftLogReplay {
    /// Replays the next record of the write-ahead log during a restart.
    pub(crate) fn add(&mut self, raft: &mut Raft, record: Record) {
        raft.term = record.term;
        raft.voted_for = record.voted_for;
        self.commit_index = self.commit_index.max(record.commit_index);
        self.has_records = true;
        if let Some(tail) = record.tail {
            tail.replay(&mut self.log);
        }
    }

    /// Moves the replayed entries that are known to be committed into the log of `raft`, so that
    /// they can be applied.
    pub(crate) fn pass_committed(&mut self, raft: &mut Raft) {
        let held = raft.log.last();
        let last = self.log.last().index;
        if self.log.id_at(held.index) == Some(held) {
            self.pass_up_to(raft, self.commit_index.min(last));
            raft.commit_index = raft.log.last().index;
        }
        self.log.release(raft.log.last().index.min(last), 0);
    }

    fn pass_up_to(&self, raft: &mut Raft, last: Index) {
        for index in (raft.log.last().index.0 + 1..=last.0).map(Index) {
            let entry = self.log.get(index).expect("it continues the member's log").clone();
            if let Payload::Configuration(configuration) = &entry.payload {
                raft.configurations.append(index, Configuration::clone(configuration));
            }
            raft.log.append(entry);
        }
    }

    /// Ends the replay of the write-ahead log by moving the remaining entries into `raft`. Creates
    /// a new cluster if `bootstraps` is set and there were no records. Fails if entries are missing
    /// between the snapshot and the log.
    pub(crate) fn finish(mut self, raft: &mut Raft, bootstraps: bool) -> Result<(), RecoverError> {
        let held = raft.log.last();
        if self.log.base().index > held.index {
            let log = self.log.base().index.0;
            let snapshot = raft.snapshots.index.0;
            return Err(RecoverError::Gap { log, snapshot });
        }
        self.log.restart(held);
        self.pass_up_to(raft, self.log.last().index);
        raft.commit_index = raft.commit_index.max(self.commit_index.min(raft.log.last().index));
        let term = raft.term.max(raft.log.last().term);
        let voted_for = raft.voted_for;
        if bootstraps && !self.has_records {
            raft.bootstrap();
        }
        raft.term = raft.term.max(raft.log.last().term);
        raft.durable = raft.unsaved.from.map_or(raft.log.last().index, |_| Index(0));
        raft.unsaved.commit_index = raft.commit_index;
        raft.saved = HardState { term, voted_for, commit_index: raft.commit_index };
        Ok(())
    }
}

impl Raft {
    /// Restores a node's Raft state from its write-ahead log `records` and its newest `snapshot`,
    /// given as the snapshot's last entry and configuration.
    ///
    /// A node with no records and no snapshot is new. It creates a cluster if `bootstraps` is set,
    /// and otherwise has yet to join one.
    ///
    /// # Errors
    ///
    /// Fails if entries are missing between the snapshot and the records.
    pub fn recover(
        config: Config,
        bootstraps: bool,
        snapshot: Option<(EntryId, Configuration)>,
        records: Vec<Record>,
    ) -> Result<Self, RecoverError> {
        let bootstraps = bootstraps && snapshot.is_none();
        let mut raft = Self::blank(config, snapshot);
        let mut replay = RaftLogReplay::default();
        for record in records {
            replay.add(&mut raft, record);
        }
        replay.finish(&mut raft, bootstraps)?;
        Ok(raft)
    }

    /// Drops applied entries from memory during a [`RaftLogReplay`], which bounds the memory that a
    /// restart needs. A member that lacks those entries gets a snapshot.
    pub(crate) fn drop_replayed(&mut self) {
        self.log.release(self.last_applied, self.config.keeping.log_memory_bytes);
    }

    /// Creates the Raft state from a node's snapshot alone, with an empty log. A [`RaftLogReplay`]
    /// then adds the entries from the write-ahead log.
    pub(crate) fn blank(config: Config, snapshot: Option<(EntryId, Configuration)>) -> Self {
        let (last, configuration) = snapshot.unwrap_or_default();
        Self {
            rng: ChaCha8Rng::seed_from_u64(config.seed),
            placement: Placement::new(config.election_timeout),
            config,
            term: last.term,
            voted_for: None,
            log: Log::behind(last),
            commit_index: last.index,
            last_applied: last.index,
            machine: Machine::default(),
            checkpoints: StateHashCheckpoints::default(),
            configurations: Configurations::behind(last.index, configuration),
            role: RaftRole::Follower { leader: None },
            unsaved: UnsavedRaftChanges::default(),
            has_writer: false,
            syncing: None,
            saved: HardState::default(),
            durable: last.index,
            stored_by_all: Index(0),
            peers: BTreeMap::new(),
            acknowledgement: None,
            round: 0,
            timers: Timers::default(),
            snapshots: SnapshotTracker::of(last.index),
            standing: Standing::Good,
            free_space: FreeSpace::Free,
            rejected_entries: Default::default(),
            leader_has_space: true,
            leader_commit: Index(0),
            is_retiring: false,
            leader_heard_at: Time::default(),
            last_removed_reported: None,
            relay: Default::default(),
            health: Default::default(),
            feeding: ObserverReplicationState::default(),
            fell_back: BTreeMap::new(),
        }
    }

    /// Appends and commits the first configuration of a new cluster, in which this node is the only
    /// member.
    fn bootstrap(&mut self) {
        let configuration =
            Configuration::alone(self.config.node, self.config.name.clone(), self.config.key)
                .with_seats(self.config.seating.seats);
        self.term = Term(1);
        let payload = Payload::Configuration(Box::new(configuration.clone()));
        let index = self.log.append(Entry { term: self.term, payload });
        self.configurations.append(index, configuration);
        self.commit_index = index;
        self.unsaved.vote = true;
        self.unsaved.log_from(index);
    }

    /// Treats the whole log as committed. Only for disaster recovery from a single surviving node,
    /// which can't know which of its last entries were acknowledged to clients.
    pub(crate) fn commit_all(&mut self) {
        self.commit_index = self.log.last().index;
    }

    pub(super) fn payload_at(&self, index: Index) -> Option<Payload> {
        self.log.get(index).map(|entry| entry.payload.clone())
    }
}

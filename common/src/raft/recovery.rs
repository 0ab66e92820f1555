//! Recovers a member's Raft state from disk at a restart.

use std::collections::BTreeMap;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;

use crate::config::Config;
use crate::raft::compaction::SnapshotTracker;
use crate::raft::configuration::{Configuration, Configurations};
use crate::raft::log::{Entry, Log, Payload};
use crate::raft::observers::feeding::ObserverReplicationState;
use crate::raft::persistence::{HardState, UnsavedRaftChanges};
use crate::raft::placement::Placement;
use crate::raft::record::Record;
use crate::raft::state_comparison::{Machine, StateHashCheckpoints};
use crate::raft::{Raft, RaftRole, Standing};
use crate::storage::FreeSpace;
use crate::term::{EntryId, Index, Term};
use crate::time::{Time, Timers};

/// Why a node can't restart from its disk.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// Entries between the snapshot and the log are missing.
    #[error(
        "the log has a gap: it starts after entry {log}, but the newest snapshot ends \
         at {snapshot}"
    )]
    Gap {
        /// The entry before the first one in the log.
        log: u64,
        /// The last entry in the snapshot.
        snapshot: u64,
    },
}

/// The records of a log while they are read. Committed entries move on to the member one record at
/// a time, so that it can apply and drop them.
///
/// Invariant: until the end, the member's log has only committed entries.
#[derive(Debug, Default)]
pub(crate) struct RaftLogReplay {
    /// The log as the records so far describe it, without what the member has. It need not continue
    /// the member's: a snapshot may have replaced it, or a later record may fill a gap.
    log: Log,
    commit_index: Index,
    has_records: bool,
}

impl RaftLogReplay {
    /// Repeats the next record.
    pub(crate) fn add(&mut self, raft: &mut Raft, record: Record) {
        raft.term = record.term;
        raft.voted_for = record.voted_for;
        self.commit_index = self.commit_index.max(record.commit_index);
        self.has_records = true;
        if let Some(tail) = record.tail {
            tail.replay(&mut self.log);
        }
    }

    /// Gives the member the entries that are known to be committed.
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

    /// Gives the member the rest of the log, after the last record. See [`Raft::recover`].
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
    /// Restores the member from `records`, and the last entry and the members of the newest
    /// snapshot. If there are none, it is the first member of a new cluster if it `bootstraps` one;
    /// if not, it has yet to join.
    ///
    /// # Errors
    ///
    /// The files do not belong together.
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

    /// Drops applied entries during a [`RaftLogReplay`], as a running member does once all members have
    /// them. A member that lacks them gets a snapshot.
    pub(crate) fn drop_replayed(&mut self) {
        self.log.release(self.last_applied, self.config.keeping.log_memory_bytes);
    }

    /// The member as of its snapshot, before a [`RaftLogReplay`].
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
            everywhere: Index(0),
            peers: BTreeMap::new(),
            acknowledgement: None,
            round: 0,
            timers: Timers::default(),
            snapshots: SnapshotTracker::of(last.index),
            standing: Standing::Good,
            free_space: FreeSpace::Free,
            lacked: Default::default(),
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

    /// Writes the first configuration of a new cluster, which needs no votes.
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

    /// Takes the whole log for committed. Only for a survivor that begins anew: it can't know which
    /// of its last entries were acknowledged.
    pub(crate) fn commit_all(&mut self) {
        self.commit_index = self.log.last().index;
    }

    pub(super) fn payload_at(&self, index: Index) -> Option<Payload> {
        self.log.get(index).map(|entry| entry.payload.clone())
    }
}

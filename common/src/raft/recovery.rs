//! How a member restarts from its disk.

use std::collections::BTreeMap;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;

use crate::config::Config;
use crate::raft::agreement::{Checkpoints, Machine};
use crate::raft::compaction::Snapshots;
use crate::raft::configuration::{Configuration, Configurations};
use crate::raft::feeding::Feeding;
use crate::raft::log::{Entry, Log, Payload};
use crate::raft::record::Record;
use crate::raft::saving::{Saved, Unsaved};
use crate::raft::{Raft, Role, Standing};
use crate::storage::Room;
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

impl Raft {
    /// Restores the member from `records`, and the last entry and the members of the newest
    /// snapshot. If there are none, it is the first member of a new cluster if it `founds` one; if
    /// not, it has yet to join.
    ///
    /// # Errors
    ///
    /// The files do not belong together.
    pub fn recover(
        config: Config,
        founds: bool,
        snapshot: Option<(EntryId, Configuration)>,
        records: Vec<Record>,
    ) -> Result<Self, RecoverError> {
        let is_new = snapshot.is_none() && records.is_empty();
        let mut raft = Self::blank(config, snapshot);
        let base = raft.log.base();
        let mut log = Log::default();
        for record in records {
            (raft.term, raft.voted_for) = (record.term, record.voted_for);
            raft.commit_index = raft.commit_index.max(record.commit_index);
            if let Some(tail) = record.tail {
                tail.replay(&mut log);
            }
        }
        if log.base().index > base.index {
            let (log, snapshot) = (log.base().index.0, base.index.0);
            return Err(RecoverError::Gap { log, snapshot });
        }
        log.restart(base);
        raft.log = log;
        for index in base.index.0 + 1..=raft.log.last().index.0 {
            if let Some(Payload::Configuration(c)) = raft.payload_at(Index(index)) {
                raft.configurations.append(Index(index), *c);
            }
        }
        let Self { term, voted_for, .. } = raft;
        let term = term.max(raft.log.last().term);
        if is_new && founds {
            raft.found();
        }
        raft.term = raft.term.max(raft.log.last().term);
        raft.commit_index = raft.commit_index.min(raft.log.last().index).max(base.index);
        raft.durable = raft.unsaved.from.map_or(raft.log.last().index, |_| Index(0));
        raft.unsaved.commit_index = raft.commit_index;
        raft.saved = Saved { term, voted_for, commit_index: raft.commit_index };
        Ok(raft)
    }

    fn blank(config: Config, snapshot: Option<(EntryId, Configuration)>) -> Self {
        let (last, configuration) = snapshot.unwrap_or_default();
        Self {
            dice: ChaCha8Rng::seed_from_u64(config.seed),
            config,
            term: last.term,
            voted_for: None,
            log: Log::behind(last),
            commit_index: last.index,
            last_applied: last.index,
            machine: Machine::default(),
            checkpoints: Checkpoints::default(),
            configurations: Configurations::behind(last.index, configuration),
            role: Role::Follower { leader: None },
            unsaved: Unsaved::default(),
            has_writer: false,
            syncing: None,
            saved: Saved::default(),
            durable: last.index,
            everywhere: Index(0),
            peers: BTreeMap::new(),
            acknowledgement: None,
            round: 0,
            timers: Timers::default(),
            snapshots: Snapshots::of(last.index),
            standing: Standing::Good,
            room: Room::Free,
            lacked: Default::default(),
            leader_has_room: true,
            leader_commit: Index(0),
            is_retiring: false,
            leader_heard: Time::default(),
            removed_told: None,
            feeding: Feeding::default(),
            successors: BTreeMap::new(),
            fell_back: BTreeMap::new(),
        }
    }

    /// Writes the first configuration of a new cluster, which needs no votes.
    fn found(&mut self) {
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

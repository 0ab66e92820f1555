//! Recovers the state of causal mode from disk at a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::causal::Causal;
use crate::causal::hybrid::HybridClock;
use crate::causal::log::Log;
use crate::causal::persistence::{SnapshotSchedule, UnsavedWalSteps};
use crate::causal::record::{Record, Step};
use crate::causal::snapshot::Snapshot;
use crate::causal::store::Store;
use crate::causal::unsent::DelayedClock;
use crate::causal::write::Write;
use crate::clock::VectorClock;
use crate::config::Config;
use crate::kv::session::Sessions;
use crate::modes::ModeTable;
use crate::storage::FreeSpace;
use crate::time::{Time, Timers};

/// Why a node can't restart from its disk.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// Records between the snapshot and the log are missing.
    #[error(
        "the causal log has a gap: it resumes after record {found}, but the last record read \
         is {expected}"
    )]
    Gap {
        /// The position before the record.
        found: u64,
        /// The position that was reached.
        expected: u64,
    },
    /// The records contradict each other.
    #[error("record {position} of the causal log is inconsistent with the records before it")]
    Contradiction {
        /// The last step that was read.
        position: u64,
    },
}

/// A state transfer that may have been interrupted by a crash.
struct ReplayedTransfer {
    theirs: VectorClock,
    lamport: u64,
    staged: Store,
    meanwhile: Vec<Arc<Write>>,
}

/// A node that gets the records of its log one at a time. See [`Causal::recover`].
pub(crate) struct CausalLogReplay {
    causal: Causal,
    transfer: Option<ReplayedTransfer>,
}

impl CausalLogReplay {
    pub(crate) fn new(config: Config, snapshot: Option<Snapshot>) -> Self {
        Self { causal: Causal::blank(config, snapshot), transfer: None }
    }

    /// Repeats the next record.
    pub(crate) fn add(&mut self, record: Record) -> Result<(), RecoverError> {
        let Self { causal, transfer } = self;
        if record.position <= causal.position {
            return Ok(()); // The snapshot covers it.
        }
        if let Some(traced) = &mut causal.traced {
            traced.begin_record();
        }
        let found = record.position - record.steps.len() as u64;
        if found != causal.position {
            return Err(RecoverError::Gap { found, expected: causal.position });
        }
        for step in record.steps {
            let position = causal.position;
            causal
                .replay(record.log_ms, &step, transfer)
                .ok_or(RecoverError::Contradiction { position })?;
            causal.position += 1;
            causal.snapshots.written_bytes += step.weight() as u64;
            if let Some(traced) = &mut causal.traced {
                traced.note_redone(&step, transfer.as_ref().map(|transfer| &transfer.staged));
            }
        }
        Ok(())
    }

    /// The node, after the last record.
    pub(crate) fn finish(mut self, founds: bool) -> Causal {
        self.causal.ready |= founds && self.causal.position == 0;
        self.causal
    }
}

impl Causal {
    /// Restores the node from `snapshot` and `records`. If there are none, the node has seen
    /// nothing, and is ready at once if it `founds` the cluster.
    ///
    /// # Errors
    ///
    /// The files do not belong together.
    pub fn recover(
        config: Config,
        founds: bool,
        snapshot: Option<Snapshot>,
        records: Vec<Record>,
    ) -> Result<Self, RecoverError> {
        let mut replay = CausalLogReplay::new(config, snapshot);
        for record in records {
            replay.add(record)?;
        }
        Ok(replay.finish(founds))
    }

    fn blank(config: Config, snapshot: Option<Snapshot>) -> Self {
        let mut dice = ChaCha8Rng::seed_from_u64(config.seed);
        let sessions_begun = dice.next_u64();
        let mut causal = Self {
            members: BTreeMap::from([(config.node, config.name.clone())]),
            is_member: false,
            modes: ModeTable::new(config.mode),
            modes_at: 0,
            log: Log::new(config.causal_log_bytes),
            traced: config.is_traced.then(Box::default),
            config,
            clock: VectorClock::default(),
            lamport: 0,
            hybrid: HybridClock::default(),
            dice,
            last_write_clock: VectorClock::default(),
            store: Store::default(),
            sessions: Sessions::default(),
            log_begun: Default::default(),
            position: 0,
            ready: false,
            steps: UnsavedWalSteps::default(),
            syncing: None,
            durable: Default::default(),
            removed_by: None,
            delayed_clock: DelayedClock::default(),
            incoming: super::delivery::DeliveryBuffer::default(),
            peers: BTreeMap::new(),
            known: BTreeMap::new(),
            detectors: BTreeMap::new(),
            deaf: BTreeSet::new(),
            acks: super::acks::AckWaiters::default(),
            parked: super::waiting_requests::ParkedRequests::default(),
            deletions: super::prefix_deletion::CausalPrefixDeletions::default(),
            pull: None,
            pinned_states: BTreeMap::new(),
            pinned: BTreeMap::new(),
            sessions_begun,
            owed: 0,
            snapshots: SnapshotSchedule::default(),
            timers: Timers::default(),
            free_space: FreeSpace::Free,
            had_space: Time::default(),
            refusals: Default::default(),
            beats: 0,
            beats_sent: 0,
            probed: None,
            pumped: Time::default(),
            is_pump_due: false,
            are_acks_due: false,
            is_rest_due: false,
            taken_over: Vec::new(),
            is_watched: false,
        };
        if let Some(snapshot) = snapshot {
            let Snapshot { position, clock, lamport, time, ready, log, sessions, store } = snapshot;
            causal.log = Log::of(&clock, log, causal.config.causal_log_bytes);
            causal.position = position;
            causal.snapshots.position = position;
            causal.clock = clock;
            causal.lamport = lamport;
            causal.ready = ready;
            causal.sessions = sessions;
            causal.store = store;
            causal.hybrid.restore(time);
        }
        causal
    }

    /// Repeats a step. `None` if that is not possible.
    fn replay(
        &mut self,
        log_ms: u64,
        step: &Step,
        transfer: &mut Option<ReplayedTransfer>,
    ) -> Option<()> {
        match step {
            Step::Apply(write) => {
                let is_next = self.clock.get(write.dot.node) + 1 == write.dot.counter;
                if !is_next {
                    return None;
                }
                if let Some(transfer) = transfer.as_mut()
                    && !transfer.theirs.contains(write.dot)
                {
                    transfer.meanwhile.push(Arc::clone(write));
                }
                self.replay_write(log_ms, Arc::clone(write));
            }
            Step::BeginSync { theirs, lamport } => {
                let theirs = theirs.clone();
                let lamport = *lamport;
                let staged = self.store.clone();
                *transfer =
                    Some(ReplayedTransfer { theirs, lamport, staged, meanwhile: Vec::new() });
            }
            Step::Stage(patch) => transfer.as_mut()?.staged.change(patch),
            Step::EndSync => {
                let ReplayedTransfer { theirs, lamport, staged, meanwhile } = transfer.take()?;
                self.see_lamport(lamport);
                self.adopt(staged, &theirs, &meanwhile);
            }
            Step::Ready => self.ready = true,
        }
        Some(())
    }

    fn replay_write(&mut self, log_ms: u64, write: Arc<Write>) {
        self.clock.advance(write.dot);
        self.see_lamport(write.lamport);
        if write.dot.node == self.config.node {
            self.hybrid.restore(write.time);
        }
        self.store.apply(&write);
        self.remember_request(log_ms, self.position + 1, &write);
        self.log.push(write);
    }
}

//! Recovers the state of causal mode from disk at a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use distdb_protocol::clock::VectorClock;
use distdb_protocol::modes::ModeTable;
use distdb_protocol::time::{Time, Timers};
use distdb_store::causal::Snapshot;
use distdb_store::causal::hybrid::HybridClock;
use distdb_store::causal::store::Store;
use distdb_store::causal::write::Write;
use distdb_store::kv::session::Sessions;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::config::Config;
use crate::modes::causal::Causal;
use crate::modes::causal::clients::acks::AckWaiters;
use crate::modes::causal::clients::parked_requests::ParkedRequests;
use crate::modes::causal::clients::prefix_deletion::CausalPrefixDeletions;
use crate::modes::causal::disk::persistence::{SnapshotSchedule, UnsavedWalSteps};
use crate::modes::causal::heartbeats::state::Heartbeats;
use crate::modes::causal::log::Log;
use crate::modes::causal::record::{Record, Step};
use crate::modes::causal::replication::delivery::DeliveryBuffer;
use crate::modes::causal::replication::unsent::DelayedClock;
use crate::modes::causal::transfer::state::Transfers;
use crate::storage::FreeSpace;

/// The reason why the state of causal mode can't be recovered from the disk.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// WAL records are missing, after the snapshot or between two records.
    #[error(
        "the causal log has a gap: it resumes after record {found}, but the last record read \
         is {expected}"
    )]
    Gap {
        /// The WAL position at which the records resume after the gap.
        found: u64,
        /// The last WAL position that was recovered before the gap.
        expected: u64,
    },
    /// A change in the WAL contradicts the changes before it, such as a write that is out of order.
    #[error("record {position} of the causal log is inconsistent with the records before it")]
    Contradiction {
        /// The WAL position of the last change that was replayed successfully.
        position: u64,
    },
}

/// A state transfer from a peer that recovery is replaying from the WAL. If a crash interrupted the
/// transfer, the WAL has no `EndSync` for it, and the keys merged so far are discarded.
struct ReplayedTransfer {
    theirs: VectorClock,
    lamport: u64,
    staged: Store,
    interim_writes: Vec<Arc<Write>>,
}

/// Rebuilds a node's causal state from its WAL, one record at a time. See [`Causal::recover`].
pub(crate) struct CausalLogReplay {
    causal: Causal,
    transfer: Option<ReplayedTransfer>,
}

impl CausalLogReplay {
    pub(crate) fn new(config: Config, snapshot: Option<Snapshot>) -> Self {
        Self { causal: Causal::blank(config, snapshot), transfer: None }
    }

    /// Replays the next WAL record. Skips it if the loaded snapshot already includes its changes.
    pub(crate) fn add(&mut self, record: Record) -> Result<(), RecoverError> {
        let Self { causal, transfer } = self;
        if record.position <= causal.position {
            return Ok(()); // The snapshot covers this record.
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

    /// Returns the recovered state. A node that has stored nothing is ready at once if it `founds`
    /// (bootstraps) the cluster.
    pub(crate) fn finish(mut self, founds: bool) -> Causal {
        self.causal.ready |= founds && self.causal.position == 0;
        // The recovered state came from the disk, so all of it is durable.
        self.causal.durable = self.causal.current_clocks();
        self.causal
    }
}

impl Causal {
    /// Restores a node's causal state from its `snapshot` and WAL `records`. A node that has stored
    /// nothing starts empty, and is ready at once if it `founds` (bootstraps) the cluster.
    ///
    /// # Errors
    ///
    /// Records are missing, or contradict each other.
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
        let mut rng = ChaCha8Rng::seed_from_u64(config.seed);
        let transfers = Transfers::new(rng.next_u64());
        let mut causal = Self {
            members: BTreeMap::from([(config.node, config.name.clone())]),
            is_member: false,
            modes: ModeTable::new(config.mode),
            modes_revision: 0,
            log: Log::new(config.causal_log_bytes),
            traced: config.is_traced.then(Box::default),
            config,
            clock: VectorClock::default(),
            lamport: 0,
            hybrid: HybridClock::default(),
            rng,
            last_write_clock: VectorClock::default(),
            store: Store::default(),
            sessions: Sessions::default(),
            log_clock_at_start: Default::default(),
            shrinks_clients: false,
            position: 0,
            ready: false,
            steps: UnsavedWalSteps::default(),
            syncing: None,
            durable: Default::default(),
            removed_by: None,
            delayed_clock: DelayedClock::default(),
            delivery_buffer: DeliveryBuffer::default(),
            peers: BTreeMap::new(),
            member_clocks: BTreeMap::new(),
            heartbeats: Heartbeats::default(),
            transfers,
            ack_waiters: AckWaiters::default(),
            parked: ParkedRequests::default(),
            deletions: CausalPrefixDeletions::default(),
            own_counter_at_peers: 0,
            snapshots: SnapshotSchedule::default(),
            timers: Timers::default(),
            free_space: FreeSpace::Free,
            last_free_space_at: Time::default(),
            disk_full_period: Default::default(),
            writes_sent_at: Time::default(),
            is_send_due: false,
            are_acks_due: false,
            has_deferred_work: false,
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

    /// Applies one change from the WAL during recovery. Returns `None` if it contradicts the
    /// changes before it.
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
                    transfer.interim_writes.push(Arc::clone(write));
                }
                self.replay_write(log_ms, Arc::clone(write));
            }
            Step::BeginSync { theirs, lamport } => {
                let theirs = theirs.clone();
                let lamport = *lamport;
                let staged = self.store.clone();
                *transfer =
                    Some(ReplayedTransfer { theirs, lamport, staged, interim_writes: Vec::new() });
            }
            Step::Stage(patch) => transfer.as_mut()?.staged.change(patch),
            Step::EndSync => {
                let ReplayedTransfer { theirs, lamport, staged, interim_writes } =
                    transfer.take()?;
                self.see_lamport(lamport);
                self.adopt_merged_state(staged, &theirs, &interim_writes);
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

//! Writes the state of causal mode to the disk: a WAL record for each commit, and snapshots.

use distdb_protocol::sizes::{CAUSAL_COMMIT_BYTES, CAUSAL_RECORD_BYTES_MAX, FRAME_BYTES_MAX};
use distdb_protocol::time::{Time, millis};
use distdb_store::causal::Snapshot;
use distdb_store::causal::store::Store;
use distdb_store::causal::write::{Tagged, WRITE_BYTES_MAX, Write};

use crate::modes::causal::disk::durability::WalRecordSideEffects;
use crate::modes::causal::record::{Record, Step};
use crate::modes::causal::transfer::staged_state::JOIN_BYTES;
use crate::modes::causal::{Causal, CausalTimer, Effects};
use crate::observe::{CausalDetail, CausalEvent};
use crate::step::Task;
use crate::step::held_effects::FlushSaveMode;
use crate::storage::FreeSpace;
use crate::storage::snapshot::{Kind, PASSED_MAX, is_due, is_passed};

/// The counters that decide when causal mode takes its next snapshot.
#[derive(Debug, Default)]
pub(in crate::modes::causal) struct SnapshotSchedule {
    /// The WAL position up to which the newest snapshot includes all changes.
    pub(in crate::modes::causal) position: u64,
    is_writing: bool,
    /// The bytes that causal mode has written to the WAL since it took its last snapshot.
    pub(super) written_bytes: u64,
    /// How many snapshots Raft has written since causal mode's last snapshot. Raft and causal mode
    /// share one WAL, which can be truncated only after both have taken a snapshot.
    raft_snapshots_since: u32,
    /// Whether this process has written a causal snapshot since it started.
    has_written: bool,
}

/// The changes of the persistent state (steps) that the next WAL record will hold.
#[derive(Debug, Default)]
pub(in crate::modes::causal) struct UnsavedWalSteps {
    all: Vec<Step>,
    bytes: usize,
    /// The timestamp of the next WAL record ([`Record::log_ms`]). It is set on first use, so that
    /// all changes in the record share one timestamp.
    log_ms: Option<u64>,
    pub(in crate::modes::causal) changes: WalRecordSideEffects,
}

// Checks that the largest possible WAL record is within the size limit. A record counts as full at
// `CAUSAL_COMMIT_BYTES`, but can exceed that by:
// - three writes: one each from a new request, a prefix deletion and a delayed request;
// - two maximum-size network frames: a state transfer's chunk, and the list of versions it removes.
const _: () = assert!(
    CAUSAL_COMMIT_BYTES + 3 * WRITE_BYTES_MAX + 2 * FRAME_BYTES_MAX <= CAUSAL_RECORD_BYTES_MAX
);

impl UnsavedWalSteps {
    pub(in crate::modes::causal) fn push(&mut self, step: Step) {
        self.bytes += step.weight();
        self.changes.note(&step);
        self.all.push(step);
    }

    pub(in crate::modes::causal) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(in crate::modes::causal) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the next WAL record has space for more changes. If not, further work waits for the
    /// record after it.
    pub(in crate::modes::causal) fn has_space(&self) -> bool {
        self.bytes < CAUSAL_COMMIT_BYTES
    }
}

impl Causal {
    /// The WAL position that the next change of the persistent state will get.
    pub(in crate::modes::causal) fn next_position(&self) -> u64 {
        self.position + self.steps.all.len() as u64 + 1
    }

    /// Handles a change of the free disk space. While the disk is full, this node drops the writes
    /// of its peers. Its heartbeats say so, and the peers resend the writes later.
    pub(in crate::modes::causal) fn on_disk(
        &mut self,
        now: Time,
        free_space: FreeSpace,
        effects: &mut Effects,
    ) {
        if self.free_space == FreeSpace::Free {
            self.last_free_space_at = now;
        }
        self.free_space = free_space;
        if free_space != FreeSpace::Free {
            // Disk space is low, so make snapshots smaller: each includes the log of writes kept
            // for resending, which can be shortened. A member that still needs the dropped writes
            // gets a state transfer instead.
            let before = self.log_bases_if_traced();
            self.log.shrink();
            self.trace_log(before, |behind| CausalDetail::Trim { behind }, effects);
        }
        if free_space.is_full() {
            self.abandon_transfer(effects, "the disk is full");
        }
        self.has_deferred_work = true;
    }

    /// The disk space to reserve for the next WAL record, in bytes: the size of the unsaved
    /// changes.
    ///
    /// A margin is added while this node fetches a peer's state. Merging the peer's next chunk may
    /// remove many local versions, and the record must list them all.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        let may_join = self.transfers.is_receiving() && self.store.keys() > 0;
        (self.steps.bytes + if may_join { JOIN_BYTES } else { 0 }) as u64
    }

    /// Estimates the size of the next snapshot, in bytes. An incoming state transfer builds a
    /// second store that will replace the live one, so the larger of the two counts.
    pub(crate) fn saved_bytes(&self) -> u64 {
        let staged = self.transfers.staged_store().map_or(0, Store::saved_bytes);
        let store = self.store.saved_bytes().max(staged);
        store + self.log.bytes() as u64 + self.sessions.bytes()
    }

    /// Stores the result of the client request that made `write`, so that a retry is not executed
    /// twice.
    ///
    /// For another node's write, this is skipped if the table of results is full. Clients normally
    /// retry at the same node.
    pub(in crate::modes::causal) fn note_request(&mut self, now: Time, write: &Write) {
        let now_ms = self.log_ms_at(now);
        let log_ms = *self.steps.log_ms.get_or_insert(now_ms);
        self.remember_request(log_ms, self.next_position(), write);
    }

    fn log_ms_at(&self, now: Time) -> u64 {
        let (begun, log_ms) = self.log_clock_at_start;
        log_ms.saturating_add(millis(now.since(begun)))
    }

    /// Frees the memory of idle clients. This must not wait for a write, because a full table
    /// refuses the writes of new clients.
    pub(in crate::modes::causal) fn expire_clients(&mut self, now: Time) {
        /// Keeps one call within a few milliseconds.
        const CLIENTS_AT_ONCE: usize = 4_096;
        self.sessions.tell(self.log_ms_at(now));
        self.sessions.forget_clients(CLIENTS_AT_ONCE);
        if self.shrinks_clients {
            self.sessions.shrink_clients(CLIENTS_AT_ONCE);
        }
    }

    pub(super) fn remember_request(&mut self, log_ms: u64, position: u64, write: &Write) {
        self.sessions.tell(log_ms);
        let Some(Tagged { tag, hash, outcome }) = &write.request else { return };
        if write.dot.node == self.config.node || self.sessions.admits(tag.client) {
            self.sessions.remember(position, *tag, *hash, outcome.clone());
        }
    }

    /// Continues the work that had to wait: peers' buffered writes, prefix deletions and delayed
    /// client requests. Sets a timer to run again if work is left.
    pub(in crate::modes::causal) fn continue_deferred_work(
        &mut self,
        now: Time,
        effects: &mut Effects,
    ) {
        if std::mem::take(&mut self.has_deferred_work) {
            self.deliver_waiting(now, effects);
        }
        let is_deleting =
            self.transfers.admits_client_writes() && self.continue_deletion(now, effects);
        if !is_deleting {
            self.expire_deletions(now, effects);
        }
        self.unpark(now, effects);
        self.has_deferred_work = !self.steps.has_space() || effects.lacks_space();
        if self.has_deferred_work || is_deleting && self.deletions.len() > 0 {
            self.timers.set(CausalTimer::DeferredWork, now);
        } else if self.deletions.len() > 0 {
            self.timers.set(CausalTimer::DeferredWork, now + self.config.heartbeat_interval);
        }
    }

    /// Writes all unsaved changes of the persistent state to the WAL, as one record.
    pub(in crate::modes::causal) fn save(&mut self, effects: &mut Effects) {
        let UnsavedWalSteps { all: steps, bytes, log_ms, changes } =
            std::mem::take(&mut self.steps);
        if steps.is_empty() {
            return;
        }
        self.position += steps.len() as u64;
        self.snapshots.written_bytes += bytes as u64;
        self.free_space.take(bytes as u64);
        let log_ms = log_ms.unwrap_or(self.sessions.log_ms());
        effects.persist(Record { position: self.position, log_ms, steps });
        self.begin_fsync(changes);
        if effects.saving == FlushSaveMode::Blocking {
            self.on_durable(effects);
        } else {
            self.trace(effects, |causal| CausalDetail::SaveRecord { position: causal.position });
        }
    }

    /// Starts to write a snapshot of causal mode in the background, if one is needed. That is the
    /// case if enough has changed, or if old causal records keep Raft from truncating the shared
    /// WAL.
    ///
    /// The snapshot shares its data with the live state. None is taken during an incoming state
    /// transfer, because a snapshot can't hold the partly merged keys.
    pub(in crate::modes::causal) fn take_snapshot(&mut self, effects: &mut Effects) {
        let new_steps = self.position - self.snapshots.position;
        let is_passed =
            is_passed(self.snapshots.raft_snapshots_since, self.free_space) && new_steps > 0;
        let entries = (new_steps, self.config.snapshot_every);
        let written = (self.snapshots.written_bytes, self.config.keeping.log_bytes);
        let is_due = is_passed || is_due(self.saved_bytes(), entries, written, self.free_space);
        if !is_due || self.snapshots.is_writing || self.transfers.is_receiving() {
            return;
        }
        self.snapshots.is_writing = true;
        self.snapshots.written_bytes = 0;
        effects.observe(CausalEvent::TakeCausalSnapshot { position: self.position });
        let log = self.log.iter().cloned().collect();
        let sessions = self.sessions.clone();
        effects.task(Task::WriteSnapshot(Box::new(Snapshot { log, sessions, ..self.keys_now() })));
    }

    /// Returns a snapshot with only the keys and the clocks. It omits the log of recent writes and
    /// the stored request results. It is cheap, because it shares its data with the live store.
    pub(crate) fn keys_now(&self) -> Snapshot {
        Snapshot {
            position: self.position,
            clock: self.clock.clone(),
            lamport: self.lamport,
            time: self.hybrid.latest(),
            ready: self.ready,
            store: self.store.clone(),
            ..Snapshot::default()
        }
    }

    /// Counts a snapshot that Raft has written. After enough of them, causal mode takes a snapshot
    /// too, so that the WAL that both share can be truncated.
    pub(in crate::modes::causal) fn on_raft_snapshot_written(&mut self) {
        // Causal mode normally takes its own snapshot after every `PASSED_MAX` Raft snapshots. But
        // a restart resets the count, so a node that restarts often might never take one. So after
        // a start, the first Raft snapshot already reaches the limit.
        self.snapshots.raft_snapshots_since +=
            if self.snapshots.has_written { 1 } else { PASSED_MAX };
    }

    /// Handles a snapshot that did not fit on the disk: schedules another attempt, by which time
    /// the state may be smaller.
    pub(in crate::modes::causal) fn on_snapshot_lacking(&mut self) {
        self.snapshots.is_writing = false;
        self.snapshots.raft_snapshots_since = PASSED_MAX;
    }

    pub(in crate::modes::causal) fn on_snapshot_written(
        &mut self,
        position: u64,
        effects: &mut Effects,
    ) {
        self.snapshots.position = position;
        self.snapshots.is_writing = false;
        self.snapshots.raft_snapshots_since = 0;
        self.snapshots.has_written = true;
        effects.task(Task::Release(Kind::Causal, position));
    }
}

//! Writes the state of causal mode to the disk: a WAL record for each commit, and snapshots.

use crate::causal::disk::durability::WalRecordSideEffects;
use crate::causal::record::{Record, Step};
use crate::causal::snapshot::Snapshot;
use crate::causal::store::Store;
use crate::causal::transfer::staged_state::JOIN_BYTES;
use crate::causal::write::{Tagged, WRITE_BYTES_MAX, Write};
use crate::causal::{Causal, CausalTimer, Effects};
use crate::observe::{CausalDetail, CausalEvent};
use crate::protocol::Task;
use crate::protocol::held_effects::FlushSaveMode;
use crate::sizes::{CAUSAL_COMMIT_BYTES, CAUSAL_RECORD_BYTES_MAX, FRAME_BYTES_MAX};
use crate::storage::FreeSpace;
use crate::storage::snapshot::{Kind, PASSED_MAX, is_due, is_passed};
use crate::time::{Time, millis};

/// The counters that decide when causal mode takes its next snapshot.
#[derive(Debug, Default)]
pub(in crate::causal) struct SnapshotSchedule {
    /// The WAL position of the last step that the newest snapshot covers.
    pub(in crate::causal) position: u64,
    is_writing: bool,
    /// The bytes that causal mode has written to the WAL since it took its last snapshot.
    pub(super) written_bytes: u64,
    /// The number of Raft snapshots since the last causal one. Both modes share the WAL, so Raft
    /// can't free its space until causal mode takes a snapshot, too.
    raft_snapshots_since: u32,
    /// Whether this process has written a causal snapshot since it started.
    has_written: bool,
}

/// The changes of the persistent state (steps) that the next WAL record will hold.
#[derive(Debug, Default)]
pub(in crate::causal) struct UnsavedWalSteps {
    all: Vec<Step>,
    bytes: usize,
    /// The record's timestamp ([`Record::log_ms`]), fixed when the first step needs it, so that all
    /// steps of the record use the same.
    log_ms: Option<u64>,
    pub(in crate::causal) changes: WalRecordSideEffects,
}

// A record can exceed `CAUSAL_COMMIT_BYTES` by three writes: one each of a new request, a prefix
// deletion and a parked request. It can also exceed it by one chunk of a state transfer, which
// takes at most a frame, and by the list of versions that the chunk removes.
const _: () = assert!(
    CAUSAL_COMMIT_BYTES + 3 * WRITE_BYTES_MAX + 2 * FRAME_BYTES_MAX <= CAUSAL_RECORD_BYTES_MAX
);

impl UnsavedWalSteps {
    pub(in crate::causal) fn push(&mut self, step: Step) {
        self.bytes += step.weight();
        self.changes.note(&step);
        self.all.push(step);
    }

    pub(in crate::causal) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(in crate::causal) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the record has space for more steps. If not, further work waits for the next record.
    pub(in crate::causal) fn has_space(&self) -> bool {
        self.bytes < CAUSAL_COMMIT_BYTES
    }
}

impl Causal {
    /// The WAL position that the next step will get.
    pub(in crate::causal) fn next_position(&self) -> u64 {
        self.position + self.steps.all.len() as u64 + 1
    }

    /// Handles a change of the free disk space. While the disk is full, this node drops the writes
    /// of its peers. Its heartbeats say so, and the peers resend the writes later.
    pub(in crate::causal) fn on_disk(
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
            // Each snapshot contains the log of recent writes, so a shorter log saves disk space.
            // Members that lack the dropped writes get a state transfer instead.
            let before = self.log_bases_if_traced();
            self.log.shrink();
            self.trace_log(before, |behind| CausalDetail::Trim { behind }, effects);
        }
        if free_space.is_full() {
            self.abandon_transfer(effects, "the disk is full");
        }
        self.has_deferred_work = true;
    }

    /// The bytes to reserve for the next WAL record: its steps so far and, during a state transfer,
    /// the list of versions that a chunk may remove.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        let may_join = self.transfers.is_receiving() && self.store.keys() > 0;
        (self.steps.bytes + if may_join { JOIN_BYTES } else { 0 }) as u64
    }

    /// Estimates the size of the next snapshot, in bytes. During a state transfer, the larger of
    /// the live and the staged store counts.
    pub(crate) fn saved_bytes(&self) -> u64 {
        let staged = self.transfers.staged_store().map_or(0, Store::saved_bytes);
        let store = self.store.saved_bytes().max(staged);
        store + self.log.bytes() as u64 + self.sessions.bytes()
    }

    /// Remembers the outcome of the request that caused `write`, so that a retry is recognised.
    /// Another node's request is remembered only if the table of sessions has space, because
    /// clients normally retry at the same node.
    pub(in crate::causal) fn note_request(&mut self, now: Time, write: &Write) {
        let (begun, log_ms) = self.log_clock_at_start;
        let passed = millis(now.since(begun));
        let log_ms = *self.steps.log_ms.get_or_insert(log_ms.saturating_add(passed));
        self.remember_request(log_ms, self.next_position(), write);
    }

    pub(super) fn remember_request(&mut self, log_ms: u64, position: u64, write: &Write) {
        self.sessions.tell(log_ms);
        let Some(Tagged { tag, hash, outcome }) = &write.request else { return };
        if write.dot.node == self.config.node || self.sessions.admits(tag.client) {
            self.sessions.remember(position, *tag, *hash, outcome.clone());
        }
    }

    /// Continues the work that had to wait: buffered writes, prefix deletions and parked requests.
    /// Sets a timer if some of it is left.
    pub(in crate::causal) fn continue_deferred_work(&mut self, now: Time, effects: &mut Effects) {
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

    /// Hands all unsaved steps to the WAL, as one record.
    pub(in crate::causal) fn save(&mut self, effects: &mut Effects) {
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

    /// Takes a snapshot if enough has changed since the last one, or if old causal records keep the
    /// shared WAL from shrinking after Raft's snapshots.
    ///
    /// The snapshot shares its data with the live state, and is written in the background. None is
    /// taken while this node receives a state transfer, because a snapshot can't hold staged keys.
    pub(in crate::causal) fn take_snapshot(&mut self, effects: &mut Effects) {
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

    /// Returns a snapshot of the keys and the clocks, without the log and the sessions. It is
    /// cheap, because it shares its data with the live store.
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

    /// Counts a snapshot that Raft has written, which brings the next causal snapshot closer.
    pub(in crate::causal) fn on_raft_snapshot_written(&mut self) {
        // The count is lost at a restart, and a node may restart between any two snapshots. So
        // until this process has written a causal snapshot, a single one of Raft makes it due.
        self.snapshots.raft_snapshots_since +=
            if self.snapshots.has_written { 1 } else { PASSED_MAX };
    }

    /// Handles a snapshot that did not fit on the disk, by making another one due. That one is of a
    /// later state, which may be smaller.
    pub(in crate::causal) fn on_snapshot_lacking(&mut self) {
        self.snapshots.is_writing = false;
        self.snapshots.raft_snapshots_since = PASSED_MAX;
    }

    pub(in crate::causal) fn on_snapshot_written(&mut self, position: u64, effects: &mut Effects) {
        self.snapshots.position = position;
        self.snapshots.is_writing = false;
        self.snapshots.raft_snapshots_since = 0;
        self.snapshots.has_written = true;
        effects.task(Task::Release(Kind::Causal, position));
    }
}

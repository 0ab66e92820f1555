//! What causal mode writes to the disk: a record for each commit, and snapshots.

use crate::causal::durability::WalRecordSideEffects;
use crate::causal::record::{Record, Step};
use crate::causal::snapshot::Snapshot;
use crate::causal::staged_state::JOIN_BYTES;
use crate::causal::write::{Tagged, WRITE_BYTES_MAX, Write};
use crate::causal::{Causal, CausalTimer, Effects};
use crate::observe::{CausalDetail, CausalEvent};
use crate::protocol::Task;
use crate::protocol::held_effects::FlushSaveMode;
use crate::sizes::{CAUSAL_COMMIT_BYTES, CAUSAL_RECORD_BYTES_MAX, FRAME_BYTES_MAX};
use crate::storage::FreeSpace;
use crate::storage::snapshot::{Kind, PASSED_MAX, is_due, is_passed};
use crate::time::{Time, millis};

/// The snapshots on the disk.
#[derive(Debug, Default)]
pub(super) struct SnapshotSchedule {
    /// The last step in the newest snapshot.
    pub(super) position: u64,
    is_writing: bool,
    /// The bytes written to the log since the last snapshot was taken.
    pub(super) written_bytes: u64,
    /// The number of Raft's snapshots since then.
    passed: u32,
    /// Whether this process has written one.
    has_written: bool,
}

/// The steps for the next record.
#[derive(Debug, Default)]
pub(super) struct UnsavedWalSteps {
    all: Vec<Step>,
    bytes: usize,
    /// The log's clock, once a step has needed it: all steps of a commit use the same.
    log_ms: Option<u64>,
    pub(super) changes: WalRecordSideEffects,
}

// Steps that may exceed the limit: one write each of a client, a deletion and a waiting request,
// and one part of a donor's state, which came in a frame, with the versions that it removes.
const _: () = assert!(
    CAUSAL_COMMIT_BYTES + 3 * WRITE_BYTES_MAX + 2 * FRAME_BYTES_MAX <= CAUSAL_RECORD_BYTES_MAX
);

impl UnsavedWalSteps {
    pub(super) fn push(&mut self, step: Step) {
        self.bytes += step.weight();
        self.changes.note(&step);
        self.all.push(step);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the commit can hold more. Other steps wait for the next one.
    pub(super) fn have_space(&self) -> bool {
        self.bytes < CAUSAL_COMMIT_BYTES
    }
}

impl Causal {
    /// The position of the next step.
    pub(super) fn next_position(&self) -> u64 {
        self.position + self.steps.all.len() as u64 + 1
    }

    /// The free disk space has changed. On a full disk, no writes of others are accepted; they are
    /// told so, and send them again later.
    pub(super) fn on_disk(&mut self, now: Time, free_space: FreeSpace, effects: &mut Effects) {
        if self.free_space == FreeSpace::Free {
            self.had_space = now;
        }
        self.free_space = free_space;
        if free_space != FreeSpace::Free {
            // The log is in each snapshot. Members that lack the dropped part get a state transfer.
            let before = self.traced_bases();
            self.log.shrink();
            self.trace_log(before, |behind| CausalDetail::Trim { behind }, effects);
        }
        if free_space.is_full() {
            self.give_up(effects, "the disk is full");
        }
        self.is_rest_due = true;
    }

    /// The size of the next record, plus what a part of a donor's state may remove.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        let may_join = self.pull.is_some() && self.store.keys() > 0;
        (self.steps.bytes + if may_join { JOIN_BYTES } else { 0 }) as u64
    }

    /// The size of the next snapshot. During a state transfer, the larger of both states counts.
    pub(crate) fn saved_bytes(&self) -> u64 {
        let staged = self.staged().map_or(0, |staged| staged.store.saved_bytes());
        let store = self.store.saved_bytes().max(staged);
        store + self.log.bytes() as u64 + self.sessions.bytes()
    }

    /// Stores the request of a write. Requests of other nodes are stored only if they fit:
    /// clients normally retry at the same node.
    pub(super) fn note_request(&mut self, now: Time, write: &Write) {
        let (begun, log_ms) = self.log_begun;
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

    /// Continues work that did not fit in earlier commits, and requests that waited for it.
    pub(super) fn do_the_rest(&mut self, now: Time, effects: &mut Effects) {
        if std::mem::take(&mut self.is_rest_due) {
            self.deliver_waiting(now, effects);
        }
        let is_deleting = !self.is_puller_full(true) && self.go_on_deleting(now, effects);
        if !is_deleting {
            self.end_late_deletions(now, effects);
        }
        self.unpark(now, effects);
        self.is_rest_due = !self.steps.have_space() || effects.lacks_space();
        if self.is_rest_due || is_deleting && self.deletions.len() > 0 {
            self.timers.set(CausalTimer::Rest, now);
        } else if self.deletions.len() > 0 {
            self.timers.set(CausalTimer::Rest, now + self.config.heartbeat_interval);
        }
    }

    /// Saves all changes, in one record.
    pub(super) fn save(&mut self, effects: &mut Effects) {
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
        self.begin_sync_of(changes);
        if effects.saving == FlushSaveMode::Blocking {
            self.on_durable(effects);
        } else {
            self.trace(effects, |causal| CausalDetail::SaveRecord { position: causal.position });
        }
    }

    /// Takes a snapshot if enough has changed since the last one, or if only a few of these records
    /// keep old parts of the log on the disk after a snapshot of Raft. It is a clone that shares
    /// its data with the state, and is written while the node goes on. It never contains a staged
    /// state.
    pub(super) fn take_snapshot(&mut self, effects: &mut Effects) {
        let behind = self.position - self.snapshots.position;
        let is_passed = is_passed(self.snapshots.passed, self.free_space) && behind > 0;
        let entries = (behind, self.config.snapshot_every);
        let written = (self.snapshots.written_bytes, self.config.keeping.log_bytes);
        let is_due = is_passed || is_due(self.saved_bytes(), entries, written, self.free_space);
        if !is_due || self.snapshots.is_writing || self.pull.is_some() {
            return;
        }
        self.snapshots.is_writing = true;
        self.snapshots.written_bytes = 0;
        effects.observe(CausalEvent::TakeCausalSnapshot { position: self.position });
        let log = self.log.iter().cloned().collect();
        let sessions = self.sessions.clone();
        effects.task(Task::WriteSnapshot(Box::new(Snapshot { log, sessions, ..self.keys_now() })));
    }

    /// The keys and the clocks, without what only this node needs. It takes no time.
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

    /// A snapshot of Raft is on the disk.
    pub(super) fn on_raft_written(&mut self) {
        // The count is not stored, and a node may restart between any two snapshots.
        self.snapshots.passed += if self.snapshots.has_written { 1 } else { PASSED_MAX };
    }

    /// There was no free space for the snapshot. The next one is of a later state, which may be
    /// smaller.
    pub(super) fn on_snapshot_lacking(&mut self) {
        self.snapshots.is_writing = false;
        self.snapshots.passed = PASSED_MAX;
    }

    pub(super) fn on_snapshot_written(&mut self, position: u64, effects: &mut Effects) {
        self.snapshots.position = position;
        self.snapshots.is_writing = false;
        self.snapshots.passed = 0;
        self.snapshots.has_written = true;
        effects.task(Task::Release(Kind::Causal, position));
    }
}

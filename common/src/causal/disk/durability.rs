//! Tracks how much of the state is on disk. A write must stay invisible to clients and peers until
//! it is durable, because after a crash its dot would be reused for another write.

use std::collections::BTreeSet;

use crate::causal::record::Step;
use crate::causal::{Causal, Effects};
use crate::clock::VectorClock;
use crate::clock::context::Context;
use crate::key::Key;
use crate::observe::CausalDetail;
use crate::protocol::held_effects::AwaitedSyncGroup;

/// The node's WAL position and clocks after the last step of a WAL record.
#[derive(Debug, Clone, Default)]
pub(in crate::causal) struct ClocksAtWalRecordEnd {
    position: u64,
    pub(in crate::causal) clock: VectorClock,
    pub(in crate::causal) lamport: u64,
}

/// A WAL record that was handed to the disk, and is not synced yet.
#[derive(Debug)]
pub(in crate::causal) struct WalRecordAwaitingFsync {
    clocks: ClocksAtWalRecordEnd,
    /// The number of the last heartbeat that is held back until this record is synced.
    last_beat: u64,
    changes: WalRecordSideEffects,
}

/// The effects of a WAL record that a key's versions do not reveal. They decide whether a read must
/// wait for the record's sync.
#[derive(Debug, Default)]
pub(in crate::causal) struct WalRecordSideEffects {
    /// Whether any step is other than a put, and so may have removed a version without adding one.
    removes: bool,
    /// The client connections that have made write requests for this record.
    pub(in crate::causal) writers: BTreeSet<u64>,
}

impl WalRecordSideEffects {
    pub(super) fn note(&mut self, step: &Step) {
        self.removes |= !matches!(step, Step::Apply(write) if write.value.is_some());
    }
}

impl Causal {
    pub(in crate::causal) fn current_clocks(&self) -> ClocksAtWalRecordEnd {
        ClocksAtWalRecordEnd {
            position: self.position,
            clock: self.clock.clone(),
            lamport: self.lamport,
        }
    }

    /// Notes that all steps so far were handed to the disk in one record, and await their sync.
    pub(super) fn begin_fsync(&mut self, changes: WalRecordSideEffects) {
        self.syncing = Some(WalRecordAwaitingFsync {
            clocks: self.current_clocks(),
            last_beat: self.heartbeats.last_number(),
            changes,
        });
    }

    /// Marks the record that was being synced as durable, if there is one. Spec: Sync.
    pub(in crate::causal) fn on_durable(&mut self, effects: &mut Effects) {
        let Some(WalRecordAwaitingFsync { clocks, last_beat, .. }) = self.syncing.take() else {
            return;
        };
        self.durable = clocks;
        self.heartbeats.note_sent_up_to(last_beat);
        self.trace(effects, |causal| CausalDetail::Sync { position: causal.durable.position });
    }

    /// The disk sync that a message or a reply must wait for if it reveals the current state.
    pub(crate) fn wait(&self) -> AwaitedSyncGroup {
        if !self.steps.is_empty() {
            return AwaitedSyncGroup::Next;
        }
        if self.syncing.is_some() { AwaitedSyncGroup::Running } else { AwaitedSyncGroup::Over }
    }

    /// Returns two WAL positions: that of the last step, saved or not, and that of the last synced
    /// step.
    pub(crate) fn positions(&self) -> (u64, u64) {
        (self.next_position() - 1, self.durable.position)
    }

    /// Whether a read of `key` can skip the wait for pending syncs. That requires that no unsynced
    /// step affects the key, comes from `connection`, or is in the client's context `seen`. Returns
    /// `false` if no sync is pending.
    pub(in crate::causal) fn is_read_durable(
        &self,
        connection: u64,
        key: &Key,
        seen: Option<&Context>,
    ) -> bool {
        let clock = &self.durable.clock;
        let running = self.syncing.as_ref().map(|syncing| &syncing.changes);
        let is_unrelated = |changes: &WalRecordSideEffects| {
            !changes.removes && !changes.writers.contains(&connection)
        };
        self.wait() != AwaitedSyncGroup::Over
            && running.is_none_or(is_unrelated)
            && is_unrelated(&self.steps.changes)
            && seen.is_none_or(|seen| seen.is_covered_by(clock))
            && self.store.get(key).iter().all(|version| clock.contains(version.dot))
    }
}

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
    /// Heartbeats up to this number may be sent only after this WAL record is synced, because they
    /// acknowledge its writes.
    last_beat: u64,
    changes: WalRecordSideEffects,
}

/// Summarises a WAL record that is not synced yet, to decide whether a read must wait for its
/// fsync. It holds what the versions of the key being read can't show, such as deletions.
#[derive(Debug, Default)]
pub(in crate::causal) struct WalRecordSideEffects {
    /// Whether the WAL record has any change other than a put. Such a change may have removed a
    /// key's version without leaving a trace in the store.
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

    /// Notes that all changes so far were handed to the disk as one WAL record, whose fsync is now
    /// pending.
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

    /// Returns the fsync that will make the current state durable: the next one, the running one,
    /// or none. A message or reply that reveals this state must wait for that fsync.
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

    /// Whether a read of `key` can be answered without waiting for a pending fsync. No unsynced
    /// change may affect the key, come from the client's `connection`, or be among the writes that
    /// the client has `seen`. Returns `false` if no fsync is pending.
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

//! Tracks how much of the state is on disk. A write must stay invisible until it is durable,
//! because after a crash its dot would be reused for another write.

use std::collections::BTreeSet;

use crate::causal::record::Step;
use crate::causal::{Causal, Effects};
use crate::clock::VectorClock;
use crate::clock::context::Context;
use crate::key::Key;
use crate::observe::CausalDetail;
use crate::protocol::held_effects::AwaitedSyncGroup;

/// The state at the end of a record.
#[derive(Debug, Clone, Default)]
pub(super) struct ClocksAtWalRecordEnd {
    position: u64,
    pub(super) clock: VectorClock,
    pub(super) lamport: u64,
}

/// The record that is being synced.
#[derive(Debug)]
pub(super) struct WalRecordAwaitingFsync {
    mark: ClocksAtWalRecordEnd,
    /// The last heartbeat that waits for it.
    beats: u64,
    changes: WalRecordSideEffects,
}

/// What the steps of a record do that the versions of a key do not show.
#[derive(Debug, Default)]
pub(super) struct WalRecordSideEffects {
    /// Whether any step may remove a version without adding one.
    removes: bool,
    /// The connections whose writes are among them.
    pub(super) writers: BTreeSet<u64>,
}

impl WalRecordSideEffects {
    pub(super) fn note(&mut self, step: &Step) {
        self.removes |= !matches!(step, Step::Apply(write) if write.value.is_some());
    }
}

impl Causal {
    pub(super) fn mark(&self) -> ClocksAtWalRecordEnd {
        ClocksAtWalRecordEnd {
            position: self.position,
            clock: self.clock.clone(),
            lamport: self.lamport,
        }
    }

    /// The steps so far were given to the disk.
    pub(super) fn begin_sync_of(&mut self, changes: WalRecordSideEffects) {
        self.syncing =
            Some(WalRecordAwaitingFsync { mark: self.mark(), beats: self.beats, changes });
    }

    /// Spec: Sync.
    pub(super) fn on_durable(&mut self, effects: &mut Effects) {
        let Some(WalRecordAwaitingFsync { mark, beats, .. }) = self.syncing.take() else { return };
        self.durable = mark;
        self.beats_sent = beats;
        self.trace(effects, |causal| CausalDetail::Sync { position: causal.durable.position });
    }

    /// What an effect waits for that shows the state as it is.
    pub(crate) fn wait(&self) -> AwaitedSyncGroup {
        if !self.steps.is_empty() {
            return AwaitedSyncGroup::Next;
        }
        if self.syncing.is_some() { AwaitedSyncGroup::Running } else { AwaitedSyncGroup::Over }
    }

    /// The state after all steps so far, and that on the disk.
    pub(crate) fn positions(&self) -> (u64, u64) {
        (self.next_position() - 1, self.durable.position)
    }

    /// Whether steps wait for the disk, but a read of `key` can be answered from the durable state:
    /// none of them concerns the key, or what the client has seen or written.
    pub(super) fn is_read_durable(
        &self,
        connection: u64,
        key: &Key,
        seen: Option<&Context>,
    ) -> bool {
        let clock = &self.durable.clock;
        let running = self.syncing.as_ref().map(|syncing| &syncing.changes);
        let is_apart = |it: &WalRecordSideEffects| !it.removes && !it.writers.contains(&connection);
        self.wait() != AwaitedSyncGroup::Over
            && running.is_none_or(is_apart)
            && is_apart(&self.steps.changes)
            && seen.is_none_or(|seen| seen.is_covered_by(clock))
            && self.store.get(key).iter().all(|version| clock.contains(version.dot))
    }
}

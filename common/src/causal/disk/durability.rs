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

/// A node's WAL position, vector clock and Lamport clock as of the end of one WAL record.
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
    /// The number of the newest heartbeat when this WAL record was written. Heartbeats acknowledge
    /// writes, so those up to this number are held back until the record is synced.
    last_beat: u64,
    changes: WalRecordSideEffects,
}

/// Summarises a WAL record that is not synced yet, to decide whether a read must wait for its
/// fsync. Looking at the key in the store is not enough: an unsynced deletion, for example, leaves
/// no trace there.
#[derive(Debug, Default)]
pub(in crate::causal) struct WalRecordSideEffects {
    /// Whether this WAL record may remove a version of a key: it has a change other than a put. A
    /// removal leaves no tombstone, so a read can't tell whether its key is affected, and must wait
    /// for the fsync.
    removes: bool,
    /// The client connections that sent write requests while this WAL record was being filled.
    /// Their reads must wait for the record's fsync.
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

    /// Returns which fsync must finish before a message or reply may reveal the current state: the
    /// next one, the one in progress, or none.
    pub(crate) fn wait(&self) -> AwaitedSyncGroup {
        if !self.steps.is_empty() {
            return AwaitedSyncGroup::Next;
        }
        if self.syncing.is_some() { AwaitedSyncGroup::Running } else { AwaitedSyncGroup::Over }
    }

    /// Returns the WAL positions of the latest change and of the latest synced change, in this
    /// order. The latest change may still be only in memory.
    pub(crate) fn positions(&self) -> (u64, u64) {
        (self.next_position() - 1, self.durable.position)
    }

    /// Whether a read of `key` can skip the wait for a pending fsync. Returns `false` if no fsync
    /// is pending, or if an unsynced change:
    /// - may affect the key,
    /// - comes from the client's `connection`, or
    /// - is among the writes that the client has `seen`.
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

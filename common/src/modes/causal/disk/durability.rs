//! Tracks how much of the state is on disk. A write must stay invisible to clients and peers until
//! it is durable, because after a crash its dot would be reused for another write.

use std::collections::BTreeSet;

use distdb_protocol::clock::VectorClock;
use distdb_protocol::clock::context::Context;
use distdb_protocol::key::Key;

use crate::modes::causal::record::Step;
use crate::modes::causal::{Causal, Effects};
use crate::observe::CausalDetail;
use crate::step::held_effects::AwaitedSyncGroup;

/// A node's WAL position, vector clock and Lamport clock as of the end of one WAL record.
#[derive(Debug, Clone, Default)]
pub(in crate::modes::causal) struct ClocksAtWalRecordEnd {
    position: u64,
    pub(in crate::modes::causal) clock: VectorClock,
    pub(in crate::modes::causal) lamport: u64,
}

/// A WAL record that was handed to the disk, and is not synced yet.
#[derive(Debug)]
pub(in crate::modes::causal) struct WalRecordAwaitingFsync {
    clocks: ClocksAtWalRecordEnd,
    /// The number of the newest heartbeat when this WAL record was written. The heartbeats up to
    /// this number may be sent once the record is synced. Later ones may acknowledge writes of the
    /// next record, so they must wait for that one.
    last_beat: u64,
    changes: WalRecordSideEffects,
}

/// The effects of an unsynced WAL record that can't be seen in the store. For example, a deleted
/// key leaves no trace there. Reads check these effects to decide whether they must wait for the
/// record's fsync.
#[derive(Debug, Default)]
pub(in crate::modes::causal) struct WalRecordSideEffects {
    /// Whether this WAL record may delete something. Any change other than a put sets this.
    ///
    /// All reads must then wait for the record's fsync. Deletions leave no tombstone, so a read
    /// can't tell whether its own key was deleted.
    removes: bool,
    /// The client connections that sent write requests while this WAL record was being filled.
    /// Their reads must wait for the record's fsync.
    pub(in crate::modes::causal) writers: BTreeSet<u64>,
}

impl WalRecordSideEffects {
    pub(super) fn note(&mut self, step: &Step) {
        self.removes |= !matches!(step, Step::Apply(write) if write.value.is_some());
    }
}

impl Causal {
    pub(in crate::modes::causal) fn current_clocks(&self) -> ClocksAtWalRecordEnd {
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
    pub(in crate::modes::causal) fn on_durable(&mut self, effects: &mut Effects) {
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

    /// Whether a read of `key` may be answered now, although other changes still wait for an fsync.
    /// It may not if one of those changes:
    ///
    /// - may affect the key,
    /// - comes from the client's `connection`, or
    /// - is among the writes that the client has `seen`.
    ///
    /// Also returns `false` if everything is synced, because the read then needs no shortcut.
    pub(in crate::modes::causal) fn is_read_durable(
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

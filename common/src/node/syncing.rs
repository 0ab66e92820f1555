//! Lets a node keep working while its records are synced to the disk. Records are saved in groups,
//! and only one group is synced at a time.
//!
//! ```text
//!  driver                    node                        log writer
//!    │── inputs, submit ──────▶│── group 1 ─────────────────▶│
//!    │◀─ what promises nothing │                             │ write, sync
//!    │── inputs, submit ──────▶│ keeps its changes           │
//!    │── Durable(1), submit ──▶│── group 2: these changes ──▶│
//!    │◀─ what waited for 1 ────│
//! ```
//!
//! A message or answer waits only for the records of its own mode. So a slow sync of Raft's log
//! delays neither broadcast mode nor a read of committed data.

#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::status::Check;
use distdb_protocol::time::Time;

use crate::consensus::{HANG_TIME, Raft};
use crate::modes::causal::Causal;
use crate::node::group_commit::GroupCommitDelay;
use crate::node::{Node, Record};
use crate::step::held_effects::{
    AwaitedSyncGroup, DurabilityRequirement, EffectsAwaitingSync, FlushSaveMode,
};
use crate::step::{Delegated, Effects, Group, Input, Outbox, Protocol};
use crate::storage::Save;

/// How long after its end a sync still counts as evidence of the disk's speed.
const SYNC_AGE_MAX: Duration = Duration::from_secs(10);

/// The result of [`Node::submit`].
#[derive(Debug)]
#[non_exhaustive]
#[must_use]
pub struct Submitted {
    /// The effects that the driver may carry out now, because they wait for no unsynced record.
    pub outbox: Outbox<Node>,
    /// The requests whose replies the driver must now build.
    pub delegated: Vec<Delegated>,
    /// The group of records that was given to the storage, if any. Once the group is synced, the
    /// driver passes it to [`Input::Durable`], and calls [`Node::submit`] again.
    pub group: Option<Group>,
}

/// The group of records that is being synced, and the effects that wait for a sync.
#[derive(Debug, Default)]
pub(super) struct DiskSyncState {
    pub(super) held: EffectsAwaitingSync<Node>,
    pub(super) group_commit: GroupCommitDelay,
    running: Option<RunningSync>,
    /// The number of groups saved so far, which is also the id of the latest.
    groups: u64,
    /// When the last sync ended, and how long it took.
    last_sync: (Time, Duration),
}

#[derive(Debug, Clone, Copy)]
struct RunningSync {
    group: Group,
    since: Time,
}

impl Node {
    /// Ends a batch of steps, and begins to save its records without waiting for the sync. The node
    /// can take further steps meanwhile.
    ///
    /// This is the non-blocking alternative to [`Protocol::flush`] followed by [`Effects::commit`].
    /// A driver must not mix the two ways.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. The driver must then send nothing more, and stop the node.
    pub fn submit(
        &mut self,
        now: Time,
        mut effects: Effects<Self>,
        storage: &mut impl Save<Record>,
    ) -> io::Result<Submitted> {
        let awaits_more_entries = self.awaits_more_entries(now);
        let mut is_busy = awaits_more_entries || self.syncing.running.is_some();
        effects.saving = if is_busy { FlushSaveMode::Postponed } else { FlushSaveMode::Begun };
        self.end_held_watches(&mut effects);
        self.flush(now, &mut effects);
        if awaits_more_entries && !self.awaits_more_entries(now) {
            // The flush added records that end the group commit's pause, so save them now.
            is_busy = false;
            effects.saving = FlushSaveMode::Begun;
            self.flush(now, &mut effects);
        }
        self.syncing.group_commit.on_uncommitted(self.raft().map_or(0, Raft::uncommitted_writes));
        let mut group = None;
        if is_busy {
            assert!(effects.records().is_empty(), "one group at a time");
        } else if effects.records().is_empty() {
            self.syncing.held.begin();
            self.syncing.held.release();
        } else {
            storage.save(effects.records())?;
            self.syncing.held.begin();
            self.syncing.groups += 1;
            group = Some(Group(self.syncing.groups));
            self.syncing.running = group.map(|group| RunningSync { group, since: now });
        }
        let identity = AwaitedSyncGroup::of(&self.membership);
        let raft = self.raft().map_or(AwaitedSyncGroup::Over, |raft| raft.wait(is_busy));
        let causal = self.causal.as_ref().map_or(AwaitedSyncGroup::Over, Causal::wait);
        let wait = |needs| match needs {
            DurabilityRequirement::Nothing => AwaitedSyncGroup::Over,
            DurabilityRequirement::Identity => identity,
            DurabilityRequirement::Raft => raft,
            DurabilityRequirement::Causal => causal,
            DurabilityRequirement::Visible => identity.max(causal),
        };
        let outbox = self.syncing.held.pass(effects, wait);
        let delegated = self.syncing.held.pass_delegated(std::mem::take(&mut self.delegated), wait);
        Ok(Submitted { outbox, delegated, group })
    }

    /// Returns whether the next sync is delayed to collect more Raft entries (group commit). It is
    /// never delayed while any other kind of record is unsaved.
    fn awaits_more_entries(&mut self, now: Time) -> bool {
        let causal = self.causal.as_ref().map_or(AwaitedSyncGroup::Over, Causal::wait);
        let is_only_raft = causal == AwaitedSyncGroup::Over
            && AwaitedSyncGroup::of(&self.membership) == AwaitedSyncGroup::Over;
        let unsaved = self.raft().filter(|_| is_only_raft).and_then(Raft::unsaved_writes);
        self.syncing.group_commit.keeps_pausing(now, unsaved)
    }

    pub(super) fn on_durable(&mut self, now: Time, group: Group, effects: &mut Effects<Self>) {
        let Some(running) = self.syncing.running.take_if(|running| running.group == group) else {
            return;
        };
        self.syncing.last_sync = (now, now.since(running.since));
        self.syncing.group_commit.on_synced(now, now.since(running.since));
        self.syncing.held.release();
        self.step_all(now, &Input::Durable(group), effects);
    }

    /// Ends the watches whose events wait for a sync, once a hanging disk has filled the queue of
    /// waiting answers.
    fn end_held_watches(&mut self, effects: &mut Effects<Self>) {
        if !self.syncing.held.is_full() {
            return;
        }
        for watch in self.watches.requests() {
            if self.syncing.held.wait_of(watch.connection) != AwaitedSyncGroup::Over {
                let message =
                    "the node's disk is too slow: too many changes are waiting to be synced";
                let failure = Failure::new(ErrorCode::Overloaded, message);
                self.end_watch(watch, Some(failure), effects);
            }
        }
    }

    /// Returns whether a group of records is being synced.
    pub fn is_syncing(&self) -> bool {
        self.syncing.running.is_some()
    }

    /// Returns whether no sync is running, and none is being delayed to collect more entries.
    pub fn is_disk_idle(&self) -> bool {
        !self.is_syncing() && self.syncing.group_commit.deadline().is_none()
    }

    /// Returns how long the running sync has taken so far, or zero if none is running.
    pub fn syncing_for(&self, now: Time) -> Duration {
        self.syncing.running.map_or(Duration::ZERO, |running| now.since(running.since))
    }

    /// Returns the disk's current sync time: the duration of the running sync so far, or of the
    /// last sync if that was recent and took longer.
    pub fn sync_time(&self, now: Time) -> Duration {
        let (ended, took) = self.syncing.last_sync;
        let last = if now.since(ended) < SYNC_AGE_MAX { took } else { Duration::ZERO };
        last.max(self.syncing_for(now))
    }

    /// Returns a failed check if this node's disk hangs, and `check` otherwise.
    pub(crate) fn fail_if_disk_hangs(&self, now: Time, check: Check) -> Check {
        let own = hang_warning(&self.config.name, self.syncing_for(now));
        own.map_or(check, |reason| Check { ok: false, reason })
    }

    /// Returns whether everything that [`Self::hello`] reports is on the disk. Until then, the
    /// driver must not send that handshake message to peers.
    pub fn is_identity_durable(&self) -> bool {
        AwaitedSyncGroup::of(&self.membership) == AwaitedSyncGroup::Over
    }
}

/// Returns a warning that the disk of the member `name` hangs, if its running sync has `waited` for
/// at least [`HANG_TIME`].
pub(crate) fn hang_warning(name: &NodeName, waited: Duration) -> Option<String> {
    let seconds = waited.as_secs();
    (waited >= HANG_TIME).then(|| format!("{name} has been waiting for its disk for {seconds} s"))
}

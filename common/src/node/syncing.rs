//! Commits that do not wait for the disk.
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
//! An effect waits only for the records of its own mode. So a slow sync of Raft's log does not
//! delay broadcast mode, and neither delays a read of committed data.

#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

use crate::causal::Causal;
use crate::identity::NodeName;
use crate::node::group_commit::GroupCommitDelay;
use crate::node::{Node, Record};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::status::Check;
use crate::protocol::held_effects::{
    AwaitedSyncGroup, DurabilityRequirement, EffectsAwaitingSync, FlushSaveMode,
};
use crate::protocol::{Delegated, Effects, Group, Input, Outbox, Protocol};
use crate::raft::{HANG_TIME, Raft};
use crate::storage::Save;
use crate::time::Time;

/// An older sync says nothing about the disk.
const RECENT: Duration = Duration::from_secs(10);

/// The result of [`Node::submit`].
#[derive(Debug)]
#[non_exhaustive]
#[must_use]
pub struct Submitted {
    /// What may leave now.
    pub outbox: Outbox<Node>,
    /// The requests that the driver answers now; see [`Node::delegate_replies`].
    pub delegated: Vec<Delegated>,
    /// The records that were given to the storage, if any. The driver passes this to
    /// [`Input::Durable`] when they are synced, and then calls [`Node::submit`] again.
    pub group: Option<Group>,
}

/// The group that is being synced, and what waits for it.
#[derive(Debug, Default)]
pub(super) struct DiskSyncState {
    pub(super) held: EffectsAwaitingSync<Node>,
    pub(super) group_commit: GroupCommitDelay,
    running: Option<RunningSync>,
    /// The number of groups so far.
    groups: u64,
    /// When the last one ended, and how long it took.
    last: (Time, Duration),
}

#[derive(Debug, Clone, Copy)]
struct RunningSync {
    group: Group,
    since: Time,
}

impl Node {
    /// Ends a batch of steps, like [`Protocol::flush`] with [`Effects::commit`], but `storage` only
    /// has to begin saving. The node can take further steps meanwhile. A driver uses either this
    /// or the other two, never both.
    ///
    /// # Errors
    ///
    /// The disk has failed: nothing may leave, and the node must not go on.
    pub fn submit(
        &mut self,
        now: Time,
        mut effects: Effects<Self>,
        storage: &mut impl Save<Record>,
    ) -> io::Result<Submitted> {
        let is_gathering = self.is_gathering(now);
        let mut is_busy = is_gathering || self.syncing.running.is_some();
        effects.saving = if is_busy { FlushSaveMode::Postponed } else { FlushSaveMode::Begun };
        self.end_held_watches(&mut effects);
        self.flush(now, &mut effects);
        if is_gathering && !self.is_gathering(now) {
            // The flush has added what ends the pause.
            is_busy = false;
            effects.saving = FlushSaveMode::Begun;
            self.flush(now, &mut effects);
        }
        self.syncing.group_commit.on_uncommitted(self.raft().map_or(0, Raft::uncommitted_entries));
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

    /// Whether the next sync waits for more entries of Raft's log. Nothing else waits for company.
    fn is_gathering(&mut self, now: Time) -> bool {
        let causal = self.causal.as_ref().map_or(AwaitedSyncGroup::Over, Causal::wait);
        let is_only_raft = causal == AwaitedSyncGroup::Over
            && AwaitedSyncGroup::of(&self.membership) == AwaitedSyncGroup::Over;
        let unsaved = self.raft().filter(|_| is_only_raft).and_then(Raft::unsaved_entries);
        self.syncing.group_commit.goes_on(now, unsaved)
    }

    pub(super) fn on_durable(&mut self, now: Time, group: Group, effects: &mut Effects<Self>) {
        let Some(running) = self.syncing.running.take_if(|running| running.group == group) else {
            return;
        };
        self.syncing.last = (now, now.since(running.since));
        self.syncing.group_commit.on_synced(now, now.since(running.since));
        self.syncing.held.release();
        self.step_all(now, &Input::Durable(group), effects);
    }

    /// Ends the watches whose lines pile up behind a disk that hangs.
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

    /// Whether a group of records is being synced.
    pub fn is_syncing(&self) -> bool {
        self.syncing.running.is_some()
    }

    /// Whether no group is being synced, and none is waiting for more entries.
    pub fn is_disk_idle(&self) -> bool {
        !self.is_syncing() && self.syncing.group_commit.deadline().is_none()
    }

    /// How long the running sync has taken so far.
    pub fn syncing_for(&self, now: Time) -> Duration {
        self.syncing.running.map_or(Duration::ZERO, |running| now.since(running.since))
    }

    /// How long the running sync has taken, or a recent sync before it if that took longer.
    pub fn sync_time(&self, now: Time) -> Duration {
        let (ended, took) = self.syncing.last;
        let last = if now.since(ended) < RECENT { took } else { Duration::ZERO };
        last.max(self.syncing_for(now))
    }

    /// Returns `check`, or a failed check if the disk hangs.
    pub(super) fn unless_hanging(&self, now: Time, check: Check) -> Check {
        let own = hang(&self.config.name, self.syncing_for(now));
        own.map_or(check, |reason| Check { ok: false, reason })
    }

    /// Whether [`Self::hello`] has only what is on the disk. If not, peers must not hear it yet.
    pub fn is_identity_durable(&self) -> bool {
        AwaitedSyncGroup::of(&self.membership) == AwaitedSyncGroup::Over
    }
}

/// Says that a member's disk hangs, if its running sync has taken that long.
pub(super) fn hang(name: &NodeName, waited: Duration) -> Option<String> {
    let seconds = waited.as_secs();
    (waited >= HANG_TIME).then(|| format!("{name} has been waiting for its disk for {seconds} s"))
}

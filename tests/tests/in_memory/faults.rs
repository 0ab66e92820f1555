//! Faults of single links and disks, and daemons that stop as `distdbd` does.

use std::collections::BTreeSet;
use std::time::Duration;

use distdb_protocol::identity::NodeId;

use super::Fleet;

/// A stopping daemon exits after this time at the latest.
const STOP_TIME_MAX: Duration = Duration::from_millis(3_600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopKind {
    Clean,
    PowerOff,
}

impl Fleet {
    /// Unless the cut is silent, both ends notice it at once.
    pub(crate) fn cut_link(&mut self, one: usize, other: usize, is_silent: bool) {
        self.cut.insert((one.min(other), one.max(other)));
        if !is_silent {
            self.unlink(one, other);
        }
    }

    /// A connection that has lost messages does not go on.
    pub(crate) fn repair_link(&mut self, one: usize, other: usize) {
        if self.cut.remove(&(one.min(other), one.max(other))) {
            self.unlink(one, other);
        }
    }

    pub(crate) fn is_linked(&self, one: usize, other: usize) -> bool {
        self.links.contains(&(one, other)) && self.can_talk(one, other)
    }

    pub(crate) fn slow_down_disk(&mut self, machine: usize, sync_time: Duration) {
        self.slow_disks.insert(machine, sync_time);
    }

    /// The running sync ends with the next heartbeat.
    pub(crate) fn repair_disk(&mut self, machine: usize) {
        self.slow_disks.remove(&machine);
        self.syncing.entry(machine).and_modify(|(_, end)| *end = self.now);
    }

    /// After a signal, the daemon exits at the first moment that it may.
    pub(crate) fn stop_as(&mut self, machine: usize, kind: StopKind) {
        if kind == StopKind::PowerOff {
            self.stop(machine);
        } else if self.hosts[machine].node().is_some() {
            self.stopping.entry(machine).or_insert(self.now + STOP_TIME_MAX);
            self.retire(machine);
        }
    }

    pub(super) fn exit_if_allowed(&mut self, machine: usize) {
        let Some(deadline) = self.stopping.get(&machine) else { return };
        let raft = self.raft(machine);
        let is_needed = raft.is_some_and(|it| it.is_transferring() || it.must_delay_stop(self.now));
        if !is_needed || *deadline <= self.now {
            self.exit(machine);
        }
    }

    /// The voters, as far as the node on a machine knows.
    pub(crate) fn voters_at(&self, machine: usize) -> BTreeSet<NodeId> {
        self.raft(machine).map(|raft| raft.configuration().voters().collect()).unwrap_or_default()
    }

    /// Springs the ambush if this machine leads, and has a voter that it did not have `before`.
    pub(super) fn stop_promoted(&mut self, machine: usize, before: &BTreeSet<NodeId>) {
        if self.leader() != Some(machine) {
            return;
        }
        let promoted = self.voters_at(machine).difference(before).next().copied();
        if let Some(victim) = promoted.and_then(|node| self.machine_of(node))
            && let Some(kind) = self.ambush.take()
        {
            self.stop_as(victim, kind);
        }
    }
}

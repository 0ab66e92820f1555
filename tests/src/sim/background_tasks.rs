//! Simulates the work that a daemon does outside its event loop: it writes, sends and receives
//! snapshots, verifies other nodes' addresses, and exits when it is stopped or removed.

use std::time::Duration;

use common::node::{Node, Snapshot, Task};
use common::step::Input;
use common::storage::is_full;
use common::storage::snapshot::Content;
use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;

use super::credentials::HIDEOUT;
use super::network::Packet;
use super::world::{ScheduledEvent, World};
use crate::host::key_of;

/// Something beside a loop that is done, or has come to its next stage. It was begun by one
/// process, and is lost with it.
#[derive(Debug)]
pub(super) enum BackgroundTask {
    /// A snapshot is to be on the disk.
    Write(Snapshot),
    /// The newest snapshot begins its way to a member.
    Send(NodeId),
    /// A snapshot has arrived from that process of another machine.
    Receive { sender: usize, life: u64, clock: u64, frames: Vec<u8> },
    /// The node has told the daemon of another one's answer.
    Tell(Box<common::node::Input>),
    /// Whether the node answers at that address.
    Verify(NodeId, String),
    /// A stopping daemon checks whether it may exit. At this time, it does so anyway.
    AwaitExit(Time),
    /// The daemon has handed over, and ends.
    Stop,
}

impl World {
    pub(super) fn begin(&mut self, index: usize, task: Task) {
        let pause = self.profile.pace.heartbeat_interval;
        match task {
            Task::WriteSnapshot(snapshot) => {
                let after = self.dice.between(Duration::ZERO, pause * 3);
                self.later(index, after, BackgroundTask::Write(snapshot));
            }
            Task::SendSnapshot(to) => {
                let after = self.dice.between(Duration::ZERO, pause);
                self.later(index, after, BackgroundTask::Send(to));
            }
            Task::MakeKey => {
                let key = key_of(self.dice.draw());
                self.give(index, Input::KeyMade(key));
            }
            Task::Verify(node, _, address) => {
                let after = self.dice.between(Duration::ZERO, pause);
                self.later(index, after, BackgroundTask::Verify(node, address));
            }
            Task::Receive(node, reception) => self.receive(index, node, reception),
            Task::Release(kind, mark) => {
                if self.machines[index].host.release(kind, mark).is_err() {
                    self.crash(index, false);
                }
            }
            Task::Retire => self.retire(index),
        }
    }

    fn later(&mut self, index: usize, after: Duration, work: BackgroundTask) {
        let life = self.machines[index].life;
        let at = self.now + after;
        self.event_queue.put(at, ScheduledEvent::Work { index, life, work });
    }

    pub(super) fn give_later(&mut self, index: usize, after: Duration, input: common::node::Input) {
        self.later(index, after, BackgroundTask::Tell(Box::new(input)));
    }

    pub(super) fn await_exit(&mut self, index: usize, after: Duration, deadline: Time) {
        self.later(index, after, BackgroundTask::AwaitExit(deadline));
    }

    /// Like the daemon, it stays while its vote or its leadership has to move.
    fn exit_if_allowed(&mut self, index: usize, deadline: Time) {
        let machine = &self.machines[index];
        let clock = machine.clock.read(self.now);
        let raft = machine.host.node().and_then(Node::raft);
        let is_needed =
            raft.is_some_and(|raft| raft.must_delay_stop(clock) || raft.is_transferring());
        if is_needed && self.now < deadline {
            self.await_exit(index, self.profile.pace.heartbeat_interval / 4, deadline);
            return;
        }
        self.give(index, Input::Stop);
        self.later(index, self.profile.think_max + self.profile.sync_max * 2, BackgroundTask::Stop);
    }

    /// Goes on with `work`, unless the process that began it is gone.
    pub(super) fn go_on(&mut self, index: usize, life: u64, work: BackgroundTask) {
        let machine = &self.machines[index];
        if machine.life != life || !machine.is_up() {
            if let BackgroundTask::Receive { sender, life, .. } = work {
                let to = machine.host.id();
                self.tell_of_snapshot(sender, life, Input::SnapshotSent { to, index: None });
            }
            return;
        }
        match work {
            BackgroundTask::Write(Snapshot::Raft(snapshot)) => {
                self.write_snapshot(index, &*snapshot);
            }
            BackgroundTask::Write(Snapshot::Causal(snapshot)) => {
                self.write_snapshot(index, &*snapshot);
            }
            BackgroundTask::Send(to) => self.send_snapshot(index, to),
            BackgroundTask::Receive { sender, life, clock, frames } => {
                self.machines[index].host.hear(clock);
                self.receive_snapshot(index, &frames, sender, life);
            }
            BackgroundTask::Tell(input) => self.give(index, *input),
            BackgroundTask::Verify(node, address) => {
                let answers = address == HIDEOUT
                    || self.machine_at(&address).is_some_and(|at| {
                        let there = &self.machines[at];
                        let is_it = there.awake().is_some() && there.host.id() == node;
                        is_it && self.can_talk(index, at)
                    });
                let outcome = if answers { Ok(()) } else { Err("nobody answers".to_owned()) };
                self.give(index, Input::Verified { node, outcome });
            }
            BackgroundTask::AwaitExit(deadline) => self.exit_if_allowed(index, deadline),
            BackgroundTask::Stop => self.end(index),
        }
    }

    pub(super) fn can_talk(&self, one: usize, other: usize) -> bool {
        !self.network.is_blocked(one, other) && !self.network.is_blocked(other, one)
    }

    fn write_snapshot<C: Content>(&mut self, index: usize, snapshot: &C) {
        match self.machines[index].host.write_snapshot(snapshot) {
            Ok(()) => self.give(index, Input::written(C::KIND, Some(snapshot.mark()))),
            Err(error) if is_full(&error) => {
                let pause = self.profile.pace.election_timeout;
                self.later(
                    index,
                    pause,
                    BackgroundTask::Tell(Box::new(Input::written(C::KIND, None))),
                );
            }
            Err(_) => self.crash(index, false),
        }
    }

    /// A connection of its own: it is as slow as it likes, and ends with a partition.
    fn send_snapshot(&mut self, index: usize, to: NodeId) {
        let failed = Input::SnapshotSent { to, index: None };
        let target = self.machines.iter().position(|m| m.host.id() == to && m.awake().is_some());
        let newest = self.machines[index].host.newest_snapshot();
        let (Some(target), Some((_, frames))) = (target, newest) else {
            self.give(index, failed);
            return;
        };
        let is_lost = self.dice.chance(self.profile.snapshot_loss);
        if is_lost || !self.can_talk(index, target) {
            self.give(index, failed);
            return;
        }
        let delay = self.dice.between(Duration::ZERO, self.profile.pace.election_timeout);
        let life = self.machines[index].life;
        let clock = self.machines[index].host.node().map_or(0, Node::clock);
        let work = BackgroundTask::Receive { sender: index, life, clock, frames };
        self.later(target, delay, work);
        self.statistics.snapshots_sent += 1;
    }

    fn receive_snapshot(&mut self, index: usize, frames: &[u8], sender: usize, life: u64) {
        let to = self.machines[index].host.id();
        let arrived = match self.machines[index].host.receive_snapshot(frames) {
            Ok(snapshot) => {
                let last = snapshot.last.index.0;
                self.give(index, Input::SnapshotReceived(Snapshot::Raft(Box::new(snapshot))));
                Some(last)
            }
            Err(error) if is_full(&error) => None,
            Err(_) => {
                self.crash(index, false);
                None
            }
        };
        // The answer may get lost although the snapshot is there.
        let is_heard =
            self.can_talk(index, sender) && !self.dice.chance(self.profile.snapshot_loss);
        let arrived = arrived.filter(|_| is_heard);
        self.tell_of_snapshot(sender, life, Input::SnapshotSent { to, index: arrived });
    }

    /// The connection tells the sender what came of a snapshot, or breaks.
    fn tell_of_snapshot(&mut self, index: usize, life: u64, input: common::node::Input) {
        let work = BackgroundTask::Tell(Box::new(input));
        let at = self.now + self.profile.delay_max;
        self.event_queue.put(at, ScheduledEvent::Work { index, life, work });
    }

    /// The node was removed: its daemon ends for good, and only an empty disk can join again.
    fn retire(&mut self, index: usize) {
        let name = self.machines[index].host.name();
        self.recorder.note(self.now, format_args!("{name} is no longer needed"));
        let host = &self.machines[index].host;
        let unsent = host.node().map_or(0, common::node::Node::causal_writes_lost_by_removal);
        self.reported_unsent.insert(host.id(), unsent);
        self.machines[index].is_retired = true;
        self.trust.removed.clone_from(&self.machines[index].hello);
        self.statistics.retired += 1;
        self.end(index);
    }

    /// A daemon ends in good order: its connections are closed, its disk has all.
    pub(super) fn end(&mut self, index: usize) {
        let name = self.machines[index].host.name();
        self.recorder.note(self.now, format_args!("{name} ends"));
        self.machines[index].host.end();
        self.vacate(index, false);
        if !self.machines[index].is_retired {
            self.restart_later(index);
        }
    }

    /// The process is gone: what it had in memory is, too. Unless it is `silent`, peers are told.
    pub(super) fn vacate(&mut self, index: usize, is_silent: bool) {
        let machine = &mut self.machines[index];
        machine.inbox.clear();
        machine.dialling.clear();
        machine.wake_at = None;
        machine.is_paused = false;
        machine.hello = None;
        let id = machine.host.id();
        let life = machine.life;
        self.judge.on_crash(id);
        self.callers.on_crash(index, life);
        self.followers.on_crash(self.now, index);
        self.sessions.on_crash(index);
        for connection in std::mem::take(&mut self.machines[index].connections).into_values() {
            if !is_silent {
                self.send_from(index, connection, Packet::Close);
            }
            self.lose(index, connection);
        }
    }

    pub(super) fn restart_later(&mut self, index: usize) {
        let election = self.profile.pace.election_timeout;
        let away = self.dice.between(Duration::from_millis(1), election * 3);
        self.event_queue.put(self.now + away, ScheduledEvent::Start(index));
    }
}

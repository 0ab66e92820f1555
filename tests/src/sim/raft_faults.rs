//! Additional faults in raft mode: members leave and join, leadership is transferred, daemons shut
//! down, and disks fill up.

use std::time::Duration;

use common::step::Input;
use distdb_protocol::clock::Dot;
use distdb_protocol::clock::context::Context;
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::admin::{OfMember, RemoveMember, TransferLeader};
use distdb_protocol::ops::keys::{Put, Selection};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::value::Value;

use super::faults::SimulatedFault;
use super::lab::Lab;
use super::world::{ScheduledEvent, World};

/// Long names that are stored at once: more than what is left of the smallest log when its disk is
/// found to be full.
const HOARD: usize = 60;

/// A stopping daemon exits after so many election timeouts, even if its vote has not moved.
const STOP_TIMEOUTS_MAX: u32 = 3;

impl World {
    /// A disk takes next to nothing more for a while, or all do. Its node may start like that.
    pub(super) fn fill_disk(&mut self, victim: usize) {
        let victims =
            if self.dice.chance(0.3) { 0..self.machines.len() } else { victim..victim + 1 };
        let segment = self.profile.segment_bytes;
        let election = self.profile.pace.election_timeout;
        let restart = self.dice.chance(0.3);
        for victim in victims {
            let left = self.dice.pick(&[0, 0, 1, 700, segment / 2, segment, 100_000]);
            let name = self.machines[victim].host.name();
            self.recorder.note(self.now, format_args!("the disk of {name} has {left} bytes left"));
            self.machines[victim].host.disk_mut().leave_free(left);
            self.statistics.full_disks += 1;
            let end = self.now + self.dice.between(Duration::ZERO, election * 15);
            self.event_queue.put(end, ScheduledEvent::Mischief(SimulatedFault::FreeDisk(victim)));
            if restart && self.machines[victim].is_up() {
                self.crash(victim, false);
            }
            self.hoard(victim);
        }
    }

    /// Somebody stores long names, which may have to wait for a leader, or for a write that is yet
    /// to come; or a short request has all of them go.
    fn hoard(&mut self, at: usize) {
        if self.lab == Lab::Broadcast {
            return; // It keeps no keys on its disk.
        }
        let host = &self.machines[at].host;
        let Some(node) = host.node().filter(|_| self.machines[at].has_begun()) else { return };
        let counter = node.causal().map_or(0, |causal| causal.clock().get(host.id()));
        let next = Dot { node: host.id(), counter: counter + 1 };
        let waits = self.lab == Lab::Causal && self.dice.chance(0.5);
        let context = waits.then(|| Context::of([next].into_iter().collect()));
        let mut requests = vec![Request::delete(Selection::Prefix("z/".to_owned()))];
        if self.dice.chance(0.7) {
            let name = |n| Key::try_from(&*format!("z/{n}{}", "n".repeat(900))).expect("a key");
            let first = self.callers.connect().connection;
            let put = |n| {
                // No two writes have the same value.
                let value = format!("{first}/{n}").into_bytes();
                let value = Value::try_from(value).expect("a short one");
                Request::Put(Put { context: context.clone(), ..Put::new(name(n), value) })
            };
            requests = (0..HOARD).map(put).collect();
        }
        for request in requests {
            let id = self.callers.connect();
            let call = Call { timeout: Some(Duration::from_secs(2)), ..Call::new(request) };
            self.give(at, Input::Request { id, call: call.into() });
        }
    }

    /// There is space on it again.
    pub(super) fn free_disk(&mut self, victim: usize) {
        self.machines[victim].host.disk_mut().set_capacity(u64::MAX);
        if self.is_chaos {
            self.hoard(victim);
        }
    }

    /// Somebody asks a node, and does not wait for the answer.
    fn demand(&mut self, request: Request) {
        let at = self.draw_machine();
        if self.machines[at].is_up() && self.machines[at].has_begun() {
            let id = self.callers.connect();
            let call = Call { timeout: Some(Duration::from_secs(2)), ..Call::new(request) };
            self.give(at, Input::Request { id, call: call.into() });
        }
    }

    pub(super) fn remove_member(&mut self, victim: usize) {
        let member = self.machines[victim].host.name().to_string();
        let dry_run = self.dice.chance(0.1);
        let request = match self.dice.below(3) {
            0 => Request::MemberRemove(RemoveMember { member, dry_run, force: false }),
            1 => Request::MemberRemove(RemoveMember { member, dry_run, force: true }),
            _ => Request::MemberPromote(OfMember { member, dry_run }),
        };
        self.demand(request);
        // Machines whose nodes were removed come back as new ones, sooner or later.
        let retired: Vec<usize> =
            (0..self.machines.len()).filter(|index| self.machines[*index].is_retired).collect();
        if !retired.is_empty() && self.dice.chance(0.7) {
            let index = self.dice.pick(&retired);
            self.replace(index);
            self.restart_later(index);
        }
    }

    /// Gives a machine whose node was removed an empty disk.
    pub(super) fn replace(&mut self, index: usize) {
        self.machines[index].host.wipe();
        self.machines[index].is_retired = false;
        self.machines[index].seeds = self.others(index);
    }

    pub(super) fn others(&self, index: usize) -> Vec<usize> {
        self.our_indices().into_iter().filter(|other| *other != index).collect()
    }

    pub(super) fn transfer(&mut self, victim: usize) {
        let member = self.machines[victim].host.name().to_string();
        let member = self.dice.chance(0.5).then_some(member);
        self.demand(Request::TransferLeader(TransferLeader { member }));
    }

    /// A daemon is told to end: it hands over first.
    pub(super) fn retire_daemon(&mut self, victim: usize) {
        if self.machines[victim].awake().is_none() {
            return;
        }
        let timeout = self.profile.pace.election_timeout;
        // It drains its gateways first, if it has any.
        let drain_max = self.dice.pick(&[Duration::ZERO, timeout / 2]);
        let drain = self.dice.between(Duration::ZERO, drain_max);
        self.give(victim, Input::AnnounceStop);
        self.give_later(victim, drain, Input::Retire);
        let first_check = drain + self.profile.think_max + self.dice.about(timeout / 2);
        self.await_exit(victim, first_check, self.now + timeout * STOP_TIMEOUTS_MAX);
        self.statistics.retirements += 1;
    }

    /// Whether the cluster lives on without the disk of `victim`: of each configuration that any
    /// node has, a majority of the voters is on other disks, and up. Learners that are lost count
    /// as voters: they may be about to be some.
    pub(super) fn can_spare(&self, victim: usize) -> bool {
        if self.lab == Lab::Broadcast {
            return true;
        }
        let serves = |machine: &super::machine::Machine| {
            let causal = machine.host.node().and_then(common::node::Node::causal);
            causal.is_some_and(common::modes::causal::Causal::is_ready)
        };
        let spared = self.machines[victim].host.id();
        let others = || self.ours().filter(|machine| machine.host.id() != spared);
        let are_up = others().all(|machine| machine.is_up() && !machine.is_retired);
        let there: Vec<NodeId> = others().map(|machine| machine.host.id()).collect();
        let lives_on = |machine: &super::machine::Machine| {
            let raft = machine.host.node().and_then(common::node::Node::raft);
            raft.is_none_or(|raft| {
                let members = raft.configuration();
                let kept = members.members().filter(|(id, _)| there.contains(id)).count();
                let voters = members.voters().filter(|id| there.contains(id)).count();
                voters > members.len() - kept
            })
        };
        let is_kept = self.lab != Lab::Causal || others().any(serves);
        are_up && is_kept && self.ours().all(lives_on)
    }
}

//! Checks liveness while some voters' disks hang or stay full. As long as a majority of the voters
//! is connected and can store entries, writes must commit, and a free lock must be granted to a
//! client that waits on a working node.
//!
//! The stalled voters, which may include the leader, keep running and lose some of their links. The
//! first client in the lock's queue waits on one of them.

use std::time::Duration;

use common::node::Node;
use common::step::{Answer, Input, RequestId};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::admin::TransferLeader;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::locks::{LeaseGrant, Lock, NamedLease};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::time::millis;
use distdb_protocol::value::Value;
use distdb_store::check::Violation;

use super::world::World;

/// For each property. It covers the time until a disk counts as hung, elections, and a short lease.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(40);

/// How often the clients renew their leases, and repeat what has failed.
const PAUSE: Duration = Duration::from_millis(250);

/// A waiter whose node reaches no leader loses its claim after this time.
const SHORT_TTL: Duration = Duration::from_secs(8);

/// The writes that use up the segments that a full disk has reserved.
const FILLING: (usize, usize) = (40, 4_000);

/// A client that keeps to one node, and gives up its lease as soon as it has had the lock.
struct LockWaiter {
    machine: usize,
    lease: LeaseId,
    claim: RequestId,
    has_held: bool,
}

impl World {
    pub(super) fn live_with_stalls(&mut self) -> Result<(), Violation> {
        let (stalled, working) = self.choose_stalled();
        let Some(&victim) = stalled.first() else { return Ok(()) };
        let sound = self.dice.pick(&working);
        let holder = self.grant(sound, LIVENESS_TIMEOUT * 10)?;
        self.ask(sound, claim(holder))?;
        let leases = [
            (victim, self.grant(sound, SHORT_TTL)?),
            (sound, self.grant(sound, LIVENESS_TIMEOUT * 10)?),
        ];
        let mut waiters = Vec::new();
        for (machine, lease) in leases {
            let claim = self.request(machine, claim(lease));
            waiters.push(LockWaiter { machine, lease, claim, has_held: false });
            self.run(self.now + PAUSE, |_| false)?;
        }
        for index in &stalled {
            self.stall(*index);
        }
        self.write_through(sound, &mut waiters)?;
        if self.dice.chance(0.5) {
            // A hung disk can't store the new term, so its node gets no more entries.
            self.request(sound, Request::TransferLeader(TransferLeader { member: None }));
            self.write_through(sound, &mut waiters)?;
        }
        self.until("a free lock reaches a working node", &mut waiters, |world, waiters| {
            world.request(sound, Request::LeaseRevoke(NamedLease::new(holder)));
            waiters[1].has_held
        })?;
        self.until("a hung disk is noticed", &mut waiters, |world, _| world.knows_hung(sound))?;
        self.end_stalls(&stalled, &waiters)
    }

    /// A minority of the voters, and all other members.
    fn choose_stalled(&mut self) -> (Vec<usize>, Vec<usize>) {
        let mut working = self.our_indices();
        working.retain(|index| self.machines[*index].is_up());
        let votes = |index: &usize| {
            let host = &self.machines[*index].host;
            host.node()
                .and_then(Node::raft)
                .is_some_and(|raft| raft.configuration().is_voter(host.id()))
        };
        let mut voters: Vec<_> = working.iter().copied().filter(votes).collect();
        let minority = 0..voters.len().saturating_sub(1) / 2;
        let stalled: Vec<_> =
            minority.map(|_| voters.swap_remove(self.dice.below(voters.len()))).collect();
        working.retain(|index| !stalled.contains(index));
        (stalled, working)
    }

    fn stall(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        // Only these profiles have segments with space for a reserve.
        machine.is_disk_hung = self.profile.disk_full.is_none() || self.dice.chance(0.3);
        if !machine.is_disk_hung {
            machine.host.disk_mut().leave_free(0);
        }
        let name = machine.host.name();
        let hangs = machine.is_disk_hung;
        self.recorder.note(self.now, format_args!("{name} stalls for good, hung: {hangs}"));
        // A leader would remove the members at the other end, whose clients must be served.
        if self.profile.placement.forgets() {
            return;
        }
        for other in self.others(index) {
            if self.dice.chance(0.3) {
                self.recorder.note(self.now, format_args!("no link between {index} and {other}"));
                self.network.block(index, other);
                self.network.block(other, index);
            }
        }
    }

    /// Writes until enough is committed to fill the full disks.
    fn write_through(
        &mut self,
        machine: usize,
        waiters: &mut [LockWaiter],
    ) -> Result<(), Violation> {
        let (count, bytes) = if self.profile.disk_full.is_some() { FILLING } else { (2, 0) };
        let revision = |world: &Self| {
            let raft_mode = world.machines[machine].host.node().and_then(Node::raft_mode);
            raft_mode.map_or(0, |raft_mode| raft_mode.state().revision)
        };
        let goal = revision(self) + count as u64;
        self.until("a working majority commits", waiters, |world, waiters| {
            // An idle leader can't notice its hung disk, and `machine` may have no link to it. This
            // entry makes no revision.
            let absent = Key::try_from("z/absent").expect("a short text");
            world.request(waiters[0].machine, Request::delete(Selection::Key(absent)));
            for _ in 0..count.div_ceil(8) {
                let value = [world.draw_value().as_bytes(), &vec![b'-'; bytes]].concat();
                let key = Key::try_from("z/stalled").expect("a short text");
                world.request(machine, Request::put(key, Value::try_from(value).expect("short")));
            }
            revision(world) >= goal
        })
    }

    /// Whether this machine's node counts no member with a hung disk as caught up.
    fn knows_hung(&self, machine: usize) -> bool {
        let Some(raft) = self.machines[machine].host.node().and_then(Node::raft) else {
            return false;
        };
        let mut hung = self.ours().filter(|machine| machine.is_disk_hung);
        hung.all(|machine| raft.progress_of(machine.host.id()) != MemberProgress::CaughtUp)
    }

    /// Runs the waiters until `attempt` succeeds.
    fn until(
        &mut self,
        property: &'static str,
        waiters: &mut [LockWaiter],
        attempt: impl Fn(&mut Self, &[LockWaiter]) -> bool,
    ) -> Result<(), Violation> {
        let deadline = self.now + LIVENESS_TIMEOUT;
        while !attempt(self, waiters) {
            if self.now >= deadline {
                let states =
                    self.ours().filter_map(|machine| machine.host.node()).map(Node::summary);
                return Err(Violation { property, what: format!("{:?}", Vec::from_iter(states)) });
            }
            self.run(self.now + PAUSE, |_| false)?;
            let answers = std::mem::take(&mut self.findings);
            for waiter in waiters.iter_mut() {
                self.go_on_waiting(waiter, &answers);
            }
        }
        Ok(())
    }

    fn go_on_waiting(&mut self, waiter: &mut LockWaiter, answers: &[(usize, Answer)]) {
        waiter.has_held |= answers.iter().any(|(_, answer)| {
            let Answer::Reply(_, Ok(Reply::Claimed(claimed))) = answer else { return false };
            claimed.lease == waiter.lease
        });
        let lease = NamedLease::new(waiter.lease);
        if waiter.has_held {
            self.request(waiter.machine, Request::LeaseRevoke(lease));
            return;
        }
        self.request(waiter.machine, Request::LeaseKeepAlive(lease));
        if !self.inquiries.contains_key(&waiter.claim) {
            waiter.claim = self.request(waiter.machine, claim(waiter.lease));
        }
    }

    fn end_stalls(&mut self, stalled: &[usize], waiters: &[LockWaiter]) -> Result<(), Violation> {
        for index in stalled {
            self.machines[*index].is_disk_hung = false;
            self.free_disk(*index);
        }
        self.reunite();
        for waiter in waiters {
            self.request(waiter.machine, Request::LeaseRevoke(NamedLease::new(waiter.lease)));
        }
        self.run(self.now + LIVENESS_TIMEOUT, |world| world.inquiries.is_empty())?;
        self.inquiries = Default::default();
        self.findings = Vec::new();
        self.become_one()
    }

    fn grant(&mut self, machine: usize, ttl: Duration) -> Result<LeaseId, Violation> {
        let grant = self.maybe_unlogged(Request::LeaseGrant(LeaseGrant::new(millis(ttl))));
        let answer = self.ask(machine, grant)?;
        let Answer::Reply(_, Ok(Reply::Lease(granted))) = answer else {
            return Err(Violation { property: "liveness", what: format!("no lease: {answer:?}") });
        };
        Ok(granted.lease)
    }

    /// Sends a request, whose answer goes to the findings.
    pub(super) fn request(&mut self, machine: usize, request: Request) -> RequestId {
        let id = self.callers.connect();
        if self.machines[machine].is_up() {
            self.inquiries.insert(id, machine);
            self.give(machine, Input::Request { id, call: Call::new(request).into() });
        }
        id
    }
}

fn claim(lease: LeaseId) -> Request {
    Request::Lock(Lock::new(Key::try_from("h/stalled").expect("a short text"), lease))
}

//! The final phase of a run in broadcast mode: faults stop, and the liveness guarantees are
//! checked. The other modes reuse some of these steps.

use common::node::{HostFacts, Node};
use common::step::{Answer, Input, RequestId};
use distdb_protocol::ops::admin::Sync;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::time::Time;
use distdb_store::check::Violation;

use super::world::World;
use crate::check::convergence;

/// For how many election timeouts a cluster without faults may take to be whole. A node looks for
/// others for ten of them before it serves in doubt; the rest is for those that wait for it.
const HEALING_TIMEOUTS_MAX: u32 = 40;

/// The connection that sends requests after the chaos; clients count theirs up from 1.
const INQUIRER: u64 = u64::MAX;

/// What a node without faults takes into a commit, at least one of so many.
const BATCH_WHOLE: usize = 8;

impl World {
    /// Ends all faults and all clients, waits until all is well, and looks whether it is.
    pub(super) fn heal_and_judge(&mut self) -> Result<(), Violation> {
        let has_dropped = |node: &Node| node.store().dropped_through() > 0;
        let has_any_dropped =
            self.ours().filter_map(|machine| machine.host.node()).any(has_dropped);
        self.statistics.tombstone_drops += u64::from(has_any_dropped);
        let may_miss_writes = !self.profile.is_lossless();
        self.end_chaos()?;
        self.become_whole()?;
        self.converge_unasked()?;
        if may_miss_writes {
            self.judge_repair_cost()?;
        }
        if may_miss_writes && self.profile.clock_steps.is_none() {
            self.judge_offline_restart()?;
        }
        self.judge_status()?;
        self.sync_everywhere()?;
        self.rest()?;
        self.judge_convergence()?;
        self.judge_stranger()
    }

    /// Liveness: members that all reach each other converge, drop their tombstones, and report that
    /// they are healthy. TLA+: `Convergence`.
    pub(super) fn converge_unasked(&mut self) -> Result<(), Violation> {
        let until = self.now + self.profile.pace.election_timeout * HEALING_TIMEOUTS_MAX;
        loop {
            self.rest()?;
            let outcome = self.judge_convergence().and_then(|()| self.judge_health());
            if outcome.is_ok() || self.now > until {
                return outcome;
            }
        }
    }

    fn judge_health(&self) -> Result<(), Violation> {
        for machine in self.ours() {
            let node = machine.host.node().expect("all were started");
            let name = machine.host.name();
            let health = node.health_with(machine.clock.read(self.now), &HostFacts::default());
            if !health.ok {
                return Err(violation("health returns", format!("{name}: {}", health.reason)));
            }
            if node.store().tombstones() > 0 {
                return Err(violation("tombstones are dropped", format!("{name} has some")));
            }
        }
        Ok(())
    }

    /// Who met another cluster has neither its members nor its keys.
    pub(super) fn judge_stranger(&self) -> Result<(), Violation> {
        let strangers = self.machines.iter().filter(|machine| machine.is_stranger);
        for node in strangers.filter_map(|machine| machine.host.node()) {
            let members = node.other_members().count();
            let keys = node.store().range("", None);
            if members > 0 || keys.count() > 0 {
                return Err(violation("clusters stay apart", format!("{:?}", node.hello())));
            }
        }
        Ok(())
    }

    pub(super) fn end_chaos(&mut self) -> Result<(), Violation> {
        self.recorder.note(self.now, format_args!("all faults end"));
        self.is_chaos = false;
        self.profile.loss = 0.0;
        self.profile.duplication = 0.0;
        self.profile.fifo = true;
        self.profile.delay_max = self.profile.pace.heartbeat_interval / 10;
        self.profile.think_max = self.profile.think_max.min(self.profile.delay_max);
        self.profile.snapshot_loss = 0.0;
        self.profile.sync_max = self.profile.sync_max.min(self.profile.delay_max);
        self.profile.disk_stalls = 0.0;
        self.profile.slow_disk = None;
        // With a round for each message a node falls behind what four others tell it in time.
        self.profile.batch_max = self.profile.batch_max.max(BATCH_WHOLE);
        self.reunite();
        for index in 0..self.machines.len() {
            let machine = &mut self.machines[index];
            machine.clock = machine.clock.mended(self.now);
            machine.host.disk_mut().set_failure(None);
            self.free_disk(index);
            self.resume(index);
            if self.machines[index].is_retired && self.dice.chance(0.5) {
                self.replace(index);
            }
            // Whom it was to join by may be gone for good.
            self.machines[index].seeds = self.others(index);
            self.start(index)?;
        }
        Ok(())
    }

    /// Liveness: every node is ready within a bound, and sees that all are. TLA+: `SyncCompletes`.
    pub(super) fn become_whole(&mut self) -> Result<(), Violation> {
        let until = self.now + self.profile.pace.election_timeout * HEALING_TIMEOUTS_MAX;
        let count = self.ours().count();
        let is_whole = |world: &Self| world.ours().all(|m| m.sees_all_up(count));
        if self.run(until, is_whole)? {
            return Ok(());
        }
        let ill = self.ours().filter(|machine| !machine.sees_all_up(count));
        let ill = ill.map(|machine| {
            let node = machine.host.node().expect("all were started");
            let ready = node.is_ready();
            let up = node.members_up();
            format!("{} (ready: {ready}, members up: {up:?})", machine.host.name())
        });
        let ill: Vec<String> = ill.collect();
        Err(violation("liveness", format!("not whole in time: {}", ill.join(", "))))
    }

    /// Lets arrive what is on its way.
    fn rest(&mut self) -> Result<(), Violation> {
        let pace = self.profile.pace;
        let until = self.now + pace.heartbeat_interval * 3 + self.profile.delay_max * 4;
        self.run(until, |_| false)?;
        Ok(())
    }

    /// Repair: each node merges the states of all others. One that is at it already says so, and
    /// is asked again.
    fn sync_everywhere(&mut self) -> Result<(), Violation> {
        let until = self.now + self.profile.pace.election_timeout * HEALING_TIMEOUTS_MAX;
        let mut left = self.our_indices();
        while !left.is_empty() {
            let answers = self.inquire(&left, &Request::Sync(Sync::new()), until)?;
            left = answers.iter().filter(|(_, answer)| !is_ok(answer)).map(|(m, _)| *m).collect();
            let pause = self.now + self.profile.pace.heartbeat_interval;
            self.run(pause, |_| false)?;
        }
        Ok(())
    }

    /// Sends a request to one machine, and waits for the answer.
    pub(super) fn request_once(
        &mut self,
        index: usize,
        request: &Request,
    ) -> Result<(), Violation> {
        let until = self.now + self.profile.pace.election_timeout * HEALING_TIMEOUTS_MAX;
        self.inquire(&[index], request, until).map(drop)
    }

    /// Asks some machines, and waits for their answers.
    fn inquire(
        &mut self,
        machines: &[usize],
        request: &Request,
        until: Time,
    ) -> Result<Vec<(usize, Answer)>, Violation> {
        for machine in machines {
            let sequence = self.statistics.events * 10 + *machine as u64;
            let id = RequestId { connection: INQUIRER, sequence };
            self.inquiries.insert(id, *machine);
            let call = Call::new(request.clone());
            self.give(*machine, Input::Request { id, call: call.into() });
        }
        if self.run(until, |world| world.inquiries.is_empty())? {
            return Ok(std::mem::take(&mut self.findings));
        }
        let silent: Vec<usize> = self.inquiries.values().copied().collect();
        Err(violation("liveness", format!("{request:?} was not answered by {silent:?}")))
    }

    fn judge_convergence(&self) -> Result<(), Violation> {
        let nodes = self
            .ours()
            .filter_map(|machine| Some((machine.host.name().as_str(), machine.host.node()?)));
        convergence::check(nodes)
    }

    /// What nodes tell of themselves is so: they hold the same, and nothing is missed any more.
    fn judge_status(&mut self) -> Result<(), Violation> {
        let all = self.our_indices();
        let until = self.now + self.profile.pace.election_timeout * HEALING_TIMEOUTS_MAX;
        let mut hashes = Vec::new();
        for (_, answer) in self.inquire(&all, &Request::Status, until)? {
            let Answer::Reply(_, Ok(Reply::Status(status))) = answer else {
                return Err(violation("status", format!("{answer:?}")));
            };
            if let Some(peer) = status.peers.iter().find(|peer| peer.lag > 0) {
                let node = &status.node;
                let lag = peer.lag;
                let what = format!("{node} lacks {lag} writes of {} at the end", peer.name);
                return Err(violation("lag accounted", what));
            }
            hashes.push(status.state_hash);
        }
        hashes.dedup();
        if hashes.len() == 1 {
            return Ok(());
        }
        Err(violation("convergence", format!("the state hashes are {hashes:?}")))
    }
}

fn violation(property: &'static str, what: String) -> Violation {
    Violation { property, what }
}

fn is_ok(answer: &Answer) -> bool {
    matches!(answer, Answer::Reply(_, Ok(_)))
}

//! The final phase of a run in raft mode: faults stop, and the liveness guarantees are checked.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use common::consensus::{FED_MAX, Raft};
use common::modes::raft::RaftMode;
use common::node::Node;
use common::step::{Answer, Input};
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::bytes;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::reply::{Item, Reply};
use distdb_protocol::ops::request::Request;
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;
use distdb_store::check::Violation;

use super::machine::Machine;
use super::world::World;
use crate::check::raft::RaftChecks;

/// For how many election timeouts a cluster without faults may take to be whole: to elect, to
/// replace members, to catch up with a snapshot.
const HEALING_TIMEOUTS_MAX: u32 = 60;

/// A member whose links kept breaking gets its vote only after so many more.
const PROBATION_TIMEOUTS_MAX: u32 = 60;

/// In so many election timeouts a leader that dies is replaced: the first passes in silence, and
/// votes may be split several times.
const ELECTION_MAX: u32 = 12;

/// How many terms may begin after all faults have ended.
const TERMS_MAX: u64 = 8;

/// The TTL of the leases whose end a run waits for. Only storms have longer ones.
const TTL_MAX: Duration = Duration::from_secs(3);

/// The share of the runs in which disks stall for good afterwards.
const STALLS: f64 = 0.4;

impl World {
    /// Ends all faults and clients, waits until all is well, and looks whether it is.
    pub(super) fn heal_and_judge_raft(&mut self) -> Result<(), Violation> {
        self.end_chaos()?;
        // Daemons that were told to end do so.
        self.run(self.now + self.profile.pace.election_timeout * 5, |_| false)?;
        let term_before = self.term();
        self.become_one()?;
        self.answer_all()?;
        let term_whole = self.term();
        self.write_once_more()?;
        self.tell_all()?;
        let term = self.term();
        if term > term_before + TERMS_MAX || term > term_whole {
            let what = format!("{term_before}, {term_whole} when whole, {term} later");
            return Err(violation("terms settle", what));
        }
        self.replace_leader()?;
        self.outlive_leases()?;
        self.judge_members()?;
        self.judge_stranger()?;
        self.judge_logs()?;
        // The specification has no leases.
        if !self.recorder.is_tracing() && !self.is_storm && self.dice.chance(STALLS) {
            self.live_with_stalls()?;
            self.tell_all()?;
            self.judge_logs()?;
        }
        if self.profile.disk_full.is_some() {
            self.live_without_space()?;
            self.tell_all()?;
            self.judge_logs()?;
        }
        self.judge_disks()
    }

    /// Where nothing is wrong but that the leader's machine dies, there is soon another one.
    fn replace_leader(&mut self) -> Result<(), Violation> {
        let members = self.rafts().next().map_or(0, |raft| raft.configuration().len());
        let Some(leader) = self.leader().filter(|_| members > 2) else { return Ok(()) };
        self.crash(leader, true);
        let until = self.now + self.profile.pace.election_timeout * ELECTION_MAX;
        if !self.run(until, |world| world.leader().is_some())? {
            return Err(violation("elections are short", format!("none leads at {until:?}")));
        }
        self.become_one()
    }

    /// Nobody renews a lease any more, so all end within their TTL.
    fn outlive_leases(&mut self) -> Result<(), Violation> {
        let left =
            |world: &Self| world.judge.of_raft().and_then(|checks| checks.lease_within(TTL_MAX));
        let until = self.now + TTL_MAX + self.profile.pace.election_timeout * ELECTION_MAX;
        if left(self).is_some() && !self.run(until, |world| left(world).is_none())? {
            return Err(violation("leases end", format!("{:?} is left", left(self))));
        }
        self.become_one()
    }

    fn leader(&self) -> Option<usize> {
        let leads =
            |machine: &Machine| machine.host.node().and_then(Node::raft).is_some_and(Raft::leads);
        self.machines.iter().position(|machine| leads(machine) && !machine.is_stranger)
    }

    /// What the last write made known to watches is on its way beside a sync.
    fn tell_all(&mut self) -> Result<(), Violation> {
        self.become_one()?;
        self.run(self.now + self.profile.pace.heartbeat_interval * 2, |_| false)?;
        self.become_one()
    }

    /// D4: where no disk has space, writes are refused; after a restart of all there is a leader
    /// again, who serves what was written.
    fn live_without_space(&mut self) -> Result<(), Violation> {
        let mut up = self.our_indices();
        up.retain(|index| self.machines[*index].is_up());
        for index in &up {
            self.machines[*index].host.disk_mut().leave_free(0);
        }
        let key = Key::try_from("r/last").expect("a short text");
        // Each value is written once, so that it can be told who wrote what.
        let last_ns = Cell::new(0);
        let put = |now: Time| {
            last_ns.set(now.0.as_nanos().max(last_ns.get() + 1));
            let value = format!("{}{}", last_ns.get(), "-".repeat(4000)).into_bytes();
            Request::put(key.clone(), Value::try_from(value).expect("short"))
        };
        let is_refused = |answer: &Answer| {
            let Answer::Reply(_, Err(failure)) = answer else { return false };
            failure.code == ErrorCode::Quota
        };
        self.insist(put, "writes are refused", is_refused)?;
        for index in &up {
            self.crash(*index, false);
        }
        let is_served = |answer: &Answer| matches!(answer, Answer::Reply(_, Ok(_)));
        self.insist(|_| Request::get(key.clone(), None), "reads are served", is_served)?;
        self.insist(put, "writes are refused", is_refused)?;
        for index in up {
            self.free_disk(index);
        }
        self.insist(put, "writes go on", is_served)
    }

    /// Asks whoever leads until it answers as it should.
    fn insist(
        &mut self,
        request: impl Fn(Time) -> Request,
        what: &str,
        is_so: impl Fn(&Answer) -> bool,
    ) -> Result<(), Violation> {
        let until = self.now + self.profile.pace.election_timeout * HEALING_TIMEOUTS_MAX;
        let mut last = None;
        while self.now < until {
            if let Some(leader) = self.leader() {
                last = self.inquire_of(leader, &request(self.now))?;
            }
            match &last {
                Some(answer) if is_so(answer) => return Ok(()),
                Some(Answer::Reply(_, Ok(_))) => {}
                // Who is refused asks again after a while, as clients do.
                _ => self
                    .run(self.now + self.profile.pace.heartbeat_interval, |_| false)
                    .map(drop)?,
            }
        }
        Err(violation("life without space", format!("{what}: {last:?}")))
    }

    /// All nodes hold what was committed, and clients were told so.
    pub(super) fn judge_logs(&mut self) -> Result<(), Violation> {
        // A commit may be under way just now, or a watch may be catching up. What is wrong stays
        // so.
        let until = self.now + self.profile.pace.election_timeout;
        loop {
            match self.compare_logs() {
                Err(_) if self.now < until => {
                    self.read_watches();
                    self.run(self.now + self.profile.pace.heartbeat_interval, |_| false)?;
                }
                verdict => return verdict,
            }
        }
    }

    /// Slow clients read only in some rounds, and an idle node has few.
    fn read_watches(&mut self) {
        for index in self.our_indices() {
            let behind = self.machines[index].host.node().map(Node::catching_up);
            for connection in behind.into_iter().flatten() {
                self.give(index, Input::Writable { connection });
            }
        }
    }

    fn compare_logs(&self) -> Result<(), Violation> {
        let checks = self.judge.of_raft().expect("there is a log");
        let raft_modes = self.ours().filter_map(|m| m.host.node()?.raft_mode());
        checks.judge(raft_modes, &self.callers.recorded, self.followers.segments())
    }

    fn rafts(&self) -> impl Iterator<Item = &Raft> {
        self.ours().filter_map(|machine| machine.host.node().and_then(Node::raft))
    }

    fn term(&self) -> u64 {
        self.rafts().map(Raft::term).max().unwrap_or(0)
    }

    /// Why the cluster is not one: a leader whom all know, all members, and all in one state.
    fn trouble(&self) -> Option<String> {
        let up = self.ours().filter(|machine| !machine.is_retired);
        let mut members: Vec<NodeId> = up.clone().map(|machine| machine.host.id()).collect();
        members.sort_unstable();
        let first = self.ours().find_map(|m| m.host.node()?.raft_mode());
        for machine in up {
            let name = machine.host.name();
            let Some(node) = machine.host.node() else { return Some(format!("{name} is down")) };
            let Some(raft_mode) = node.raft_mode() else {
                return Some(format!("{name} has no log"));
            };
            let raft = raft_mode.raft();
            let voters: Vec<NodeId> = raft.configuration().voters().collect();
            let known: Vec<NodeId> = raft.configuration().members().map(|(id, _)| id).collect();
            if !self.are_votes_settled(&voters) || known != members {
                return Some(format!("{name} knows {known:?}, voters {voters:?}, of {members:?}"));
            }
            if !node.is_ready() {
                return Some(format!("{name} is not ready: {:?}", raft_mode.readiness()));
            }
            let first = first.expect("there is a node");
            if raft.leader() != first.raft().leader() || raft.leader().is_none() {
                return Some(format!("{name} follows {:?}", raft.leader()));
            }
            let position = |raft_mode: &RaftMode| {
                (
                    raft_mode.raft().applied_index(),
                    raft_mode.raft().log().last(),
                    raft_mode.state_hash(),
                )
            };
            if position(raft_mode) != position(first)
                || raft.commit_index() != raft.log().last().index.0
            {
                return Some(format!("{name} is at {:?}", position(raft_mode)));
            }
        }
        self.trouble_of_tree()
    }

    /// Whether no seat is free that a member could take, and no voter is one too many.
    fn are_votes_settled(&self, voters: &[NodeId]) -> bool {
        let mut hosts =
            self.ours().filter(|machine| !machine.is_retired).map(|machine| &machine.host);
        let has_spare = hosts.any(|host| !host.is_observer() && !voters.contains(&host.id()));
        let seats = self.profile.seating.seats;
        voters.len() == seats || voters.len() < seats && !has_spare
    }

    /// Why the observers do not form a tree in which no member feeds too many.
    fn trouble_of_tree(&self) -> Option<String> {
        let feeder_of = |machine: &Machine| {
            let feeder = machine.host.node()?.raft()?.feeder().filter(|_| !machine.is_retired)?;
            Some((machine.host.id(), feeder))
        };
        let tree: BTreeMap<NodeId, NodeId> = self.ours().filter_map(feeder_of).collect();
        let is_wrong = |feeder: &NodeId| {
            let mut above = std::iter::successors(Some(feeder), |node| tree.get(*node));
            above.nth(tree.len() + 1).is_some()
                || tree.values().filter(|node| *node == feeder).count() > FED_MAX
        };
        tree.values().any(is_wrong).then(|| format!("the feeders are {tree:?}"))
    }

    /// Liveness: a leader is elected, and all that is up belongs to one cluster.
    pub(super) fn become_one(&mut self) -> Result<(), Violation> {
        let timeouts = HEALING_TIMEOUTS_MAX + PROBATION_TIMEOUTS_MAX;
        let until = self.now + self.profile.pace.election_timeout * timeouts;
        while self.trouble().is_some() {
            let step = self.now + self.profile.pace.heartbeat_interval;
            if step > until {
                let what = self.trouble().expect("it was just there");
                return Err(violation("liveness", what));
            }
            self.run(step, |_| false)?;
        }
        Ok(())
    }

    /// Whoever asked is answered: by an outcome, or at a deadline.
    pub(super) fn answer_all(&mut self) -> Result<(), Violation> {
        let until = self.now + Duration::from_secs(6);
        let waiting = |world: &Self| world.judge.of_raft().and_then(RaftChecks::waiting);
        let is_over = |world: &Self| waiting(world).is_none();
        if self.run(until, is_over)? {
            return Ok(());
        }
        Err(violation("all are answered", format!("{:?}", waiting(self))))
    }

    /// A write through each node works at once, and a read of each sees it.
    fn write_once_more(&mut self) -> Result<(), Violation> {
        for index in self.our_indices() {
            if !self.machines[index].is_up() {
                continue;
            }
            let key = Key::try_from("r/last").expect("a short text");
            let value = Value::try_from(format!("last{index}").into_bytes()).expect("short");
            let shown = bytes::split(value.clone());
            self.ask(index, Request::put(key.clone(), value))?;
            let told = self.ask(index, Request::get(key, None))?;
            let is_shown = |item: &Item| (item.value.clone(), item.value_b64.clone()) == shown;
            let is_seen = matches!(&told, Answer::Reply(_, Ok(Reply::Get(get)))
                if get.item.as_ref().is_some_and(is_shown));
            if !is_seen {
                return Err(violation("liveness", format!("a read was told {told:?}")));
            }
        }
        Ok(())
    }

    pub(super) fn ask(&mut self, index: usize, request: Request) -> Result<Answer, Violation> {
        match self.inquire_of(index, &request)? {
            Some(answer @ Answer::Reply(_, Ok(_))) => Ok(answer),
            other => Err(violation("liveness", format!("{request:?}: {other:?}"))),
        }
    }

    fn inquire_of(&mut self, index: usize, request: &Request) -> Result<Option<Answer>, Violation> {
        self.request(index, request.clone());
        // A member that is behind may need two snapshots, each of which takes up to one of these.
        let until = self.now + self.profile.pace.election_timeout * 4;
        self.run(until, |world| world.inquiries.is_empty())?;
        self.inquiries.clear();
        Ok(self.findings.pop().map(|(_, answer)| answer))
    }

    /// Where each member is reached is known to all. More may be: a node that never got as far as
    /// being a member, and lost its disk.
    pub(super) fn judge_members(&self) -> Result<(), Violation> {
        let up = self.ours().filter(|machine| machine.is_up());
        for machine in up {
            let node = machine.host.node().expect("it is up");
            let others = node.other_members().count() + 1;
            let members = node.raft().map_or(0, |raft| raft.configuration().len());
            if others < members {
                let what = format!("{} knows {others} of {members}", machine.host.name());
                return Err(violation("members agree", what));
            }
        }
        Ok(())
    }
}

fn violation(property: &'static str, what: String) -> Violation {
    Violation { property, what }
}

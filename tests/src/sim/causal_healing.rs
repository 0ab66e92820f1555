//! The final phase of a run in causal mode: faults stop, and the liveness guarantees are checked.

use std::collections::BTreeMap;

use common::modes::causal::Causal;
use common::node::Node;
use distdb_protocol::clock::VectorClock;
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::keys::Put;
use distdb_protocol::ops::request::Request;
use distdb_protocol::value::Value;
use distdb_store::check::Violation;

use super::world::World;

/// For how many election timeouts a cluster without faults may take until all have all writes.
const HEALING_TIMEOUTS_MAX: u32 = 8;

/// For how many a node that is dead may be taken for alive.
const DETECTION: u32 = 20;

/// What a node takes into one commit then, at most.
const BATCH: usize = 16;

impl World {
    /// Ends all faults and clients, waits until all is well, and looks whether it is.
    pub(super) fn heal_and_judge_causal(&mut self) -> Result<(), Violation> {
        self.end_chaos()?;
        // Who takes one message at a time, and syncs for each, has no time for those of five.
        self.profile.batch_max = self.profile.batch_max.max(BATCH);
        // Daemons that were told to end do so.
        self.run(self.now + self.profile.pace.election_timeout * 5, |_| false)?;
        self.become_one()?;
        let durable = self.durable();
        self.converge(&durable)?;
        self.answer_all()?;
        self.write_everywhere()?;
        self.converge(&durable)?;
        self.become_one()?; // A mode may just have been set, which takes several entries.
        self.judge_lost_writes()?;
        self.judge_members()?;
        self.judge_stranger()?;
        self.judge_logs()?;
        let checks = self.judge.of_causal().expect("it is causal's");
        checks.judge(self.ours().filter_map(|machine| machine.host.node()))?;
        self.judge_detector()?;
        self.judge_disks()
    }

    fn live(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        let up = self.ours().filter(|machine| !machine.is_retired);
        up.filter_map(|machine| Some((machine.host.id(), machine.host.node()?)))
    }

    /// All that is on the disk of any member.
    fn durable(&self) -> VectorClock {
        let checks = self.judge.of_causal().expect("it is causal's");
        checks.clock_of_all(self.live().map(|(id, _)| id))
    }

    /// Why not all members have all writes, and nothing else.
    fn difference(&self, durable: &VectorClock) -> Option<String> {
        let position = |causal: &Causal| (causal.clock().clone(), causal.store().hash());
        let mut first = None;
        for (id, node) in self.live() {
            let Some(causal) = node.causal() else { return Some(format!("{id} has no causal")) };
            if !causal.is_ready() {
                return Some(format!("{id} does not serve"));
            }
            if let Some(missing) = durable.iter().find(|dot| !causal.clock().contains(*dot)) {
                return Some(format!("{id} lacks {missing}"));
            }
            let status = causal.status();
            if status.syncing.is_some() {
                return Some(format!("{id} takes a state over: {status:?}"));
            }
            let suspected = self.live().find(|(other, _)| causal.is_suspected(*other));
            if let Some((other, _)) = suspected {
                return Some(format!("{id} suspects {other}"));
            }
            let here = position(causal);
            let first = first.get_or_insert_with(|| here.clone());
            if here != *first {
                return Some(format!("{id} is at {here:?}, and another at {first:?}"));
            }
        }
        None
    }

    /// Liveness: each write that any member has comes to all, and all show the same.
    fn converge(&mut self, durable: &VectorClock) -> Result<(), Violation> {
        let until = self.now + self.profile.pace.election_timeout * HEALING_TIMEOUTS_MAX;
        while let Some(what) = self.difference(durable) {
            let step = self.now + self.profile.pace.heartbeat_interval;
            if step > until {
                return Err(violation("convergence", what));
            }
            self.run(step, |_| false)?;
        }
        Ok(())
    }

    /// No silent loss: a durable write has reached the members, unless one of its holders has never
    /// run again, or a removed one has reported it. No member still counts a write as unsent.
    fn judge_lost_writes(&mut self) -> Result<(), Violation> {
        let checks = self.judge.of_causal().expect("it is causal's");
        let mut held_alone = BTreeMap::<NodeId, u64>::new();
        for (dot, holders) in checks.holders_of_writes_beyond(&self.durable()) {
            let reports = holders.iter().map(|holder| self.reported_unsent.get(holder).copied());
            let Some(reported) = reports.sum::<Option<u64>>() else { continue };
            let mut least = 1;
            if let [holder] = holders[..] {
                least = *held_alone.entry(holder).and_modify(|count| *count += 1).or_insert(1);
            }
            if reported < least {
                let what = format!("{dot} is lost, and {holders:?} have reported {reported}");
                return Err(violation("no silent loss", what));
            }
            self.statistics.lost_by_removal += 1;
        }
        let until = self.now + self.profile.pace.election_timeout * HEALING_TIMEOUTS_MAX;
        let is_all_sent =
            |world: &Self| world.live().all(|(_, node)| node.unsent_causal_writes() == 0);
        if self.run(until, is_all_sent)? {
            return Ok(());
        }
        Err(violation("health returns", "a member still counts unsent writes".to_owned()))
    }

    /// A write at each node is acknowledged by all.
    fn write_everywhere(&mut self) -> Result<(), Violation> {
        for index in self.our_indices() {
            if !self.machines[index].is_up() {
                continue;
            }
            let key = Key::try_from("k/last").expect("a short text");
            let value = Value::try_from(format!("last{index}").into_bytes()).expect("short");
            let put = Put { acks: Acks::All, ..Put::new(key, value) };
            self.ask(index, Request::Put(put))?;
        }
        Ok(())
    }

    /// Completeness: one that is dead is suspected, by all. Accuracy: and not for ever.
    fn judge_detector(&mut self) -> Result<(), Violation> {
        let mut up = self.our_indices();
        up.retain(|index| self.machines[*index].is_up());
        let victim = self.dice.pick(&up);
        let id = self.machines[victim].host.id();
        self.crash(victim, true);
        self.machines[victim].is_retired = true;
        let until = self.now + self.profile.pace.election_timeout * DETECTION;
        let is_suspected = |world: &Self| {
            // `--forget-after` may remove it first.
            let knowing =
                world.live().filter(|(_, node)| node.other_members().any(|member| member.id == id));
            knowing.filter_map(|(_, node)| node.causal()).all(|causal| causal.is_suspected(id))
        };
        if !self.run(until, is_suspected)? {
            return Err(violation("a dead member is suspected", format!("{id} is not")));
        }
        self.machines[victim].is_retired = false;
        self.start(victim)?;
        self.converge(&VectorClock::default())
    }
}

fn violation(property: &'static str, what: String) -> Violation {
    Violation { property, what }
}

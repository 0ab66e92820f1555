//! An operator who does what `explain` and `distdbd recover` say, and nothing else. Each recovery
//! that is allowed on the way is checked against what the machines really hold.

use std::collections::BTreeSet;

use common::cluster::recovery::{LogSummary, Objection, Plan};
use common::cluster::survey::Survey;
use common::diagnosis::Findings;
use distdb_protocol::ops::admin::Explain;

use super::{Write, has};
use crate::in_memory::Fleet;

/// Each round starts, introduces or stops at least one of at most seven nodes.
const ROUNDS_MAX: usize = 24;

/// Long enough for links, an election, and the end of a leader without a majority.
const ROUND_BEATS: usize = 15;

pub(super) struct Operator<'a> {
    pub(super) fleet: &'a mut Fleet,
    /// The machines that are not lost.
    pub(super) left: BTreeSet<usize>,
    /// The confirmed writes that one of them has.
    pub(super) writes: &'a [Write],
}

impl Operator<'_> {
    /// Returns the leader that the advice leads to.
    pub(super) fn follow_advice(&mut self) -> usize {
        for _ in 0..ROUNDS_MAX {
            self.fleet.run(ROUND_BEATS);
            if let Some(leader) = self.fleet.leader() {
                return leader;
            }
            let advice: Vec<_> =
                self.fleet.running().into_iter().map(|it| (it, self.explain(it))).collect();
            println!("{advice:#?}");
            if advice.iter().any(|(_, next)| self.start_or_introduce(next)) {
                continue;
            }
            let told = advice.iter().find(|(_, next)| next.contains("distdbd recover"));
            let first = match told {
                Some((machine, _)) => Some(*machine),
                None if advice.iter().any(|(_, next)| next.contains("election")) => continue,
                None => self.left.clone().into_iter().find(|it| self.summary(*it).is_some()),
            };
            self.recover(first.expect("a node with a log is left"));
        }
        panic!("the advice leads to no leader");
    }

    fn explain(&self, machine: usize) -> String {
        let findings = Findings::of(self.fleet.survey(machine, false));
        let node = self.fleet.node(machine);
        let next = node.explain_with(self.fleet.now, &Explain::new(), &findings).next;
        let next = next.expect("there is no leader, so there is something to do");
        let linked = node.other_members().filter(|it| node.is_member(it.id)).map(|it| it.id);
        let linked: Vec<_> = linked.collect();
        for named in names_after("start ", &next) {
            let host = &self.fleet.hosts[named];
            assert!(host.node().is_none() || !linked.contains(&host.id()), "it runs: {next}");
        }
        next
    }

    /// Returns whether there was something of that kind to do.
    fn start_or_introduce(&mut self, next: &str) -> bool {
        if let (&[machine], &[member]) =
            (names_after("--node ", next).as_slice(), names_after("@", next).as_slice())
        {
            self.fleet.stop(machine);
            self.fleet.start(machine);
            self.fleet.introduced.insert(machine, member);
            return true;
        }
        self.start(&names_after("start ", next))
    }

    fn start(&mut self, machines: &[usize]) -> bool {
        let stopped = self.stopped();
        let startable: Vec<_> = machines.iter().filter(|it| stopped.contains(it)).collect();
        for machine in &startable {
            self.fleet.start(**machine);
        }
        !startable.is_empty()
    }

    /// Runs `recover --apply`, and follows its refusals from machine to machine.
    fn recover(&mut self, mut machine: usize) {
        for _ in 0..ROUNDS_MAX {
            self.fleet.stop(machine);
            self.fleet.run(ROUND_BEATS);
            let summaries = self.summaries();
            let (plan, survey) = self.plan(machine, &summaries);
            match plan.objection() {
                None => {
                    self.fleet.open(machine);
                    self.fleet.hosts[machine].become_survivor(&survey).expect("its disk works");
                    return self.fleet.start(machine);
                }
                Some(
                    Objection::MajorityLeft { newer: Some(name), .. }
                    | Objection::OtherSurvivor { name, .. },
                ) => machine = number(name.as_str()),
                Some(Objection::MajorityLeft { .. }) => {
                    self.start(&self.stopped());
                    self.fleet.run(4 * ROUND_BEATS);
                    return assert!(self.fleet.leader().is_some(), "the majority elects nobody");
                }
                Some(Objection::Led { .. } | Objection::Outdated { .. }) => {
                    self.start(&self.stopped());
                    return;
                }
                Some(Objection::Running(names) | Objection::Strangers(names)) => {
                    for name in names {
                        self.fleet.stop(number(name.as_str()));
                    }
                }
                Some(Objection::Removed(_)) => {
                    self.fleet.retired.insert(machine);
                    return;
                }
                Some(other) => panic!("unknown advice: {other}"),
            }
        }
        panic!("the refusals lead in a circle");
    }

    /// Plans a recovery on each machine that is stopped, with and without the others' summaries.
    pub(super) fn try_everywhere(&mut self) {
        let summaries = self.summaries();
        for summary in &summaries {
            self.plan(number(summary.name.as_str()), &[]);
            self.plan(number(summary.name.as_str()), &summaries);
        }
    }

    /// Stops all nodes, and begins with `recover` instead of `explain`.
    pub(super) fn recover_at_once(&mut self) {
        for machine in self.fleet.running() {
            self.fleet.stop(machine);
        }
        let first = self.summaries().pop().expect("a node with a log is left");
        self.recover(number(first.name.as_str()));
    }

    fn stopped(&self) -> Vec<usize> {
        let is_stopped =
            |it: &usize| self.fleet.hosts[*it].node().is_none() && !self.fleet.retired.contains(it);
        self.left.iter().copied().filter(is_stopped).collect()
    }

    fn summaries(&mut self) -> Vec<LogSummary> {
        self.stopped().into_iter().filter_map(|machine| self.summary(machine)).collect()
    }

    /// `None` if `recover` refuses to run there.
    fn summary(&mut self, machine: usize) -> Option<LogSummary> {
        let is_stopped = self.fleet.hosts[machine].node().is_none();
        if is_stopped {
            self.fleet.open(machine);
        }
        let node = self.fleet.node(machine);
        let name = self.fleet.hosts[machine].name().clone();
        let last = node.raft().filter(|raft| raft.is_member()).map(|raft| raft.log().last());
        let summary =
            last.zip(node.cluster()).map(|(last, cluster)| LogSummary { name, last, cluster });
        if is_stopped {
            self.fleet.hosts[machine].end();
        }
        summary.filter(|_| !self.fleet.retired.contains(&machine))
    }

    fn plan(&mut self, machine: usize, summaries: &[LogSummary]) -> (Plan, Survey) {
        let running = self.fleet.running();
        self.fleet.open(machine);
        let survey = self.fleet.survey(machine, true);
        let node = self.fleet.node(machine);
        let plan =
            Plan::new(&node.knowledge(), Some(&node.configuration_history()), &survey, summaries);
        println!("on n{machine}, with {} summaries:\n{plan}", summaries.len());
        let given = summaries.iter().map(|summary| number(summary.name.as_str()));
        let given: Vec<_> = given.filter(|other| *other != machine).collect();
        if plan.objection().is_none() {
            for other in &given {
                self.fleet.open(*other);
            }
            self.judge(machine, &running, &given);
            for other in &given {
                self.fleet.hosts[*other].end();
            }
        }
        self.fleet.hosts[machine].end();
        (plan, survey)
    }

    /// A recovery on `survivor` is allowed. It can reach the running nodes that know it or that it
    /// knows, and the stopped ones whose summaries were `given`.
    fn judge(&self, survivor: usize, running: &[usize], given: &[usize]) {
        let fleet = &*self.fleet;
        let knows = |one, other: usize| fleet.node(one).is_member(fleet.hosts[other].id());
        let met = running.iter().filter(|it| knows(survivor, **it) || knows(**it, survivor));
        let reached: Vec<_> = met.chain(given).chain([&survivor]).copied().collect();
        let logs = || reached.iter().filter_map(|machine| fleet.raft(*machine));
        let newest = logs().max_by_key(|raft| raft.log().last()).expect("there is the survivor");
        let is_reached = |voter| reached.iter().any(|it| fleet.hosts[*it].id() == voter);
        assert!(
            !newest.configuration().is_majority(is_reached)
                && !logs().any(common::consensus::Raft::leads),
            "n{survivor} would shut out a majority among {reached:?}"
        );
        let kept = fleet.raft(survivor).expect("it has a log");
        for write in self.writes.iter().filter(|write| logs().any(|raft| has(raft, write))) {
            assert!(has(kept, write), "n{survivor} would drop {write:?}, which {reached:?} have");
        }
    }
}

/// The machines in the list of names after the first `marker`.
fn names_after(marker: &str, text: &str) -> Vec<usize> {
    let Some((_, rest)) = text.split_once(marker) else { return Vec::new() };
    let words = rest.split([' ', ',', ':']).filter(|word| !word.is_empty());
    words.map_while(|word| word.strip_prefix('n')?.parse().ok()).collect()
}

fn number(name: &str) -> usize {
    name[1..].parse().expect("machines are n0, n1 and so on")
}

//! Simulates the history of a cluster whose members restart, change their memory, and take turns
//! to lead.

use proptest::prelude::*;

use super::Limits;
use super::tests::{MIB, machine};

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Adds this many bytes to the history. The leader may crash before it compacts.
    Write(u64),
    /// The leader compacts the history if that is due.
    Maintain,
    Lead(usize),
    Restart(usize),
    /// Restarts a member with this much memory.
    Resize(usize, u64),
}

#[derive(Debug)]
struct Cluster {
    memory: [u64; 3],
    allowances: [u64; 3],
    leader: usize,
    history: u64,
}

impl Cluster {
    fn new(memory: [u64; 3]) -> Self {
        let mut cluster = Self { memory, allowances: [u64::MAX; 3], leader: 0, history: 0 };
        cluster.update();
        cluster
    }

    fn limits(&self) -> Limits {
        let members = self.memory.map(machine);
        Limits::of_members(members[self.leader], &members)
    }

    fn update(&mut self) {
        let limits = self.limits();
        let sizes = Some((0, self.history));
        self.allowances = self.allowances.map(|former| limits.history_allowance(former, sizes));
    }

    fn history_bytes_max(&self) -> u64 {
        let (limits, _) = self.limits().with_allowance(self.allowances[self.leader], self.history);
        limits.history_bytes_max(0)
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Write(bytes) => self.history += bytes,
            Step::Maintain if self.history > self.history_bytes_max() => self.history /= 2,
            Step::Maintain => {}
            Step::Lead(member) => self.leader = member,
            Step::Restart(member) => {
                // It starts with only its own limits, and an empty state.
                let alone = Limits::of_leader(machine(self.memory[member]));
                self.allowances[member] = alone.history_allowance(self.allowances[member], None);
                self.allowances[member] =
                    self.limits().history_allowance(self.allowances[member], None);
            }
            Step::Resize(member, memory) => {
                self.memory[member] = memory;
                self.take(Step::Restart(member));
            }
        }
        self.update();
    }
}

fn memory() -> impl Strategy<Value = u64> {
    prop::sample::select(vec![64 * MIB, 128 * MIB, 512 * MIB, 4096 * MIB])
}

fn ordinary_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0..16 * MIB).prop_map(Step::Write),
        Just(Step::Maintain),
        (0..3_usize).prop_map(Step::Lead),
        (0..3_usize).prop_map(Step::Restart),
    ]
}

fn any_step() -> impl Strategy<Value = Step> {
    let resize = (0..3_usize, memory()).prop_map(|(member, memory)| Step::Resize(member, memory));
    prop_oneof![4 => ordinary_step(), 1 => resize]
}

proptest! {
    #[test]
    fn only_writes_bring_a_history_far_above_its_limit(
        memory in prop::array::uniform3(memory()),
        steps in prop::collection::vec(any_step(), 1..100),
    ) {
        let mut cluster = Cluster::new(memory);
        for step in steps {
            let did_fit = cluster.history <= cluster.history_bytes_max();
            cluster.take(step);
            if did_fit && !matches!(step, Step::Write(_)) {
                prop_assert!(cluster.history / 8 * 7 <= cluster.history_bytes_max(), "{cluster:?}");
            }
        }
    }

    #[test]
    fn restarts_and_elections_on_unchanged_machines_change_no_limit(
        memory in prop::array::uniform3(memory()),
        steps in prop::collection::vec(ordinary_step(), 1..100),
    ) {
        let mut cluster = Cluster::new(memory);
        let limit = cluster.history_bytes_max();
        for step in steps {
            cluster.take(step);
            prop_assert_eq!(cluster.history_bytes_max(), limit, "{:?}", cluster);
        }
    }
}

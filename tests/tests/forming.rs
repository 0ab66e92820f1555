//! Simulates machines with one configuration: their rounds interleave answer by answer, while
//! operators run `init`, answers are lost, and machines restart or lose their disks.

use std::collections::BTreeSet;
use std::time::Duration;

use common::cluster::forming::{
    BootstrapIntent, ClusterFormation, DiscoveryProbeResult, Round, Step, Verdict,
};
use common::cluster::hello::Hello;
use common::cluster::joining::{Reception, Welcome};
use common::cluster::members::Member;
use common::config::Seating;
use common::node::Input;
use distdb_protocol::identity::{ClusterId, NodeId, NodeName};
use distdb_protocol::invitation::{Invitation, Verifier};
use distdb_protocol::modes::Mode;
use distdb_protocol::time::Time;
use tests::host::{HeartbeatTiming, Host, Setup};
use tests::sim::dice::Dice;

const SETUP: Setup = Setup {
    pace: HeartbeatTiming {
        heartbeat_interval: Duration::from_millis(100),
        election_timeout: Duration::from_secs(1),
    },
    mode: Mode::Raft,
    seating: Seating::ALL,
    snapshot_every: 1_000,
    log_kept_bytes: 0,
    causal_log_bytes: 100_000,
    segment_bytes: 16 * 1_024,
    is_traced: false,
    reads_every: 1,
};

/// Spec: AtMostOneCluster.
#[test]
fn machines_with_one_configuration_create_exactly_one_cluster() {
    for seed in tests::seeds(200) {
        let mut site = Site::new(seed);
        for _ in 0..300 {
            site.disturb();
        }
        site.loss = 0.0;
        for _ in 0..2_000 {
            let machine = site.dice.below(site.machines.len());
            site.advance(machine, if site.initial.is_empty() { 1.0 } else { 0.0 });
        }
        assert_eq!(site.created.len(), 1, "seed {seed}: at most one cluster, and at least one");
        for machine in 0..site.machines.len() {
            assert_eq!(site.hello(machine).cluster, Some(site.created[0]), "seed {seed}");
        }
    }
}

struct Machine {
    host: Host,
    forming: ClusterFormation,
    round: Option<Round>,
}

struct Site {
    dice: Dice,
    machines: Vec<Machine>,
    /// The last machines are the seeds, from this one on.
    first_seed: usize,
    /// None, or all.
    initial: BTreeSet<NodeName>,
    /// The share of the questions, and of the answers, that are lost.
    loss: f64,
    created: Vec<ClusterId>,
}

impl Site {
    fn new(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let count = 2 + dice.below(4);
        let is_unattended = dice.chance(0.5);
        let names = (0..count).map(|at| format!("n{at}").parse::<NodeName>().expect("a name"));
        let machines = names.clone().enumerate().map(|(at, name)| Machine {
            host: Host::new(name, address(at), SETUP),
            forming: ClusterFormation::default(),
            round: None,
        });
        let mut site = Self {
            machines: machines.collect(),
            first_seed: dice.pick(&[0, 0, 1, count - 1]),
            initial: names.filter(|_| is_unattended).collect(),
            loss: dice.pick(&[0.0, 0.05, 0.3]),
            created: Vec::new(),
            dice,
        };
        for machine in 0..count {
            site.start(machine);
        }
        site
    }

    /// One event, within the conditions of the manual.
    fn disturb(&mut self) {
        let machine = self.dice.below(self.machines.len());
        let keeper = self.machines.len() - 1;
        let is_kept = self.hello(keeper).cluster.is_some();
        match self.dice.below(40) {
            0 if self.first_seed == 0 || machine < self.first_seed || is_kept => {
                self.machines[machine].host.end();
                self.start(machine);
            }
            1 if machine != keeper && is_kept => {
                // A reinstall takes longer than a round.
                for it in &mut self.machines {
                    it.round = None;
                }
                self.machines[machine].host.end();
                self.machines[machine].host.wipe();
                self.start(machine);
            }
            _ => self.advance(machine, 0.7),
        }
    }

    fn start(&mut self, machine: usize) {
        let Machine { host, forming, round } = &mut self.machines[machine];
        *forming = ClusterFormation::new(self.initial.clone());
        *round = None;
        host.start(NodeId(self.dice.draw()), self.dice.draw()).expect("its disk is intact");
        self.step(machine, Input::Start);
    }

    /// An empty node begins a round, with this chance for `init`; or asks one address; or decides.
    fn advance(&mut self, machine: usize, init_chance: f64) {
        let own = self.hello(machine);
        if own.cluster.is_some() {
            return;
        }
        let Some(mut round) = self.machines[machine].round.take() else {
            let intent = if self.dice.chance(init_chance) {
                BootstrapIntent::Init
            } else {
                BootstrapIntent::Unattended
            };
            let mut round = self.machines[machine].forming.begin(&own, intent);
            for seed in self.first_seed..self.machines.len() {
                round.add_seed(address(seed));
            }
            self.machines[machine].round = Some(round);
            return;
        };
        let Some(address) = round.take_unasked() else { return self.decide(machine, &round) };
        if let Some(sighting) = self.ask(&round, self.machine_at(&address)) {
            round.record(&address, sighting);
        }
        self.machines[machine].round = Some(round);
    }

    fn ask(&mut self, round: &Round, other: usize) -> Option<DiscoveryProbeResult> {
        if self.dice.chance(self.loss) {
            return None;
        }
        let hello = self.hello(other);
        let secret = Invitation::of_secret(Verifier::default());
        let (card, contacts) =
            self.machines[other].forming.answer(&hello, Some(&secret), round.card())?;
        let is_itself = card.node == round.card().node;
        let sighting = if is_itself {
            DiscoveryProbeResult::Itself
        } else {
            DiscoveryProbeResult::Node(card, contacts)
        };
        (!self.dice.chance(self.loss)).then_some(sighting)
    }

    fn decide(&mut self, machine: usize, round: &Round) {
        match self.machines[machine].forming.decide(round) {
            Verdict::Create => {
                let cluster = ClusterId(self.dice.draw());
                self.created.push(cluster);
                self.step(machine, Input::Forming(Step::Create(cluster)));
            }
            // An admission takes several rounds. `reinstalling.rs` simulates its steps.
            Verdict::Join(cluster, addresses) if self.dice.chance(0.3) => {
                let Hello { node: id, name, address, epoch, keys, mode, .. } =
                    self.hello(self.machine_at(&addresses[0]));
                let host = Member { id, name, address, epoch, keys };
                let welcome = Box::new(Welcome { cluster, mode, host });
                self.step(machine, Input::Reception(Reception::Welcome(welcome)));
            }
            Verdict::Join(..) | Verdict::Repeat | Verdict::Wait(_) => {}
        }
    }

    fn step(&mut self, machine: usize, input: Input) {
        let host = &mut self.machines[machine].host;
        drop(host.submit_and_sync(Time::default(), [input]).expect("its disk works"));
    }

    fn hello(&self, machine: usize) -> Hello {
        self.machines[machine].host.node().expect("it runs").hello()
    }

    fn machine_at(&self, address: &str) -> usize {
        self.machines.iter().position(|it| it.host.address() == address).expect("it is known")
    }
}

fn address(machine: usize) -> String {
    format!("n{machine}:7101")
}

//! Injects one fault after another, in an order drawn from the seed. Each fault lasts a while and
//! is then undone, after which all members must serve again within a time limit.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use distdb_protocol::ops::admin::TransferLeader;
use distdb_protocol::ops::cluster::Transferred;
use distdb_protocol::ops::fault::{Direction, FaultKind};
use distdb_protocol::ops::request::{Call, Request};

use crate::cluster::causal;
use crate::cluster::client::{key, text};
use crate::sim::dice::Dice;
use crate::soak::availability::AvailabilityProbe;
use crate::soak::machines::{Machines, POWERED, SMALL};
use crate::soak::report::Report;
use crate::soak::resource_usage::ResourceUsage;
use crate::soak::{log_corruption, malformed_input, wait_until};

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Kill,
    KillAll,
    Terminate,
    PauseShort,
    PauseLong,
    Isolate,
    OneWay,
    Split,
    Bridge,
    NoMajority,
    Delay,
    Drop,
    Duplicate,
    ThinLink,
    ThinLinks,
    SlowDisk,
    SlowDisks,
    Clock,
    Hostile,
    FullDisk,
    PowerCut,
    Rot,
    TornTail,
    Wipe,
    Replace,
    Transfer,
}

impl Kind {
    /// All there are.
    pub const ALL: [Self; 26] = [
        Self::Kill,
        Self::KillAll,
        Self::Terminate,
        Self::PauseShort,
        Self::PauseLong,
        Self::Isolate,
        Self::OneWay,
        Self::Split,
        Self::Bridge,
        Self::NoMajority,
        Self::Delay,
        Self::Drop,
        Self::Duplicate,
        Self::ThinLink,
        Self::ThinLinks,
        Self::SlowDisk,
        Self::SlowDisks,
        Self::Clock,
        Self::Hostile,
        Self::FullDisk,
        Self::PowerCut,
        Self::Rot,
        Self::TornTail,
        Self::Wipe,
        Self::Replace,
        Self::Transfer,
    ];

    /// What is done.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill -9, restart",
            Self::KillAll => "kill -9 of all",
            Self::Terminate => "SIGTERM, restart",
            Self::PauseShort => "SIGSTOP, short",
            Self::PauseLong => "SIGSTOP, long",
            Self::Isolate => "one isolated",
            Self::OneWay => "one-way link",
            Self::Split => "split in two",
            Self::Bridge => "one sees both sides",
            Self::NoMajority => "no majority",
            Self::Delay => "slow links",
            Self::Drop => "lossy links",
            Self::Duplicate => "frames twice",
            Self::ThinLink => "thin links of one",
            Self::ThinLinks => "thin links of all",
            Self::SlowDisk => "slow disk",
            Self::SlowDisks => "slow disks of all",
            Self::Clock => "wall clock off",
            Self::Hostile => "strangers",
            Self::FullDisk => "full disk",
            Self::PowerCut => "power cut",
            Self::Rot => "damaged log",
            Self::TornTail => "torn tail",
            Self::Wipe => "wiped, joins anew",
            Self::Replace => "removed, added",
            Self::Transfer => "leader transfer",
        }
    }
}

/// Injects the faults of a round.
#[derive(Debug)]
pub struct FaultInjector<'a> {
    dice: &'a mut Dice,
    report: &'a mut Report,
    usage: &'a mut ResourceUsage,
    time: Duration,
    count: u64,
    /// When the last fault was undone, or is about to be.
    undone: Instant,
}

/// The machines and clients that a fault affects.
struct FaultTargets<'a> {
    machines: &'a mut Machines,
    doors: &'a causal::Progress,
    availability: &'a AvailabilityProbe,
}

impl<'a> FaultInjector<'a> {
    /// Harm that goes on for so long.
    pub fn new(
        dice: &'a mut Dice,
        report: &'a mut Report,
        usage: &'a mut ResourceUsage,
        time: Duration,
    ) -> Self {
        Self { dice, report, usage, time, count: 0, undone: Instant::now() }
    }

    /// How long it goes on.
    pub fn time(&self) -> Duration {
        self.time
    }

    /// The number of faults that were injected.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The longest gap of service.
    pub fn note_gap(&mut self, gap: Duration) {
        self.report.gap = self.report.gap.max(gap);
    }

    /// Injects faults until the time is over, and undoes them all.
    pub fn go_on(
        &mut self,
        machines: &mut Machines,
        doors: &causal::Progress,
        availability: &AvailabilityProbe,
    ) {
        let began = Instant::now();
        let mut targets = FaultTargets { machines, doors, availability };
        while began.elapsed() < self.time {
            // Clients begin, or go on, while all is well.
            self.last(300, 1_000);
            let kind = self.draw();
            let victim = self.choose(targets.machines, kind);
            self.report.print_fault(kind, victim);
            self.undone = Instant::now();
            if !self.inject(&mut targets, kind, victim) {
                self.report.skip(kind);
                continue;
            }
            self.count += 1;
            targets.machines.settle();
            self.report.recovered(kind, self.undone.elapsed());
            self.usage.look(&mut targets.machines.cluster, false);
        }
    }

    /// The next kind: in each deal of all kinds each comes once, so that none is left out for long.
    fn draw(&mut self) -> Kind {
        if self.report.deck.is_empty() {
            self.report.deck = Kind::ALL.to_vec();
        }
        let position = self.dice.below(self.report.deck.len());
        self.report.deck.swap_remove(position)
    }

    /// Whom it is done to: the leader more often than others.
    fn choose(&mut self, machines: &Machines, kind: Kind) -> usize {
        let anyone = self.dice.below(machines.members);
        let is_leader = self.dice.chance(0.4);
        if kind == Kind::FullDisk {
            SMALL
        } else if kind == Kind::PowerCut {
            POWERED
        } else if is_leader && kind != Kind::Transfer {
            machines.cluster.leader()
        } else {
            anyone
        }
    }

    /// Lets a fault, or the time between two, last: nothing is waited for.
    fn last(&mut self, least_ms: u64, most_ms: u64) {
        let least = Duration::from_millis(least_ms);
        let most = Duration::from_millis(most_ms);
        thread::sleep(self.dice.between(least, most));
        self.undone = Instant::now();
    }

    /// Injects a fault, waits, and undoes it. Not where this machine can't.
    fn inject(&mut self, targets: &mut FaultTargets<'_>, kind: Kind, victim: usize) -> bool {
        match kind {
            Kind::Kill | Kind::KillAll | Kind::Terminate => self.end(targets, kind, victim),
            Kind::PauseShort | Kind::PauseLong => self.pause(targets, kind, victim),
            Kind::Isolate
            | Kind::OneWay
            | Kind::Split
            | Kind::Bridge
            | Kind::NoMajority
            | Kind::Delay
            | Kind::Drop
            | Kind::Duplicate
            | Kind::Clock => self.disturb(targets, kind, victim),
            Kind::ThinLink | Kind::ThinLinks | Kind::SlowDisk | Kind::SlowDisks => {
                self.slow_down(targets.machines, kind, victim);
            }
            Kind::Hostile => {
                let address = targets.machines.cluster.address(victim);
                malformed_input::write(&address, self.dice);
                targets.machines.cluster.intrude(victim);
            }
            Kind::FullDisk => return self.fill(targets),
            Kind::PowerCut => return self.cut_power(targets),
            Kind::Rot | Kind::TornTail | Kind::Wipe | Kind::Replace => {
                self.replace(targets, kind, victim);
            }
            Kind::Transfer => transfer(targets.machines, victim),
        }
        true
    }

    fn end(&mut self, targets: &mut FaultTargets<'_>, kind: Kind, victim: usize) {
        let cluster = &mut targets.machines.cluster;
        if kind == Kind::KillAll {
            targets.availability.excuse();
            cluster.kill_all();
            self.last(0, 1_000);
            targets.machines.restart_members();
            targets.availability.expect();
            return;
        }
        if kind == Kind::Kill {
            cluster.kill(victim);
        } else {
            let status = cluster.terminate(victim);
            assert!(status.success(), "node{} ended with {status} on SIGTERM", victim + 1);
        }
        self.last(0, 3_000);
        targets.machines.cluster.restart(victim);
    }

    fn pause(&mut self, targets: &mut FaultTargets<'_>, kind: Kind, victim: usize) {
        targets.machines.cluster.pause(victim);
        if kind == Kind::PauseShort {
            self.last(50, 700);
        } else {
            self.last(2_000, 5_000);
        }
        targets.machines.cluster.resume(victim);
    }

    /// What daemons do to themselves on request.
    fn disturb(&mut self, targets: &mut FaultTargets<'_>, kind: Kind, victim: usize) {
        let members = targets.machines.members;
        let cluster = &targets.machines.cluster;
        let others: Vec<_> = (0..members).filter(|node| *node != victim).collect();
        // Five nodes are cut into two and two, or two and three; three into one and one, or two.
        let (some, rest) = others.split_at(members / 2);
        let ms = |dice: &mut Dice, most| Duration::from_millis(1 + dice.below(most) as u64);
        match kind {
            Kind::OneWay => {
                let direction = self.dice.pick(&[Direction::In, Direction::Out]);
                cluster.fault_one_way(victim, FaultKind::Partition, &others, direction);
            }
            Kind::Split => {
                for node in some {
                    let rest: Vec<_> = rest.iter().copied().chain([victim]).collect();
                    cluster.fault(*node, FaultKind::Partition, &rest);
                }
            }
            Kind::Bridge => {
                for node in some {
                    cluster.fault(*node, FaultKind::Partition, rest);
                }
            }
            Kind::NoMajority => {
                targets.availability.excuse();
                for node in others.iter().take(members.div_ceil(2)) {
                    cluster.fault(*node, FaultKind::Isolate, &[]);
                }
            }
            Kind::Delay => cluster.fault(victim, FaultKind::Delay(ms(self.dice, 150)), &[]),
            Kind::Drop => cluster.fault(victim, FaultKind::Drop(0.15), &[]),
            Kind::Duplicate => cluster.fault(victim, FaultKind::Duplicate(0.3), &[]),
            Kind::Clock => {
                let offset = self.dice.below(20_000) as i64 - 10_000;
                cluster.fault(victim, FaultKind::Clock(offset), &[]);
            }
            Kind::Isolate
            | Kind::Kill
            | Kind::KillAll
            | Kind::Terminate
            | Kind::PauseShort
            | Kind::PauseLong
            | Kind::ThinLink
            | Kind::ThinLinks
            | Kind::SlowDisk
            | Kind::SlowDisks
            | Kind::Hostile
            | Kind::FullDisk
            | Kind::PowerCut
            | Kind::Rot
            | Kind::TornTail
            | Kind::Wipe
            | Kind::Replace
            | Kind::Transfer => cluster.fault(victim, FaultKind::Isolate, &[]),
        }
        self.last(1_000, 5_000);
        for node in 0..members {
            targets.machines.cluster.fault(node, FaultKind::Heal, &[]);
        }
        if kind == Kind::NoMajority {
            targets.availability.expect();
        }
    }

    /// Syncs of up to 700 ms, or links of 0.5 to 5 Mbit/s: of one node, or of all.
    fn slow_down(&mut self, machines: &Machines, kind: Kind, victim: usize) {
        let cluster = &machines.cluster;
        let disk = FaultKind::Disk(Duration::from_millis(self.dice.pick(&[10, 100, 300, 700])));
        let rate = FaultKind::Rate(self.dice.pick(&[62_500, 250_000, 625_000]));
        let fault = if matches!(kind, Kind::SlowDisk | Kind::SlowDisks) { disk } else { rate };
        for node in 0..machines.members {
            if node == victim || matches!(kind, Kind::SlowDisks | Kind::ThinLinks) {
                cluster.fault(node, fault, &[]);
            } else if kind == Kind::ThinLink {
                cluster.fault(node, fault, &[victim]);
            }
        }
        // A value that travels in fragments, between the messages of the checked clients.
        let name = self.dice.pick(&["long", "spread/long"]);
        let long = Call::new(Request::put(key(name), text(&"v".repeat(3 << 16))));
        let mut writer = cluster.client(victim);
        writer.send(&long.to_line());
        self.last(2_000, 8_000);
        for node in 0..machines.members {
            cluster.fault(node, FaultKind::Heal, &[]);
        }
    }

    fn fill(&mut self, targets: &mut FaultTargets<'_>) -> bool {
        let Some(disk) = &targets.machines.small else { return false };
        disk.fill();
        self.last(1_000, 4_000);
        disk.free_up();
        let cluster = &targets.machines.cluster;
        wait_until("it has space", Duration::from_secs(60), || {
            !cluster.client(SMALL).status().disk_full
        });
        true
    }

    fn cut_power(&mut self, targets: &mut FaultTargets<'_>) -> bool {
        let Some(disk) = &targets.machines.powered else { return false };
        disk.cut_power();
        targets.machines.cluster.kill(POWERED);
        disk.power_on();
        self.last(0, 1_000);
        targets.machines.cluster.restart(POWERED);
        true
    }

    /// What a node keeps goes, and it comes back as somebody else. In causal mode it has promised
    /// that what it acknowledged is on its own disk, so the others must have all of it before.
    fn replace(&mut self, targets: &mut FaultTargets<'_>, kind: Kind, victim: usize) {
        targets.doors.shut(victim);
        targets.machines.drain(victim);
        let machines = &mut *targets.machines;
        if kind == Kind::Replace {
            machines.remove(victim);
            machines.cluster.come_back(victim);
        } else {
            machines.cluster.kill(victim);
        }
        let data_dir = machines.cluster.data_dir(victim).to_owned();
        let damage = if kind == Kind::Rot {
            log_corruption::damage(&data_dir, self.dice)
        } else if kind == Kind::TornTail {
            log_corruption::tear(&data_dir, self.dice)
        } else {
            None
        };
        let start =
            damage.map(|damage| log_corruption::start(&mut machines.cluster, victim, &damage));
        if kind == Kind::Rot || kind == Kind::TornTail {
            self.report.print_start(start);
        }
        if start != Some(log_corruption::StartAfterDamage::Serves) {
            self.last(0, 1_000);
            machines.cluster.wipe(victim);
            machines.cluster.restart(victim);
        }
        targets.machines.settle();
        targets.doors.open(victim);
    }
}

fn transfer(machines: &Machines, victim: usize) {
    let leader = machines.cluster.leader();
    let member = Some(machines.cluster.name(victim).to_owned());
    let request = Request::TransferLeader(TransferLeader { member });
    // It may have lost its office meanwhile, and the other may be behind.
    let moved: Result<Transferred, _> = machines.cluster.client(leader).ask(request);
    drop(moved);
}

/// Recoveries by kind.
pub type Recoveries = BTreeMap<Kind, Vec<Duration>>;

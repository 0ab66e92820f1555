//! The state of a simulation: the machines, the network between them, and the loop that advances
//! virtual time.

use std::collections::BTreeMap;
use std::time::Duration;

use common::step::{Answer, Group, Input, RequestId};
use distdb_protocol::identity::{ClusterId, NodeId, NodeName};
use distdb_protocol::time::Time;
use distdb_store::check::Violation;

use super::background_tasks::BackgroundTask;
use super::broadcast_clients::BroadcastClients;
use super::causal_clients::CausalClients;
use super::checkers::ModeCheckers;
use super::connect::Dial;
use super::credentials::Credentials;
use super::daemon_reports::DaemonReports;
use super::dice::Dice;
use super::event_queue::EventQueue;
use super::faults::SimulatedFault;
use super::gateways::Gateways;
use super::lab::Lab;
use super::lease_holders::LeaseHolders;
use super::machine::{Clock, Machine};
use super::network::{Arrival, Network};
use super::profile::Profile;
use super::queue_workers::QueueWorkers;
use super::raft_clients::RaftClients;
use super::recorder::{Recorder, Recording};
use super::repair_cost::PairTraffic;
use super::size_limits;
use super::statistics::Statistics;
use super::watch_clients::WatchClients;
use crate::describe::Names;
use crate::host::{Host, Setup, StartError};

/// Where peers reach a machine at first.
const PORT: u64 = 7_101;

/// Of so many seeds one is held against the plain model of the state. The model knows no bounds,
/// which storms are about.
const MODELLED_EVERY: u64 = 5;

/// In broadcast mode, all wall clocks start so far after the hosts' epoch. That is in 2027: a
/// restarted node ignores a wall clock from before 2026.
const RIGHT_WALL_AHEAD: Duration = Duration::from_secs(4 * 365 * 86_400);

/// All there is.
#[derive(Debug)]
pub(super) struct World {
    pub(super) lab: Lab,
    pub(super) is_storm: bool,
    /// Whether the nodes take even little work for long.
    pub(super) has_jobs: bool,
    pub(super) now: Time,
    pub(super) profile: Profile,
    pub(super) dice: Dice,
    pub(super) event_queue: EventQueue<ScheduledEvent>,
    pub(super) machines: Vec<Machine>,
    pub(super) network: Network,
    pub(super) clients: BroadcastClients,
    pub(super) callers: RaftClients,
    pub(super) followers: WatchClients,
    pub(super) gateways: Gateways,
    pub(super) reports: DaemonReports,
    pub(super) holders: LeaseHolders,
    pub(super) workers: QueueWorkers,
    pub(super) sessions: CausalClients,
    pub(super) trust: Credentials,
    /// Faults happen and clients ask.
    pub(super) is_chaos: bool,
    /// What was asked after the chaos, and has not been answered.
    pub(super) inquiries: BTreeMap<RequestId, usize>,
    /// The answers to the inquiries.
    pub(super) findings: Vec<(usize, Answer)>,
    pub(super) judge: ModeCheckers,
    pub(super) names: Names,
    pub(super) recorder: Recorder,
    pub(super) statistics: Statistics,
    /// How many causal writes each removed node has reported as unsent.
    pub(super) reported_unsent: BTreeMap<NodeId, u64>,
    /// Set while the bytes of a repair are counted.
    pub(super) traffic: Option<PairTraffic>,
}

/// What the agenda holds.
#[derive(Debug)]
pub(super) enum ScheduledEvent {
    /// A process starts on this machine, unless one is up.
    Start(usize),
    /// The node of this machine looks at its inbox and its deadline.
    Wake(usize),
    /// The disk of this machine has what its node has committed.
    Synced {
        index: usize,
        /// Of which process.
        life: u64,
        group: Group,
    },
    /// The daemon of this machine looks whom to dial.
    LookAround(usize),
    Dialled(Box<Dial>),
    Arrived(Arrival),
    /// Something beside the loop of this machine is done.
    Work {
        index: usize,
        /// Of which process.
        life: u64,
        work: BackgroundTask,
    },
    /// A client asks something.
    Operation,
    /// A client of raft asks something, or has waited long enough.
    Turn(usize),
    /// A client that follows keys looks after its watch.
    Follow(usize),
    /// A client that holds leases and locks wakes.
    Hold(usize),
    /// A queue's worker wakes.
    UseQueue(usize),
    /// Somebody sets the rules of prefixes that have none.
    Rules,
    Mischief(SimulatedFault),
}

/// Whether a run in raft mode has a queue. Neither the plain model nor the specification knows one.
fn has_workers(seed: u64) -> bool {
    seed % MODELLED_EVERY == 2
}

impl World {
    pub(super) fn new(lab: Lab, seed: u64, recording: Recording) -> Self {
        let mut dice = Dice::new(seed);
        let mut profile = match lab {
            Lab::Broadcast => Profile::draw(&mut dice),
            Lab::Causal => Profile::draw_causal(&mut dice),
            Lab::Raft => Profile::draw_raft(&mut dice),
        };
        let is_storm = size_limits::is_storm(lab, seed) && recording != Recording::Trace;
        if is_storm {
            profile.take_time();
        }
        let has_observers = seed / 1_000 % 2 == 1;
        if recording == Recording::Trace && has_observers {
            profile.shorten_with_observers(lab, &mut dice);
        } else if recording == Recording::Trace {
            profile.shorten(lab);
        } else if has_observers {
            profile.limit_seats(&mut dice);
            profile.draw_zones_and_observers(&mut dice);
            if lab != Lab::Broadcast {
                profile.draw_forget_after(&mut dice);
            }
            if seed.is_multiple_of(25) && lab == Lab::Raft && !is_storm {
                profile.crowd();
            }
        }
        if seed / 2_000 % 2 == 1 && dice.chance(0.5) {
            profile.long_messages = dice.pick(&[0.002, 0.02]);
        }
        let mut world = Self {
            lab,
            is_storm,
            has_jobs: lab == Lab::Raft && seed % 3 == 1 && recording != Recording::Trace,
            now: Time::default(),
            dice,
            event_queue: EventQueue::new(),
            machines: Vec::new(),
            network: Network::default(),
            clients: BroadcastClients::default(),
            callers: RaftClients::default(),
            followers: WatchClients::default(),
            gateways: Gateways::new(seed),
            reports: DaemonReports::new(seed),
            holders: LeaseHolders::default(),
            workers: QueueWorkers::default(),
            sessions: CausalClients::default(),
            trust: Credentials::default(),
            is_chaos: true,
            inquiries: BTreeMap::new(),
            findings: Vec::new(),
            judge: ModeCheckers::new(
                lab,
                &profile,
                !is_storm && seed.is_multiple_of(MODELLED_EVERY),
            ),
            names: Names::default(),
            recorder: Recorder::new(recording),
            statistics: Statistics::default(),
            reported_unsent: BTreeMap::new(),
            traffic: None,
            profile,
        };
        world.statistics.lossless = u64::from(world.profile.is_lossless());
        world.set_up();
        if lab == Lab::Raft && !is_storm && recording != Recording::Trace && has_workers(seed) {
            world.plan_workers();
        }
        world
    }

    /// One machine has a new cluster's record; each other joins by an earlier one.
    fn set_up(&mut self) {
        for index in 0..self.profile.machines {
            self.add_machine();
            let at = Time(self.dice.between(Duration::ZERO, self.profile.start_spread));
            self.event_queue.put(at, ScheduledEvent::Start(index));
        }
        if self.profile.moves > 0.0 && !self.recorder.is_tracing() {
            self.add_stranger();
        }
        match self.lab {
            Lab::Broadcast => self.event_queue.put(self.now, ScheduledEvent::Operation),
            Lab::Causal => {
                self.plan_turns();
                self.event_queue.put(self.now, ScheduledEvent::Rules);
            }
            Lab::Raft => {
                self.plan_turns();
                self.plan_followers();
                self.plan_holders();
            }
        }
        self.plan_mischief();
    }

    pub(super) fn add_machine(&mut self) {
        let index = self.machines.len();
        let name: NodeName = format!("n{}", index + 1).parse().expect("a letter and a digit");
        let mut setup = Setup { is_traced: self.recorder.is_tracing(), ..self.profile.setup() };
        if self.profile.is_uneven && self.dice.chance(0.5) {
            setup.pace.heartbeat_interval /= 2;
        }
        let is_founder = index == 0 || index == self.profile.machines;
        let policy = self.profile.placement.draw_policy(&mut self.dice, is_founder);
        let host = Host::new(name, format!("machine{index}:{PORT}"), setup).with_policy(policy);
        let mut machine = Machine::new(host, self.draw_clock());
        if self.lab == Lab::Broadcast {
            machine.host.set_wall(RIGHT_WALL_AHEAD - machine.clock.offset);
        }
        if index == 0 {
            let id = NodeId(self.dice.draw());
            let cluster = ClusterId(self.dice.draw());
            machine.host.bootstrap(id, cluster);
        } else {
            machine.seeds.push(self.dice.below(index));
        }
        self.machines.push(machine);
    }

    /// Another cluster in the same network. It moves to where others were.
    fn add_stranger(&mut self) {
        self.add_machine();
        let node = NodeId(self.dice.draw());
        let cluster = ClusterId(self.dice.draw());
        let stranger = self.machines.last_mut().expect("it was just added");
        stranger.host.bootstrap(node, cluster);
        stranger.is_stranger = true;
        self.event_queue.put(self.now, ScheduledEvent::Start(self.machines.len() - 1));
    }

    /// The machines of the cluster that is judged.
    pub(super) fn ours(&self) -> impl Iterator<Item = &Machine> + Clone {
        self.machines.iter().filter(|machine| !machine.is_stranger)
    }

    /// The indices of the machines of the cluster that is judged.
    pub(super) fn our_indices(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|index| !self.machines[*index].is_stranger).collect()
    }

    /// One of them.
    pub(super) fn draw_machine(&mut self) -> usize {
        let ours = self.our_indices();
        self.dice.pick(&ours)
    }

    fn draw_clock(&mut self) -> Clock {
        let offset = self.dice.between(Duration::from_secs(3_600), Duration::from_secs(7_200));
        let permille = self.dice.pick(self.profile.clock_rates);
        Clock { offset, permille }
    }

    /// Lets happen what happens until `until`, or until `is_over`. Tells whether it was.
    pub(super) fn run(
        &mut self,
        until: Time,
        is_over: impl Fn(&Self) -> bool,
    ) -> Result<bool, Violation> {
        while !is_over(self) {
            let Some((at, scheduled)) = self.event_queue.take(until) else {
                self.now = until;
                return Ok(false);
            };
            self.now = at;
            self.statistics.events += 1;
            self.happen(scheduled)?;
        }
        Ok(true)
    }

    fn happen(&mut self, scheduled: ScheduledEvent) -> Result<(), Violation> {
        match scheduled {
            ScheduledEvent::Start(index) => self.start(index)?,
            ScheduledEvent::Wake(index) => self.wake(index)?,
            ScheduledEvent::Synced { index, life, group } => self.finish(index, life, group)?,
            ScheduledEvent::LookAround(index) => self.look_around(index),
            ScheduledEvent::Dialled(dial) => self.on_dialled(*dial),
            ScheduledEvent::Arrived(arrival) => self.on_arrived(arrival),
            ScheduledEvent::Work { index, life, work } => self.go_on(index, life, work),
            ScheduledEvent::Operation => self.operate(),
            ScheduledEvent::Turn(caller) if self.lab == Lab::Causal => {
                self.take_causal_turn(caller);
            }
            ScheduledEvent::Turn(caller) => self.take_turn(caller),
            ScheduledEvent::Follow(follower) => self.look_after_watch(follower),
            ScheduledEvent::Hold(holder) => self.wake_holder(holder)?,
            ScheduledEvent::UseQueue(worker) => self.wake_worker(worker)?,
            ScheduledEvent::Rules => self.set_rules(),
            ScheduledEvent::Mischief(fault) => self.make_mischief(fault),
        }
        Ok(())
    }

    pub(super) fn start(&mut self, index: usize) -> Result<(), Violation> {
        let fresh = NodeId(self.dice.draw());
        let seed = self.dice.draw();
        let moves = self.dice.chance(self.profile.moves);
        let others = self.others(index);
        let address = self.draw_address(index);
        let machine = &mut self.machines[index];
        if machine.is_up() || machine.is_retired {
            return Ok(());
        }
        if moves {
            machine.host.move_to(address);
            // Who moves a machine tells it where the others are: they may have moved as well.
            machine.seeds = others;
        }
        machine.host.disk_mut().set_failure(None);
        match machine.host.start(fresh, seed) {
            Ok(()) => {}
            Err(StartError::Full) => {
                self.restart_later(index);
                return Ok(());
            }
            Err(StartError::Broken(what)) => {
                return Err(Violation { property: "recovery", what });
            }
        }
        machine.life += 1;
        let node = machine.host.node().expect("it has just started");
        if !machine.is_stranger {
            self.judge.on_start(machine.host.id(), node)?;
        }
        let id = machine.host.id();
        let name = machine.host.name().to_string();
        self.recorder.note(self.now, format_args!("{name} starts as {id}"));
        self.names.insert(id, name);
        self.give(index, Input::Start);
        self.event_queue.put(self.now, ScheduledEvent::LookAround(index));
        Ok(())
    }

    /// Where a machine may be reached from now on: a stranger where one of the others was.
    fn draw_address(&mut self, index: usize) -> String {
        if self.machines[index].is_stranger {
            let other = self.draw_machine();
            let before = self.dice.draw() % (1 + self.machines[other].life);
            let left = format!("machine{other}:{}", PORT + before);
            if self.machine_at(&left).is_none() {
                return left;
            }
        }
        format!("machine{index}:{}", PORT + self.machines[index].life)
    }

    /// The machine that is reached at an address.
    pub(super) fn machine_at(&self, address: &str) -> Option<usize> {
        self.machines.iter().position(|machine| machine.host.address() == address)
    }

    /// Puts `input` into the inbox of a machine whose process is up.
    pub(super) fn give(&mut self, index: usize, input: common::node::Input) {
        let think = self.dice.between(Duration::ZERO, self.profile.think_max);
        self.machines[index].inbox.push_back(input);
        self.wake_by(index, self.now + think);
    }

    pub(super) fn wake_by(&mut self, index: usize, at: Time) {
        let machine = &mut self.machines[index];
        if machine.wake_at.is_none_or(|planned| at < planned) {
            machine.wake_at = Some(at);
            self.event_queue.put(at, ScheduledEvent::Wake(index));
        }
    }
}

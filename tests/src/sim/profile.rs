//! Which faults a seed enables, and how often they occur.
//!
//! Each kind of fault is switched on or off independently, because faults hide each other. A
//! cluster that crashes all the time never reaches the bug that needs ten seconds of partition
//! (Groce et al., "Swarm Testing", ISSTA 2012).

use std::time::Duration;

use common::config::Seating;
use distdb_protocol::modes::Mode;

use super::dice::Dice;
use crate::host::{HeartbeatTiming, Setup};

mod causal;
mod placement;
mod raft;
mod traced;

pub use placement::Placement;

/// The settings and faults of one simulated run, drawn from its seed.
///
/// A fault with an `Option<Duration>` occurs about once per that duration, or never if it is
/// `None`. Probabilities range from 0 to 1.
#[derive(Debug, Clone)]
pub struct Profile {
    /// The number of machines in the cluster.
    pub machines: usize,
    /// The nodes' heartbeat interval and election timeout.
    pub pace: HeartbeatTiming,
    /// The length of the first phase, in which faults occur and clients send requests.
    pub chaos: Duration,
    /// The time span over which the machines' first starts are spread.
    pub start_spread: Duration,
    /// The maximum network delay of a packet.
    pub delay_max: Duration,
    /// The maximum delay before a node handles an input. Inputs that arrive meanwhile can share a
    /// commit.
    pub think_max: Duration,
    /// The maximum number of waiting inputs that a node takes into one commit.
    pub batch_max: usize,
    /// The probability that a message is lost while its connection stays open, as with
    /// `fault drop`.
    pub loss: f64,
    /// The probability that a message is delivered twice.
    pub duplication: f64,
    /// The probability that a message occupies its link for up to three election timeouts, as a
    /// large value does on a slow link.
    pub long_messages: f64,
    /// Whether the messages on a connection keep their order, as they do with TCP.
    pub fifo: bool,
    /// The average time between connection resets.
    pub breaks: Option<Duration>,
    /// The average time between process crashes.
    pub crashes: Option<Duration>,
    /// The probability that a crash takes down the whole machine, so that peers see no connection
    /// close.
    pub silent_crash: f64,
    /// The probability that a crash also loses the data directory. It is doubled in causal and raft
    /// mode, where the cluster can seldom spare a disk.
    pub wipe: f64,
    /// The average time between disk failures, each of which makes one write fail.
    pub disk_failures: Option<Duration>,
    /// The average time between network partitions, which block one or both directions.
    pub partitions: Option<Duration>,
    /// Whether a partition delays packets until it ends, as TCP does. If not, it drops them, as the
    /// `fault` operation does.
    pub partition_stalls: bool,
    /// The average time between process pauses.
    pub pauses: Option<Duration>,
    /// The average time between jumps of a machine's wall clock.
    pub clock_steps: Option<Duration>,
    /// The probability that a process restarts at a new address.
    pub moves: f64,
    /// Whether some machines send heartbeats twice as often as the others.
    pub is_uneven: bool,
    /// The average pause between two requests: of each client in causal and raft mode, and of all
    /// clients together in broadcast mode.
    pub operations: Duration,
    /// The number of distinct keys that clients use.
    pub keys: usize,
    /// The maximum size of a value. A few large values make a sync between nodes take several
    /// chunks.
    pub value_bytes_max: usize,
    /// The mode in which the cluster is created.
    pub mode: Mode,
    /// The number of voters, and how soon an absent voter is replaced.
    pub seating: Seating,
    /// The zones, observers and timeouts that decide which members vote and which are removed.
    pub placement: Placement,
    /// See [`Setup::snapshot_every`].
    pub snapshot_every: u64,
    /// See [`Setup::log_kept_bytes`].
    pub log_kept_bytes: usize,
    /// See [`Setup::causal_log_bytes`].
    pub causal_log_bytes: usize,
    /// See [`Setup::segment_bytes`].
    pub segment_bytes: u64,
    /// The maximum time of an ordinary disk sync.
    pub sync_max: Duration,
    /// The probability that a disk sync stalls for up to five election timeouts.
    pub disk_stalls: f64,
    /// The index of a machine whose disk syncs all take several heartbeat intervals.
    pub slow_disk: Option<usize>,
    /// The probability that a crash is a power failure, which may lose any sector that is not
    /// synced.
    pub power_cuts: f64,
    /// The possible clock speeds, in thousandths of real time. Each machine draws one of them.
    pub clock_rates: &'static [u32],
    /// The probability that a snapshot, or the confirmation of its arrival, is lost.
    pub snapshot_loss: f64,
    /// See [`Setup::reads_every`].
    pub reads_every: u32,
    /// The average time between episodes in which disks are full.
    pub disk_full: Option<Duration>,
    /// The average time between requests to remove or promote a member. A removed member's machine
    /// may rejoin as a new node.
    pub removals: Option<Duration>,
    /// The average time between requests to transfer leadership.
    pub transfers: Option<Duration>,
    /// The average time between graceful restarts of a daemon.
    pub retirements: Option<Duration>,
    /// The probability that a write carries a request id, and is retried by the client library.
    pub tagged: f64,
}

impl Profile {
    /// The profile of a seed.
    pub(super) fn draw(dice: &mut Dice) -> Self {
        let mut profile = Self::calm(dice);
        // Some seeds are without faults, or let processes crash and lose nothing that was sent:
        // they show what must hold then.
        match dice.below(20) {
            0..5 => {}
            5..7 => profile.crashes = dice.pick(&[500, 2_000].map(Duration::from_millis)).into(),
            _ => profile.switch_on_faults(dice),
        }
        profile
    }

    /// Nothing but delays, short beside a heartbeat.
    fn calm(dice: &mut Dice) -> Self {
        let heartbeat_interval = dice.pick(&[100, 150, 200].map(Duration::from_millis));
        let pace = HeartbeatTiming {
            heartbeat_interval,
            election_timeout: heartbeat_interval * dice.pick(&[4, 5]),
        };
        Self {
            machines: dice.pick(&[1, 2, 2, 3, 3, 3, 3, 4, 5]),
            pace,
            chaos: dice.between(Duration::from_secs(2), Duration::from_secs(5)),
            start_spread: dice.pick(&[0, 10, 300, 2_000].map(Duration::from_millis)),
            delay_max: heartbeat_interval / dice.pick(&[10, 100, 1_000]),
            think_max: heartbeat_interval / dice.pick(&[10, 100, 1_000]),
            batch_max: dice.pick(&[1, 4, 64]),
            loss: 0.0,
            duplication: 0.0,
            long_messages: 0.0,
            fifo: true,
            breaks: None,
            crashes: None,
            silent_crash: 0.0,
            wipe: 0.0,
            disk_failures: None,
            partitions: None,
            partition_stalls: false,
            pauses: None,
            clock_steps: None,
            seating: Seating::ALL,
            placement: Placement::default(),
            moves: 0.0,
            is_uneven: false,
            operations: dice.pick(&[5, 20, 50].map(Duration::from_millis)),
            keys: dice.pick(&[1, 4, 20]),
            value_bytes_max: dice.pick(&[16, 16, 16, 16, 16, 16, 16, 100_000]),
            mode: Mode::Broadcast,
            snapshot_every: 1_000,
            log_kept_bytes: 0,
            causal_log_bytes: 1_000_000,
            segment_bytes: 4_096,
            sync_max: Duration::ZERO,
            disk_stalls: 0.0,
            slow_disk: None,
            power_cuts: 0.0,
            clock_rates: &[1_000],
            snapshot_loss: 0.0,
            reads_every: dice.pick(&[1, 1, 1, 10]),
            disk_full: None,
            removals: None,
            transfers: None,
            retirements: None,
            tagged: 0.0,
        }
    }

    /// How the nodes are set up.
    pub(super) fn setup(&self) -> Setup {
        Setup {
            pace: self.pace,
            mode: self.mode,
            snapshot_every: self.snapshot_every,
            log_kept_bytes: self.log_kept_bytes,
            causal_log_bytes: self.causal_log_bytes,
            segment_bytes: self.segment_bytes,
            is_traced: false,
            seating: self.seating,
            reads_every: self.reads_every,
        }
    }

    /// Makes observers, which soon take the seats of absent voters.
    pub(super) fn limit_seats(&mut self, dice: &mut Dice) {
        let seat_after = self.pace.election_timeout * dice.pick(&[1, 2, 100]);
        self.seating = Seating { seats: dice.pick(&[1, 2, 3, 3]), seat_after };
        self.machines = self.machines.max(dice.pick(&[3, 4, 5]));
        self.draw_seat_after_stop(dice);
    }

    /// Makes more observers than one member may feed, so that observers feed observers.
    pub(super) fn crowd(&mut self) {
        self.machines = common::consensus::FED_MAX + 5;
        self.operations = self.operations.max(Duration::from_millis(30));
    }

    /// Leaves time for large requests: they cost as much as thousands of others.
    pub(super) fn take_time(&mut self) {
        self.chaos = self.chaos.min(Duration::from_secs(3));
        self.operations = Duration::from_millis(100);
        self.machines = self.machines.min(3);
        self.snapshot_every = self.snapshot_every.max(20);
        self.segment_bytes = 1024 * 1024;
    }

    fn switch_on_faults(&mut self, dice: &mut Dice) {
        let is_on = |dice: &mut Dice| dice.chance(0.4);
        let period =
            |dice: &mut Dice| Some(dice.pick(&[200, 500, 2_000].map(Duration::from_millis)));
        if is_on(dice) {
            self.delay_max = self.pace.heartbeat_interval * dice.pick(&[1, 3, 6]);
        }
        if is_on(dice) {
            self.loss = dice.pick(&[0.01, 0.1, 0.3]);
        }
        if is_on(dice) {
            self.duplication = dice.pick(&[0.01, 0.1, 0.5]);
        }
        if dice.chance(0.2) {
            self.fifo = false;
        }
        if is_on(dice) {
            self.breaks = period(dice);
        }
        if is_on(dice) {
            self.crashes = period(dice);
            self.silent_crash = dice.pick(&[0.0, 0.3, 1.0]);
            self.wipe = dice.pick(&[0.0, 0.2, 0.5]);
        }
        if dice.chance(0.2) {
            self.disk_failures = period(dice);
        }
        if is_on(dice) {
            self.partitions = period(dice);
            self.partition_stalls = dice.chance(0.5);
        }
        if is_on(dice) {
            self.pauses = period(dice);
        }
        if is_on(dice) {
            self.clock_steps = period(dice);
        }
        if is_on(dice) {
            self.moves = dice.pick(&[0.3, 1.0]);
        }
        self.is_uneven = is_on(dice);
    }

    /// Returns whether all messages arrive promptly and in order, and no process crashes. No node
    /// may miss a write in such a run.
    pub fn is_lossless(&self) -> bool {
        self.delivers_all() && self.crashes.is_none()
    }

    /// Returns whether all messages arrive promptly and in order, even if their sender has crashed
    /// meanwhile. The stores must then converge without a sync.
    pub fn delivers_all(&self) -> bool {
        let stays = self.breaks.is_none() && self.silent_crash == 0.0 && self.pauses.is_none();
        let comes = self.loss == 0.0 && self.fifo && self.partitions.is_none();
        let is_soon = self.delay_max + self.think_max < self.pace.heartbeat_interval / 4;
        stays && comes && is_soon && self.long_messages == 0.0 && self.disk_failures.is_none()
    }
}

//! The parts that all checks share: choosing the keys, running and pacing the clients, waiting for
//! the cluster to recover, and cleaning up.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use distdb_protocol::client::retry;
use distdb_protocol::identity::NodeName;
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, Rule};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::reply::Delete;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::{PeerState, Status};
use distdb_protocol::value::Value;
use nix::sys::signal::Signal;
use serde::Serialize;

use crate::cmd::check::faults::{self, InjectedFaults};
use crate::cmd::check::flags::{CheckLoadArgs, InjectedFaultKind};
use crate::cmd::check::nodes::{CheckedNode, NodeClients};
use crate::connect::client::CliNodeClient;
use crate::error::CliError;
use crate::flags::GlobalFlags;
use crate::flags::arguments;
use crate::process::signals::UnixSignalReader;
use crate::process::waiting;

/// The default of `--operations`.
const OPERATIONS_DEFAULT: u64 = 10_000;

/// The maximum number of operations in a check that is given `--duration` but not `--operations`. A
/// limit is needed because all operations are recorded in memory.
const OPERATIONS_MAX: u64 = 1_000_000;

/// The default duration of a run with `--faults`, over which its operations are spread.
const FAULT_RUN_DURATION: Duration = Duration::from_secs(15);

/// The upper limit for the timeout of each request in a consistency check. It leaves time for a
/// leader election, or for a briefly paused node to resume.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(2);

/// How long the cluster may take to recover after the injected faults have ended, as a multiple of
/// `--timeout`.
const SETTLE_TIMEOUT_FACTOR: u32 = 6;

/// The longest sleep between two checks of a condition, such as a signal or the cluster's recovery.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A client's pause after a refusal, so that it does not spin.
const PAUSE: Duration = Duration::from_millis(5);

/// The parameters of one check: its nodes, keys, clients, faults and limits.
#[derive(Debug)]
pub(super) struct CheckRun {
    pub(super) nodes: Vec<CheckedNode>,
    /// The prefix of the run's keys. It has a random part, so that runs don't share keys.
    pub(super) prefix: String,
    pub(super) keys: Vec<Key>,
    pub(super) rule: Rule,
    pub(super) clients: usize,
    /// The timeout of each request.
    pub(super) timeout: Duration,
    /// How long to wait for the nodes to recover after all faults are healed.
    pub(super) settle_timeout: Duration,
    pub(super) kinds: Vec<InjectedFaultKind>,
    pub(super) stop: StopSignal,
    operations: u64,
    duration: Option<Duration>,
}

impl CheckRun {
    /// Prepares a run from the flags, and looks up the mode of its keys. It writes nothing to the
    /// cluster.
    pub(super) fn new(
        globals: &GlobalFlags,
        load: &CheckLoadArgs,
        nodes: Vec<CheckedNode>,
    ) -> Result<Self, CliError> {
        let prefix = format!("{}{:08x}/", arguments::prefix(&load.prefix)?, rand::random::<u32>());
        let key = |number| {
            let key = Key::try_from(format!("{prefix}{number}").as_str());
            key.map_err(|error| CliError::usage(error.to_string()))
        };
        let keys = (0..load.keys).map(key).collect::<Result<_, _>>()?;
        let mut kinds = load.faults.clone();
        kinds.sort_unstable();
        kinds.dedup();
        faults::ensure_allowed(&kinds, &nodes)?;
        let duration = load.duration.or((!kinds.is_empty()).then_some(FAULT_RUN_DURATION));
        let is_bounded_by_time = load.operations.is_none() && load.duration.is_some();
        let default = if is_bounded_by_time { OPERATIONS_MAX } else { OPERATIONS_DEFAULT };
        Ok(Self {
            rule: rule_of(&prefix, load, nodes[0].client(globals.timeout))?,
            nodes,
            prefix,
            keys,
            clients: usize::from(load.clients),
            timeout: globals.timeout.min(REQUEST_TIME_MAX),
            settle_timeout: globals.timeout * SETTLE_TIMEOUT_FACTOR,
            kinds,
            stop: StopSignal::new()?,
            operations: load.operations.unwrap_or(default),
            duration,
        })
    }

    /// Fails unless the keys that this consistency check uses are in the replication mode `mode`.
    pub(super) fn require(&self, mode: Mode) -> Result<(), CliError> {
        if self.rule.mode() == mode {
            return Ok(());
        }
        let is = self.rule.mode().as_str();
        let wanted = mode.as_str();
        let message =
            format!("{} is in {is} mode, but this check needs {wanted} mode", self.prefix);
        let hint =
            format!("choose a prefix in {wanted} mode with --prefix; see distdbctl mode list");
        Err(CliError::from(Failure::new(ErrorCode::ModeMismatch, message)).with_hint(hint))
    }

    /// Returns the names of the nodes, in the order of `nodes`.
    pub(super) fn names(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.name.to_string()).collect()
    }

    /// Returns a new set of connections to all nodes, for one client.
    pub(super) fn wire(&self) -> NodeClients {
        NodeClients::new(&self.nodes, self.timeout)
    }

    /// Runs `client` once for each of the check's clients, on separate threads, and injects faults
    /// until all have finished. Returns the injected faults and the elapsed time.
    pub(super) fn load(
        &self,
        client: impl Fn(usize, &RequestPacer) + Sync,
    ) -> (InjectedFaults, Duration) {
        let pace = RequestPacer::new(self);
        let is_done = AtomicBool::new(false);
        let is_over = || is_done.load(Ordering::Relaxed) || self.stop.is_over();
        let client = &client;
        let pace = &pace;
        thread::scope(|scope| {
            let injector =
                scope.spawn(|| faults::inject(&self.kinds, &self.nodes, self.timeout, &is_over));
            let clients = 0..self.clients;
            let clients: Vec<_> =
                clients.map(|number| scope.spawn(move || client(number, pace))).collect();
            while clients.iter().any(|client| !client.is_finished()) {
                self.stop.wait(POLL_INTERVAL);
            }
            let took = pace.began.elapsed();
            is_done.store(true, Ordering::Relaxed);
            (injector.join().expect("faults are healed"), took)
        })
    }

    /// Runs the check's clients with [`Self::load`], and merges what they return: their counts of
    /// outcomes, and the operations that they have recorded.
    pub(super) fn gather<T: Send>(
        &self,
        client: impl Fn(usize, &RequestPacer) -> (OutcomeCounts, Vec<T>) + Sync,
    ) -> CheckClientResults<T> {
        let total = Mutex::new((OutcomeCounts::default(), Vec::new()));
        let (injected, ran) = self.load(|number, pace| {
            let (counts, mut records) = client(number, pace);
            let mut total = total.lock().unwrap_or_else(PoisonError::into_inner);
            total.0.add(counts);
            total.1.append(&mut records);
        });
        let (counts, records) = total.into_inner().unwrap_or_else(PoisonError::into_inner);
        CheckClientResults { counts, records, injected, ran }
    }

    /// Returns the indexes of the nodes that the run has not killed.
    pub(super) fn surviving_nodes(&self, injected: &InjectedFaults) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| !injected.has_killed(*node)).collect()
    }

    /// Waits until all surviving nodes are ready and connected to each other. On a timeout, the
    /// error says what is still wrong.
    pub(super) fn settle(&self, injected: &InjectedFaults) -> Result<(), String> {
        let deadline = Instant::now() + self.settle_timeout;
        loop {
            let Err(why) = self.is_settled(injected) else { return Ok(()) };
            if Instant::now() >= deadline || self.stop.wait(POLL_INTERVAL) {
                return Err(why);
            }
        }
    }

    fn is_settled(&self, injected: &InjectedFaults) -> Result<(), String> {
        let mut wire = self.wire();
        for (at, node) in self.nodes.iter().enumerate() {
            let status: Option<Status> = wire.send(at, Request::Status).answered();
            let name = &node.name;
            let Some(status) = status else {
                if injected.has_killed(at) {
                    continue;
                }
                return Err(format!("{name} does not answer"));
            };
            if !status.ready {
                return Err(format!("{name} is not ready: {}", status.reason));
            }
            if self.rule == Rule::Raft && status.leader.is_none() {
                return Err(format!("{name} knows of no leader"));
            }
            let awaited = |name: &NodeName| {
                let at = self.nodes.iter().position(|node| node.name == *name);
                at.is_some_and(|at| !injected.has_killed(at))
            };
            let mut peers = status.peers.iter().filter(|peer| awaited(&peer.name));
            if let Some(peer) = peers.find(|peer| peer.state != PeerState::Up) {
                return Err(format!("{name} sees {} as {}", peer.name, peer.state.as_str()));
            }
        }
        Ok(())
    }

    /// Deletes the keys that this consistency check has written. Returns whether that succeeded.
    pub(super) fn clean_up(&self) -> bool {
        let mut wire = self.wire();
        let deadline = Instant::now() + self.settle_timeout;
        let mut nodes = (0..self.nodes.len()).cycle();
        while let Some(node) = nodes.next().filter(|_| Instant::now() < deadline) {
            let delete = Request::delete(Selection::Prefix(self.prefix.clone()));
            if wire.send::<Delete>(node, delete).answered().is_some() {
                return true;
            }
            thread::sleep(POLL_INTERVAL);
        }
        false
    }
}

/// The number of operations by outcome.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(super) struct OutcomeCounts {
    pub(super) answered: u64,
    pub(super) refused: u64,
    pub(super) unknown: u64,
}

impl OutcomeCounts {
    pub(super) fn add(&mut self, other: Self) {
        self.answered += other.answered;
        self.refused += other.refused;
        self.unknown += other.unknown;
    }

    pub(super) fn all(self) -> u64 {
        self.answered + self.refused + self.unknown
    }
}

/// The combined results of all clients of a run.
#[derive(Debug)]
pub(super) struct CheckClientResults<T> {
    pub(super) counts: OutcomeCounts,
    /// The operations that the clients have recorded. Each client's operations keep their order.
    pub(super) records: Vec<T>,
    pub(super) injected: InjectedFaults,
    pub(super) ran: Duration,
}

/// Queries a node for the rule that sets the mode of the keys under `prefix`. Fails if the user
/// lacks a permission for `load`, whose refusals would otherwise look like an outage.
fn rule_of(
    prefix: &str,
    load: &CheckLoadArgs,
    mut client: CliNodeClient,
) -> Result<Rule, CliError> {
    client.declare_needs(load.needs().unwrap_or_default());
    let status: Status = client.call(&Request::Status)?;
    let known = retry::modes_of(&status).map(|table| table.rule_of(prefix));
    known.ok_or_else(|| Failure::new(ErrorCode::NotReady, status.reason).into())
}

/// Converts `text` to a value that can be stored in a key. Panics if it exceeds the size limit.
pub(super) fn value(text: &str) -> Value {
    Value::try_from(text.as_bytes().to_vec()).expect("the values of a check are short")
}

/// Returns a random number from 0 up to, but not including, `bound`.
pub(super) fn below(bound: usize) -> usize {
    rand::random_range(0..bound)
}

/// Sleeps briefly after a refused request, so that a client does not spin.
pub(super) fn pause() {
    thread::sleep(PAUSE);
}

/// Paces the clients of a run: it counts their operations, and spreads them over the run's
/// duration.
#[derive(Debug)]
pub(super) struct RequestPacer<'a> {
    run: &'a CheckRun,
    pub(super) began: Instant,
    begun: AtomicU64,
}

impl<'a> RequestPacer<'a> {
    fn new(run: &'a CheckRun) -> Self {
        Self { run, began: Instant::now(), begun: AtomicU64::new(0) }
    }

    /// Waits until the next operation may start. Returns `false` once the run is over.
    pub(super) fn next(&self) -> bool {
        let number = self.begun.fetch_add(1, Ordering::Relaxed);
        let CheckRun { operations, duration, stop, .. } = self.run;
        let is_spread = *operations < OPERATIONS_MAX;
        let due = duration.filter(|_| is_spread).map_or(Duration::ZERO, |duration| {
            duration.mul_f64(number as f64 / *operations as f64)
        });
        while due > self.began.elapsed() && !stop.is_over() {
            thread::sleep(POLL_INTERVAL.min(due.saturating_sub(self.began.elapsed())));
        }
        let is_late = duration.is_some_and(|duration| self.began.elapsed() >= duration);
        number < *operations && !is_late && !stop.is_over()
    }
}

/// Catches terminating signals such as Ctrl-C, so that an interrupted run can heal its faults
/// before it exits.
#[derive(Debug)]
pub(super) struct StopSignal {
    signals: &'static UnixSignalReader,
    is_over: AtomicBool,
}

impl StopSignal {
    fn new() -> Result<Self, CliError> {
        Ok(Self { signals: UnixSignalReader::catch()?, is_over: AtomicBool::new(false) })
    }

    /// Whether an earlier [`Self::wait`] has seen a terminating signal.
    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Waits up to `timeout` for a terminating signal. Returns whether one has arrived.
    pub(super) fn wait(&self, timeout: Duration) -> bool {
        waiting::until_readable_by([self.signals.as_fd()], Some(Instant::now() + timeout));
        if self.signals.ending().is_some() {
            self.is_over.store(true, Ordering::Relaxed);
        }
        self.is_over()
    }

    /// Returns the terminating signal that has arrived, if any.
    pub(super) fn signal(&self) -> Option<Signal> {
        self.signals.ending()
    }
}

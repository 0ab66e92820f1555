//! Injects link and process faults during a run, and always heals them afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::fault::{Direction, Fault, FaultKind, Faults};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Status;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::random_range;

use crate::cmd::check::flags::InjectedFaultKind;
use crate::cmd::check::nodes::{CheckedNode, NodeClients};
use crate::error::CliError;

/// The range of a fault's random duration, in milliseconds. Short faults end before any node
/// notices, and long ones outlast an election.
const FAULT_DURATION_MS: (u64, u64) = (300, 3_000);

/// The range of the random pause between two faults, in milliseconds.
const FAULT_PAUSE_MS: (u64, u64) = (200, 800);

/// While a fault or the pause after it lasts, how often to check whether the run is over. Also the
/// interval between attempts to heal a node.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long to keep retrying the request that removes a node's injected faults. A node that has
/// died is skipped at once.
const HEAL_TIME_MAX: Duration = Duration::from_secs(10);

/// The faults that a consistency check has injected so far.
#[derive(Debug, Default)]
pub(super) struct InjectedFaults {
    /// The number of injected faults of each kind.
    pub(super) counts: BTreeMap<&'static str, u64>,
    killed: BTreeSet<usize>,
}

impl InjectedFaults {
    /// Whether the run has killed the node with the index `node`.
    pub(super) fn has_killed(&self, node: usize) -> bool {
        self.killed.contains(&node)
    }
}

/// Fails if faults are requested, but a node was started without `--enable-faults`.
pub(super) fn ensure_allowed(
    kinds: &[InjectedFaultKind],
    nodes: &[CheckedNode],
) -> Result<(), CliError> {
    let Some(node) = nodes.iter().find(|node| !kinds.is_empty() && !node.has_faults) else {
        return Ok(());
    };
    let message = format!("{} was started without --enable-faults", node.name);
    let hint = "omit --faults; it is meant for test clusters only";
    Err(CliError::from(Failure::new(ErrorCode::Denied, message)).with_hint(hint))
}

/// Injects and heals one random fault after another, until `is_over` returns true. `timeout` limits
/// each request to a node.
pub(super) fn inject(
    kinds: &[InjectedFaultKind],
    nodes: &[CheckedNode],
    timeout: Duration,
    is_over: &dyn Fn() -> bool,
) -> InjectedFaults {
    let wire = NodeClients::new(nodes, timeout);
    let mut injector = FaultInjector {
        kinds,
        nodes,
        timeout,
        wire,
        stopped: Vec::new(),
        injected: InjectedFaults::default(),
    };
    let rest = |(least, most): (u64, u64)| {
        let until = Instant::now() + Duration::from_millis(random_range(least..most));
        while Instant::now() < until && !is_over() {
            thread::sleep(POLL_INTERVAL);
        }
    };
    let mut remaining_kinds = Vec::new();
    while !kinds.is_empty() && !is_over() {
        rest(FAULT_PAUSE_MS);
        // Shuffle in rounds, so that every kind of fault occurs before any is repeated.
        if remaining_kinds.is_empty() {
            remaining_kinds.extend_from_slice(kinds);
        }
        let kind = remaining_kinds.swap_remove(random_range(0..remaining_kinds.len()));
        if !is_over() && injector.inject(kind).is_some() {
            *injector.injected.counts.entry(kind.as_str()).or_default() += 1;
            rest(FAULT_DURATION_MS);
            injector.heal();
        }
    }
    std::mem::take(&mut injector.injected)
}

/// Injects faults into the nodes, and heals them when dropped.
struct FaultInjector<'a> {
    kinds: &'a [InjectedFaultKind],
    nodes: &'a [CheckedNode],
    timeout: Duration,
    wire: NodeClients,
    stopped: Vec<Pid>,
    injected: InjectedFaults,
}

impl FaultInjector<'_> {
    /// Injects one fault of this kind. Returns `None` if that is not possible at the moment.
    fn inject(&mut self, kind: InjectedFaultKind) -> Option<()> {
        let victim = self.victim();
        let other = self.other_than(victim);
        let both = Direction::Both;
        match kind {
            InjectedFaultKind::Isolate => self.set(victim, FaultKind::Isolate, None, both),
            InjectedFaultKind::Partition => {
                self.set(victim, FaultKind::Partition, Some(other?), both)
            }
            InjectedFaultKind::OneWay => {
                let direction = if rand::random() { Direction::In } else { Direction::Out };
                self.set(victim, FaultKind::Isolate, None, direction)
            }
            InjectedFaultKind::Delay => {
                let delay = Duration::from_millis(random_range(10..210));
                self.set(victim, FaultKind::Delay(delay), None, both)
            }
            InjectedFaultKind::Drop => self.set(victim, FaultKind::Drop(0.3), None, both),
            InjectedFaultKind::Pause => {
                let pid = self.nodes[victim].pid(self.timeout)?;
                kill(pid, Signal::SIGSTOP).ok()?;
                self.stopped.push(pid);
                Some(())
            }
            InjectedFaultKind::Kill => {
                // Over the whole run, kill only a minority of distinct nodes. Killing the same node
                // again, after it was restarted, does not add to that number, so it is always
                // allowed.
                let is_enough = 2 * (self.injected.killed.len() + 1) < self.nodes.len();
                if !is_enough && !self.injected.has_killed(victim) {
                    return None;
                }
                let pid = self.nodes[victim].pid(self.timeout)?;
                kill(pid, Signal::SIGKILL).ok()?;
                self.injected.killed.insert(victim);
                Some(())
            }
        }
    }

    /// Picks the node for the next fault. Half of the time this is the leader, if there is one,
    /// because its failure is the most disruptive.
    fn victim(&mut self) -> usize {
        let node = random_range(0..self.nodes.len());
        let status: Option<Status> = self.wire.send(node, Request::Status).answered();
        let leader = status.and_then(|status| status.leader).filter(|_| rand::random());
        let leads = |node: &CheckedNode| Some(&node.name) == leader.as_ref();
        self.nodes.iter().position(leads).unwrap_or(node)
    }

    fn other_than(&self, node: usize) -> Option<usize> {
        let count = self.nodes.len();
        (count > 1).then(|| (node + random_range(1..count)) % count)
    }

    fn set(
        &mut self,
        node: usize,
        kind: FaultKind,
        peer: Option<usize>,
        direction: Direction,
    ) -> Option<()> {
        let peers = peer.map(|peer| self.nodes[peer].name.to_string());
        let fault = Fault { kind, peers: peers.into_iter().collect(), direction };
        self.wire.send::<Faults>(node, Request::Fault(Some(fault))).answered().map(|_| ())
    }

    /// Heals all link faults, and resumes paused daemons. Killed daemons are not restarted.
    fn heal(&mut self) {
        for pid in std::mem::take(&mut self.stopped) {
            let _ = kill(pid, Signal::SIGCONT);
        }
        for node in 0..self.nodes.len() {
            let deadline = Instant::now() + HEAL_TIME_MAX;
            while self.set(node, FaultKind::Heal, None, Direction::Both).is_none()
                && self.nodes[node].pid(self.timeout).is_some()
                && Instant::now() < deadline
            {
                thread::sleep(POLL_INTERVAL);
            }
        }
    }
}

impl Drop for FaultInjector<'_> {
    fn drop(&mut self) {
        // If this check injects no faults, leave the nodes alone: any fault on them was set by
        // somebody else.
        if !self.kinds.is_empty() {
            self.heal();
        }
    }
}

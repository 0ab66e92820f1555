//! Injects link and process faults during a run, and always heals them afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use common::ops::failure::{ErrorCode, Failure};
use common::ops::fault::{Direction, Fault, FaultKind, Faults};
use common::ops::request::Request;
use common::ops::status::Status;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::random_range;

use crate::term::error::CliError;
use crate::tools::check::flags::InjectedFaultKind;
use crate::tools::check::nodes::{CheckedNode, NodeClients};

/// How long a fault lasts, in milliseconds: some are over before anybody notices, some take an
/// election and more.
const LASTS_MS: (u64, u64) = (300, 3_000);

/// The pause between two faults.
const REST_MS: (u64, u64) = (200, 800);

/// How often to check whether the run is over.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long healing is tried at a node: one that died needs none.
const HEAL_TIME_MAX: Duration = Duration::from_secs(10);

/// The faults that were injected.
#[derive(Debug, Default)]
pub(super) struct InjectedFaults {
    /// How often, by kind.
    pub(super) counts: BTreeMap<&'static str, u64>,
    killed: BTreeSet<usize>,
}

impl InjectedFaults {
    /// Whether the node was killed.
    pub(super) fn has_killed(&self, node: usize) -> bool {
        self.killed.contains(&node)
    }
}

/// Fails if the nodes don't allow these faults.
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

/// Makes one fault after the other until `is_over`. `timeout` is that of a request.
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
    let mut due = Vec::new();
    while !kinds.is_empty() && !is_over() {
        rest(REST_MS);
        // Each kind comes before any comes again.
        if due.is_empty() {
            due.extend_from_slice(kinds);
        }
        let kind = due.swap_remove(random_range(0..due.len()));
        if !is_over() && injector.inject(kind).is_some() {
            *injector.injected.counts.entry(kind.as_str()).or_default() += 1;
            rest(LASTS_MS);
            injector.heal();
        }
    }
    std::mem::take(&mut injector.injected)
}

/// What is broken at the moment. Heals it when it is dropped.
struct FaultInjector<'a> {
    kinds: &'a [InjectedFaultKind],
    nodes: &'a [CheckedNode],
    timeout: Duration,
    wire: NodeClients,
    stopped: Vec<Pid>,
    injected: InjectedFaults,
}

impl FaultInjector<'_> {
    /// Breaks something; none if that can't be done at the moment.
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
                // A majority must stay, and a node that came back may be killed again.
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

    /// Picks the leader half of the time, if there is one: that hurts most.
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

    /// Heals all faults. Killed nodes stay dead.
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
        // What nobody has broken needs no healing, and may be somebody else's.
        if !self.kinds.is_empty() {
            self.heal();
        }
    }
}

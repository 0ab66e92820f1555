//! Holds back writes while a link to a peer is slow, before the core sees them.
//!
//! Raft entries and causal writes are sent only as fast as a member acknowledges them. Broadcast
//! writes and writes forwarded to the leader have no such limit, so they are held here while a link
//! has too many of their kind queued. Later requests of the same connection are held too, to keep
//! their order. Other clients are still served.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use common::consensus::Raft;
use common::node::Node;
use common::step::{Answer, Effects, RequestId};
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::request::Request;

use crate::control::ClientInput;
use crate::driver::{Driver, shutdown};
use crate::peers::link::backlog::MessageLane;

/// The backpressure limit for the send queue of a peer link. It applies separately to
/// broadcast-mode writes and to writes forwarded to the leader. Above it, new client writes of that
/// kind wait, which is better than making the peer lose writes.
///
/// A peer that reads nothing is disconnected after an election timeout.
const QUEUED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The backpressure limit for forwarding large writes to the leader. A large write waits while more
/// than this many bytes of requests are queued for the leader. The limit is low, because reads and
/// lease renewals wait in the same queue.
const QUEUED_LONG_BYTES_MAX: usize = 128 * 1024;

/// The size in memory that separates small writes from large ones, among those forwarded to the
/// leader. A large write is delayed while more than [`QUEUED_LONG_BYTES_MAX`] are queued for the
/// leader. Small writes normally have the higher limit `QUEUED_BYTES_MAX`.
const SHORT_BYTES_MAX: usize = 4 * 1024;

/// How long backpressure may delay a request that has no timeout of its own. The core applies the
/// same default timeout.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The send queue, if any, that must shrink before a client request may proceed: that of
/// broadcast-mode writes, or that of writes forwarded to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum BackpressureGate {
    /// Backpressure does not apply to this client input. It waits only for earlier inputs from the
    /// same client connection.
    Open,
    Broadcast,
    Forward,
    ForwardLong,
}

/// The client inputs that are delayed because a peer link is slow, by client connection. The memory
/// budget for requests limits their number and size.
///
/// Invariant: each connection in `inputs` is in `connections_by_gate` exactly once, under the
/// [`BackpressureGate`] that its first input waits for.
#[derive(Default)]
pub(crate) struct HeldClientInputs {
    inputs: BTreeMap<u64, VecDeque<(BackpressureGate, ClientInput)>>,
    connections_by_gate: BTreeMap<BackpressureGate, VecDeque<u64>>,
    /// When each request that is delayed by backpressure times out. A `watch` or `wait` request is
    /// listed only if it has a timeout.
    deadlines: BTreeSet<(Instant, RequestId)>,
}

impl HeldClientInputs {
    pub(super) fn is_empty(&self) -> bool {
        self.inputs.is_empty()
    }

    fn hold(&mut self, connection: u64, gate: BackpressureGate, mut input: ClientInput) {
        if let ClientInput::Request { call, taken, .. } = &mut input {
            taken.release_while_held(call.request.is_write());
        }
        self.deadlines.extend(deadline_of(&input));
        let inputs = self.inputs.entry(connection).or_default();
        if inputs.is_empty() {
            self.connections_by_gate.entry(gate).or_default().push_back(connection);
        }
        inputs.push_back((gate, input));
    }

    fn release(&mut self, gate: BackpressureGate) -> Option<ClientInput> {
        let connection = self.connections_by_gate.get_mut(&gate)?.pop_front()?;
        let inputs = self.inputs.get_mut(&connection).expect("it has a turn");
        let (_, mut input) = inputs.pop_front().expect("it has a turn");
        match inputs.front() {
            Some((next, _)) => {
                self.connections_by_gate.entry(*next).or_default().push_back(connection);
            }
            None => drop(self.inputs.remove(&connection)),
        }
        if let Some(due) = deadline_of(&input) {
            self.deadlines.remove(&due);
            if let ClientInput::Request { call, .. } = &mut input {
                call.timeout = Some(due.0.saturating_duration_since(Instant::now()));
            }
        }
        Some(input)
    }

    /// The earliest timeout among the client requests that backpressure delays.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Removes and returns one client request that has timed out while backpressure delayed it.
    fn take_timed_out(&mut self, now: Instant) -> Option<ClientInput> {
        self.deadline().filter(|deadline| *deadline <= now)?;
        let (_, late) = self.deadlines.pop_first()?;
        let connection = late.connection;
        let mut inputs = self.inputs.remove(&connection).expect("it has a deadline");
        self.connections_by_gate
            .entry(inputs[0].0)
            .or_default()
            .retain(|other| *other != connection);
        let is_timed_out =
            |input: &_| matches!(input, ClientInput::Request { id, .. } if *id == late);
        let at =
            inputs.iter().position(|(_, input)| is_timed_out(input)).expect("it has a deadline");
        let (_, input) = inputs.remove(at)?;
        if let Some((gate, _)) = inputs.front() {
            self.connections_by_gate.entry(*gate).or_default().push_front(connection);
            self.inputs.insert(connection, inputs);
        }
        Some(input)
    }
}

fn deadline_of(input: &ClientInput) -> Option<(Instant, RequestId)> {
    let ClientInput::Request { id, call, taken } = input else { return None };
    let timeout = call.timeout.or((!call.request.is_long()).then_some(TIMEOUT))?;
    Some((taken.read_at?.checked_add(timeout)?, *id))
}

impl Driver {
    /// Refuses the client requests that have timed out while backpressure delayed them.
    pub(super) fn refuse_timed_out(&mut self, effects: &mut Effects<Node>) {
        while !self.held.is_empty()
            && let Some(input) = self.held.take_timed_out(Instant::now())
        {
            let failure = Failure::new(ErrorCode::Timeout, "timed out waiting for a slow link");
            self.refuse(
                input,
                failure.with_hint("distdbctl explain shows which link is slow"),
                effects,
            );
        }
    }

    /// Refuses all client requests that backpressure still delays, because the node is stopping.
    pub(super) fn refuse_held(&mut self, effects: &mut Effects<Node>) {
        for (_, input) in std::mem::take(&mut self.held).inputs.into_values().flatten() {
            self.refuse(input, shutdown::refusal(), effects);
        }
    }

    fn refuse(&mut self, input: ClientInput, failure: Failure, effects: &mut Effects<Node>) {
        if let ClientInput::Request { id, call, taken } = input
            && self.clients.expect(id, &call, taken)
        {
            let failure = Failure { applied: Some(Applied::No), ..failure };
            effects.answer(id, Answer::Reply(self.node.header(), Err(failure)));
        }
    }

    /// Returns the next client input that backpressure lets through. Inputs that were delayed
    /// earlier come before new ones.
    pub(super) fn next_client_input(&mut self) -> Option<ClientInput> {
        if let Some(gate) = self.opened_gate() {
            return self.held.release(gate);
        }
        let input = self.client_inputs.try_recv().ok()?;
        self.admit(input)
    }

    /// Applies backpressure to a new client input. Returns the input if it may be handled now.
    /// Otherwise queues it for later, and returns `None`.
    pub(super) fn admit(&mut self, input: ClientInput) -> Option<ClientInput> {
        if self.held.is_empty() && !self.peers.have_backlog() {
            return Some(input);
        }
        let (connection, gate) = match &input {
            ClientInput::Request { id, call, .. } => {
                (id.connection, gate_of(&self.node, &call.request, input.bytes()))
            }
            ClientInput::Closed { connection } => (*connection, BackpressureGate::Open),
            ClientInput::Opened { .. }
            | ClientInput::Answered { .. }
            | ClientInput::Scraped(..) => {
                return Some(input);
            }
        };
        if self.is_open(gate) && !self.held.inputs.contains_key(&connection) {
            return Some(input);
        }
        self.held.hold(connection, gate, input);
        None
    }

    /// Whether any client input that backpressure has delayed may be handled now.
    pub(super) fn can_release(&self) -> bool {
        self.opened_gate().is_some()
    }

    fn opened_gate(&self) -> Option<BackpressureGate> {
        let awaited =
            self.held.connections_by_gate.iter().filter(|(_, connections)| !connections.is_empty());
        awaited.map(|(gate, _)| *gate).find(|gate| self.is_open(*gate))
    }

    fn is_open(&self, gate: BackpressureGate) -> bool {
        let leader = self.node.raft().and_then(Raft::leader);
        let forwarded =
            || leader.map_or(0, |leader| self.peers.bytes_for(leader, MessageLane::Requests));
        let is_long_waiting = self
            .held
            .connections_by_gate
            .get(&BackpressureGate::ForwardLong)
            .is_some_and(|connections| !connections.is_empty());
        match gate {
            BackpressureGate::Open => true,
            BackpressureGate::Broadcast => {
                self.peers.most_bytes_in(MessageLane::Broadcast) <= QUEUED_BYTES_MAX
            }
            // Small writes may normally fill the leader's queue up to `QUEUED_BYTES_MAX`. A large
            // write needs a much shorter queue, so they could starve it. While a large write waits,
            // they therefore get its limit too.
            BackpressureGate::Forward if !is_long_waiting => forwarded() <= QUEUED_BYTES_MAX,
            BackpressureGate::Forward | BackpressureGate::ForwardLong => {
                forwarded() <= QUEUED_LONG_BYTES_MAX
            }
        }
    }
}

fn gate_of(node: &Node, request: &Request, bytes: usize) -> BackpressureGate {
    if !request.is_write() {
        return BackpressureGate::Open;
    }
    match node.mode_of_write(request) {
        Mode::Broadcast => BackpressureGate::Broadcast,
        Mode::Causal => BackpressureGate::Open,
        Mode::Raft if bytes > SHORT_BYTES_MAX => BackpressureGate::ForwardLong,
        Mode::Raft => BackpressureGate::Forward,
    }
}

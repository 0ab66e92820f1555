//! Writes that wait for a slow link, before the core sees them.
//!
//! Entries and causal writes are sent only as fast as a member acknowledges them. Writes in
//! broadcast mode and forwarded writes have no such limit, so they wait here while too many of
//! their kind wait for a link. So do the later requests of their connections. Other clients are
//! served.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use common::modes::Mode;
use common::node::Node;
use common::ops::failure::{Applied, ErrorCode, Failure};
use common::ops::request::Request;
use common::protocol::{Answer, Effects, RequestId};
use common::raft::Raft;

use crate::control::ClientInput;
use crate::driver::{Driver, shutdown};
use crate::peers::link::backlog::MessageLane;

/// If more bytes than this wait for one peer, it is better that writers wait than that the peer
/// loses writes. A peer that accepts nothing is disconnected after an election timeout.
const QUEUED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The limit for long forwarded writes. It is lower, since reads and lease renewals can't overtake
/// them on the link.
const QUEUED_LONG_BYTES_MAX: usize = 128 * 1024;

/// A request that takes more memory than this is long.
const SHORT_BYTES_MAX: usize = 4 * 1024;

/// How long a request without a timeout waits here, as it would in the core.
const TIMEOUT: Duration = Duration::from_secs(5);

/// What an input waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum BackpressureGate {
    /// Only for earlier inputs of its connection.
    Open,
    Broadcast,
    Forward,
    ForwardLong,
}

/// The inputs that wait. Admission limits the number and size of the requests.
///
/// Invariant: each connection in `inputs` is once in `turns`, at the gate of its first input.
#[derive(Default)]
pub(crate) struct HeldClientInputs {
    inputs: BTreeMap<u64, VecDeque<(BackpressureGate, ClientInput)>>,
    turns: BTreeMap<BackpressureGate, VecDeque<u64>>,
    /// When each request is refused, unless it waits for a condition.
    deadlines: BTreeSet<(Instant, RequestId)>,
}

impl HeldClientInputs {
    pub(super) fn is_empty(&self) -> bool {
        self.inputs.is_empty()
    }

    fn hold(&mut self, connection: u64, gate: BackpressureGate, mut input: ClientInput) {
        if let ClientInput::Request { call, taken, .. } = &mut input {
            taken.let_others_pass(call.request.is_write());
        }
        self.deadlines.extend(deadline_of(&input));
        let inputs = self.inputs.entry(connection).or_default();
        if inputs.is_empty() {
            self.turns.entry(gate).or_default().push_back(connection);
        }
        inputs.push_back((gate, input));
    }

    fn release(&mut self, gate: BackpressureGate) -> Option<ClientInput> {
        let connection = self.turns.get_mut(&gate)?.pop_front()?;
        let inputs = self.inputs.get_mut(&connection).expect("it has a turn");
        let (_, mut input) = inputs.pop_front().expect("it has a turn");
        match inputs.front() {
            Some((next, _)) => self.turns.entry(*next).or_default().push_back(connection),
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

    /// When the next request has to be refused.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Removes a request whose time is over.
    fn take_late(&mut self, now: Instant) -> Option<ClientInput> {
        self.deadline().filter(|deadline| *deadline <= now)?;
        let (_, late) = self.deadlines.pop_first()?;
        let connection = late.connection;
        let mut inputs = self.inputs.remove(&connection).expect("it has a deadline");
        self.turns.entry(inputs[0].0).or_default().retain(|other| *other != connection);
        let is_it = |input: &_| matches!(input, ClientInput::Request { id, .. } if *id == late);
        let at = inputs.iter().position(|(_, input)| is_it(input)).expect("it has a deadline");
        let (_, input) = inputs.remove(at)?;
        if let Some((gate, _)) = inputs.front() {
            self.turns.entry(*gate).or_default().push_front(connection);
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
    /// Refuses the requests that have waited for their whole timeout.
    pub(super) fn refuse_late(&mut self, effects: &mut Effects<Node>) {
        while !self.held.is_empty()
            && let Some(input) = self.held.take_late(Instant::now())
        {
            let failure = Failure::new(ErrorCode::Timeout, "timed out waiting for a slow link");
            self.refuse(
                input,
                failure.with_hint("distdbctl explain shows which link is slow"),
                effects,
            );
        }
    }

    /// The node stops: refuses all requests that still wait.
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

    /// The next input of a client that need not wait.
    pub(super) fn next_client_input(&mut self) -> Option<ClientInput> {
        if let Some(gate) = self.opened_gate() {
            return self.held.release(gate);
        }
        let input = self.client_inputs.try_recv().ok()?;
        self.admit(input)
    }

    /// Returns the input, unless it has to wait.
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

    /// Whether an input that has waited may go on.
    pub(super) fn can_release(&self) -> bool {
        self.opened_gate().is_some()
    }

    fn opened_gate(&self) -> Option<BackpressureGate> {
        let awaited = self.held.turns.iter().filter(|(_, turns)| !turns.is_empty());
        awaited.map(|(gate, _)| *gate).find(|gate| self.is_open(*gate))
    }

    fn is_open(&self, gate: BackpressureGate) -> bool {
        let leader = self.node.raft().and_then(Raft::leader);
        let forwarded =
            || leader.map_or(0, |leader| self.peers.bytes_for(leader, MessageLane::Requests));
        let is_long_waiting =
            self.held.turns.get(&BackpressureGate::ForwardLong).is_some_and(|it| !it.is_empty());
        match gate {
            BackpressureGate::Open => true,
            BackpressureGate::Broadcast => {
                self.peers.most_bytes_in(MessageLane::Broadcast) <= QUEUED_BYTES_MAX
            }
            // Steady short writes must not keep a long one out.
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

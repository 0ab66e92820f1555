//! Requests that wait until this node has seen everything that their client has seen.

use std::collections::BTreeSet;

use crate::access::Actor;
use crate::causal::message::Message;
use crate::causal::write::Write;
use crate::causal::{Causal, CausalTimer, Effects};
use crate::clock::Dot;
use crate::clock::context::Context;
use crate::ops::Id;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::Read;
use crate::ops::request::{Call, Request};
use crate::protocol::RequestId;
use crate::protocol::waiting_requests::WaitingRequests;
use crate::time::Time;

/// The most waiting requests. Further ones are refused.
const PARKED_MAX: usize = 10_000;

/// The waiting requests. They cost nothing until they can continue.
///
/// Invariants: `by_write` has each request that lacks a write, by the first such write; `due` has
/// only those that may be able to continue.
#[derive(Debug, Default)]
pub(super) struct ParkedRequests {
    all: WaitingRequests<ParkedRequest>,
    by_write: BTreeSet<(Dot, RequestId)>,
    due: BTreeSet<RequestId>,
}

#[derive(Debug)]
struct ParkedRequest {
    call: Call,
    deadline: Time,
    /// A write that the client has seen and this node has not.
    lacks: Option<Dot>,
}

impl ParkedRequests {
    /// Lets a request wait for a write. `None` means that it waits for earlier requests of its
    /// connection.
    fn add(&mut self, request: RequestId, wait: ParkedRequest) {
        self.by_write.extend(wait.lacks.map(|dot| (dot, request)));
        let deadline = wait.deadline;
        self.all.add(request, wait, Some(deadline));
    }

    fn take(&mut self, request: RequestId) -> Option<ParkedRequest> {
        let waiting = self.all.take(request)?;
        waiting.lacks.map(|dot| self.by_write.remove(&(dot, request)));
        self.due.remove(&request);
        if waiting.call.request.is_write() {
            self.wake(request.connection);
        }
        Some(waiting)
    }

    /// An earlier request of the connection was answered: its next ones may continue.
    pub(super) fn wake(&mut self, connection: u64) {
        let mut all = self.all.of(connection);
        let next = all.find(|(_, waiting)| waiting.call.request.is_write());
        let next = next.filter(|(_, waiting)| waiting.lacks.is_none()).map(|(id, _)| *id);
        drop(all);
        self.due.extend(next);
    }

    /// All writes of a node up to this one were applied.
    pub(super) fn see(&mut self, dot: Dot) {
        let first = Dot { counter: 0, ..dot };
        let last = RequestId { connection: u64::MAX, sequence: u64::MAX };
        let all = (first, RequestId::FIRST)..=(dot, last);
        while let Some((_, request)) = self.by_write.range(all.clone()).next().copied() {
            self.wait_for(request, None);
            self.due.insert(request);
        }
    }

    /// The request now waits for a different write.
    fn wait_for(&mut self, request: RequestId, lacks: Option<Dot>) {
        let waiting = self.all.get_mut(request).expect("it waits");
        let before = std::mem::replace(&mut waiting.lacks, lacks);
        before.map(|dot| self.by_write.remove(&(dot, request)));
        self.by_write.extend(lacks.map(|dot| (dot, request)));
    }

    pub(super) fn forget(&mut self, request: RequestId) {
        self.take(request);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.all.deadline()
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether an earlier write of the same connection is waiting: the writes of a connection take
    /// effect in the order in which they were sent.
    fn holds_up(&self, request: RequestId) -> bool {
        self.all.before(request).any(|(_, waiting)| waiting.call.request.is_write())
    }
}

impl Causal {
    /// Carries out a request now, or lets it wait.
    pub(super) fn carry_out_or_park(
        &mut self,
        now: Time,
        id: RequestId,
        call: Call,
        deadline: Time,
        effects: &mut Effects,
    ) {
        let lacks = self.lacks(&call);
        let is_held_up = lacks.is_some() || self.is_held_up(id, &call);
        let is_session_read = call.request.read() == Some(Read::Seen);
        if is_session_read && lacks.is_some() && self.is_member && self.members.len() == 1 {
            let message = "the session has seen writes that the only member lacks: it was \
                           restored from an older copy, or another member was removed too early";
            let failure = Failure::bad_request(message).with_hint("start a new session");
            self.fail(id, failure, effects);
        } else if !is_held_up && (self.steps.have_space() || !call.request.is_write()) {
            self.carry_out(now, id, call, deadline, effects);
        } else if !self.parked.all.admits(id, PARKED_MAX) {
            let failure =
                Failure::new(ErrorCode::Overloaded, "too many requests are waiting on this node");
            let failure = failure.retry_after_ms(100);
            self.fail(id, failure, effects);
        } else {
            self.parked.add(id, ParkedRequest { call, deadline, lacks });
            self.parked.due.extend((!is_held_up).then_some(id));
            self.timers.set_by(CausalTimer::Deadline, deadline);
        }
    }

    /// A write that the client has seen and this node has not.
    fn lacks(&self, call: &Call) -> Option<Dot> {
        let mut seen = call.request.context().into_iter().flat_map(Context::iter);
        seen.find(|dot| !self.clock.contains(*dot))
    }

    /// Whether it must wait for earlier requests of its connection.
    fn is_held_up(&self, id: RequestId, call: &Call) -> bool {
        call.request.is_write() && (self.parked.holds_up(id) || self.deletions.has(id.connection))
    }

    /// The awaited writes should have arrived by now: asks all members for them (read repair).
    pub(super) fn want(&mut self, effects: &mut Effects) {
        if self.parked.len() > 0 {
            let to: Vec<_> = self.peers.keys().copied().collect();
            effects.send_each(&to.into(), Message::Want(self.ack()));
        }
    }

    /// Carries out requests that no longer have to wait: at least one, and as many as the commit
    /// can hold.
    pub(super) fn unpark(&mut self, now: Time, effects: &mut Effects) {
        while let Some(id) = self.parked.due.pop_first() {
            let Some(waiting) = self.parked.all.get(id) else { continue };
            let lacks = self.lacks(&waiting.call);
            let is_held_up = lacks.is_some() || self.is_held_up(id, &waiting.call);
            let bytes = self.log_bytes(&waiting.call.request);
            self.parked.wait_for(id, lacks);
            if is_held_up {
                continue;
            }
            if !self.free_space.is_full() && !effects.may_add(bytes) {
                self.parked.due.insert(id);
                break;
            }
            let ParkedRequest { call, deadline, .. } =
                self.parked.take(id).expect("it was just seen");
            self.carry_out(now, id, call, deadline, effects);
            if !self.steps.have_space() {
                break;
            }
        }
    }

    /// The bytes that a request takes in the log now, without work that is done in later steps.
    pub(super) fn log_bytes(&self, request: &Request) -> usize {
        let Some(key) = request.key().filter(|_| request.is_write()) else { return 0 };
        let value_bytes = request.value().map_or(0, |value| value.as_bytes().len());
        Write::weight_of(key, value_bytes + Actor::BYTES_MAX, self.store.get(key).len())
    }

    /// Ends a waiting request as its deadline would. Returns whether there is one of that name.
    pub(crate) fn cancel(&mut self, now: Time, connection: u64, name: &Id) -> bool {
        let found = self.parked.all.find(connection, |wait| wait.call.id.as_ref() == Some(name));
        let Some((id, wait)) = found else { return false };
        wait.deadline = now;
        self.parked.all.postpone(id, now);
        self.timers.set_by(CausalTimer::Deadline, now);
        true
    }

    /// Answers the waiting requests that have reached their deadline.
    pub(super) fn end_late_parked(&mut self, now: Time, effects: &mut Effects) {
        while let Some(id) = self.parked.all.next_late(now) {
            let ParkedRequest { call, .. } = self.parked.take(id).expect("it is in both");
            let failure = self.behind(call.request.context());
            self.fail(id, failure, effects);
        }
    }

    /// A request may have reached its deadline.
    pub(super) fn on_deadline(&mut self, now: Time, effects: &mut Effects) {
        // Whatever has arrived at the same moment is still in time.
        self.answer_acknowledged(effects);
        self.end_late_acks(now, effects);
        self.end_late_parked(now, effects);
        let next = [self.acks.deadline(), self.parked.deadline()].into_iter().flatten().min();
        if let Some(next) = next {
            self.timers.set(CausalTimer::Deadline, next);
        }
    }

    fn behind(&self, context: Option<&Context>) -> Failure {
        let missing = context.into_iter().flat_map(Context::iter);
        let missing: Vec<_> = missing.filter(|dot| !self.clock.contains(*dot)).collect();
        let is_lost = missing.iter().any(|dot| !self.members.contains_key(&dot.node));
        let missing = missing.iter().map(|dot| {
            let name = self.members.get(&dot.node);
            let name = name.map_or_else(|| dot.node.to_string(), ToString::to_string);
            format!("{} from {name}", dot.counter - self.clock.get(dot.node))
        });
        let missing = missing.collect::<Vec<_>>().join(", ");
        if missing.is_empty() {
            let message = "an earlier write on this connection has not finished yet";
            return Failure::new(ErrorCode::Timeout, message);
        }
        let message =
            format!("{} is behind this session; missing writes: {missing}", self.config.name);
        Failure::new(ErrorCode::Behind, message).with_hint(if is_lost {
            "a node that made these writes was removed; if it had not replicated them, they are \
             lost: start a new session"
        } else {
            "try a node that is connected to the writer, or a longer --timeout"
        })
    }

    /// Answers all waiting requests when the node stops.
    pub(super) fn end_all_parked(&mut self, effects: &mut Effects) {
        for (id, _) in std::mem::take(&mut self.parked).all.take_all() {
            let failure = Failure::new(ErrorCode::ShuttingDown, "the node is shutting down");
            self.fail(id, failure, effects);
        }
    }
}

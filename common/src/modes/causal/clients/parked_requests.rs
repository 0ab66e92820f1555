//! Parks client requests that can't be executed yet, usually because this node lacks a write that
//! the client has seen.

use std::collections::BTreeSet;

use distdb_protocol::access::Actor;
use distdb_protocol::clock::Dot;
use distdb_protocol::clock::context::Context;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::time::Time;
use distdb_store::causal::write::Write;

use crate::modes::causal::message::Message;
use crate::modes::causal::{Causal, CausalTimer, Effects};
use crate::step::RequestId;
use crate::step::waiting_requests::WaitingRequests;

/// The most client requests that may be waiting to execute, for example for a write that this node
/// lacks. Further ones are refused as overload.
const PARKED_MAX: usize = 10_000;

/// The client requests that can't be executed yet. Each waits for one of these:
/// - a write that the client has seen, but that this node lacks;
/// - an earlier write on the same connection;
/// - space in the next WAL record.
///
/// Invariants: `by_write` indexes the first kind by the missing write. `runnable` has only requests
/// that may be able to run; no others are examined again.
#[derive(Debug, Default)]
pub(in crate::modes::causal) struct ParkedRequests {
    all: WaitingRequests<ParkedRequest>,
    by_write: BTreeSet<(Dot, RequestId)>,
    runnable: BTreeSet<RequestId>,
}

#[derive(Debug)]
struct ParkedRequest {
    call: Call,
    deadline: Time,
    /// The write that this request waits for: the client has seen it, but this node has not applied
    /// it yet.
    missing_write: Option<Dot>,
}

impl ParkedRequests {
    /// Adds a client request that can't be executed yet. It waits for its `missing_write` to
    /// arrive. If that is `None`, it waits for earlier writes on its connection, or for space in a
    /// WAL record.
    fn add(&mut self, request: RequestId, parked: ParkedRequest) {
        self.by_write.extend(parked.missing_write.map(|dot| (dot, request)));
        let deadline = parked.deadline;
        self.all.add(request, parked, Some(deadline));
    }

    fn take(&mut self, request: RequestId) -> Option<ParkedRequest> {
        let waiting = self.all.take(request)?;
        waiting.missing_write.map(|dot| self.by_write.remove(&(dot, request)));
        self.runnable.remove(&request);
        if waiting.call.request.is_write() {
            self.wake(request.connection);
        }
        Some(waiting)
    }

    /// Lets the next waiting write request of `connection` run, after the one before it has ended.
    /// Does nothing if that request still needs a write that this node has not received.
    pub(super) fn wake(&mut self, connection: u64) {
        let mut all = self.all.of(connection);
        let next = all.find(|(_, waiting)| waiting.call.request.is_write());
        let next = next.filter(|(_, waiting)| waiting.missing_write.is_none()).map(|(id, _)| id);
        drop(all);
        self.runnable.extend(next);
    }

    /// Called when the write `dot` has been applied: wakes the requests that waited for it, or for
    /// an earlier write of the same writer.
    pub(in crate::modes::causal) fn note_applied(&mut self, dot: Dot) {
        let first = Dot { counter: 0, ..dot };
        let last = RequestId { connection: u64::MAX, sequence: u64::MAX };
        let all = (first, RequestId::FIRST)..=(dot, last);
        while let Some((_, request)) = self.by_write.range(all.clone()).next().copied() {
            self.wait_for(request, None);
            self.runnable.insert(request);
        }
    }

    /// Sets which write must reach this node before the waiting `request` can run. `None` means
    /// that no write is missing.
    fn wait_for(&mut self, request: RequestId, missing_write: Option<Dot>) {
        let waiting = self.all.get_mut(request).expect("it waits");
        let before = std::mem::replace(&mut waiting.missing_write, missing_write);
        before.map(|dot| self.by_write.remove(&(dot, request)));
        self.by_write.extend(missing_write.map(|dot| (dot, request)));
    }

    pub(in crate::modes::causal) fn forget(&mut self, request: RequestId) {
        self.take(request);
    }

    pub(in crate::modes::causal) fn deadline(&self) -> Option<Time> {
        self.all.deadline()
    }

    pub(in crate::modes::causal) fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether an earlier write of the same connection is waiting: the writes of a connection take
    /// effect in the order in which they were sent.
    fn has_earlier_write(&self, request: RequestId) -> bool {
        self.all.before(request).any(|(_, waiting)| waiting.call.request.is_write())
    }
}

impl Causal {
    /// Executes a client request if it can run now. Otherwise queues (parks) it to run later, or
    /// refuses it if the queue is full.
    pub(super) fn carry_out_or_park(
        &mut self,
        now: Time,
        id: RequestId,
        call: Call,
        deadline: Time,
        effects: &mut Effects,
    ) {
        let missing_write = self.first_missing_write(&call);
        let is_blocked = missing_write.is_some() || self.is_blocked(id, &call);
        let is_session_read = call.request.read() == Some(Read::Seen);
        if is_session_read && missing_write.is_some() && self.is_member && self.members.len() == 1 {
            let message = "the session has seen writes that the only member lacks: it was \
                           restored from an older copy, or another member was removed too early";
            let failure = Failure::bad_request(message).with_hint("start a new session");
            self.fail(id, failure, effects);
        } else if !is_blocked && (self.steps.has_space() || !call.request.is_write()) {
            self.carry_out(now, id, call, deadline, effects);
        } else if !self.parked.all.admits(id, PARKED_MAX) {
            let failure =
                Failure::new(ErrorCode::Overloaded, "too many requests are waiting on this node");
            let failure = failure.retry_after_ms(100);
            self.fail(id, failure, effects);
        } else {
            self.parked.add(id, ParkedRequest { call, deadline, missing_write });
            self.parked.runnable.extend((!is_blocked).then_some(id));
            self.timers.set_by(CausalTimer::Deadline, deadline);
        }
    }

    /// Finds a write that the client has seen, but that this node has not applied yet. The request
    /// must wait for it.
    fn first_missing_write(&self, call: &Call) -> Option<Dot> {
        let mut seen = call.request.context().into_iter().flat_map(Context::iter);
        seen.find(|dot| !self.clock.contains(*dot))
    }

    /// Whether `call` is a write that must wait to keep its connection's writes in order: an
    /// earlier write is still waiting, or a prefix deletion is still running.
    fn is_blocked(&self, id: RequestId, call: &Call) -> bool {
        call.request.is_write()
            && (self.parked.has_earlier_write(id) || self.deletions.has_connection(id.connection))
    }

    /// If any client request is waiting, asks all peers for the writes that this node lacks (read
    /// repair). That can be faster than waiting for the original writers to send them.
    pub(in crate::modes::causal) fn request_awaited_writes(&mut self, effects: &mut Effects) {
        if self.parked.len() > 0 {
            let to: Vec<_> = self.peers.keys().copied().collect();
            effects.send_each(&to.into(), Message::Want(self.ack()));
        }
    }

    /// Executes the delayed client requests that no longer have to wait. Stops when the next WAL
    /// record has no space for more writes.
    pub(in crate::modes::causal) fn unpark(&mut self, now: Time, effects: &mut Effects) {
        while let Some(id) = self.parked.runnable.pop_first() {
            let Some(waiting) = self.parked.all.get(id) else { continue };
            let missing_write = self.first_missing_write(&waiting.call);
            let is_blocked = missing_write.is_some() || self.is_blocked(id, &waiting.call);
            let bytes = self.log_bytes(&waiting.call.request);
            self.parked.wait_for(id, missing_write);
            if is_blocked {
                continue;
            }
            if !self.free_space.is_full() && !effects.may_add(bytes) {
                self.parked.runnable.insert(id);
                break;
            }
            let ParkedRequest { call, deadline, .. } =
                self.parked.take(id).expect("it was just seen");
            self.carry_out(now, id, call, deadline, effects);
            if !self.steps.has_space() {
                break;
            }
        }
    }

    /// Estimates how many bytes executing `request` adds to the next WAL record. Returns 0 for a
    /// read. Also returns 0 for a prefix deletion, because its writes are made later, in batches.
    pub(super) fn log_bytes(&self, request: &Request) -> usize {
        let Some(key) = request.key().filter(|_| request.is_write()) else { return 0 };
        let value_bytes = request.value().map_or(0, |value| value.as_bytes().len());
        Write::weight_of(key, value_bytes + Actor::BYTES_MAX, self.store.get(key).len())
    }

    /// Cancels the parked request with the client-chosen id `name`, by moving its deadline to
    /// `now`. Returns whether `connection` has such a request.
    pub(crate) fn cancel(&mut self, now: Time, connection: u64, name: &Id) -> bool {
        let found =
            self.parked.all.find(connection, |parked| parked.call.id.as_ref() == Some(name));
        let Some((id, parked)) = found else { return false };
        parked.deadline = now;
        self.parked.all.postpone(id, now);
        self.timers.set_by(CausalTimer::Deadline, now);
        true
    }

    /// Fails the client requests that have reached their deadline while still waiting to be
    /// executed.
    pub(super) fn expire_parked(&mut self, now: Time, effects: &mut Effects) {
        while let Some(id) = self.parked.all.next_late(now) {
            let ParkedRequest { call, .. } = self.parked.take(id).expect("it is in both");
            let failure = self.timeout_failure(call.request.context());
            self.fail(id, failure, effects);
        }
    }

    /// Fails the requests whose deadline has passed, and sets the timer for the next deadline.
    pub(in crate::modes::causal) fn on_deadline(&mut self, now: Time, effects: &mut Effects) {
        // Answer the acknowledged writes before expiring any, so that an acknowledgement that
        // arrives right at the deadline still counts.
        self.answer_acknowledged(effects);
        self.expire_ack_waiters(now, effects);
        self.expire_parked(now, effects);
        let next =
            [self.ack_waiters.deadline(), self.parked.deadline()].into_iter().flatten().min();
        if let Some(next) = next {
            self.timers.set(CausalTimer::Deadline, next);
        }
    }

    fn timeout_failure(&self, context: Option<&Context>) -> Failure {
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

    /// Fails all parked requests because the node stops.
    pub(in crate::modes::causal) fn end_all_parked(&mut self, effects: &mut Effects) {
        for (id, _) in std::mem::take(&mut self.parked).all.take_all() {
            let failure = Failure::new(ErrorCode::ShuttingDown, "the node is shutting down");
            self.fail(id, failure, effects);
        }
    }
}

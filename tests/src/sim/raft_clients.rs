//! The clients of raft mode. Each sends one request at a time, to any node, and records the answer.
//!
//! Some writes use the retries of the client library, `distdb_protocol::client::retry`, which the
//! simulator drives. The other requests are sent once, and have no request id.
//! [`crate::check::raft::clients`] checks the requests and answers.

use std::collections::VecDeque;
use std::time::Duration;

use common::step::{Answer, Input, RequestId};
use distdb_protocol::client::retry::{Attempts, RequestIds, Step};
use distdb_protocol::client::{Error, ErrorKind, Policy};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::failure::Applied;
use distdb_protocol::ops::reply::ReplyLine;
use distdb_protocol::ops::request::{Call, OnceId};
use distdb_protocol::time::Time;
use distdb_store::check::Violation;
use distdb_store::kv::command::Tag;
use serde::de::IgnoredAny;

use super::lab::Lab;
use super::world::{ScheduledEvent, World};
use crate::check::raft::clients::{CallOutcome, ClientOperation, RecordedCall};

/// Clients that are there at the same time.
pub(super) const CALLERS: usize = 5;

/// How long a write of the library may take.
pub(super) const TIMEOUT: Duration = Duration::from_secs(6);

/// This caller is a new process for each write, with a short timeout, so that its clients shrink
/// during a run.
const ONE_OFF_CALLER: usize = 0;
const ONE_OFF_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a paused node holds back a copy of a one-off write. By then, its client has usually
/// shrunk.
const LATE_COPY_DELAY: Duration = Duration::from_secs(2);

/// All clients of raft.
#[derive(Debug, Default)]
pub(super) struct RaftClients {
    all: [RaftClient; CALLERS],
    connections: u64,
    /// Copies of one-off writes that have succeeded, and when each arrives.
    late_copies: VecDeque<(Time, Call)>,
    pub(super) values: u64,
    /// What was asked, in order.
    pub(super) recorded: Vec<RecordedCall>,
}

#[derive(Debug, Default)]
struct RaftClient {
    /// When it does something; what was planned before does not count.
    turn: Time,
    /// Made for its first write.
    ids: Option<RequestIds>,
    open: Option<OpenRaftCall>,
}

/// Something that was asked.
#[derive(Debug)]
struct OpenRaftCall {
    /// The index in `recorded`; `None` for a request whose outcome is not checked.
    recorded: Option<usize>,
    call: Call,
    /// Only for a write of the library.
    attempts: Option<Attempts>,
    /// Where it was asked; none between two tries.
    server: Option<CallTarget>,
    /// Whether the answer that is awaited will never come.
    is_cut_off: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CallTarget {
    machine: usize,
    life: u64,
    id: RequestId,
}

impl RaftClients {
    /// A connection of its own for a request.
    pub(super) fn connect(&mut self) -> RequestId {
        self.connections += 1;
        RequestId { connection: self.connections, sequence: 1 }
    }

    /// A process is gone: nobody will hear of what was asked of it.
    pub(super) fn on_crash(&mut self, machine: usize, life: u64) {
        for open in self.all.iter_mut().filter_map(|caller| caller.open.as_mut()) {
            if open.server.is_some_and(|p| p.machine == machine && p.life == life) {
                open.server = None;
                open.is_cut_off = true;
            }
        }
    }

    fn ids(&mut self, caller: usize) -> &mut RequestIds {
        self.all[caller].ids.get_or_insert_with(|| RequestIds::new(caller as u128 + 1))
    }
}

impl World {
    pub(super) fn plan_turns(&mut self) {
        for caller in 0..CALLERS {
            let pause = self.dice.about(self.profile.operations);
            match self.lab {
                Lab::Causal => self.plan_causal_turn(caller, pause),
                Lab::Broadcast | Lab::Raft => self.plan_turn(caller, pause),
            }
        }
    }

    fn plan_turn(&mut self, caller: usize, pause: Duration) {
        let at = self.now + pause;
        self.callers.all[caller].turn = at;
        self.event_queue.put(at, ScheduledEvent::Turn(caller));
    }

    /// A client asks something, tries again, or gives up waiting.
    pub(super) fn take_turn(&mut self, caller: usize) {
        if self.callers.all[caller].turn != self.now {
            return;
        }
        match self.callers.all[caller].open.take() {
            None if self.is_chaos => {
                self.deliver_late_copy();
                let open = self.draw_open(caller);
                self.try_at_some_node(caller, open);
            }
            None => {}
            Some(open) => self.give_up_or_try_again(caller, open),
        }
    }

    /// Lets a write arrive again long after its client has ended. The ledger checks that it does
    /// not take effect twice.
    fn deliver_late_copy(&mut self) {
        if self.callers.late_copies.front().is_none_or(|(due, _)| *due > self.now) {
            return;
        }
        let (_, call) = self.callers.late_copies.pop_front().expect("it was just seen");
        let machine = self.draw_machine();
        if self.machines[machine].is_up() && self.machines[machine].has_begun() {
            let id = self.callers.connect();
            self.give(machine, Input::Request { id, call: call.into() });
        }
    }

    fn draw_open(&mut self, caller: usize) -> OpenRaftCall {
        if self.is_storm
            && self.dice.chance(0.3)
            && let Some(call) = self.draw_at_bound()
        {
            let call = Call { id: Some(Id::Unsigned(1)), fences: self.draw_fences(), ..call };
            return OpenRaftCall {
                recorded: None,
                call,
                attempts: None,
                server: None,
                is_cut_off: false,
            };
        }
        let (request, operation) = self.draw_question();
        let is_tagged = request.is_write() && self.dice.chance(self.profile.tagged);
        let has_timeout = self.dice.chance(0.7) || request.is_long();
        let timeout = has_timeout.then(|| self.dice.about(Duration::from_secs(1)));
        let once = match &operation {
            Some(ClientOperation::Once { key }) => OnceId::new(key.as_str().into()),
            _ => None,
        };
        let fences = self.draw_fences();
        let call = Call { id: Some(Id::Unsigned(1)), timeout, once, fences, ..Call::new(request) };
        let attempts = is_tagged.then(|| {
            let mut policy = policy(caller as u64);
            if caller == ONE_OFF_CALLER {
                policy.timeout = ONE_OFF_TIMEOUT;
                let process = u128::from(self.statistics.operations + 1) << 64;
                self.callers.all[caller].ids = Some(RequestIds::new(process));
            }
            let ids = self.callers.ids(caller);
            Attempts::new(self.now, call.clone(), self.now + policy.timeout, policy, ids)
        });
        let recorded = operation.map(|operation| {
            let invoked = self.now.0;
            self.callers.recorded.push(RecordedCall {
                caller,
                operation,
                fences,
                tags: Vec::new(),
                invoked,
                outcome: CallOutcome::Nothing,
            });
            self.callers.recorded.len() - 1
        });
        self.statistics.operations += 1;
        OpenRaftCall { recorded, call, attempts, server: None, is_cut_off: false }
    }

    fn try_at_some_node(&mut self, caller: usize, mut open: OpenRaftCall) {
        let machine = self.draw_machine();
        let begun = |m: &super::machine::Machine| m.is_up() && m.has_begun();
        if !begun(&self.machines[machine]) {
            return self.on_lost(caller, open, Applied::No); // Nobody listens there.
        }
        let mut call = open.call.clone();
        if let Some(attempts) = &mut open.attempts {
            // The nodes are to see requests with any timeout, and with none.
            let next = attempts.next_call(self.now, call.id).0.clone();
            call = Call { timeout: call.timeout, ..next };
        }
        if let (Some(tag), Some(attempts)) = (&call.tag, &mut open.attempts) {
            if let Some(recorded) = &open.recorded {
                let tags = &mut self.callers.recorded[*recorded].tags;
                tags.extend(Tag::of(tag));
                tags.dedup();
            }
            let other = self.draw_machine();
            if self.dice.chance(0.1) && begun(&self.machines[other]) {
                // An attempt that the client has given up arrives at the same time.
                attempts.on_error::<()>(self.now, lost(Applied::Unknown), self.callers.ids(caller));
                let id = self.callers.connect();
                self.give(other, Input::Request { id, call: call.clone().into() });
            }
        }
        let id = self.callers.connect();
        open.server = Some(CallTarget { machine, life: self.machines[machine].life, id });
        self.give(machine, Input::Request { id, call: call.into() });
        self.callers.all[caller].open = Some(open);
        let patience = self.dice.about(Duration::from_millis(1_500));
        self.plan_turn(caller, patience);
    }

    fn give_up_or_try_again(&mut self, caller: usize, mut open: OpenRaftCall) {
        if let Some(CallTarget { machine, life, id }) = open.server.take() {
            let is_there = self.machines[machine].is_up() && self.machines[machine].life == life;
            if is_there && self.dice.chance(0.75) {
                self.give(machine, Input::Abandoned(id));
            }
            self.on_lost(caller, open, Applied::Unknown);
        } else if std::mem::take(&mut open.is_cut_off) {
            self.on_lost(caller, open, Applied::Unknown);
        } else {
            self.try_at_some_node(caller, open);
        }
    }

    /// No answer comes. A request without retries ends without an outcome.
    fn on_lost(&mut self, caller: usize, mut open: OpenRaftCall, applied: Applied) {
        let ids = self.callers.ids(caller);
        let step =
            open.attempts.as_mut().map(|attempts| attempts.on_error(self.now, lost(applied), ids));
        self.follow_step(caller, open, step);
    }

    /// Does what the library says after a failure, unless the client is stopped.
    fn follow_step(&mut self, caller: usize, open: OpenRaftCall, step: Option<Step<IgnoredAny>>) {
        let mut pause = self.dice.about(self.profile.operations);
        match step {
            Some(Step::Failed(error)) if error.applied() == Applied::No => {
                self.hear(&open, CallOutcome::Failure);
            }
            Some(Step::Retry(after)) if self.is_chaos && self.dice.chance(0.9) => {
                self.callers.all[caller].open = Some(open);
                pause = after;
            }
            Some(Step::Continue) if self.is_chaos => self.callers.all[caller].open = Some(open),
            Some(_) | None => {}
        }
        self.plan_turn(caller, pause);
    }

    /// A node has answered, perhaps somebody who listens.
    pub(super) fn on_answer(
        &mut self,
        index: usize,
        id: RequestId,
        answer: Answer,
    ) -> Result<(), Violation> {
        if self.inquiries.remove(&id).is_some() {
            self.findings.push((index, answer));
            return Ok(());
        }
        if self.lab == Lab::Causal {
            return self.on_causal_answer(index, id, &answer);
        }
        if self.follow(index, id, &answer) || self.answer_holder(id, &answer) {
            return Ok(());
        }
        if self.answer_worker(id, &answer) {
            return Ok(());
        }
        let life = self.machines[index].life;
        let server = Some(CallTarget { machine: index, life, id });
        let is_it = |open: &OpenRaftCall| open.server == server;
        let found = self.callers.all.iter().position(|c| c.open.as_ref().is_some_and(is_it));
        let Some(caller) = found else { return Ok(()) };
        let mut open = self.callers.all[caller].open.take().expect("it was found");
        open.server = None;
        let ids = self.callers.ids(caller);
        let step = open
            .attempts
            .as_mut()
            .map(|attempts| attempts.on_line(self.now, &line_of(None, &answer), ids));
        let is_done = matches!(step, None | Some(Step::Done(_)));
        match answer {
            Answer::Reply(header, Ok(reply)) if is_done => {
                if let Some(attempts) = open.attempts.as_ref().filter(|_| caller == ONE_OFF_CALLER)
                {
                    let late_copy = (self.now + LATE_COPY_DELAY, attempts.call().clone());
                    self.callers.late_copies.push_back(late_copy);
                }
                let returned = self.now.0;
                let revision = header.revision;
                let reply = Box::new(reply);
                self.hear(
                    &open,
                    CallOutcome::Reply { returned, server: (index, life), revision, reply },
                );
            }
            Answer::Reply(_, Err(failure)) if is_done && failure.applied == Some(Applied::No) => {
                self.hear(&open, CallOutcome::Failure);
            }
            Answer::Reply(..) | Answer::Watch(_) => {}
        }
        self.follow_step(caller, open, step);
        Ok(())
    }

    fn hear(&mut self, open: &OpenRaftCall, outcome: CallOutcome) {
        if let Some(recorded) = open.recorded {
            self.callers.recorded[recorded].outcome = outcome;
        }
    }
}

/// The settings of a client of the library, which knows all nodes.
pub(super) fn policy(seed: u64) -> Policy {
    let mut policy = Policy::new(TIMEOUT, seed);
    policy.has_others = true;
    policy
}

/// An answer as the control socket has it.
pub(super) fn line_of(id: Option<Id>, answer: &Answer) -> Vec<u8> {
    let mut line = Vec::new();
    match answer.clone() {
        Answer::Reply(header, outcome) => {
            ReplyLine::new(id, header, outcome).append_to(&mut line);
        }
        Answer::Watch(watch_line) => watch_line.append_to(&mut line),
    }
    line
}

/// The error of a connection that gives no answer.
pub(super) fn lost(applied: Applied) -> Error {
    Error::new(ErrorKind::Disconnected, "no answer").with_applied(applied)
}

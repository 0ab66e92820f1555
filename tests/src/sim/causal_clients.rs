//! The clients of causal mode. Each sends one request at a time, to any node.
//!
//! Most requests belong to a session of the client library, `distdb_protocol::client::session`.
//! Some writes also use the library's retries, which go to the same node, even after it has
//! restarted. [`crate::check::causal`] checks the requests and answers.

use std::time::Duration;

use bytes::Bytes;
use common::step::{Answer, Input, RequestId};
use distdb_protocol::client::Policy;
use distdb_protocol::client::retry::{Attempts, RequestIds, Step};
use distdb_protocol::client::session::{self, Seen};
use distdb_protocol::modes::{Resolver, Rule};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::admin::{Explain, ModeSet, Sync, Watch};
use distdb_protocol::ops::condition::Condition;
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::keys::{
    Conflicts, Delete, Element, Get, Incr, Put, Range, Resolve, Selection,
};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::value::Value;
use distdb_store::check::Violation;
use serde::de::IgnoredAny;

use super::raft_clients::{CALLERS, TIMEOUT, line_of, lost};
use super::world::{ScheduledEvent, World};
use crate::check::causal::sessions::SessionCheck;

/// The rules of the prefixes below which clients write.
const RULES: [(&str, Resolver); 3] =
    [("l/", Resolver::Lww), ("n/", Resolver::Counter), ("s/", Resolver::Set)];

/// How long until somebody asks again for rules.
const RULES_PERIOD: Duration = Duration::from_millis(200);

/// All clients of causal mode.
#[derive(Debug, Default)]
pub(super) struct CausalClients {
    all: [CausalClient; CALLERS],
}

#[derive(Debug, Default)]
struct CausalClient {
    /// When it does something; what was planned before does not count.
    turn: distdb_protocol::time::Time,
    /// Made for its first write.
    ids: Option<RequestIds>,
    seen: Seen,
    check: SessionCheck,
    open: Option<OpenCausalCall>,
}

/// Something that was asked.
#[derive(Debug)]
struct OpenCausalCall {
    call: Call,
    /// Only for a write that the library repeats.
    attempts: Option<Attempts>,
    is_of_session: bool,
    machine: usize,
    /// In which life of the machine, and under which id; none between two tries.
    server: Option<(u64, RequestId)>,
    /// Whether the answer that is awaited will never come.
    is_cut_off: bool,
}

impl CausalClients {
    /// A process is gone: nobody will hear of what was asked of it.
    pub(super) fn on_crash(&mut self, machine: usize) {
        for open in self.all.iter_mut().filter_map(|session| session.open.as_mut()) {
            if open.machine == machine {
                open.is_cut_off |= open.server.take().is_some();
            }
        }
    }

    fn ids(&mut self, session: usize) -> &mut RequestIds {
        self.all[session].ids.get_or_insert_with(|| RequestIds::new(session as u128 + 1))
    }
}

impl CausalClient {
    /// Takes the last answer to a request of the session.
    fn note(&mut self, answer: &Answer, line: &[u8]) -> Result<(), Violation> {
        let Answer::Reply(_, outcome) = answer else { return Ok(()) };
        self.seen.merge(&Seen::of(line).expect("a node's line can be read"));
        match outcome {
            Ok(reply) => return self.check.on_reply(reply),
            // What a disk has lost will never come: the user begins a new session.
            Err(failure) if matches!(failure.code, ErrorCode::Behind | ErrorCode::BadRequest) => {
                self.seen = Seen::default();
                self.check = SessionCheck::default();
            }
            Err(_) => {}
        }
        Ok(())
    }
}

impl World {
    /// Asks some node to set the rules that are not yet set. All are told so once they are.
    pub(super) fn set_rules(&mut self) {
        let at = self.draw_machine();
        let raft_mode = self.machines[at].host.node().and_then(common::node::Node::raft_mode);
        let modes = raft_mode
            .filter(|raft_mode| raft_mode.knows_modes())
            .map(|raft_mode| &raft_mode.state().modes);
        let missing = modes.map(|modes| {
            let is_missing = |(prefix, _): &&(&str, Resolver)| !modes.rows().contains_key(*prefix);
            RULES.iter().find(is_missing)
        });
        if let Some(Some((prefix, resolver))) = missing
            && self.machines[at].has_begun()
        {
            let rule = Rule::Causal(*resolver);
            let prefix = (*prefix).to_owned();
            let request = Request::ModeSet(ModeSet::new(prefix, rule));
            let id = self.callers.connect();
            self.give(at, Input::Request { id, call: Call::new(request).into() });
        }
        self.event_queue.put(self.now + RULES_PERIOD, ScheduledEvent::Rules);
    }

    pub(super) fn plan_causal_turn(&mut self, session: usize, pause: Duration) {
        let at = self.now + pause;
        self.sessions.all[session].turn = at;
        self.event_queue.put(at, ScheduledEvent::Turn(session));
    }

    /// A client asks something, tries again, or gives up waiting.
    pub(super) fn take_causal_turn(&mut self, session: usize) {
        if self.sessions.all[session].turn != self.now || !self.is_chaos {
            return;
        }
        match self.sessions.all[session].open.take() {
            None => {
                let open = self.draw_causal_open(session);
                self.try_at(session, open);
            }
            Some(mut open) => {
                if let Some((_, id)) = open.server.take() {
                    self.give(open.machine, Input::Abandoned(id));
                    self.on_causal_loss(session, open, Applied::Unknown);
                } else if std::mem::take(&mut open.is_cut_off) {
                    self.on_causal_loss(session, open, Applied::Unknown);
                } else {
                    self.try_at(session, open);
                }
            }
        }
    }

    fn draw_causal_open(&mut self, session: usize) -> OpenCausalCall {
        let id = Some(Id::Unsigned(1));
        let machine = self.draw_machine();
        let attempts = None;
        let is_of_session = false;
        let server = None;
        let is_cut_off = false;
        if self.is_storm
            && self.dice.chance(0.3)
            && let Some(call) = self.draw_at_bound()
        {
            let call = Call { id, ..call };
            return OpenCausalCall { call, attempts, is_of_session, machine, server, is_cut_off };
        }
        let mut request = self.draw_causal_request();
        // One client knows nothing of sessions, and others do without theirs now and then.
        let is_of_session = session > 0 && self.dice.chance(0.9) && session::concerns(&mut request);
        if is_of_session {
            self.sessions.all[session].seen.tell(&mut request);
        }
        let is_repeated = request.is_write() && self.dice.chance(self.profile.tagged);
        let timeout = self.dice.chance(0.7).then(|| self.dice.about(Duration::from_secs(1)));
        let call = Call { id, timeout, ..Call::new(request) };
        let attempts = is_repeated.then(|| {
            let policy = Policy::new(TIMEOUT, session as u64);
            let ids = self.sessions.ids(session);
            Attempts::new(self.now, call.clone(), self.now + TIMEOUT, policy, ids)
        });
        self.statistics.operations += 1;
        OpenCausalCall { call, attempts, is_of_session, machine, server, is_cut_off }
    }

    fn try_at(&mut self, session: usize, mut open: OpenCausalCall) {
        let machine = &self.machines[open.machine];
        if !machine.is_up() || !machine.has_begun() {
            return self.on_causal_loss(session, open, Applied::No); // Nobody listens there.
        }
        let mut call = open.call.clone();
        if let Some(attempts) = &mut open.attempts {
            // The nodes are to see requests with any timeout, and with none.
            let next = attempts.next_call(self.now, call.id).0.clone();
            call = Call { timeout: call.timeout, ..next };
        }
        let id = self.callers.connect();
        open.server = Some((machine.life, id));
        self.count_late(&open);
        self.give(open.machine, Input::Request { id, call: call.into() });
        self.sessions.all[session].open = Some(open);
        let patience = self.dice.about(Duration::from_millis(1_500));
        self.plan_causal_turn(session, patience);
    }

    fn count_late(&mut self, open: &OpenCausalCall) {
        let causal = self.machines[open.machine].host.node().and_then(common::node::Node::causal);
        if let (Some(causal), Some(context)) = (causal, open.call.request.context())
            && !context.is_covered_by(causal.clock())
        {
            self.statistics.parked += 1;
        }
    }

    /// No answer comes. A request without retries ends without an outcome.
    fn on_causal_loss(&mut self, session: usize, mut open: OpenCausalCall, applied: Applied) {
        let ids = self.sessions.ids(session);
        let step =
            open.attempts.as_mut().map(|attempts| attempts.on_error(self.now, lost(applied), ids));
        self.follow_causal_step(session, open, step);
    }

    /// Does what the library says, unless the client is stopped.
    fn follow_causal_step(
        &mut self,
        session: usize,
        open: OpenCausalCall,
        step: Option<Step<IgnoredAny>>,
    ) {
        let mut pause = self.dice.about(self.profile.operations);
        match step {
            Some(Step::Retry(after)) if self.dice.chance(0.9) => {
                self.sessions.all[session].open = Some(open);
                pause = after;
            }
            Some(Step::Continue) => self.sessions.all[session].open = Some(open),
            Some(Step::Retry(_) | Step::Done(_) | Step::Failed(_)) | None => {}
        }
        self.plan_causal_turn(session, pause);
    }

    /// A node has answered, perhaps a client that listens.
    pub(super) fn on_causal_answer(
        &mut self,
        index: usize,
        id: RequestId,
        answer: &Answer,
    ) -> Result<(), Violation> {
        let life = self.machines[index].life;
        let is_it =
            |open: &OpenCausalCall| open.machine == index && open.server == Some((life, id));
        let mut all = self.sessions.all.iter();
        let found = all.position(|session| session.open.as_ref().is_some_and(is_it));
        let (Some(session), Answer::Reply(_, outcome)) = (found, answer) else { return Ok(()) };
        let mut open = self.sessions.all[session].open.take().expect("it was found");
        open.server = None;
        if let Ok(Reply::Get(get)) = outcome {
            self.statistics.siblings += u64::from(get.conflict);
        }
        let line = line_of(None, answer);
        let ids = self.sessions.ids(session);
        let step = open.attempts.as_mut().map(|attempts| attempts.on_line(self.now, &line, ids));
        let is_last = !matches!(step, Some(Step::Retry(_) | Step::Continue));
        if is_last && open.is_of_session && !matches!(outcome, Ok(Reply::Status(_))) {
            self.sessions.all[session].note(answer, &line)?;
        }
        self.follow_causal_step(session, open, step);
        Ok(())
    }

    fn draw_causal_request(&mut self) -> Request {
        let acks = self.draw_acks();
        match self.dice.below(100) {
            0..26 => {
                let key = self.draw_key_below("k");
                let value = self.draw_value();
                Request::Put(Put { acks, ..Put::new(key, value) })
            }
            26..34 => {
                let key = self.draw_key_below("l");
                let value = self.draw_value();
                Request::Put(Put { acks, ..Put::new(key, value) })
            }
            34..46 => {
                let delta = self.dice.below(14) as i64 - 3;
                Request::Incr(Incr { key: self.draw_key_below("n"), delta, acks, context: None })
            }
            46..53 => {
                let key = self.draw_key_below("s");
                let value = self.draw_element();
                Request::Add(Element { key, value, acks, context: None })
            }
            53..57 => {
                let key = self.draw_key_below("s");
                let value = self.draw_element();
                Request::Remove(Element { key, value, acks, context: None })
            }
            57..64 => {
                let folder = self.dice.pick(&["k", "k", "l", "s"]);
                let selection = Selection::Key(self.draw_key_below(folder));
                Request::Delete(Delete { acks, ..Delete::new(selection) })
            }
            64 => {
                let prefix = self.dice.pick(&["k/", "l/", "s/"]).to_owned();
                let selection = Selection::Prefix(prefix);
                Request::Delete(Delete { acks, ..Delete::new(selection) })
            }
            65..68 => {
                let key = self.draw_key_below("k");
                let value = self.draw_value();
                Request::Resolve(Resolve { key, value, context: None })
            }
            68..90 => {
                let folder = self.dice.pick(&["k", "k", "l", "n", "s"]);
                let key = self.draw_key_below(folder);
                Request::Get(Get::new(key))
            }
            90..94 => {
                let prefix = self.dice.pick(&["k/", "l/", "n/", "s/"]).to_owned();
                Request::List(Range { prefix, ..Range::new() })
            }
            94 => {
                let prefix = "k/".to_owned();
                Request::Conflicts(Conflicts { prefix, ..Conflicts::new() })
            }
            _ => self.draw_other_of_causal(),
        }
    }

    fn draw_other_of_causal(&mut self) -> Request {
        let key = self.draw_key_below("k");
        match self.dice.below(6) {
            0 => Request::Sync(Sync { prefix: None, dry_run: self.dice.chance(0.5) }),
            1 => {
                let prefix = self.dice.pick(&["k/", "n/"]).to_owned();
                Request::Watch(Watch { previous: true, ..Watch::new(Selection::Prefix(prefix)) })
            }
            2 => Request::Wait(Condition::Synced),
            3 => Request::Explain(Explain { key: Some(key), purpose: None }),
            4 => Request::Status,
            _ => Request::Ready,
        }
    }

    fn draw_acks(&mut self) -> Acks {
        let one = Acks::Nodes(1);
        self.dice.pick(&[one, one, one, Acks::Nodes(2), Acks::Majority, Acks::All, Acks::Nodes(9)])
    }

    fn draw_element(&mut self) -> Value {
        let element = format!("e{}", self.dice.below(6));
        Value::try_from(Bytes::from(element.into_bytes())).expect("a short text")
    }
}

//! Keeps a client's writes in order on their way to leaders.
//!
//! The writes of a connection take effect in the order in which the client sent them, even if the
//! leader changes. Two rules ensure that:
//!
//! 1. A write is given to a leader only if the same leader got the previous write in the same term,
//!    or if that one was answered. If not, it waits.
//! 2. A leader returns no writes while it leads, and accepts none that were meant for another term.
//!    So a node that gets a write back also gets all later ones back.
//!
//! So a returned write is again ahead of the later ones: these wait here, or have yet to come back.
//! A write that was lost with its leader may be in the next leader's log, and is then ahead of
//! everything that the next leader is given.

use bytes::Bytes;

use crate::protocol::RequestId;
use crate::raft::Way;
use crate::raft::log::Entry;
use crate::raft_mode::answer::lost;
use crate::raft_mode::apply::Origin;
use crate::raft_mode::forward::refused;
use crate::raft_mode::message::Answered;
use crate::raft_mode::request::{Asked, Requests, take_asks};
use crate::raft_mode::work::Work;
use crate::raft_mode::{Effects, RaftMode, Timer};
use crate::time::Time;

impl Requests {
    /// The bytes that a request takes in the log.
    fn log_bytes(&self, request: RequestId) -> usize {
        match self.pending.get(request).map(|pending| &pending.work) {
            Some(Work::Write { command, .. }) => Entry::OVERHEAD + command.len(),
            Some(Work::Read(_) | Work::Lead(_) | Work::Await(_)) | None => 0,
        }
    }

    /// Whether the leader of `term` got the previous write, if that is not answered.
    fn follows(&self, request: RequestId, term: u64) -> bool {
        let mut before = self.pending.before(request).rev();
        let write = before.find(|(_, pending)| matches!(pending.work, Work::Write { .. }));
        write.is_none_or(|(_, pending)| pending.given == Some(term))
    }
}

impl RaftMode {
    /// Gives waiting requests to the leader, if there is one and it is their turn.
    pub(super) fn dispatch(&mut self, now: Time, effects: &mut Effects) {
        if self.raft.leader().is_none() {
            return;
        }
        self.requests.may_go = false;
        for request in std::mem::take(&mut self.requests.waiting) {
            let is_asked_for =
                self.raft.leads() && !self.raft.room().is_full() && !self.holds_writes();
            if is_asked_for && !effects.may_add(self.requests.log_bytes(request)) {
                self.requests.waiting.insert(request);
                self.requests.may_go = true;
                self.timers.set_by(Timer::Rest, now);
            } else {
                self.route(now, request, effects);
            }
        }
    }

    pub(super) fn route(&mut self, now: Time, id: RequestId, effects: &mut Effects) {
        let Some(pending) = self.requests.pending.get(id) else { return };
        let is_write = matches!(pending.work, Work::Write { .. });
        let may_go = !is_write || self.requests.follows(id, self.raft.term());
        match self.raft.leader().filter(|_| may_go) {
            None => {
                self.requests.waiting.insert(id);
            }
            Some(leader) if leader == self.config.node => self.do_here(now, id, effects),
            Some(leader) => match pending.feature.map(|it| self.check_leader(leader, it)) {
                Some(Err(failure)) => self.fail_try(id, failure, Way::Early, effects),
                Some(Ok(())) | None => self.ask(id, leader, effects),
            },
        }
    }

    /// Whether this leader lets new writes wait: for the next leader (R27), or for its disk.
    pub(super) fn holds_writes(&self) -> bool {
        self.raft.is_transferring() || self.raft.is_backlog_full()
    }

    fn do_here(&mut self, now: Time, id: RequestId, effects: &mut Effects) {
        let holds_writes = self.holds_writes();
        let Some(pending) = self.requests.pending.get_mut(id) else { return };
        match &pending.work {
            Work::Write { .. } if holds_writes => {
                self.requests.waiting.insert(id);
            }
            Work::Write { command, .. } => {
                let command = command.clone();
                self.propose_for(id, command, effects);
            }
            Work::Read(_) => self.reads.queue(Origin::Client(id)),
            Work::Lead(request) => {
                let request = request.clone();
                pending.given = Some(self.raft.term());
                self.do_lead(now, Origin::Client(id), request, effects);
            }
            Work::Await(_) => {}
        }
    }

    fn propose_for(&mut self, id: RequestId, command: Bytes, effects: &mut Effects) {
        if let Err(failure) = self.check_proposal(&command) {
            return match self.state.recall(&command) {
                Some(outcome) => self.complete(id, outcome, true, Way::Early, effects),
                None => self.fail_try(id, failure, Way::Early, effects),
            };
        }
        if let Some(pending) = self.requests.pending.get_mut(id) {
            pending.given = Some(self.raft.term());
        }
        self.propose(command, Origin::Client(id), effects);
    }

    /// Accepts a write from another node. It may have to wait, like this node's own.
    pub(super) fn take_write(&mut self, command: Bytes, origin: Origin, effects: &mut Effects) {
        if let Err(failure) = self.check_proposal(&command) {
            let answered = match self.state.recall(&command) {
                Some(outcome) => {
                    let revision = self.state.revision;
                    Answered::Applied { outcome, duplicate: true, revision }
                }
                None => refused(failure),
            };
            return self.respond(origin, answered, Way::Early, effects);
        }
        if self.holds_writes() {
            return self.handover.hold(command, origin);
        }
        self.propose(command, origin, effects);
    }

    /// A leader has returned a request: it was not carried out.
    pub(super) fn on_passed_back(&mut self, id: RequestId) {
        // There is no other leader in its term: wait for news of a later one.
        self.requests.may_go |= self.requests.retry(id) != Some(self.raft.term());
    }

    /// The leader that had these requests is gone. Those that may have been applied and have no tag
    /// fail; all others are tried again.
    pub(super) fn on_lost(&mut self, requests: Vec<RequestId>, effects: &mut Effects) {
        for id in requests {
            let Some(pending) = self.requests.pending.get_mut(id) else { continue };
            if pending.work.is_repeatable() {
                pending.is_uncertain = true;
                self.requests.retry(id);
            } else {
                self.fail(id, lost(), Way::Early, effects);
            }
        }
    }

    /// There is a new leader: requests given to earlier ones are sent again if a repetition is
    /// harmless.
    pub(super) fn on_new_leader(&mut self, now: Time, effects: &mut Effects) {
        let (term, Requests { pending, asks, .. }) = (self.raft.term(), &mut self.requests);
        let is_repeatable =
            |id: &RequestId| pending.get(*id).is_none_or(|pending| pending.work.is_repeatable());
        let is_lost =
            |asked: &Asked| asked.term.0 < term && asked.requests.iter().all(is_repeatable);
        for id in take_asks(asks, is_lost) {
            if let Some(pending) = self.requests.pending.get_mut(id) {
                pending.is_uncertain = true;
            }
            self.requests.retry(id);
        }
        self.dispatch(now, effects);
    }
}

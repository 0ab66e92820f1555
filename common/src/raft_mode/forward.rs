//! Requests that a node forwards to the leader for its clients, and how the leader handles them.
//! (Raft §8: "the server will reject the client's request and supply information about the most
//! recent leader". Here the server asks the leader itself.)

use crate::identity::NodeId;
use crate::ops::failure::{Applied, Failure};
use crate::ops::reply::Reply;
use crate::protocol::{Recipients, RequestId};
use crate::raft::Way;
use crate::raft_mode::apply::Origin;
use crate::raft_mode::message::{Answered, Ask, Message};
use crate::raft_mode::request::Asked;
use crate::raft_mode::work::Work;
use crate::raft_mode::{Effects, RaftMode};
use crate::term::Term;
use crate::time::Time;

impl RaftMode {
    /// Sends a request to the leader. Reads are collected until the commit.
    pub(super) fn ask(&mut self, id: RequestId, leader: NodeId, effects: &mut Effects) {
        let Some(pending) = self.requests.pending.get_mut(id) else { return };
        let what = match &pending.work {
            Work::Read(_) => Ask::Read,
            Work::Await(_) => return,
            Work::Write { command, .. } => Ask::Propose(command.clone()),
            Work::Lead(request) => Ask::Lead(Box::new(request.clone())),
        };
        pending.given = Some(self.raft.term());
        if what == Ask::Read {
            return self.requests.unasked.push(id);
        }
        self.send_ask(leader, vec![id], what, effects);
    }

    /// Sends one question for all reads that were collected.
    pub(super) fn ask_leader(&mut self, effects: &mut Effects) {
        if self.requests.unasked.is_empty() {
            return;
        }
        let reads = std::mem::take(&mut self.requests.unasked);
        match self.raft.leader().filter(|leader| *leader != self.config.node) {
            Some(leader) => self.send_ask(leader, reads, Ask::Read, effects),
            None => reads.into_iter().for_each(|id| self.on_passed_back(id)),
        }
    }

    fn send_ask(
        &mut self,
        node: NodeId,
        requests: Vec<RequestId>,
        what: Ask,
        effects: &mut Effects,
    ) {
        self.requests.asks_made += 1;
        let ask = self.requests.asks_made;
        let term = Term(self.raft.term());
        self.requests.asks.insert(ask, Asked { node, term, requests });
        self.tell(node, Message::Ask { ask, term, what }, Way::Early, effects);
    }

    /// Another node forwards a request of its client.
    pub(super) fn on_ask(
        &mut self,
        now: Time,
        node: NodeId,
        (ask, term): (u64, Term),
        what: Ask,
        effects: &mut Effects,
    ) {
        let last = self.asked.entry(node).or_default();
        if ask <= *last {
            return;
        }
        *last = ask;
        let origin = Origin::Peer { node, ask };
        if !self.raft.leads() || term.0 != self.raft.term() {
            return self.respond(origin, Answered::NotLeader, Way::Early, effects);
        }
        match what {
            Ask::Propose(command) => self.take_write(command, origin, effects),
            Ask::Read => self.reads.queue(origin),
            Ask::Lead(request) => self.do_lead(now, origin, *request, effects),
        }
    }

    /// Sends a message to a node, if it is connected.
    pub(super) fn tell(&self, to: NodeId, message: Message, way: Way, effects: &mut Effects) {
        match way {
            _ if !self.raft.is_connected(to) => {}
            Way::Early => effects.send_early(Recipients::One(to), message),
            Way::Late => effects.send(to, message),
        }
    }

    /// Sends the outcome of a request to where it came from.
    pub(super) fn respond(
        &mut self,
        origin: Origin,
        outcome: Answered,
        way: Way,
        effects: &mut Effects,
    ) {
        match origin {
            Origin::Client(id) => self.take_answer(id, outcome, way, effects),
            Origin::Peer { node, ask } => {
                self.tell(node, Message::Answer { ask, outcome }, way, effects);
            }
            Origin::Upkeep => {}
        }
    }

    /// The leader has answered a request.
    pub(super) fn on_answer(&mut self, ask: u64, outcome: Answered, effects: &mut Effects) {
        let Some(asked) = self.requests.asks.remove(&ask) else { return };
        if let Answered::ReadAt(index) = outcome {
            if self.raft.applied_index() < index.0 {
                for id in asked.requests {
                    if let Some(pending) = self.requests.pending.get_mut(id) {
                        pending.index = Some(index);
                        self.requests.at_index.insert((index, id));
                    }
                }
                return;
            }
            for id in asked.requests {
                self.read_now(id, Way::Early, effects);
            }
            return;
        }
        for id in asked.requests {
            self.take_answer(id, outcome.clone(), Way::Early, effects);
        }
    }

    fn take_answer(&mut self, id: RequestId, outcome: Answered, way: Way, effects: &mut Effects) {
        match outcome {
            Answered::Applied { outcome, duplicate, revision } => {
                if let Some(pending) = self.requests.pending.get_mut(id) {
                    pending.judged_at = revision;
                }
                self.complete(id, outcome, duplicate, way, effects);
            }
            Answered::Member(changed) => {
                self.succeed(id, Reply::MemberChanged(changed), way, effects);
            }
            Answered::Transferred(leader) => {
                let reply = crate::ops::cluster::Transferred { leader };
                self.succeed(id, Reply::Transferred(reply), way, effects);
            }
            Answered::Settings(it) => self.succeed(id, Reply::Settings(it), way, effects),
            Answered::NotLeader => self.on_passed_back(id),
            Answered::Refused { code, applied, message, hint, retry_after_ms } => {
                let applied = Some(applied);
                let failure =
                    Failure { applied, hint, retry_after_ms, ..Failure::new(code, message) };
                self.fail_try(id, failure, way, effects);
            }
            // Handled above; a leader forwards nothing.
            Answered::ReadAt(_) => {}
        }
    }
}

/// A failure, in the form in which it is sent to the client's node.
pub(super) fn refused(failure: Failure) -> Answered {
    let Failure { code, applied, message, hint, retry_after_ms, .. } = failure;
    Answered::Refused {
        code,
        applied: applied.unwrap_or(Applied::No),
        message,
        hint,
        retry_after_ms,
    }
}

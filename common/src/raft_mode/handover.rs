//! What waits while leadership is handed over ([`crate::raft`]): the requests that asked for it, and
//! writes.

use bytes::Bytes;

use crate::identity::NodeId;
use crate::ops::failure::{ErrorCode, Failure};
use crate::raft::Way;
use crate::raft_mode::apply::Origin;
use crate::raft_mode::forward::refused;
use crate::raft_mode::message::Answered;
use crate::raft_mode::{Effects, RaftMode};
use crate::time::Time;

#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The requests that asked for it.
    origins: Vec<Origin>,
    /// Writes forwarded by other nodes meanwhile, or while the leader's backlog is full.
    held: Vec<(Bytes, Origin)>,
    pub(super) held_bytes: u64,
    /// Requests that wait for the name of the next leader.
    successor_awaited: Vec<Origin>,
}

impl Handover {
    pub(super) fn hold(&mut self, command: Bytes, origin: Origin) {
        self.held_bytes += command.len() as u64;
        self.held.push((command, origin));
    }

    fn take_held(&mut self) -> Vec<(Bytes, Origin)> {
        self.held_bytes = 0;
        std::mem::take(&mut self.held)
    }
}

impl RaftMode {
    /// Begins a transfer for a request, which is answered at its end.
    pub(super) fn transfer(
        &mut self,
        now: Time,
        origin: Origin,
        member: Option<&str>,
        effects: &mut Effects,
    ) -> Result<Option<Answered>, Failure> {
        let target = member.map(|member| self.member_called(member)).transpose()?;
        if target == Some(self.config.node) {
            return Ok(Some(Answered::Transferred(self.config.name.clone())));
        }
        if target.is_some_and(|target| !self.raft.configuration().is_voter(target)) {
            return Err(Failure::bad_request("only a voter can become leader"));
        }
        self.check_reserves(now, self.raft.configuration())?;
        let chosen = self.hand_over(now, target, effects)?;
        if target.is_some_and(|target| target != chosen) {
            let message = "leadership is already being transferred to another node";
            return Err(Failure::new(ErrorCode::Busy, message).retry_after_ms(500));
        }
        self.handover.origins.push(origin);
        Ok(None)
    }

    /// Lets another member lead. Returns which one.
    pub(super) fn hand_over(
        &mut self,
        now: Time,
        target: Option<NodeId>,
        effects: &mut Effects,
    ) -> Result<NodeId, Failure> {
        let chosen = self.with_raft(effects, |raft, inner| raft.begin_transfer(now, target, inner));
        chosen.ok_or_else(|| {
            let message = "no voter that could take over has responded recently";
            if self.raft.is_yet_to_hear(now) {
                return Failure::new(ErrorCode::NotReady, message).retry_after_ms(100);
            }
            Failure::new(ErrorCode::NoQuorum, message)
        })
    }

    /// If nobody has taken over in time, this node goes on.
    pub(super) fn end_handover(&mut self, now: Time, effects: &mut Effects) {
        let is_over = self.handover.origins.is_empty() && self.handover.held.is_empty();
        if is_over || !self.raft.leads() || self.raft.is_transferring() {
            return;
        }
        for origin in std::mem::take(&mut self.handover.origins) {
            let message = "the other node did not take over within an election timeout";
            let outcome = refused(Failure::new(ErrorCode::Timeout, message));
            self.respond(origin, outcome, Way::Early, effects);
        }
        if self.holds_writes() {
            return;
        }
        for (command, origin) in self.handover.take_held() {
            self.take_write(command, origin, effects);
        }
        self.dispatch(now, effects);
    }

    /// This node has lost its leadership: the requests for a transfer are answered once the next
    /// leader is known. That one may accept the writes.
    pub(super) fn await_successor(&mut self, effects: &mut Effects) {
        let origins = std::mem::take(&mut self.handover.origins);
        self.handover.successor_awaited.extend(origins);
        for (_, origin) in self.handover.take_held() {
            self.respond(origin, Answered::NotLeader, Way::Early, effects);
        }
    }

    pub(super) fn tell_successor(&mut self, leader: NodeId, effects: &mut Effects) {
        let Some(member) = self.raft.configuration().get(leader) else { return };
        let name = member.name.clone();
        for origin in std::mem::take(&mut self.handover.successor_awaited) {
            self.respond(origin, Answered::Transferred(name.clone()), Way::Early, effects);
        }
    }
}

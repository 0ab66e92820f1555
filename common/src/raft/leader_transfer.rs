//! Transfer of leadership (thesis §3.10): the target is brought up to date, and then asked to begin
//! an election at once. Raft mode holds proposals back meanwhile.

use crate::identity::NodeId;
use crate::observe::Event;
use crate::raft::disk_latency::{RETRY_TIMEOUTS, SLOW_TIME_MIN};
use crate::raft::message::Message;
use crate::raft::progress::FollowerProgress;
use crate::raft::{Effects, Raft, RaftRole, SendTiming};
use crate::storage::FreeSpace;
use crate::term::{Ballot, Index, Term};
use crate::time::Time;

/// A transfer also waits for the target's disk: for the last entries, and then for its own vote.
const DELAYS_MAX: u32 = 3;

/// A transfer that is under way.
#[derive(Debug)]
pub(super) struct LeaderTransfer {
    target: NodeId,
    /// "If leadership transfer does not complete after about an election timeout, the prior leader
    /// aborts the transfer and resumes accepting client requests."
    deadline: Time,
    is_target_notified: bool,
}

impl Raft {
    /// Hands over to `target`, or to a fast member with the most complete log, unless a transfer is
    /// already under way. Returns the target; `None` if no voter that could lead was heard.
    pub(crate) fn begin_transfer(
        &mut self,
        now: Time,
        target: Option<NodeId>,
        effects: &mut Effects,
    ) -> Option<NodeId> {
        let target = match target {
            Some(target) => Some(target).filter(|target| self.is_heard(now, *target)),
            None => self.best_successor(now),
        }?;
        let timeout = self.config.election_timeout;
        let delay = self.delay_of(now, target)?;
        let deadline = now + timeout + delay.min(timeout * 2) * DELAYS_MAX;
        let RaftRole::Leader(leader) = &mut self.role else { return None };
        if let Some(transfer) = &leader.transfer {
            return Some(transfer.target);
        }
        leader.transfer = Some(LeaderTransfer { target, deadline, is_target_notified: false });
        effects.observe(Event::Transfer { to: target });
        self.hand_over_if_ready(effects);
        Some(target)
    }

    /// Begins a transfer that can wait. Attempts are rare, since one that fails stops writes.
    pub(super) fn try_transfer(
        &mut self,
        now: Time,
        target: Option<NodeId>,
        effects: &mut Effects,
    ) {
        if let RaftRole::Leader(leader) = &mut self.role
            && now >= leader.stays_until
        {
            leader.stays_until = now + self.config.election_timeout * RETRY_TIMEOUTS;
            self.begin_transfer(now, target, effects);
        }
    }

    /// Whether leadership is being handed over.
    pub fn is_transferring(&self) -> bool {
        matches!(&self.role, RaftRole::Leader(leader) if leader.transfer.is_some())
    }

    /// Whether the node is about to stop.
    pub(crate) fn is_retiring(&self) -> bool {
        self.is_retiring
    }

    pub(super) fn best_successor(&self, now: Time) -> Option<NodeId> {
        let RaftRole::Leader(leader) = &self.role else { return None };
        let voters = self.configuration().voters().filter(|voter| *voter != self.config.node);
        let heard =
            voters.filter(|voter| self.is_working(now, *voter) && !self.is_stopping(*voter));
        let unlinked = self.unlinked_members(self.configuration());
        heard.max_by_key(|voter| {
            let progress = leader.progress.get(voter);
            // Its own vote has to be synced before it can win, and it must catch up first.
            let is_fast = |it: &FollowerProgress| {
                it.delay.at(now) < SLOW_TIME_MIN && it.match_index() >= self.commit_index
            };
            let is_preferred = self.configuration().is_in_leader_zone(*voter);
            let is_reliable = !self.is_unreliable(now, *voter);
            let is_linked = !unlinked.contains(voter);
            progress.map(|it| {
                let has_space = it.free_space == FreeSpace::Free;
                (has_space, is_linked, is_fast(it), is_reliable, is_preferred, it.match_index())
            })
        })
    }

    /// Sends `TimeoutNow` to the target once it has all entries of this leader (R27).
    pub(super) fn hand_over_if_ready(&mut self, effects: &mut Effects) {
        let last = self.log.last().index;
        let term = self.term;
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let progress = leader.progress.get(&transfer.target);
        if !transfer.is_target_notified
            && progress.map_or(Index(0), FollowerProgress::match_index) == last
        {
            transfer.is_target_notified = true;
            let target = transfer.target;
            self.send_if_connected(target, Message::TimeoutNow { term }, SendTiming::Now, effects);
        }
    }

    pub(super) fn end_late_transfer(&mut self, now: Time) {
        if let RaftRole::Leader(leader) = &mut self.role {
            leader.transfer.take_if(|transfer| transfer.deadline <= now);
        }
    }

    /// The leader asks this node to take over. It does not wait for its election timeout, and
    /// voters accept it although the leader is alive.
    pub(super) fn on_timeout_now(
        &mut self,
        now: Time,
        from: NodeId,
        term: Term,
        effects: &mut Effects,
    ) {
        let is_its =
            matches!(self.role, RaftRole::Follower { leader: Some(leader) } if leader == from);
        if term == self.term && is_its && self.may_lead() {
            self.become_candidate(now, Ballot::Transfer, effects);
        }
    }

    /// Hands over for a stop. After a failure, the members will notice on their own that this
    /// leader is gone.
    pub(super) fn hand_over_once(&mut self, now: Time, effects: &mut Effects) {
        if !matches!(&self.role, RaftRole::Leader(leader) if !leader.has_handed_over) {
            return;
        }
        let target = self.begin_transfer(now, None, effects);
        if let RaftRole::Leader(leader) = &mut self.role {
            leader.has_handed_over = target.is_some();
        }
    }

    /// A member has announced its stop, so it is no successor.
    pub(super) fn cancel_transfer_to(&mut self, member: NodeId) {
        if let RaftRole::Leader(leader) = &mut self.role
            && leader.transfer.take_if(|transfer| transfer.target == member).is_some()
        {
            leader.has_handed_over = false;
        }
    }
}

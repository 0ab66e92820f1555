//! Transfer of leadership (thesis §3.10): the target is brought up to date, and then asked to begin
//! an election at once. Raft mode holds proposals back meanwhile.

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::{Ballot, Index, Term};
use distdb_protocol::time::Time;

use crate::consensus::disk_latency::{RETRY_TIMEOUTS, SLOW_TIME_MIN};
use crate::consensus::message::Message;
use crate::consensus::progress::FollowerProgress;
use crate::consensus::{Effects, Raft, RaftRole, SendTiming};
use crate::observe::Event;
use crate::storage::FreeSpace;

/// A leadership transfer gets extra time for a slow target: this number times the target's latency
/// for storing an entry. The target must sync the last entries, and then its own vote, before it
/// can win.
const DELAYS_MAX: u32 = 3;

/// A leadership transfer that is under way.
#[derive(Debug)]
pub(super) struct LeaderTransfer {
    target: NodeId,
    /// When the leader aborts this transfer and accepts client requests again. That is about an
    /// election timeout after the start (Raft thesis §3.10), plus extra time for a slow target.
    deadline: Time,
    is_target_notified: bool,
}

impl Raft {
    /// Begins to transfer leadership to `target`, or to the best successor if `target` is `None`.
    /// If a transfer is already running, it continues instead. Returns the target of the transfer,
    /// or `None` if this node does not lead or finds no suitable voter.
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

    /// Begins a transfer that is not urgent, unless one was attempted recently. Attempts are
    /// limited because even a failed one blocks writes for a while.
    pub(super) fn try_transfer(
        &mut self,
        now: Time,
        target: Option<NodeId>,
        effects: &mut Effects,
    ) {
        if let RaftRole::Leader(leader) = &mut self.role
            && now >= leader.next_transfer_at
        {
            leader.next_transfer_at = now + self.config.election_timeout * RETRY_TIMEOUTS;
            self.begin_transfer(now, target, effects);
        }
    }

    /// Whether this node is the leader and is transferring its leadership.
    pub fn is_transferring(&self) -> bool {
        matches!(&self.role, RaftRole::Leader(leader) if leader.transfer.is_some())
    }

    /// Whether this node is in the last phase of its shutdown. It no longer waits to be replaced as
    /// a voter, or for its peers to confirm the shutdown.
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
            // Prefer a voter with a fast disk that has caught up: it must store all entries and
            // then its own vote before it can win.
            let is_fast = |progress: &FollowerProgress| {
                progress.delay.at(now) < SLOW_TIME_MIN
                    && progress.match_index() >= self.commit_index
            };
            let is_preferred = self.configuration().is_in_leader_zone(*voter);
            let is_reliable = !self.is_unreliable(now, *voter);
            let is_linked = !unlinked.contains(voter);
            progress.map(|progress| {
                let has_space = progress.free_space == FreeSpace::Free;
                (
                    has_space,
                    is_linked,
                    is_fast(progress),
                    is_reliable,
                    is_preferred,
                    progress.match_index(),
                )
            })
        })
    }

    /// Completes the leader's part of a leadership transfer: sends `TimeoutNow` to the target once
    /// the target has the leader's whole log (R27).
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

    /// Handles the leader's request to take over. This node campaigns at once, and the voters grant
    /// their votes although they still hear from the leader.
    pub(super) fn on_timeout_now(
        &mut self,
        now: Time,
        from: NodeId,
        term: Term,
        effects: &mut Effects,
    ) {
        let is_from_leader =
            matches!(self.role, RaftRole::Follower { leader: Some(leader) } if leader == from);
        if term == self.term && is_from_leader && self.may_lead() {
            self.become_candidate(now, Ballot::Transfer, effects);
        }
    }

    /// Begins a transfer because this leader is about to stop. A failed transfer is not repeated:
    /// the members will notice on their own that the leader is gone.
    pub(super) fn hand_over_once(&mut self, now: Time, effects: &mut Effects) {
        if !matches!(&self.role, RaftRole::Leader(leader) if !leader.has_handed_over) {
            return;
        }
        let target = self.begin_transfer(now, None, effects);
        if let RaftRole::Leader(leader) = &mut self.role {
            leader.has_handed_over = target.is_some();
        }
    }

    /// Cancels a running leadership transfer to `member`, which has announced that it is shutting
    /// down.
    pub(super) fn cancel_transfer_to(&mut self, member: NodeId) {
        if let RaftRole::Leader(leader) = &mut self.role
            && leader.transfer.take_if(|transfer| transfer.target == member).is_some()
        {
            leader.has_handed_over = false;
        }
    }
}

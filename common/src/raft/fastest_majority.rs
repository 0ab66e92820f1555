//! A busy leader sends at once only to its fastest majority ("thrifty": Moraru, Andersen, Kaminsky
//! 2013). The others get the same entries a little later, in fewer messages and with fewer syncs: a
//! message or a sync costs as much as dozens of entries.
//!
//! This does not affect safety, because the network may delay any message anyway.

use std::cmp::Reverse;
use std::time::Duration;

use crate::identity::NodeId;
use crate::raft::progress::ReplicationPace;
use crate::raft::{Raft, RaftRole, RaftTimer};
use crate::time::Time;

/// A leader is busy after so many messages to a member since its last heartbeat.
pub(super) const BUSY_MESSAGES: u32 = 8;

/// How long the others wait. It is also the time that is lost if one of the fastest stalls.
pub(super) const HOLD_TIME_MAX: Duration = Duration::from_millis(5);

impl Raft {
    /// The members to send to now. Sets the timer for the others.
    pub(super) fn choose_members(&mut self, now: Time) -> Vec<NodeId> {
        let RaftRole::Leader(leader) = &self.role else { return Vec::new() };
        let is_urgent = leader.is_notice_due || leader.transfer.is_some();
        let voters = self.configurations.latest();
        // A follower may well be faster than a slow disk of the leader.
        let is_fast =
            voters.is_voter(self.config.node) && leader.disk.delay.at(now) < HOLD_TIME_MAX;
        let needed = voters.majority() - usize::from(is_fast);
        let direct = leader.progress.iter().filter(|(_, it)| it.pace != ReplicationPace::Fed);
        let is_served = |id: NodeId| self.peers.contains_key(&id) && !self.is_losing_vote(id);
        let mut by_speed: Vec<_> = direct.filter(|(id, _)| is_served(**id)).collect();
        by_speed.sort_by_key(|(id, it)| {
            (Reverse((voters.is_voter(**id), it.match_index(), it.round)), it.last_heard_at)
        });
        let mut chosen = Vec::new();
        for (rank, (id, it)) in by_speed.into_iter().enumerate() {
            if is_urgent
                || rank < needed
                || it.messages < BUSY_MESSAGES
                || it.pace != ReplicationPace::Stream
            {
                chosen.push(*id);
            } else if it.lacks(self.log.last().index, self.commit_index, leader.rounds.last) {
                self.timers.set_first(RaftTimer::Notice, now + HOLD_TIME_MAX);
            }
        }
        chosen.sort_unstable();
        chosen
    }
}

//! A busy leader sends new entries at once only to its fastest majority ("thrifty": Moraru,
//! Andersen, Kaminsky 2013). The other members get the same entries a little later, in fewer
//! messages and with fewer syncs. That pays because a message or a sync costs as much as dozens of
//! entries.
//!
//! This does not affect safety, because the network may delay any message anyway.

use std::cmp::Reverse;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;

use crate::consensus::progress::ReplicationPace;
use crate::consensus::{Raft, RaftRole, RaftTimer};

/// How many messages the leader sends to one member between two heartbeats before it starts to
/// batch that member's entries. The fastest majority of voters is exempt, because commits wait for
/// it.
pub(super) const BUSY_MESSAGES: u32 = 8;

/// A busy leader sends new entries at once only to the fastest majority of voters. The other
/// members get them up to this much later. If one of the fastest voters stalls, commits are
/// therefore delayed by this time.
pub(super) const HOLD_TIME_MAX: Duration = Duration::from_millis(5);

impl Raft {
    /// Returns the members to which the leader sends new entries right now. Under load these are
    /// only the fastest majority of voters. A timer is set for the others, which get the entries a
    /// little later, in larger batches.
    pub(super) fn choose_members(&mut self, now: Time) -> Vec<NodeId> {
        let RaftRole::Leader(leader) = &self.role else { return Vec::new() };
        let is_urgent = leader.must_send_held_back || leader.transfer.is_some();
        let voters = self.configurations.latest();
        // Count how many followers must get new entries at once for a quick commit. That is a
        // majority, minus one if the leader votes and its own disk is fast.
        let is_fast =
            voters.is_voter(self.config.node) && leader.disk.delay.at(now) < HOLD_TIME_MAX;
        let needed = voters.majority() - usize::from(is_fast);
        let direct =
            leader.progress.iter().filter(|(_, progress)| progress.pace != ReplicationPace::Fed);
        let is_served = |id: NodeId| self.peers.contains_key(&id) && !self.is_losing_vote(id);
        let mut by_speed: Vec<_> = direct.filter(|(id, _)| is_served(**id)).collect();
        by_speed.sort_by_key(|(id, progress)| {
            (
                Reverse((voters.is_voter(**id), progress.match_index(), progress.round)),
                progress.last_heard_at,
            )
        });
        let mut chosen = Vec::new();
        for (rank, (id, progress)) in by_speed.into_iter().enumerate() {
            if is_urgent
                || rank < needed
                || progress.messages < BUSY_MESSAGES
                || progress.pace != ReplicationPace::Stream
            {
                chosen.push(*id);
            } else if progress.lacks(self.log.last().index, self.commit_index, leader.rounds.last) {
                self.timers.set_first(RaftTimer::HeldBack, now + HOLD_TIME_MAX);
            }
        }
        chosen.sort_unstable();
        chosen
    }
}

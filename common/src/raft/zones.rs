//! Records the members' zones, and moves the leadership to the preferred one. `voter_replacement`
//! spreads the voters over them.
//!
//! A member sends its profile to the leader for as long as the configuration has another. A voter
//! in the preferred zone volunteers to lead: only it knows whom it reaches, and whether it has just
//! left the leadership because of its disk.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::config::{Policy, Profile};
use crate::identity::NodeId;
use crate::raft::message::Message;
use crate::raft::{Effects, Raft};
use crate::time::Time;

/// A leader that hands over because of its slow disk does not volunteer for this long.
const SLOW_DISK_PAUSE: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct MemberZoneTracker {
    /// At the leader: the profiles that wait for the next change of the configuration.
    unrecorded: BTreeMap<NodeId, Profile>,
    /// When this node may next send its profile or volunteer.
    speaks_at: Time,
    volunteers_from: Time,
}

impl MemberZoneTracker {
    pub(super) fn on_slow_disk(&mut self, now: Time) {
        self.volunteers_from = now + SLOW_DISK_PAUSE;
    }

    pub(super) fn on_peer_down(&mut self, peer: NodeId) {
        self.unrecorded.remove(&peer);
    }

    /// Whether the configuration may have the wrong zone for a member.
    pub(super) fn is_unrecorded(&self, member: NodeId) -> bool {
        self.unrecorded.contains_key(&member)
    }
}

impl Raft {
    pub(crate) fn set_policy(&mut self, policy: Policy) {
        self.policy = policy;
    }

    /// Sends this node's profile or volunteers, if there is a reason to.
    pub(super) fn report_zone(&mut self, now: Time, effects: &mut Effects) {
        let is_due = now >= self.zones.speaks_at && self.version() >= 3 && self.is_member();
        let Some(leader) = self.leader().filter(|_| is_due) else { return };
        self.zones.speaks_at = now + self.config.election_timeout / 2;
        let (own, members) = (self.config.node, self.configuration());
        if *members.profile_of(own) != self.policy.profile {
            let profile = self.policy.profile.clone();
            if leader == own {
                self.on_profile(own, profile);
            } else {
                self.send_at_version_3(leader, Message::Profile(profile), effects);
            }
        } else if members.is_in_leader_zone(own)
            && !members.is_in_leader_zone(leader)
            && now >= self.zones.volunteers_from
            && self.could_take_over()
        {
            self.send_at_version_3(leader, Message::Volunteer, effects);
        }
    }

    pub(super) fn on_profile(&mut self, from: NodeId, profile: Profile) {
        if self.leads() && self.version() >= 3 {
            self.zones.unrecorded.insert(from, profile);
        }
    }

    /// The leader puts the profiles that have arrived into one entry.
    pub(super) fn record_profiles(&mut self, now: Time, effects: &mut Effects) {
        if self.zones.unrecorded.is_empty() || !self.may_reconfigure(now) {
            return;
        }
        let profiles = std::mem::take(&mut self.zones.unrecorded);
        let next = self.configuration().with_profiles(profiles);
        if next != *self.configuration() {
            self.propose_configuration(now, next, effects);
        }
    }

    /// Hands over to a volunteer if it is in the preferred zone, and this leader is not.
    pub(super) fn yield_to_zone(&mut self, now: Time, to: NodeId, effects: &mut Effects) {
        let members = self.configuration();
        if self.leads()
            && members.is_voter(to)
            && members.is_in_leader_zone(to)
            && !members.is_in_leader_zone(self.config.node)
            && self.is_steady(now, to)
            && self.may_reconfigure(now)
        {
            self.try_transfer(now, Some(to), effects);
        }
    }
}

//! Gets the members' zones and flags into the configuration, and lets them offer to lead.
//!
//! A member sends its profile to the leader for as long as the configuration has another. A voter
//! in the preferred zone volunteers to lead: only it knows whom it reaches, and whether it has just
//! left the leadership because of its disk.
//!
//! It volunteers only once the leader has led for five election timeouts, so a `member transfer`
//! out of the zone lasts at least that long.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::config::{Profile, VotingSettings};
use crate::identity::NodeId;
use crate::raft::autopilot::probation::PROBATION_TIMEOUTS_MIN;
use crate::raft::message::Message;
use crate::raft::{Effects, Raft, RaftRole};
use crate::time::Time;

/// A leader that hands over because of its slow disk does not volunteer for this long.
const SLOW_DISK_PAUSE: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(in crate::raft) struct ProfileExchange {
    /// At the leader: the profiles that wait for the next change of the configuration.
    unrecorded: BTreeMap<NodeId, Profile>,
    /// When this node may next send its profile or volunteer.
    speaks_at: Time,
    volunteers_from: Time,
}

impl ProfileExchange {
    pub(in crate::raft) fn on_slow_disk(&mut self, now: Time) {
        self.volunteers_from = now + SLOW_DISK_PAUSE;
    }

    pub(in crate::raft) fn on_peer_down(&mut self, peer: NodeId) {
        self.unrecorded.remove(&peer);
    }
}

impl Raft {
    /// Sends this node's profile or volunteers, if there is a reason to.
    pub(in crate::raft) fn report_zone(&mut self, now: Time, effects: &mut Effects) {
        let is_due =
            now >= self.placement.profiles.speaks_at && self.version() >= 3 && self.is_member();
        let Some(leader) = self.leader().filter(|_| is_due) else { return };
        self.placement.profiles.speaks_at = now + self.config.election_timeout / 2;
        let own = self.config.node;
        let members = self.configuration();
        let profile = self.recordable(self.placement.policy.profile.clone());
        if *members.profile_of(own) != profile {
            let voting = profile.voting;
            if leader == own {
                self.placement.profiles.unrecorded.insert(own, profile);
            } else if voting == VotingSettings::default() {
                self.send_at_version_3(leader, Message::Profile(profile), effects);
            } else {
                let message = Message::VotingProfile(profile, voting);
                self.send_on_link(4, leader, message, effects);
            }
        } else if members.is_in_leader_zone(own)
            && !members.is_in_leader_zone(leader)
            && now >= self.placement.profiles.volunteers_from
            && self.could_take_over()
        {
            self.send_at_version_3(leader, Message::Volunteer, effects);
        }
    }

    /// The part of a profile that the cluster's version can record.
    fn recordable(&self, profile: Profile) -> Profile {
        let voting = if self.version() >= 4 { profile.voting } else { VotingSettings::default() };
        Profile { voting, ..profile }
    }

    /// Whether this node should not vote, but the configuration does not say so.
    fn is_unrecorded_observer(&self) -> bool {
        let own = self.config.node;
        let members = self.configuration();
        self.placement.policy.profile.voting.is_observer
            && !members.profile_of(own).voting.is_observer
            && !members.is_permanent_observer(own)
    }

    /// Whether this node has to keep the leader from promoting it. Before version 4 that may last
    /// for a whole upgrade, so it does so only while the leader may look for a voter.
    pub(in crate::raft) fn avoids_promotion(&self) -> bool {
        let members = self.configuration();
        self.is_unrecorded_observer()
            && !members.is_voter(self.config.node)
            && (self.version() >= 4
                || members.has_zones()
                || members.voters().filter(|it| self.is_fit(*it)).count() < members.seats())
    }

    /// Why `--observer` is not recorded, if it waits for the cluster's version.
    pub(crate) fn observer_warning(&self) -> Option<String> {
        let warning = "--observer needs cluster version 4; remove the flag until you have run \
                       distdbctl upgrade finalize";
        let waits = self.is_unrecorded_observer() && self.is_member() && self.version() < 4;
        waits.then(|| warning.to_owned())
    }

    pub(in crate::raft) fn on_profile(
        &mut self,
        now: Time,
        from: NodeId,
        profile: Profile,
        effects: &mut Effects,
    ) {
        if self.leads() && self.version() >= 3 {
            self.placement.profiles.unrecorded.insert(from, self.recordable(profile));
            self.record_profiles(now, effects);
        }
    }

    /// The leader puts the profiles that have arrived into one entry.
    pub(in crate::raft) fn record_profiles(&mut self, now: Time, effects: &mut Effects) {
        if self.placement.profiles.unrecorded.is_empty() || !self.may_reconfigure(now) {
            return;
        }
        let profiles = std::mem::take(&mut self.placement.profiles.unrecorded);
        let next = self.configuration().with_profiles(profiles);
        if next != *self.configuration() {
            self.propose_configuration(now, next, effects);
        }
    }

    /// A voter in the preferred zone has offered to lead.
    pub(in crate::raft) fn note_volunteer(&mut self, now: Time, from: NodeId) {
        let RaftRole::Leader(leader) = &mut self.role else { return };
        // An operator who has moved the leadership gets the time to stop the former leader.
        let has_waited =
            now.since(leader.since) >= self.config.election_timeout * PROBATION_TIMEOUTS_MIN;
        if has_waited && leader.progress.get(&from).is_some_and(|it| !it.feed.lags(now)) {
            leader.steering.volunteer = Some(from);
            self.review_placement();
        }
    }
}

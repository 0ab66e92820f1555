//! Records the members' profiles, which hold their zones and flags, in the configuration. Also lets
//! a member in the preferred zone offer to lead.
//!
//! A member sends its profile to the leader for as long as the configuration has a different one. A
//! voter in the preferred zone volunteers to lead, instead of being chosen: only that voter knows
//! whom it reaches, and whether it has just given up the leadership because of its disk.
//!
//! A leader accepts an offer from the preferred zone only after it has led for five election
//! timeouts, so a `member transfer` out of the zone lasts at least that long.

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;

use crate::config::{Profile, VotingSettings};
use crate::consensus::autopilot::probation::PROBATION_TIMEOUTS_MIN;
use crate::consensus::message::Message;
use crate::consensus::{Effects, Raft, RaftRole};

/// After giving up the leadership because of its slow disk, a node does not volunteer to lead for
/// this long.
const SLOW_DISK_PAUSE: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(in crate::consensus) struct ProfileExchange {
    /// At the leader: the settings (such as the zone) that members have sent, and that are not
    /// recorded in the configuration yet.
    unrecorded: BTreeMap<NodeId, Profile>,
    /// The earliest time at which this node may again send the leader its settings, or an offer to
    /// take over the leadership.
    next_send_at: Time,
    volunteers_from: Time,
}

impl ProfileExchange {
    pub(in crate::consensus) fn on_slow_disk(&mut self, now: Time) {
        self.volunteers_from = now + SLOW_DISK_PAUSE;
    }

    pub(in crate::consensus) fn on_peer_down(&mut self, peer: NodeId) {
        self.unrecorded.remove(&peer);
    }
}

impl Raft {
    /// Sends the leader this node's settings, such as its zone, if the configuration has outdated
    /// ones. Otherwise, offers to take over the leadership if this node is in the zone preferred
    /// for leaders and the current leader is not.
    pub(in crate::consensus) fn report_zone(&mut self, now: Time, effects: &mut Effects) {
        let is_due = now >= self.placement.profiles.next_send_at && self.is_member();
        let Some(leader) = self.leader().filter(|_| is_due) else { return };
        self.placement.profiles.next_send_at = now + self.config.election_timeout / 2;
        let own = self.config.node;
        let members = self.configuration();
        let profile = self.config.policy.profile.clone();
        if *members.profile_of(own) != profile {
            let voting = profile.voting;
            if leader == own {
                self.placement.profiles.unrecorded.insert(own, profile);
            } else if voting == VotingSettings::default() {
                self.send_now(leader, Message::Profile(profile), effects);
            } else {
                let message = Message::VotingProfile(profile, voting);
                self.send_now(leader, message, effects);
            }
        } else if members.is_in_leader_zone(own)
            && !members.is_in_leader_zone(leader)
            && now >= self.placement.profiles.volunteers_from
            && self.could_take_over()
        {
            self.send_now(leader, Message::Volunteer, effects);
        }
    }

    /// Whether this node was started with `--observer`, but the configuration does not record that
    /// yet.
    fn is_unrecorded_observer(&self) -> bool {
        let own = self.config.node;
        let members = self.configuration();
        self.config.policy.profile.voting.is_observer
            && !members.profile_of(own).voting.is_observer
            && !members.is_permanent_observer(own)
    }

    /// Whether this node should pretend to be still catching up, so that the leader does not
    /// promote it to voter.
    ///
    /// A node that runs with `--observer` must not be promoted. But the leader does not know of
    /// that flag until the configuration records it.
    pub(in crate::consensus) fn avoids_promotion(&self) -> bool {
        self.is_unrecorded_observer() && !self.configuration().is_voter(self.config.node)
    }

    pub(in crate::consensus) fn on_profile(
        &mut self,
        now: Time,
        from: NodeId,
        profile: Profile,
        effects: &mut Effects,
    ) {
        if self.leads() {
            self.placement.profiles.unrecorded.insert(from, profile);
            self.record_profiles(now, effects);
        }
    }

    /// At the leader: proposes a configuration that records the settings (such as zones) that
    /// members have sent, if the configuration may change now.
    pub(in crate::consensus) fn record_profiles(&mut self, now: Time, effects: &mut Effects) {
        if self.placement.profiles.unrecorded.is_empty() || !self.may_reconfigure(now) {
            return;
        }
        let profiles = std::mem::take(&mut self.placement.profiles.unrecorded);
        let next = self.configuration().with_profiles(profiles);
        if next != *self.configuration() {
            self.propose_configuration(now, next, effects);
        }
    }

    /// At the leader: records that `from`, a voter in the zone preferred for leaders, has offered
    /// to take over. The autopilot considers the offer in its next decision.
    pub(in crate::consensus) fn note_volunteer(&mut self, now: Time, from: NodeId) {
        let RaftRole::Leader(leader) = &mut self.role else { return };
        // A new leader ignores offers to take over for a while. An operator may have just moved the
        // leadership away from `from` in order to stop it, and `from` should not get it straight
        // back.
        let has_waited =
            now.since(leader.since) >= self.config.election_timeout * PROBATION_TIMEOUTS_MIN;
        if has_waited && leader.progress.get(&from).is_some_and(|progress| !progress.feed.lags(now))
        {
            leader.steering.volunteer = Some(from);
            self.review_placement();
        }
    }
}

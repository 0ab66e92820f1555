//! Describes the members to the autopilot.

use std::collections::BTreeSet;
use std::time::Duration;

use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::time::{Time, millis};

use crate::consensus::autopilot::absences::SeatTimes;
use crate::consensus::autopilot::status::{Condition, Facts, Grace, MemberStatus, Seat, Vacancy};
use crate::consensus::configuration::Configuration;
use crate::consensus::{Raft, RaftRole};
use crate::storage::FreeSpace;

/// How long an observer gets to store a test entry when its promotion is urgent. If it takes
/// longer, its disk counts as slow, and other observers are preferred.
///
/// A promotion is urgent while voters are waiting to be replaced so that they can shut down.
const HURRIED_TRIAL_MAX: Duration = Duration::from_millis(300);

impl Raft {
    /// Collects what the autopilot needs in order to choose the voters and the leader, as if
    /// `members` were the cluster's configuration.
    pub(super) fn facts<'a>(&'a self, now: Time, members: &'a Configuration) -> Facts<'a> {
        let steering = match &self.role {
            RaftRole::Leader(leader) => Some(&leader.steering),
            RaftRole::Follower { .. }
            | RaftRole::PreCandidate { .. }
            | RaftRole::Candidate { .. } => None,
        };
        let trial = steering.and_then(|steering| steering.trial);
        let times = self.seat_times();
        let mut impaired = self.impaired_members(members);
        if let Some((entry, since)) = trial
            && steering.is_some_and(|steering| steering.is_hurried)
            && now.since(since) >= HURRIED_TRIAL_MAX
        {
            impaired.extend(members.spares().filter(|node| !self.has_stored(*node, entry)));
        }
        let statuses = members.members().map(|(node, member)| {
            let condition = self.condition_of(now, node, impaired.contains(&node));
            let reliability = self.placement.probations.reliability(now, node);
            let grace = if member.votes {
                times.grace(self.placement.absences.of(node), condition, reliability)
            } else {
                self.grace_of_non_voter(members, node)
            };
            MemberStatus {
                node,
                name: &member.name,
                zone: members.zone_of(node),
                seat: self.seat_of(members, node),
                condition,
                reliability,
                grace,
                has_passed_trial: trial.is_some_and(|(entry, _)| self.has_stored(node, entry)),
            }
        });
        let unwilling = members.members().filter(|(_, member)| member.votes && member.is_observer);
        Facts {
            members: statuses.collect(),
            seats: members.seats(),
            leader_zone: members.leader_zone(),
            is_changing: !members.voters().eq(self.configurations.at(self.commit_index).voters()),
            vacancy: self.vacancy(members, steering.and_then(|steering| steering.tried_successor)),
            free_to_exit: self.placement.stops.answered(self.config.node),
            unwilling: unwilling.map(|(node, _)| node).collect(),
            swapped: members.outgoing(),
            reserved: self.placement.reservations.names(now, members, times.usual),
            volunteer: steering.and_then(|steering| steering.volunteer),
        }
    }

    /// Describes the voter's place that a demotion has left empty; `None` if there is no such
    /// place. The demotion is read from the log, so a new leader knows of it too.
    ///
    /// `successor` is the member that this leader planned to promote. It is copied into the result,
    /// unless it has failed since.
    fn vacancy(&self, members: &Configuration, successor: Option<NodeId>) -> Option<Vacancy> {
        if members.voters().count() >= members.seats() {
            return None;
        }
        let demoted = self.configurations.last_demoted(members)?;
        let successor = successor.filter(|node| self.can_store(*node) || self.is_stopping(*node));
        Some(Vacancy { demoted, successor })
    }

    fn seat_times(&self) -> SeatTimes {
        let usual = self.config.seating.seat_after.max(self.config.election_timeout);
        SeatTimes { usual, short: self.config.policy.seat_after_stop.unwrap_or(usual) }
    }

    fn seat_of(&self, members: &Configuration, node: NodeId) -> Seat {
        if members.is_permanent_observer(node) {
            Seat::Barred
        } else if !members.is_voter(node) {
            Seat::Spare
        } else if self.leader() == Some(node) {
            Seat::Leader
        } else {
            Seat::Voter
        }
    }

    /// A member's condition, from its own health report and, at the leader, from its answers to
    /// replication.
    fn condition_of(&self, now: Time, node: NodeId, is_impaired: bool) -> Condition {
        let mut progress = self.progress_of(node);
        let mut has_space = self.can_store(node);
        if let RaftRole::Leader(leader) = &self.role
            && let Some(known) = leader.progress.get(&node)
        {
            has_space &= known.free_space == FreeSpace::Free;
            // A new leader has had no time to hear from the members, so their silence does not
            // count yet.
            let has_had_time = now.since(leader.since) >= self.config.election_timeout;
            if has_had_time && !self.is_heard(now, node) {
                progress = MemberProgress::Down;
            }
        }
        match progress {
            MemberProgress::Down | MemberProgress::Stalled => Condition::Down,
            _ if self.is_stopping(node) => Condition::Stopping,
            _ if !has_space => Condition::Full,
            // A leader never counts as catching up: it has the whole log, even if it has not
            // applied all of it.
            MemberProgress::CatchingUp if self.leader() != Some(node) => Condition::CatchingUp,
            _ if is_impaired => Condition::Impaired,
            MemberProgress::CatchingUp | MemberProgress::CaughtUp => Condition::Sound,
        }
    }

    /// The names of the observers that could be promoted, but are passed over because of a slow
    /// disk or a missing link.
    pub(crate) fn impaired_spares(&self) -> Vec<&NodeName> {
        let members = self.configuration();
        let impaired = self.impaired_members(members);
        let spares = members.spares().filter(|node| impaired.contains(node));
        spares.filter_map(|node| members.get(node)).map(|member| &member.name).collect()
    }

    /// The members that would make poor voters:
    ///
    /// - those that have no connection to some voter;
    /// - promotable non-voters with a slow disk, unless the leader's disk is slow too.
    fn impaired_members(&self, members: &Configuration) -> BTreeSet<NodeId> {
        let mut impaired = self.unlinked_members(members);
        if !self.leader().is_some_and(|leader| self.has_slow_disk(leader)) {
            impaired.extend(members.spares().filter(|node| self.has_slow_disk(*node)));
        }
        impaired
    }

    /// Returns `Grace::Over` if the non-voter `node` has been down long enough to be removed from
    /// the cluster, and `Grace::Running` otherwise.
    ///
    /// The limit is that member's own `--forget-after` setting. If it has none, the local daemon's
    /// setting applies.
    fn grace_of_non_voter(&self, members: &Configuration, node: NodeId) -> Grace {
        let own = members.profile_of(node).forget_after_ms;
        let limit = own.or(self.config.policy.profile.forget_after_ms);
        let is_over = limit.is_some_and(|ms| millis(self.down_for(node)) >= ms)
            && node != self.config.node
            && !self.is_connected(node)
            && !self.may_be_arriving(node);
        if is_over { Grace::Over } else { Grace::Running }
    }
}

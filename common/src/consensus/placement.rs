//! Connects the [autopilot](super::autopilot) to consensus. This file carries out the autopilot's
//! decisions, and has no rules of its own.
//!
//! | module | job |
//! |---|---|
//! | `facts` | describes the members to the autopilot |
//! | `presence` | keeps the absences and failures up to date, and exchanges them |
//! | `clean_stop` | announces a stop, and delays it |
//! | `profiles` | gets the members' zones and flags into the configuration |
//!
//! A vote moves from one member to another in two log entries. One entry for both steps would
//! change two voters, and the majorities before and after it need not overlap (thesis §4.1). Spec:
//! Promote, Demote.

mod clean_stop;
mod facts;
mod presence;
mod profiles;

use std::time::Duration;

use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::term::Index;
use distdb_protocol::time::{Time, millis};

use crate::consensus::autopilot::absences::AbsenceClocks;
use crate::consensus::autopilot::probation::Probations;
use crate::consensus::autopilot::reservations::Reservations;
use crate::consensus::autopilot::stops::StopNotices;
use crate::consensus::autopilot::{Decision, Step, decide, successors_in_time};
use crate::consensus::configuration::{Change, Configuration};
use crate::consensus::placement::profiles::ProfileExchange;
use crate::consensus::{Effects, HANG_TIME, Raft, RaftRole};
use crate::observe::Event;

/// How long members get to store a test entry, with which the leader checks their disks before it
/// changes the voters. After this time, the test is repeated with a newer entry.
///
/// A working disk passes in time. It must finish the running sync and then sync the entry, and each
/// takes less than [`HANG_TIME`].
const TRIAL_TIME_MAX: Duration = HANG_TIME.saturating_mul(2);

/// The state that every member keeps for the autopilot.
#[derive(Debug)]
pub(super) struct Placement {
    pub(super) started_at: Time,
    absences: AbsenceClocks,
    probations: Probations,
    stops: StopNotices,
    reservations: Reservations,
    pub(super) profiles: ProfileExchange,
}

/// The state that a leader keeps between two decisions of the autopilot.
#[derive(Debug, Default)]
pub(super) struct Steering {
    /// Whether the leader must reconsider which members should vote and lead, because something
    /// relevant may have changed, such as a member's health.
    is_due: bool,
    volunteer: Option<NodeId>,
    /// The log entry that members must store, to prove that their disks work, before the leader
    /// changes the voters. Also the time when it was chosen.
    trial: Option<(Index, Time)>,
    /// The commit index, and when it last changed.
    committed: (Index, Time),
    /// The observers that are to be promoted.
    pub(super) successors: Vec<NodeId>,
    /// The observer that is meant to replace the voter that this leader last demoted. The demotion
    /// and the promotion are separate log entries, so the choice is remembered in between.
    tried_successor: Option<NodeId>,
    /// Whether promoting an observer is urgent, because voters are waiting to be replaced before
    /// they shut down. If so, observers get less time to prove that their disks work.
    pub(super) is_hurried: bool,
}

impl Placement {
    pub(super) fn new(election_timeout: Duration) -> Self {
        Self {
            started_at: Time::default(),
            absences: AbsenceClocks::new(election_timeout),
            probations: Probations::new(election_timeout),
            stops: StopNotices::default(),
            reservations: Reservations::default(),
            profiles: ProfileExchange::default(),
        }
    }
}

impl Steering {
    pub(super) fn on_stored(&mut self) {
        self.is_due |= self.trial.is_some();
    }
}

impl Raft {
    /// A message for the operator that says why no further node should be stopped yet: a change of
    /// the voters is pending. `None` if none is. Works on any member, not just the leader.
    pub fn pending_vote(&self, now: Time) -> Option<String> {
        decide(&self.facts(now, self.configuration())).pending.map(|pending| pending.to_string())
    }

    /// Whether the autopilot would eventually promote a non-voter in `zone`, if `members` were the
    /// cluster's configuration.
    pub(crate) fn lacks_voter_in(
        &self,
        now: Time,
        members: &Configuration,
        zone: Option<&str>,
    ) -> bool {
        successors_in_time(&self.facts(now, members)).any(|successor| successor.zone == zone)
    }

    /// Keeps a removed voter's place free if a new node is joining under the same name to replace
    /// it. Otherwise an observer could be promoted first, and take the place.
    ///
    /// Call this whenever a configuration is applied; `index` is its log index. `joining_as`
    /// returns the nodes that have asked to join under a given name.
    pub(crate) fn reserve_seat(
        &mut self,
        now: Time,
        index: Index,
        joining_as: impl Fn(&NodeName) -> Vec<NodeId>,
    ) {
        let change = (self.configurations.at(index.previous()), self.configurations.at(index));
        self.placement.reservations.on_applied(now, change, joining_as);
    }

    /// Makes the leader reconsider which members should vote and lead, at the end of the current
    /// batch of events.
    pub(super) fn review_placement(&mut self) {
        if let RaftRole::Leader(leader) = &mut self.role {
            leader.steering.is_due = true;
        }
    }

    /// At the leader: asks the autopilot for the next step and takes it, if a decision is due.
    pub(super) fn run_autopilot(&mut self, now: Time, effects: &mut Effects) {
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let steering = &mut leader.steering;
        if steering.committed.0 != self.commit_index {
            steering.committed = (self.commit_index, now);
        }
        if !std::mem::take(&mut steering.is_due) {
            return;
        }
        steering.trial.take_if(|(_, since)| now.since(*since) > TRIAL_TIME_MAX);
        // First record the members' changed settings in the configuration, so that voters are not
        // chosen by outdated zones.
        self.record_profiles(now, effects);
        let mut step = self.next_step(now);
        if step == Some(Step::Trial) && self.begin_trial(now, effects) {
            step = self.next_step(now);
        }
        if let Some(step) = step {
            self.take_step(now, step, effects);
        }
    }

    /// At the leader: asks the autopilot what to do next about the voters and the leadership, and
    /// remembers its candidates for promotion. Returns `None` if there is nothing to do, or if the
    /// membership can't be changed now.
    fn next_step(&mut self, now: Time) -> Option<Step> {
        let facts = self.facts(now, self.configuration());
        let has_vacancy = facts.vacancy.is_some();
        let Decision { step, successors, delays_stops, .. } = decide(&facts);
        let step = step.filter(|_| self.check_change().is_ok() && !self.is_transferring());
        let RaftRole::Leader(leader) = &mut self.role else { return None };
        let steering = &mut leader.steering;
        steering.successors = successors;
        steering.is_hurried = delays_stops;
        steering.volunteer = None;
        steering.trial.take_if(|_| step != Some(Step::Trial) && !has_vacancy);
        step
    }

    /// Starts a test of the members' disks, which must precede a change of the voters. A member
    /// passes by storing a chosen log entry.
    ///
    /// Returns whether a test was started. None is started while another is running, or if the
    /// disks have no space.
    fn begin_trial(&mut self, now: Time, effects: &mut Effects) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        let has_space = self.check_reserves(now, self.configuration()).is_ok();
        if leader.steering.trial.is_some() || !has_space {
            return false;
        }
        let last = self.log.last().index;
        // Having stored an old entry says nothing about a disk's state now. So test with the last
        // entry only if it is recent, and otherwise append a no-op.
        let is_recent = self.commit_index < last
            || now.since(leader.steering.committed.1) <= self.config.election_timeout;
        let entry = if is_recent { last } else { self.append_trial(effects) };
        let RaftRole::Leader(leader) = &mut self.role else { return false };
        leader.steering.trial = Some((entry, now));
        true
    }

    fn take_step(&mut self, now: Time, step: Step, effects: &mut Effects) {
        let is_stopping = self.is_stopping(self.config.node);
        match step {
            Step::Trial => {}
            Step::Promote(node) => self.change_voters(now, &Change::Promote(node), effects),
            Step::Demote(node) => self.demote(now, node, effects),
            Step::Transfer(None) if is_stopping => drop(self.begin_transfer(now, None, effects)),
            Step::Transfer(None) => self.try_transfer(now, None, effects),
            Step::Transfer(Some(_)) | Step::Remove(_) if !self.may_reconfigure(now) => {}
            Step::Transfer(target) => self.try_transfer(now, target, effects),
            Step::Remove(nodes) => self.remove_absent(now, &nodes, effects),
        }
    }

    fn demote(&mut self, now: Time, voter: NodeId, effects: &mut Effects) {
        self.change_voters(now, &Change::Demote(voter), effects);
        let was_refused = self.configuration().is_voter(voter);
        if was_refused {
            return;
        }
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let steering = &mut leader.steering;
        steering.tried_successor = steering.successors.first().copied();
        // `voter` is demoted now, and an observer will be promoted in its place. That observer must
        // first prove that its disk works, by storing a new log entry. Use the demotion's entry for
        // that test.
        steering.trial = Some((self.log.last().index, now));
    }

    fn change_voters(&mut self, now: Time, change: &Change, effects: &mut Effects) {
        let next = self.configuration().after(change).expect("the step is for this configuration");
        if self.check_reserves(now, &next).is_ok() {
            self.propose_configuration(now, next, effects);
        }
    }

    fn remove_absent(&mut self, now: Time, nodes: &[NodeId], effects: &mut Effects) {
        let members = self.configuration();
        for (node, member) in members.members().filter(|(node, _)| nodes.contains(node)) {
            let down_ms = millis(self.down_for(node));
            effects.observe(Event::Forget { name: member.name.clone(), down_ms });
        }
        let next = members.without_non_voters(nodes);
        self.propose_configuration(now, next, effects);
    }
}

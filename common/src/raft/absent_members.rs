//! Members that leave: how long each has been absent, and whether it stopped on purpose.
//!
//! 1. For its vote, a member is absent until it has caught up, and after a failure until its
//!    `probation` has ended. For its removal, it is absent until it connects.
//! 2. Only the leader advances the clocks. So time without a majority counts against nobody, and
//!    neither does a link that only a follower lacks.
//! 3. It sends them to the voters once in an election timeout. Each voter passes its copy to the
//!    next leader, which may have restarted, and which continues from the highest.
//! 4. The leader removes non-voters that have been down for their `--forget-after`.
//!
//! The clocks are never stored: after a restart of all voters, every member gets its full time to
//! return. None of this affects safety.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::hello::Hello;
use crate::identity::{Incarnation, NodeId};
use crate::observe::Event;
use crate::ops::status::MemberProgress;
use crate::raft::message::{MemberAbsence, Message};
use crate::raft::{Effects, Raft, RaftRole};
use crate::time::{Time, millis};

/// A copy is void after so many election timeouts under a leader that has not repeated it.
const COPY_TIMEOUTS: u32 = 5;

/// Without a leader, a copy is void after so many election timeouts: this node may have been cut
/// off while the members returned.
const LEADERLESS_TIMEOUTS: u32 = 60;

/// Clients are still sent to a member for this long after its link ended without notice.
const GONE_AFTER: Duration = Duration::from_secs(10);

/// After this time, the log is no longer kept in memory for a non-voter.
const LOG_KEPT_FOR: Duration = Duration::from_secs(30);

/// A member that the leader has never heard gets so many election timeouts to connect.
const ARRIVAL_TIMEOUTS: u32 = 3;

/// A member that this leader has added gets so many election timeouts: it has yet to learn that,
/// and to create its files.
const JOINING_TIMEOUTS: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct MemberAbsenceTracker {
    /// The leader's clocks of the absent members, or a copy of them.
    clocks: BTreeMap<NodeId, MemberAbsence>,
    updated: Time,
    /// When the leader last sent them, and whether the voters' copies may list anybody.
    sent: (Time, bool),
    /// The peers' processes. One that stops may connect again just before it ends.
    incarnations: BTreeMap<NodeId, Incarnation>,
    /// When this node's links ended.
    unlinked: BTreeMap<NodeId, Time>,
    /// When the end of a link last left this node without a majority.
    cut_off_at: Time,
}

impl MemberAbsenceTracker {
    /// The clocks worth sending. A new leader has not heard anybody for a moment.
    fn listed(&self, timeout: Duration) -> Vec<(NodeId, MemberAbsence)> {
        let all = self.clocks.iter().map(|(node, it)| (*node, *it));
        all.filter(|(_, it)| !it.down.is_zero() || it.idle >= timeout).collect()
    }
}

impl Raft {
    /// At the leader: how long a member has not been connected.
    pub(crate) fn down_for(&self, member: NodeId) -> Duration {
        self.absence_of(member).down
    }

    pub(super) fn absence_of(&self, member: NodeId) -> MemberAbsence {
        self.absences.clocks.get(&member).copied().unwrap_or_default()
    }

    /// Whether another member has stopped, or has had no link to this node for long.
    pub(crate) fn is_gone(&self, now: Time, member: NodeId) -> bool {
        let is_long =
            self.absences.unlinked.get(&member).is_none_or(|at| now.since(*at) >= GONE_AFTER);
        member != self.config.node
            && (self.is_stopping(member) || !self.is_connected(member) && is_long)
    }

    /// Whether the entries that a member lacks stay in memory. If not, it may need a snapshot.
    pub(super) fn keeps_log_for(&self, member: NodeId) -> bool {
        self.configuration().is_voter(member) || self.down_for(member) < LOG_KEPT_FOR
    }

    /// At the leader: whether a member without a link may just have had no time to connect.
    pub(crate) fn may_be_arriving(&self, member: NodeId) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        let is_new =
            leader.progress.get(&member).is_some_and(|it| it.last_working_at > leader.since);
        let timeouts = if is_new { JOINING_TIMEOUTS } else { ARRIVAL_TIMEOUTS };
        !self.absences.unlinked.contains_key(&member)
            && self.down_for(member) < self.config.election_timeout * timeouts
    }

    /// The other members that neither vote nor are connected.
    pub(crate) fn absent_non_voters(&self) -> impl Iterator<Item = NodeId> {
        let non_voters = self.configuration().members().filter(|(_, it)| !it.votes);
        let others = non_voters.map(|(node, _)| node).filter(|node| *node != self.config.node);
        others.filter(|node| !self.is_connected(*node))
    }

    /// A link has come up. Only now is it known whether the peer has failed.
    pub(super) fn note_return(&mut self, now: Time, hello: &Hello, effects: &mut Effects) {
        let MemberAbsenceTracker { clocks, incarnations, unlinked, cut_off_at, .. } =
            &mut self.absences;
        let peer = hello.node;
        clocks
            .entry(peer)
            .and_modify(|it| *it = MemberAbsence { idle: it.idle, ..MemberAbsence::default() });
        // If this node has lost most of its links, the fault is likely its own. And a voter does not
        // need its links to the others.
        let has_lost_link = unlinked.remove(&peer).is_some_and(|at| at > *cut_off_at)
            && self.configurations.latest().is_voter(self.config.node);
        let has_failed = match incarnations.insert(peer, hello.incarnation) {
            Some(last) if last == hello.incarnation => has_lost_link && !self.is_stopping(peer),
            last => !self.stops.on_restart(peer) && last.is_some(),
        };
        // Before version 3, a clean stop looks like a crash.
        if has_failed && self.version() >= 3 {
            self.count_failure(now, peer);
        }
        self.review_probation(now, peer);
        self.send_failures(now, peer, effects);
        if has_lost_link && has_failed {
            self.report_failures_to_non_voters(now, peer, effects);
        }
        if self.is_stopping(self.config.node) {
            self.send_at_version_3(peer, Message::Stopping, effects);
        }
    }

    pub(super) fn note_departure(&mut self, now: Time, peer: NodeId) {
        self.review_probation(now, peer);
        let members = self.configurations.latest();
        if !members.is_majority(|voter| voter == self.config.node || self.is_connected(voter)) {
            self.absences.cut_off_at = now;
        }
        self.absences.unlinked.insert(peer, now);
        self.absences.unlinked.retain(|node, _| members.get(*node).is_some());
        self.absences.incarnations.retain(|node, _| members.get(*node).is_some());
        self.stops.forget_all_but(members);
        self.probation.forget_all_but(members);
    }

    /// This node or another has become the leader, and gets this node's copy.
    pub(super) fn pass_on_absences(&mut self, now: Time, leader: NodeId, effects: &mut Effects) {
        let timeout = self.config.election_timeout;
        let updated = self.absences.updated;
        if self.leader_heard_at.since(updated) > timeout * COPY_TIMEOUTS
            || now.since(updated) > timeout * LEADERLESS_TIMEOUTS
        {
            self.absences.clocks.clear();
        }
        let listed = self.absences.listed(timeout);
        if leader == self.config.node {
            self.absences.updated = now;
            self.absences.sent = (now, !listed.is_empty());
        } else if !listed.is_empty() {
            self.send_at_version_3(leader, Message::Absent(listed), effects);
        }
    }

    pub(super) fn on_absent(
        &mut self,
        now: Time,
        from: NodeId,
        listed: Vec<(NodeId, MemberAbsence)>,
    ) {
        if self.leader() == Some(from) {
            self.absences.clocks = listed.into_iter().collect();
            self.absences.updated = now;
            return;
        }
        let RaftRole::Leader(leader) = &self.role else { return };
        self.absences.sent.1 = true;
        for (node, theirs) in listed {
            // What has worked under this leader has begun another absence.
            let is_same = leader.progress.get(&node).is_some_and(|it| {
                it.last_working_at == leader.since || self.is_unreliable(now, node)
            });
            if is_same {
                let own = self.absences.clocks.entry(node).or_default();
                own.idle = own.idle.max(theirs.idle);
                own.down = own.down.max(theirs.down);
                own.has_stopped |= theirs.has_stopped;
            }
        }
    }

    /// The leader's work at each heartbeat.
    pub(super) fn time_absences(&mut self, now: Time, effects: &mut Effects) {
        let RaftRole::Leader(leader) = &self.role else { return };
        let timeout = self.config.election_timeout;
        // A pause of this node counts against nobody.
        let passed = now.since(self.absences.updated).min(timeout);
        let is_present = |node| {
            self.is_heard(now, node)
                && self.progress_of(node) == MemberProgress::CaughtUp
                && !self.is_unreliable(now, node)
        };
        let absent = leader.progress.iter().filter(|(node, _)| !is_present(**node));
        let clocks = absent.map(|(node, progress)| {
            let before = self.absences.clocks.get(node);
            let is_down = !self.is_connected(*node);
            let has_stopped = self.is_stopping(*node) || before.is_some_and(|it| it.has_stopped);
            let unnoticed = now.since(progress.last_working_at).min(timeout);
            let absence = MemberAbsence {
                idle: before.map_or(unnoticed, |it| it.idle + passed),
                down: before.filter(|_| is_down).map_or(Duration::ZERO, |it| it.down + passed),
                has_stopped: is_down && has_stopped,
            };
            (*node, absence)
        });
        self.absences.clocks = clocks.collect();
        self.absences.updated = now;
        if now.since(self.absences.sent.0) >= timeout {
            self.share_absences(now, effects);
        }
    }

    fn share_absences(&mut self, now: Time, effects: &mut Effects) {
        let listed = self.absences.listed(self.config.election_timeout);
        let (_, had_any) = std::mem::replace(&mut self.absences.sent, (now, !listed.is_empty()));
        if had_any || !listed.is_empty() {
            for voter in self.other_voters().as_slice() {
                self.send_at_version_3(*voter, Message::Absent(listed.clone()), effects);
            }
        }
    }

    /// Removes the non-voters whose time is over: their own, or else this leader's.
    pub(super) fn forget_absent(&mut self, now: Time, effects: &mut Effects) {
        if self.absences.clocks.is_empty() || !self.may_reconfigure(now) {
            return;
        }
        let members = self.configuration();
        let is_due = |node: &NodeId| {
            let own = members.profile_of(*node).forget_after_ms;
            let limit = own.or(self.policy.profile.forget_after_ms);
            limit.is_some_and(|ms| millis(self.down_for(*node)) >= ms)
                && !self.may_be_arriving(*node)
        };
        let due: Vec<_> = self.absent_non_voters().filter(is_due).collect();
        if due.is_empty() {
            return;
        }
        for (node, member) in members.members().filter(|(node, _)| due.contains(node)) {
            let name = member.name.clone();
            let down_ms = millis(self.down_for(node));
            effects.observe(Event::Forget { name, down_ms });
        }
        let next = members.without_non_voters(&due);
        self.propose_configuration(now, next, effects);
    }
}

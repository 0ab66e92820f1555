//! Keeps the absences and failures of the members up to date, and exchanges them with the peers.

use std::time::Duration;

use crate::cluster::hello::Hello;
use crate::identity::NodeId;
use crate::ops::status::MemberProgress;
use crate::raft::autopilot::absences::AbsentMember;
use crate::raft::autopilot::probation::Return;
use crate::raft::message::{MemberAbsence, Message};
use crate::raft::{Effects, Raft, RaftRole};
use crate::time::Time;

/// Clients are still sent to a member for this long after its link ended without notice.
const GONE_AFTER: Duration = Duration::from_secs(10);

/// After this time, the log is no longer kept in memory for a non-voter.
const LOG_KEPT_FOR: Duration = Duration::from_secs(30);

/// A member that the leader has never heard gets so many election timeouts to connect.
const ARRIVAL_TIMEOUTS: u32 = 3;

/// A member that this leader has added gets so many election timeouts: it has yet to learn that,
/// and to create its files.
const JOINING_TIMEOUTS: u32 = 10;

impl Raft {
    /// How long a member has not been connected to the leader. Only voters know that.
    pub(crate) fn down_for(&self, member: NodeId) -> Duration {
        self.placement.absences.of(member).down
    }

    pub(in crate::raft) fn is_unreliable(&self, now: Time, member: NodeId) -> bool {
        self.placement.probations.is_unreliable(now, member)
    }

    /// Whether another member has stopped, or has had no link to this node for long.
    pub(crate) fn is_gone(&self, now: Time, member: NodeId) -> bool {
        let unlinked_at = self.placement.probations.unlinked_at(member);
        let is_long = unlinked_at.is_none_or(|at| now.since(at) >= GONE_AFTER);
        member != self.config.node
            && (self.is_stopping(member) || !self.is_connected(member) && is_long)
    }

    /// Whether the entries that a member lacks stay in memory. If not, it may need a snapshot.
    pub(in crate::raft) fn keeps_log_for(&self, member: NodeId) -> bool {
        self.configuration().is_voter(member) || self.down_for(member) < LOG_KEPT_FOR
    }

    /// At the leader: whether a member without a link may just have had no time to connect.
    pub(crate) fn may_be_arriving(&self, member: NodeId) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        let is_new =
            leader.progress.get(&member).is_some_and(|it| it.last_working_at > leader.since);
        let timeouts = if is_new { JOINING_TIMEOUTS } else { ARRIVAL_TIMEOUTS };
        self.placement.probations.unlinked_at(member).is_none()
            && self.down_for(member) < self.config.election_timeout * timeouts
    }

    /// The other members that neither vote nor are connected.
    pub(crate) fn absent_non_voters(&self) -> impl Iterator<Item = NodeId> {
        let non_voters = self.configuration().members().filter(|(_, it)| !it.votes);
        let others = non_voters.map(|(node, _)| node).filter(|node| *node != self.config.node);
        others.filter(|node| !self.is_connected(*node))
    }

    /// The report of a connected member, or this node's own, may have changed.
    pub(in crate::raft) fn note_state(&mut self, now: Time, member: NodeId) {
        let is_fit = self.is_fit(member);
        let is_stalled = self.progress_of(member) == MemberProgress::Stalled;
        self.placement.probations.on_state(now, member, is_fit, is_stalled);
    }

    /// Whether a member reports that it has caught up, has space and is not stopping.
    pub(super) fn is_fit(&self, member: NodeId) -> bool {
        self.progress_of(member) == MemberProgress::CaughtUp
            && self.can_store(member)
            && !self.is_stopping(member)
    }

    /// A link has come up. Only now is it known whether the peer has failed.
    pub(in crate::raft) fn note_return(&mut self, now: Time, hello: &Hello, effects: &mut Effects) {
        let peer = hello.node;
        self.placement.absences.on_link_up(peer);
        let (kind, unlinked_at) =
            self.placement.probations.on_link_up(now, peer, hello.incarnation);
        // One that stops may connect again just before it ends.
        let has_announced = match kind {
            Return::First | Return::Restarted => self.placement.stops.on_restart(peer),
            Return::Reconnected | Return::Excused => self.is_stopping(peer),
        };
        // Before version 3, a clean stop looks like a crash.
        let may_have_failed = !has_announced && self.version() >= 3;
        if may_have_failed && kind == Return::Restarted {
            self.placement.probations.on_crash(peer, unlinked_at);
        }
        if !self.supports(peer, 5) {
            self.placement.probations.on_uptime(now, peer, Duration::ZERO);
        }
        // A voter does not need its links to the others, so only voters count lost links.
        let votes = self.configuration().is_voter(self.config.node);
        if may_have_failed && kind == Return::Reconnected && votes {
            self.placement.probations.count(now, peer, unlinked_at, Duration::ZERO);
            self.report_lost_link(now, peer, effects);
        }
        self.note_state(now, peer);
        self.send_failures(now, peer, effects);
        if self.is_stopping(self.config.node) {
            self.placement.stops.on_repeated(peer);
            self.send_at_version_3(peer, Message::Stopping, effects);
        }
    }

    pub(in crate::raft) fn note_departure(&mut self, now: Time, peer: NodeId) {
        let members = self.configurations.latest();
        let is_reached = |voter| voter == self.config.node || self.is_connected(voter);
        // The only voter is always a majority, and a node whose disk hangs may drop sound links.
        let have_all_links_ended = self.peers.is_empty()
            && self.placement.probations.has_lost_link_within(now, self.config.election_timeout);
        let is_cut_off =
            !members.is_majority(is_reached) || have_all_links_ended || self.may_hang(now);
        self.placement.probations.on_link_down(now, peer, is_cut_off);
        // This node's log may not have a new member yet.
        let is_known = |node| members.get(node).is_some() || self.peers.contains_key(&node);
        self.placement.probations.retain(is_known);
        self.placement.stops.retain(is_known);
        self.placement.profiles.on_peer_down(peer);
    }

    /// Nobody else may have seen it. Observers need only the counts of voters, for `health`.
    fn report_lost_link(&self, now: Time, failed: NodeId, effects: &mut Effects) {
        let members = self.configuration();
        for peer in self.peers().filter(|peer| *peer != failed) {
            // A voter of version 4 would count it again when its own link returns.
            let is_told = if members.is_voter(peer) {
                self.supports(peer, 5)
            } else {
                members.is_voter(failed)
            };
            if is_told {
                self.send_failures(now, peer, effects);
            }
        }
    }

    fn send_failures(&self, now: Time, to: NodeId, effects: &mut Effects) {
        let probations = &self.placement.probations;
        let counts = probations.counts(now);
        if self.supports(to, 5) {
            let uptime = now.since(self.placement.started_at);
            self.send_on_link(5, to, Message::AgedFailures { uptime, counts }, effects);
            return;
        }
        // A peer of version 4 takes each count for a new one.
        let current = counts.into_iter().filter(|it| probations.is_unreliable(now, it.0));
        let current: Vec<_> = current.map(|(member, count, _)| (member, count)).collect();
        if !current.is_empty() {
            self.send_on_link(4, to, Message::Failures(current), effects);
        }
    }

    pub(in crate::raft) fn on_aged_failures(
        &mut self,
        now: Time,
        from: NodeId,
        uptime: Duration,
        counts: Vec<(NodeId, u32, Duration)>,
        effects: &mut Effects,
    ) {
        if self.placement.probations.on_uptime(now, from, uptime) {
            // Its own `health` has to know of its crash, too.
            self.send_failures(now, from, effects);
        }
        self.merge_failures(now, counts);
    }

    fn merge_failures(&mut self, now: Time, counts: Vec<(NodeId, u32, Duration)>) {
        for (member, count, age) in counts {
            if self.configuration().get(member).is_some() {
                self.placement.probations.merge(now, member, count, age);
            }
        }
    }

    /// Counts of version 4 have no age. Those above this node's own are taken as new.
    pub(in crate::raft) fn on_failures(&mut self, now: Time, counts: Vec<(NodeId, u32)>) {
        let probations = &self.placement.probations;
        let new = counts.into_iter().filter(|it| it.1 > probations.current_count(now, it.0));
        let aged = new.map(|(member, count)| (member, count, Duration::ZERO)).collect();
        self.merge_failures(now, aged);
    }

    /// This node or another has become the leader, and gets this node's copy of the absences.
    pub(in crate::raft) fn pass_on_absences(
        &mut self,
        now: Time,
        leader: NodeId,
        effects: &mut Effects,
    ) {
        let listed = self.placement.absences.on_new_leader(now, self.leader_heard_at);
        if leader == self.config.node {
            self.placement.absences.resume(now);
        } else if !listed.is_empty() {
            self.send_at_version_3(leader, Message::Absent(listed), effects);
        }
        self.health.on_links_changed();
    }

    pub(in crate::raft) fn on_absent(
        &mut self,
        now: Time,
        from: NodeId,
        mut listed: Vec<(NodeId, MemberAbsence)>,
    ) {
        if self.leader() == Some(from) {
            self.placement.absences.copy(now, listed);
            self.health.on_links_changed();
            return;
        }
        let RaftRole::Leader(leader) = &self.role else { return };
        // What has worked under this leader has begun another absence.
        listed.retain(|(node, _)| {
            let progress = leader.progress.get(node);
            progress.is_some_and(|it| {
                it.last_working_at == leader.since || self.is_unreliable(now, *node)
            })
        });
        self.placement.absences.merge(listed);
    }

    /// The leader's work at each heartbeat.
    pub(in crate::raft) fn time_absences(&mut self, now: Time, effects: &mut Effects) {
        let RaftRole::Leader(leader) = &self.role else { return };
        let is_present = |node| {
            self.is_heard(now, node)
                && self.progress_of(node) == MemberProgress::CaughtUp
                && !self.is_unreliable(now, node)
        };
        let absent = leader.progress.iter().filter(|(node, _)| !is_present(**node));
        let absent = absent.map(|(node, progress)| AbsentMember {
            node: *node,
            is_connected: self.is_connected(*node),
            is_stopping: self.is_stopping(*node),
            last_working_at: progress.last_working_at,
        });
        let absent = absent.collect();
        if let Some(listed) = self.placement.absences.advance(now, absent) {
            for voter in self.other_voters().as_slice() {
                self.send_at_version_3(*voter, Message::Absent(listed.clone()), effects);
            }
        }
    }
}

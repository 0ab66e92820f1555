//! Keeps the absences and failures of the members up to date, and exchanges them with the peers.

use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::time::Time;

use crate::cluster::hello::Hello;
use crate::consensus::autopilot::absences::AbsentMember;
use crate::consensus::autopilot::probation::Return;
use crate::consensus::message::{MemberAbsence, Message};
use crate::consensus::{Effects, Raft, RaftRole};

/// If a non-voter disconnects without announcing a shutdown, this node keeps offering it to clients
/// as an endpoint for this long.
const GONE_AFTER: Duration = Duration::from_secs(10);

/// Once a non-voter has been down for this long, the entries that it lacks are no longer kept in
/// memory.
const LOG_KEPT_FOR: Duration = Duration::from_secs(30);

/// How long a new leader waits for a member's first connection, in election timeouts. Until then,
/// the member is not removed for being absent.
const ARRIVAL_TIMEOUTS: u32 = 3;

/// A member that this leader has just added gets this many election timeouts to connect. It must
/// first learn that it was added, and create its files.
const JOINING_TIMEOUTS: u32 = 10;

impl Raft {
    /// How long `member` has been disconnected from the leader. Only voters know this, because the
    /// leader sends these times only to them.
    pub(crate) fn down_for(&self, member: NodeId) -> Duration {
        self.placement.absences.of(member).down
    }

    pub(in crate::consensus) fn is_unreliable(&self, now: Time, member: NodeId) -> bool {
        self.placement.probations.is_unreliable(now, member)
    }

    /// Whether `member` seems to have left, so that clients should not be directed to it if it is a
    /// non-voter. True if it has announced its shutdown, has been disconnected for [`GONE_AFTER`],
    /// or has never connected since this node started. Always false for this node.
    pub(crate) fn is_gone(&self, now: Time, member: NodeId) -> bool {
        let unlinked_at = self.placement.probations.unlinked_at(member);
        let is_long = unlinked_at.is_none_or(|at| now.since(at) >= GONE_AFTER);
        member != self.config.node
            && (self.is_stopping(member) || !self.is_connected(member) && is_long)
    }

    /// Whether the entries that `member` lacks are kept in memory for it. If not, it may need a
    /// snapshot when it returns.
    pub(in crate::consensus) fn keeps_log_for(&self, member: NodeId) -> bool {
        self.configuration().is_voter(member) || self.down_for(member) < LOG_KEPT_FOR
    }

    /// At the leader: whether it is too early to expect a first connection from `member`. That is
    /// so for a short time after this node's election, or after the member was added.
    pub(crate) fn may_be_arriving(&self, member: NodeId) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        let is_new = leader
            .progress
            .get(&member)
            .is_some_and(|progress| progress.last_working_at > leader.since);
        let timeouts = if is_new { JOINING_TIMEOUTS } else { ARRIVAL_TIMEOUTS };
        self.placement.probations.unlinked_at(member).is_none()
            && self.down_for(member) < self.config.election_timeout * timeouts
    }

    /// The other members that neither vote nor are connected.
    pub(crate) fn absent_non_voters(&self) -> impl Iterator<Item = NodeId> {
        let non_voters = self.configuration().members().filter(|(_, member)| !member.votes);
        let others = non_voters.map(|(node, _)| node).filter(|node| *node != self.config.node);
        others.filter(|node| !self.is_connected(*node))
    }

    /// Records whether `member` is healthy or stalled now, in the failure history that is used to
    /// choose reliable voters. `member` is a connected peer or this node.
    pub(in crate::consensus) fn record_health(&mut self, now: Time, member: NodeId) {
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

    /// Updates a peer's downtime and failure count when it connects. Its last disconnection is
    /// counted as a failure only now, because the handshake (`hello`) is needed to tell a crash
    /// from a lost connection.
    pub(in crate::consensus) fn record_link_up(
        &mut self,
        now: Time,
        hello: &Hello,
        effects: &mut Effects,
    ) {
        let peer = hello.node;
        self.placement.absences.on_link_up(peer);
        let (kind, unlinked_at) =
            self.placement.probations.on_link_up(now, peer, hello.incarnation);
        // Find out whether the peer had announced a shutdown, in which case its disconnection was
        // no failure. After a restart of the peer, clear the announcement. After a mere reconnect,
        // keep it: the peer may still be about to exit.
        let has_announced = match kind {
            Return::First | Return::Restarted => self.placement.stops.on_restart(peer),
            Return::Reconnected | Return::Excused => self.is_stopping(peer),
        };
        if !has_announced && kind == Return::Restarted {
            self.placement.probations.on_crash(peer, unlinked_at);
        }
        // Count a lost connection as a failure of the peer only if this node is a voter. The peer
        // does not need its connections to non-voters, so losing one does not make it a bad voter.
        let votes = self.configuration().is_voter(self.config.node);
        if !has_announced && kind == Return::Reconnected && votes {
            self.placement.probations.count(now, peer, unlinked_at, Duration::ZERO);
            self.report_lost_link(now, peer, effects);
        }
        self.record_health(now, peer);
        self.send_failures(now, peer, effects);
        if self.is_stopping(self.config.node) {
            self.placement.stops.on_repeated(peer);
            self.send_now(peer, Message::Stopping, effects);
        }
    }

    pub(in crate::consensus) fn record_link_down(&mut self, now: Time, peer: NodeId) {
        let members = self.configurations.latest();
        let is_reached = |voter| voter == self.config.node || self.is_connected(voter);
        // Don't count the lost connection as a failure of the peer if this node may be at fault:
        //
        // - it can't reach a majority;
        // - it has lost all its connections at once (this catches a sole voter, which always is a
        //   majority);
        // - its disk may be hanging, which makes it drop healthy connections.
        let have_all_links_ended = self.peers.is_empty()
            && self.placement.probations.has_lost_link_within(now, self.config.election_timeout);
        let is_cut_off =
            !members.is_majority(is_reached) || have_all_links_ended || self.may_hang(now);
        self.placement.probations.on_link_down(now, peer, is_cut_off);
        // Drop the failure and shutdown records of nodes that are not members. Keep those of
        // connected peers, which may be new members that this node's log does not list yet.
        let is_known = |node| members.get(node).is_some() || self.peers.contains_key(&node);
        self.placement.probations.retain(is_known);
        self.placement.stops.retain(is_known);
        self.placement.profiles.on_peer_down(peer);
    }

    /// Tells the other peers that this node's connection to the member `failed` was interrupted,
    /// since they may not have noticed. The message holds this node's failure counts for the
    /// members.
    ///
    /// Non-voters need the counts only for the `health` command. So they are told only about
    /// failures of voters.
    fn report_lost_link(&self, now: Time, failed: NodeId, effects: &mut Effects) {
        let members = self.configuration();
        for peer in self.peers().filter(|peer| *peer != failed) {
            if members.is_voter(peer) || members.is_voter(failed) {
                self.send_failures(now, peer, effects);
            }
        }
    }

    fn send_failures(&self, now: Time, to: NodeId, effects: &mut Effects) {
        let counts = self.placement.probations.counts(now);
        let uptime = now.since(self.placement.started_at);
        self.send_now(to, Message::AgedFailures { uptime, counts }, effects);
    }

    pub(in crate::consensus) fn on_aged_failures(
        &mut self,
        now: Time,
        from: NodeId,
        uptime: Duration,
        counts: Vec<(NodeId, u32, Duration)>,
        effects: &mut Effects,
    ) {
        if self.placement.probations.on_uptime(now, from, uptime) {
            // The uptime shows that `from` has crashed and restarted, which has raised its failure
            // count. Send it the new counts, so that the `health` command on `from` shows the crash
            // too.
            self.send_failures(now, from, effects);
        }
        for (member, count, age) in counts {
            if self.configuration().get(member).is_some() {
                self.placement.probations.merge(now, member, count, age);
            }
        }
    }

    /// After a leader change, passes on how long each member has been down or behind, so that these
    /// times don't restart from zero. Sends them to the new `leader`, or resumes counting if this
    /// node is the new leader.
    pub(in crate::consensus) fn pass_on_absences(
        &mut self,
        now: Time,
        leader: NodeId,
        effects: &mut Effects,
    ) {
        let listed = self.placement.absences.on_new_leader(now, self.leader_heard_at);
        if leader == self.config.node {
            self.placement.absences.resume(now);
        } else if !listed.is_empty() {
            self.send_now(leader, Message::Absent(listed), effects);
        }
        self.health.on_links_changed();
    }

    pub(in crate::consensus) fn on_absent(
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
        // This node is the new leader, and `listed` says how long members were absent under the
        // previous one. Keep a member's record only if one of these holds:
        //
        // - The member has not answered this leader yet, or only while stalled.
        // - The member has failed recently, and still counts as unreliable.
        listed.retain(|(node, _)| {
            let progress = leader.progress.get(node);
            progress.is_some_and(|progress| {
                progress.last_working_at == leader.since || self.is_unreliable(now, *node)
            })
        });
        self.placement.absences.merge(listed);
    }

    /// At each heartbeat of the leader: updates how long each member has been down, behind, or
    /// unreliable after a recent failure. Sends these times to the voters, so that the next leader
    /// knows them.
    pub(in crate::consensus) fn advance_absences(&mut self, now: Time, effects: &mut Effects) {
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
                self.send_now(*voter, Message::Absent(listed.clone()), effects);
            }
        }
    }
}

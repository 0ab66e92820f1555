//! Tracks which agents are connected to which members. This is kept in memory, not in the log.
//!
//! 1. A member reports all its agents to each peer, when their link comes up and when the agents
//!    change. A report replaces the previous one. It identifies each agent by the index of the log
//!    entry that enrolled it.
//! 2. When the link to a member ends, that member's agents count as away.
//! 3. A new agent may replace a *namesake* (an agent with the same name) that has been away for
//!    long enough. The member that the new agent contacts checks that, and then the leader. Both
//!    count only the time under the current leader: before that, the namesake may have had no
//!    cluster to reach.
//! 4. A member that is cut off may still serve its agents. So its agents are not replaced until the
//!    member has returned, has been removed, or is known to be stopped.
//!
//! # Not done
//!
//! - Departures are not saved. After a restart, a node knows only the last renewal of an agent that
//!   was already away.
//! - Rule 4 misses the agents that move to a member after it was cut off, and a node forgets it
//!   when it restarts. To close that gap, one silent member would have to block all replacements.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::agents::{AgentCounts, AgentPage};
use distdb_protocol::term::Stamp;
use distdb_protocol::time::{Time, millis};
use distdb_store::kv::agents::{AgentEnrolRequest, Agents};

use crate::consensus::Raft;

/// The minimum time between two reports that tell the peers which agents are connected to this
/// node. It keeps the number of reports low when many agents connect at once.
const REPORT_PAUSE: Duration = Duration::from_millis(100);

/// If this node has not reported its connected agents for this long, it resends the list to one
/// peer, in case it was lost. The peers take turns.
const REPEAT_PAUSE: Duration = Duration::from_secs(1);

/// The time that a newly enrolled agent gets to connect. Until then, it can't be replaced by
/// another agent with the same name.
const FIRST_LINK_MS_MAX: u64 = 5_000;

/// Tracks which agents are connected to this node and to its peers, and when the disconnected
/// agents left. An agent is identified by the index of the log entry that enrolled it.
///
/// Invariant: `own` lists only agents with at least one connection.
#[derive(Debug, Default)]
pub(super) struct AgentPresence {
    /// The number of open connections from each agent to this node, by agent id. There can be
    /// several, because an agent may reconnect before its old connection is closed.
    own: BTreeMap<u64, usize>,
    /// The agents of each connected peer.
    of_peers: BTreeMap<NodeId, BTreeSet<u64>>,
    /// When each agent last disconnected from any member.
    left_at: BTreeMap<u64, Time>,
    /// Maps an agent to the member that it was connected to when that member became unreachable.
    /// The agent may still be connected there.
    cut_off: BTreeMap<u64, NodeId>,
    /// The peers that have not been sent this node's current list of agents.
    outdated: BTreeSet<NodeId>,
    reported_at: Time,
    repeated_to: Option<NodeId>,
    leader_since: Time,
}

impl AgentPresence {
    pub(super) fn on_own_link(&mut self, now: Time, agent: u64, is_up: bool) {
        let links = self.own.remove(&agent).unwrap_or(0);
        match if is_up { links + 1 } else { links.saturating_sub(1) } {
            0 => self.on_left(now, agent),
            links => drop(self.own.insert(agent, links)),
        }
        self.outdated = self.peers().collect();
    }

    pub(super) fn on_peer_up(&mut self, now: Time, peer: NodeId) {
        self.on_peer_down(now, peer);
        self.on_peer_ended(now, peer);
        self.of_peers.insert(peer, BTreeSet::new());
        self.outdated.extend((!self.own.is_empty()).then_some(peer));
    }

    pub(super) fn on_peer_down(&mut self, now: Time, peer: NodeId) {
        for agent in self.of_peers.remove(&peer).unwrap_or_default() {
            self.left_at.insert(agent, now);
            self.cut_off.insert(agent, peer);
        }
        self.outdated.remove(&peer);
    }

    /// Marks the agents that were last connected to `peer` as disconnected. Call this only if
    /// `peer` has stopped, or has reconnected and will report its agents again. A peer that is
    /// merely unreachable may still be serving them.
    pub(super) fn on_peer_ended(&mut self, now: Time, peer: NodeId) {
        let of_peer = self.cut_off.iter().filter(|(_, member)| **member == peer);
        for agent in of_peer.map(|(agent, _)| *agent).collect::<Vec<_>>() {
            self.on_left(now, agent);
        }
    }

    pub(super) fn on_report(&mut self, now: Time, peer: NodeId, agents: BTreeSet<u64>) {
        if let Some(known) = self.of_peers.get_mut(&peer) {
            let left: Vec<_> = known.difference(&agents).copied().collect();
            *known = agents;
            for agent in left {
                self.on_left(now, agent);
            }
        }
    }

    pub(super) fn on_new_leader(&mut self, now: Time) {
        self.leader_since = now;
    }

    /// When this node must next send its peers the list of agents connected to it; `None` if all
    /// peers have the current list.
    pub(super) fn deadline(&self) -> Option<Time> {
        (!self.outdated.is_empty()).then(|| self.reported_at + REPORT_PAUSE)
    }

    /// If a report is due, returns the peers to send it to, and the agents connected to this node.
    pub(super) fn take_report(&mut self, now: Time) -> Option<(BTreeSet<NodeId>, BTreeSet<u64>)> {
        if !self.own.is_empty() && now.since(self.reported_at) >= REPEAT_PAUSE {
            let next = self.peers().find(|peer| Some(*peer) > self.repeated_to);
            self.repeated_to = next.or_else(|| self.peers().next());
            self.outdated.extend(self.repeated_to);
        }
        self.deadline().filter(|due| *due <= now)?;
        self.reported_at = now;
        Some((std::mem::take(&mut self.outdated), self.own.keys().copied().collect()))
    }

    /// Frees the disconnection records of agents that are no longer enrolled. To amortize the scan,
    /// does nothing until there are over twice as many records as enrolled agents.
    pub(super) fn forget_former(&mut self, agents: &Agents) {
        if self.left_at.len() > 2 * agents.indexes().len() {
            let enrolled: BTreeSet<_> = agents.indexes().collect();
            self.left_at.retain(|agent, _| enrolled.contains(agent));
            self.cut_off.retain(|agent, _| enrolled.contains(agent));
        }
    }

    fn on_left(&mut self, now: Time, agent: u64) {
        self.left_at.insert(agent, now);
        self.cut_off.remove(&agent);
    }

    fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.of_peers.keys().copied()
    }
}

/// A read-only view for listing, counting and replacing agents. It combines the enrolled agents
/// from the replicated state with what this node knows about their connections.
pub(super) struct AgentPresenceView<'a> {
    pub(super) presence: &'a AgentPresence,
    pub(super) agents: &'a Agents,
    pub(super) raft: &'a Raft,
    pub(super) node: NodeId,
    pub(super) now: Time,
    pub(super) stamp: Stamp,
}

impl AgentPresenceView<'_> {
    /// Finds an existing agent that the enrolling agent may replace: one with the same name that
    /// has been disconnected for at least `after_ms`. Returns the log index of its enrolment.
    pub(super) fn absent_namesake(
        &self,
        request: &AgentEnrolRequest,
        after_ms: u64,
    ) -> Option<u64> {
        let namesake = self.agents.replaceable(request, self.stamp)?;
        let left_at = self.presence.left_at.get(&namesake.index).copied().unwrap_or_default();
        let lost_member = self.presence.cut_off.get(&namesake.index);
        let is_absent = self.member_of(namesake.index).is_none()
            && lost_member.is_none_or(|member| self.raft.configuration().get(*member).is_none())
            && millis(self.now.since(left_at.max(self.presence.leader_since))) >= after_ms
            && namesake.age_ms(self.stamp) >= after_ms.max(FIRST_LINK_MS_MAX);
        is_absent.then_some(namesake.index)
    }

    /// Counts the cluster's connected and disconnected agents. Returns `None` if there are no
    /// agents.
    pub(super) fn count(&self) -> Option<AgentCounts> {
        let reported = self.presence.of_peers.values().flatten();
        let linked: BTreeSet<_> = self.presence.own.keys().chain(reported).collect();
        let (connected, away): (Vec<_>, Vec<_>) =
            self.agents.unexpired(self.stamp).partition(|agent| linked.contains(&agent.index));
        let away = away.len() + self.agents.awaited(self.stamp).count();
        (connected.len() + away > 0)
            .then(|| AgentCounts::from_fields(connected.len() as u64, away as u64))
    }

    /// Fills in, for each agent of `page`, which member it is connected to, or since when it is
    /// away.
    pub(super) fn describe(&self, page: &mut AgentPage) {
        for listed in &mut page.agents {
            let Some(agent) = self.agents.named(&listed.name, self.stamp) else { continue };
            if let Some(member) = self.member_of(agent.index) {
                listed.connected = Some(true);
                listed.member =
                    self.raft.configuration().get(member).map(|known| known.name.clone());
            } else {
                let away = self.presence.left_at.get(&agent.index).map(|at| self.now.since(*at));
                let left_ms = away.map(|away| self.stamp.unix_ms.saturating_sub(millis(away)));
                listed.connected = Some(false);
                listed.away_since_ms = left_ms.max(Some(listed.seen_ms));
            }
        }
    }

    fn member_of(&self, agent: u64) -> Option<NodeId> {
        let mut peers = self.presence.of_peers.iter();
        let peer = peers.find(|(_, agents)| agents.contains(&agent));
        self.presence.own.contains_key(&agent).then_some(self.node).or(peer.map(|(peer, _)| *peer))
    }
}

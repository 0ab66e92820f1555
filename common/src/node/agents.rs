//! The methods of a node that the daemon uses to serve agents.

use std::sync::Arc;

use distdb_protocol::access::ROLE;
use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::cluster::Fact;
use distdb_protocol::term::Stamp;
use distdb_protocol::time::{Time, millis};
use distdb_store::kv::agents::{AgentEnrolRequest, Agents};

use crate::node::{HostFacts, Node};
use crate::step::Effects;

/// The maximum number of agents that `explain` lists by name.
const NAMED_MAX: usize = 100;

impl Node {
    /// Returns the table of agents, and the current time on the clock by which they expire. Returns
    /// `None` if the node has no log.
    pub fn agents(&self) -> Option<(&Arc<Agents>, Stamp)> {
        self.raft_mode.as_ref().map(|raft_mode| (&raft_mode.state().agents, raft_mode.read_stamp()))
    }

    /// Returns a warning for `explain` about the agents that have not enrolled again since the
    /// cluster was restored from a backup. Returns `None` if there are no such agents.
    pub(crate) fn awaited_agents(&self) -> Option<Fact> {
        let (agents, now) = self.agents()?;
        let mut awaited = agents.awaited(now);
        let named =
            awaited.by_ref().take(NAMED_MAX).map(|(name, role)| format!("{name} ({ROLE}{role})"));
        let named = Some(named.collect::<Vec<_>>()).filter(|names| !names.is_empty())?.join(", ");
        let more = Some(awaited.count())
            .filter(|count| *count > 0)
            .map(|count| format!(" and {count} more"));
        let is = format!(
            "not enrolled since the restore: {named}{}; restart each with a new token from \
             distdbctl member invite --agent ROLE, or run distdbctl member revoke NAME",
            more.unwrap_or_default()
        );
        Some(Fact { what: "agents".to_owned(), is, ok: false })
    }

    /// Returns whether this node's state can be taken as up to date: it passes its readiness check,
    /// and it is the leader or has recently heard from the leader.
    pub fn is_fresh(&self, now: Time) -> bool {
        self.raft_mode.as_ref().is_some_and(|raft_mode| raft_mode.is_fresh(now))
            && self.ready(now, &HostFacts::default()).ok
    }

    /// Returns whether this node is only waiting for an ordinary Raft election to finish. All of
    /// these must hold:
    ///
    /// - It does not hear from a leader, but is connected to a majority of the voters.
    /// - It was not removed, and its state has not diverged from that of the other members.
    /// - `fresh_at`, when [`Self::is_fresh`] was last true, is less than two election timeouts ago.
    pub fn awaits_election(&self, now: Time, fresh_at: Time) -> bool {
        now.since(fresh_at) < self.config.election_timeout * 2
            && self.raft_mode.as_ref().is_some_and(|raft_mode| {
                let raft = raft_mode.raft();
                let is_reached = |voter| voter == self.config.node || raft.is_connected(voter);
                raft_mode.is_in_good_standing()
                    && (raft.leader().is_none() || !raft.is_fresh(now))
                    && raft.configuration().is_majority(is_reached)
            })
    }

    /// Records that the link to an agent (a non-member node that relays clients' requests) went up
    /// or down. The agent is identified by `index`, the log index of its enrolment.
    pub(super) fn on_agent_link(&mut self, now: Time, index: u64, is_up: bool) {
        if let Some(raft_mode) = &mut self.raft_mode {
            raft_mode.on_agent_link(now, index, is_up);
        }
    }

    /// Records that nothing listens at the address of `member`, so no agent can be connected to
    /// that member.
    pub(super) fn on_port_closed(&mut self, now: Time, member: NodeId) {
        if let Some(raft_mode) = &mut self.raft_mode {
            raft_mode.on_port_closed(now, member);
        }
    }

    /// Proposes a Raft log entry that enrols an agent (a non-member node that relays clients'
    /// requests). Does nothing if there is no leader.
    pub(super) fn on_enrol_request(
        &mut self,
        enrol_request: AgentEnrolRequest,
        effects: &mut Effects<Self>,
    ) {
        let replace_after_ms = millis(self.config.policy.replace_after);
        self.with_raft_mode(effects, |raft_mode, inner| {
            raft_mode.enrol(enrol_request, replace_after_ms, inner);
        });
    }
}

//! What the daemon needs of a node to serve agents.

use std::sync::Arc;

use crate::access::ROLE;
use crate::identity::NodeId;
use crate::kv::agents::{AgentEnrolRequest, Agents};
use crate::node::{HostFacts, Node};
use crate::ops::cluster::Fact;
use crate::protocol::Effects;
use crate::term::Stamp;
use crate::time::{Time, millis};

/// The most agents that `explain` names.
const NAMED_MAX: usize = 100;

impl Node {
    /// The agents, and the time by which they expire; `None` without a log.
    #[doc(hidden)]
    pub fn agents(&self) -> Option<(&Arc<Agents>, Stamp)> {
        self.raft_mode.as_ref().map(|it| (&it.state().agents, it.read_stamp()))
    }

    /// The fact for `explain`, if agents have not enrolled since a restore.
    pub(super) fn awaited_agents(&self) -> Option<Fact> {
        let (agents, now) = self.agents()?;
        let mut awaited = agents.awaited(now);
        let named =
            awaited.by_ref().take(NAMED_MAX).map(|(name, role)| format!("{name} ({ROLE}{role})"));
        let named = Some(named.collect::<Vec<_>>()).filter(|it| !it.is_empty())?.join(", ");
        let more = Some(awaited.count()).filter(|it| *it > 0).map(|it| format!(" and {it} more"));
        let is = format!(
            "not enrolled since the restore: {named}{}; restart each with a new token from \
             distdbctl member invite --agent ROLE, or run distdbctl member revoke NAME",
            more.unwrap_or_default()
        );
        Some(Fact { what: "agents".to_owned(), is, ok: false })
    }

    /// Whether this node is ready, and hears from a leader.
    #[doc(hidden)]
    pub fn is_fresh(&self, now: Time) -> bool {
        self.raft_mode.as_ref().is_some_and(|it| it.is_fresh(now))
            && self.ready(now, &HostFacts::default()).ok
    }

    /// Whether this node, which was fresh until `fresh_at`, only waits for an ordinary election.
    #[doc(hidden)]
    pub fn awaits_election(&self, now: Time, fresh_at: Time) -> bool {
        now.since(fresh_at) < self.config.election_timeout * 2
            && self.raft_mode.as_ref().is_some_and(|it| {
                let raft = it.raft();
                let is_reached = |voter| voter == self.config.node || raft.is_connected(voter);
                it.is_in_good_standing()
                    && (raft.leader().is_none() || !raft.is_fresh(now))
                    && raft.configuration().is_majority(is_reached)
            })
    }

    /// Handles `Input::AgentLink`, and is its released form.
    #[doc(hidden)]
    pub fn on_agent_link(&mut self, now: Time, index: u64, is_up: bool) {
        if let Some(it) = &mut self.raft_mode {
            it.on_agent_link(now, index, is_up);
        }
    }

    /// Handles `Input::PortClosed`, and is its released form.
    #[doc(hidden)]
    pub fn on_port_closed(&mut self, now: Time, member: NodeId) {
        if let Some(it) = &mut self.raft_mode {
            it.on_port_closed(now, member);
        }
    }

    /// Handles `Input::Enrol`, and is its released form. Without a leader, nothing is proposed.
    #[doc(hidden)]
    pub fn on_enrol_request(
        &mut self,
        enrol_request: AgentEnrolRequest,
        effects: &mut Effects<Self>,
    ) {
        let replace_after_ms = millis(self.replace_after);
        self.with_raft_mode(effects, |it, inner| it.enrol(enrol_request, replace_after_ms, inner));
    }
}

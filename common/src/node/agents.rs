//! What the daemon needs of a node to serve agents.

use std::sync::Arc;

use crate::kv::agents::{AgentEnrolRequest, Agents};
use crate::kv::command::Command;
use crate::node::{HostFacts, Node};
use crate::protocol::Effects;
use crate::term::Stamp;
use crate::time::Time;

impl Node {
    /// The agents, and the time by which they expire; `None` without a log.
    #[doc(hidden)]
    pub fn agents(&self) -> Option<(&Arc<Agents>, Stamp)> {
        self.raft_mode.as_ref().map(|it| (&it.state().agents, it.read_stamp()))
    }

    /// Whether this node is ready, and hears from a leader.
    #[doc(hidden)]
    pub fn is_fresh(&self, now: Time) -> bool {
        self.raft_mode.as_ref().is_some_and(|it| it.is_fresh(now))
            && self.ready(now, &HostFacts::default()).ok
    }

    /// Proposes an enrolment, if there is a leader. Only the state shows the outcome.
    #[doc(hidden)]
    pub fn on_enrol_request(
        &mut self,
        enrol_request: AgentEnrolRequest,
        effects: &mut Effects<Self>,
    ) {
        self.with_raft_mode(effects, |it, inner| {
            it.submit_own(&Command::Enrol(enrol_request), inner);
        });
    }
}

//! Commands about agents, and the leases that a restore holds for them.

use std::sync::Arc;

use distdb_protocol::access::Scope;
use distdb_protocol::access::{Actor, ROLE};
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::agents::AgentInvite;
use distdb_protocol::time::millis;

use crate::kv::agents::{AgentEnrolRequest, SERVICE_HOLD};
use crate::kv::lease::Lease;
use crate::kv::outcome::{Outcome, Refused};
use crate::kv::state::{EntryApplyContext, State};

/// The key prefix under which `distdbctl register` lists services.
const SERVICES: &str = "services/";

impl State {
    pub(super) fn invite_agents(
        &mut self,
        invite: &AgentInvite,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let now = self.stamp(step);
        Arc::make_mut(&mut self.agents).invite(invite, step.index, now)
    }

    /// Enrols an agent (a non-member node that relays clients' requests), or renews its enrolment.
    /// `replaced` is set if it takes over the name of a long-absent agent, and is the log index at
    /// which that old agent enrolled.
    pub(super) fn enrol_agent(
        &mut self,
        request: &AgentEnrolRequest,
        replaced: Option<u64>,
        step: &EntryApplyContext<'_>,
    ) -> Outcome {
        let now = self.stamp(step);
        let agents = Arc::make_mut(&mut self.agents);
        match replaced {
            Some(replaced) => agents.replace(request, replaced, step.index, now),
            None => agents.on_enrol_request(request, step.index, now),
        }
        if agents.get(&request.name, request.key, now).is_some() {
            self.release_services(&request.name);
        }
        Outcome::Ticked
    }

    pub(super) fn revoke_agent(
        &mut self,
        name: &NodeName,
        step: &EntryApplyContext<'_>,
    ) -> Outcome {
        let now = self.stamp(step);
        let outcome = Arc::make_mut(&mut self.agents).revoke(name, now);
        self.release_services(name);
        outcome
    }

    /// After a backup is restored, extends the leases of services that were registered through
    /// agents (non-member nodes that relay clients' requests). Returns how many leases it extended.
    ///
    /// Each agent must first enrol again with a new token. Until then its services can't renew
    /// their leases, which would expire. Leases that hold or wait for locks are not extended,
    /// because other clients need those locks.
    pub fn hold_services_of_agents(&mut self) -> usize {
        let hold_ms = millis(SERVICE_HOLD);
        let is_held = |lease: &Lease| {
            lease.has_key_in(Scope { who: "", prefix: SERVICES, key: None })
                && lease.locks.is_empty()
                && lease.remaining_ms(self.log_ms) < hold_ms
        };
        let leases = self.leases.iter().filter(|(_, lease)| is_held(lease));
        let leases = leases.filter_map(|(id, lease)| Some((id, agent_of(lease.owner.as_ref()?)?)));
        // The backup lists the agents that were enrolled. An agent that it omits had been revoked,
        // so don't extend that agent's leases. Backups from earlier releases have no such list;
        // then extend the leases of all agents.
        let names_none = self.agents.awaited_count() == 0;
        let leases = leases.filter(|(_, (name, _))| names_none || self.agents.is_awaited(name));
        let mut count = 0;
        for (lease, agent) in leases.collect::<Vec<_>>() {
            if Arc::make_mut(&mut self.agents).hold_lease(agent, lease, self.log_ms) {
                self.leases.end_at(lease, self.log_ms.saturating_add(hold_ms));
                count += 1;
            }
        }
        count
    }

    /// Ends the grace period for the services that were registered through the agent `name`.
    ///
    /// After a restore, the leases of these services are extended to give the agent time to enrol
    /// again. This cuts them back to their normal TTL. Call it once the agent has enrolled or been
    /// revoked.
    fn release_services(&mut self, name: &NodeName) {
        for id in Arc::make_mut(&mut self.agents).stop_awaiting(name) {
            if self
                .leases
                .get(id)
                .is_some_and(|lease| lease.remaining_ms(self.log_ms) > lease.ttl_ms)
            {
                self.leases.keep_alive(id, self.log_ms);
            }
        }
    }
}

/// Returns the name and the role of the agent through which `actor` connected; `None` if it did not
/// connect through an agent.
fn agent_of(actor: &Actor) -> Option<(NodeName, NodeName)> {
    let (_, _, node) = actor.parts()?;
    Some((node.parse().ok()?, actor.user_or_role().strip_prefix(ROLE)?.parse().ok()?))
}

//! The agents that a restored cluster had before its restore.
//!
//! A backup has no credentials, because a copy of the cluster could otherwise take over the agents.
//! So each agent needs a new token after a restore. Until it has enrolled again, it is *awaited*:
//! it counts as away, and its services stay listed for a while. An awaited agent has no access, and
//! its name is not reserved.

use std::time::Duration;

use distdb_protocol::identity::{LeaseId, NodeName};
use distdb_protocol::term::Stamp;
use distdb_protocol::time::millis;
use serde::{Deserialize, Serialize};

use crate::kv::agents::{ABSENCE_MS_MAX, AGENTS_MAX, Agents};

/// How long an agent's services stay listed after the cluster is restored from a backup, while the
/// agent has not enrolled again.
pub const SERVICE_HOLD: Duration = Duration::from_mins(30);

/// The most leases that a restore from a backup extends for one agent, to keep its services listed.
///
/// The limit keeps the agent's record in a snapshot small. It still allows several leases for each
/// client of an agent with the default client limit.
const HELD_LEASES_MAX: usize = 10_000;

/// What a backup stores about an agent. The agent's key and secrets are left out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackedUpAgent {
    name: NodeName,
    role: NodeName,
    absence_ms: u64,
}

/// An agent that was in the backup from which the cluster was restored, and has not enrolled again
/// since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedAgent {
    role: NodeName,
    /// When the cluster was restored from the backup, by the clock of the Raft log.
    since_ms: u64,
    absence_ms: u64,
    /// The leases of the agent's services. Restoring the backup has extended them, so that the
    /// services stay listed while the agent enrols again.
    leases: Vec<LeaseId>,
}

impl AwaitedAgent {
    fn new(role: NodeName, since_ms: u64, absence_ms: u64) -> Self {
        Self { role, since_ms, absence_ms: absence_ms.min(ABSENCE_MS_MAX), leases: Vec::new() }
    }

    fn has_expired(&self, now: Stamp) -> bool {
        now.log_ms.saturating_sub(self.since_ms) >= self.absence_ms
    }

    fn is_within_hold(&self, now: Stamp) -> bool {
        now.log_ms.saturating_sub(self.since_ms) < millis(SERVICE_HOLD)
    }

    /// Whether to report this agent as missing after a restore from a backup.
    ///
    /// The agent is reported until its allowed absence is over. If the restore has extended the
    /// leases of its services, it is also reported until that extension ends. Those services will
    /// vanish unless the operator enrols the agent again.
    fn is_reported(&self, now: Stamp) -> bool {
        let holds_services = !self.leases.is_empty() && self.is_within_hold(now);
        holds_services || !self.has_expired(now)
    }

    /// Whether the cluster still waits for this agent, which lost its enrolment in a restore from a
    /// backup. The wait lasts for the agent's allowed absence or for [`SERVICE_HOLD`], whichever is
    /// longer.
    pub(super) fn is_needed(&self, now: Stamp) -> bool {
        !self.has_expired(now) || self.is_within_hold(now)
    }
}

impl Agents {
    /// Creates the agent table of a cluster that is restored from a backup. All `agents` are
    /// recorded as having to enrol again. `log_ms` is the time of the restore, by the clock of the
    /// Raft log.
    pub(crate) fn awaiting(agents: &[BackedUpAgent], log_ms: u64) -> Self {
        let row = |agent: &BackedUpAgent| {
            (agent.name.clone(), AwaitedAgent::new(agent.role.clone(), log_ms, agent.absence_ms))
        };
        Self { awaited: agents.iter().take(AGENTS_MAX).map(row).collect(), ..Self::default() }
    }

    /// Returns the agents to write to a backup. These are all enrolled agents that have not
    /// expired. If this cluster was itself restored from a backup, agents that are still reported
    /// as missing are included too.
    pub(crate) fn backed_up(&self, now: Stamp) -> Vec<BackedUpAgent> {
        let enrolled = self.enrolled.iter().filter(|(_, agent)| agent.remaining_ms(now) > 0);
        let enrolled = enrolled.map(|(name, agent)| (name, &agent.role, agent.absence_ms));
        let awaited = self.awaited.iter().filter(|(_, agent)| agent.is_reported(now));
        let awaited = awaited.map(|(name, agent)| (name, &agent.role, agent.absence_ms));
        let row = |(name, role, absence_ms): (&NodeName, &NodeName, u64)| BackedUpAgent {
            name: name.clone(),
            role: role.clone(),
            absence_ms,
        };
        enrolled.chain(awaited).map(row).collect()
    }

    /// The names and roles of the agents that have not enrolled again since the cluster was
    /// restored from a backup, and are still reported as missing.
    pub fn awaited(&self, now: Stamp) -> impl Iterator<Item = (&NodeName, &NodeName)> {
        let awaited = self.awaited.iter().filter(move |(_, agent)| agent.is_reported(now));
        awaited.map(|(name, agent)| (name, &agent.role))
    }

    /// The number of agents, including expired ones, that have not enrolled again since the cluster
    /// was restored from a backup. Meant to be called right after the restore.
    pub fn awaited_count(&self) -> usize {
        self.awaited.len()
    }

    pub(in crate::kv) fn is_awaited(&self, name: &NodeName) -> bool {
        self.awaited.contains_key(name)
    }

    /// During a restore from a backup, records that `lease` is to be extended. The lease belongs to
    /// a service of the agent `name`, and must last while that agent enrols again.
    ///
    /// Adds the agent if it is unknown. Returns `false`, without recording the lease, if the agent
    /// already has [`HELD_LEASES_MAX`] leases.
    pub(in crate::kv) fn hold_lease(
        &mut self,
        (name, role): (NodeName, NodeName),
        lease: LeaseId,
        log_ms: u64,
    ) -> bool {
        let unnamed = || AwaitedAgent::new(role, log_ms, ABSENCE_MS_MAX);
        let leases = &mut self.awaited.entry(name).or_insert_with(unnamed).leases;
        let fits = leases.len() < HELD_LEASES_MAX;
        leases.extend(fits.then_some(lease));
        fits
    }

    /// Stops waiting for the agent `name` to enrol again after a restore from a backup. Returns the
    /// leases that were kept alive for it.
    pub(in crate::kv) fn stop_awaiting(&mut self, name: &NodeName) -> Vec<LeaseId> {
        self.awaited.remove(name).map(|agent| agent.leases).unwrap_or_default()
    }
}

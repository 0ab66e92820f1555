//! The agents that a restored cluster had before its restore.
//!
//! A backup has no credentials, or a copy of the cluster could capture the agents. So each needs a
//! new token. Until it has enrolled, it is *awaited*: it counts as away, and its services stay
//! listed for a while. It is admitted nowhere, and does not hold its name.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::identity::{LeaseId, NodeName};
use crate::kv::agents::{ABSENCE_MS_MAX, AGENTS_MAX, Agents};
use crate::term::Stamp;
use crate::time::millis;

/// How long the services of an awaited agent stay listed.
pub const SERVICE_HOLD: Duration = Duration::from_mins(30);

/// Several times the clients that an agent has by default. A row of a snapshot must stay small.
const HELD_LEASES_MAX: usize = 10_000;

/// What a backup says of an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackedUpAgent {
    name: NodeName,
    role: NodeName,
    absence_ms: u64,
}

/// An agent that has not enrolled since the restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedAgent {
    role: NodeName,
    /// The restore, by the log's clock.
    since_ms: u64,
    absence_ms: u64,
    /// The leases of its services, which the restore has prolonged.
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

    /// Whether the agent is reported as missing. An expired agent still is while its services are
    /// held, because they vanish unless the operator enrols it.
    fn is_reported(&self, now: Stamp) -> bool {
        let holds_services = !self.leases.is_empty() && self.is_within_hold(now);
        holds_services || !self.has_expired(now)
    }

    /// Whether the state must keep this record. The agent's leases may outlast the agent.
    pub(super) fn is_needed(&self, now: Stamp) -> bool {
        !self.has_expired(now) || self.is_within_hold(now)
    }
}

impl Agents {
    /// The table of a cluster that is restored at this time of the log's clock.
    pub(crate) fn awaiting(agents: &[BackedUpAgent], log_ms: u64) -> Self {
        let row = |it: &BackedUpAgent| {
            (it.name.clone(), AwaitedAgent::new(it.role.clone(), log_ms, it.absence_ms))
        };
        Self { awaited: agents.iter().take(AGENTS_MAX).map(row).collect(), ..Self::default() }
    }

    /// The agents for a backup.
    pub(crate) fn backed_up(&self, now: Stamp) -> Vec<BackedUpAgent> {
        let enrolled = self.enrolled.iter().filter(|(_, it)| it.remaining_ms(now) > 0);
        let enrolled = enrolled.map(|(name, it)| (name, &it.role, it.absence_ms));
        let awaited = self.awaited.iter().filter(|(_, agent)| agent.is_reported(now));
        let awaited = awaited.map(|(name, it)| (name, &it.role, it.absence_ms));
        let row = |(name, role, absence_ms): (&NodeName, &NodeName, u64)| BackedUpAgent {
            name: name.clone(),
            role: role.clone(),
            absence_ms,
        };
        enrolled.chain(awaited).map(row).collect()
    }

    /// The names and roles of the awaited agents.
    pub(crate) fn awaited(&self, now: Stamp) -> impl Iterator<Item = (&NodeName, &NodeName)> {
        let awaited = self.awaited.iter().filter(move |(_, agent)| agent.is_reported(now));
        awaited.map(|(name, it)| (name, &it.role))
    }

    /// How many agents a state awaits that has just been restored.
    pub fn awaited_count(&self) -> usize {
        self.awaited.len()
    }

    pub(in crate::kv) fn is_awaited(&self, name: &NodeName) -> bool {
        self.awaited.contains_key(name)
    }

    /// Notes a lease of an agent, and awaits that agent. Returns whether there was space for it.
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

    /// Returns the leases that were held for it.
    pub(in crate::kv) fn stop_awaiting(&mut self, name: &NodeName) -> Vec<LeaseId> {
        self.awaited.remove(name).map(|it| it.leases).unwrap_or_default()
    }
}

//! The enrolled agents, and their invitations. Both are apart from those of members, so neither an
//! agent's key nor its token can pass as a member's.
//!
//! An enrolment expires by the log's clock, unless the agent's member renews it. So neither an
//! outage of the cluster nor a jump of a wall clock locks a fleet out.

use std::collections::BTreeMap;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub use crate::cluster::enrolment::{AgentEnrolRequest, AgentSharedSecret};
use crate::identity::{InvitationId, NAME_BYTES_MAX, NodeId, NodeName, PublicKey};
use crate::invitation::{Denial, INVITATION_BYTES_MAX, Invitation, Invitations};
use crate::kv::outcome::{Distrust, Outcome, Refused};
use crate::ops::agents::{AgentInvite, AgentPage, ListedAgent};
use crate::term::Stamp;

/// So many take about 20 MB.
const AGENTS_MAX: usize = 65_536;

/// The most bytes of an agent in a snapshot, with its use of an invitation.
const AGENT_BYTES_MAX: usize = 2 * NAME_BYTES_MAX + 4 * 32 + 7 * 10;

/// Expired agents are dropped when the table's size is a multiple of this.
const SWEEP_EVERY: usize = 256;

const _: () = assert!(AGENTS_MAX.is_multiple_of(SWEEP_EVERY));

/// A page of so many is far below the limit of an answer.
const PAGE_AGENTS_MAX: usize = 1_000;

/// The longest time that an agent may stay away: 30 days.
pub const ABSENCE_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// The bounds of the interval between renewals, each of which is a log entry.
const RENEWAL_MS_MIN: u64 = 1_000;
const RENEWAL_MS_MAX: u64 = 3_600_000;

/// What the cluster knows of an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentEnrolment {
    pub role: NodeName,
    pub key: PublicKey,
    /// The log entry that made it.
    pub index: u64,
    /// The newest first. The agent may have missed that one.
    pub secrets: [AgentSharedSecret; 2],
    invitation: InvitationId,
    renewed: Stamp,
    absence_ms: u64,
}

impl AgentEnrolment {
    /// Whether it should be renewed, for an agent that wants to be kept for `absence_ms`.
    pub fn is_due(&self, now: Stamp, absence_ms: u64) -> bool {
        let is_same = self.absence_ms == absence_ms.min(ABSENCE_MS_MAX);
        let interval_ms = if is_same { self.renewal_ms() } else { RENEWAL_MS_MIN };
        now.log_ms >= self.renewed.log_ms.saturating_add(interval_ms)
    }

    /// The time since it was made or renewed, by the log's clock.
    pub(crate) fn age_ms(&self, now: Stamp) -> u64 {
        now.log_ms.saturating_sub(self.renewed.log_ms)
    }

    fn renewal_ms(&self) -> u64 {
        (self.absence_ms / 8).clamp(RENEWAL_MS_MIN, RENEWAL_MS_MAX)
    }

    /// The agent may have left just before a renewal, and members look only once a second.
    fn remaining_ms(&self, now: Stamp) -> u64 {
        let lasts = self.absence_ms + self.renewal_ms() + 3 * RENEWAL_MS_MIN;
        self.renewed.log_ms.saturating_add(lasts).saturating_sub(now.log_ms)
    }
}

/// Why an agent is not enrolled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AgentEnrolRejection {
    #[error(
        "this agent was revoked, was replaced, or has expired; restart it with a new token from \
         distdbctl member invite --agent ROLE, one that it has never been started with"
    )]
    Revoked,
    #[error("{}", .0.to_string().replace("member invite", "member invite --agent ROLE"))]
    Invitation(#[from] Denial),
    #[error(
        "an agent is already named {0}; to replace it, get a token with distdbctl member invite \
         --agent ROLE --name {0}"
    )]
    Name(NodeName),
    #[error("the cluster has {AGENTS_MAX} agents; remove some with distdbctl member revoke")]
    Full,
}

/// An item of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub enum Row {
    Invitation(Invitation, NodeName),
    Agent(NodeName, Box<AgentEnrolment>),
    Revocations(u64),
}

/// All agents, by name. Invariant: `roles` has exactly the ids of `invitations`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Agents {
    enrolled: OrdMap<NodeName, AgentEnrolment>,
    invitations: Invitations,
    roles: BTreeMap<InvitationId, NodeName>,
    revocations: u64,
}

impl Agents {
    /// The enrolment of the agent with this name and key, unless it has expired.
    pub fn get(&self, name: &NodeName, key: PublicKey, now: Stamp) -> Option<&AgentEnrolment> {
        self.named(name, now).filter(|it| it.key == key)
    }

    pub(crate) fn named(&self, name: &NodeName, now: Stamp) -> Option<&AgentEnrolment> {
        self.enrolled.get(name).filter(|it| it.remaining_ms(now) > 0)
    }

    pub(crate) fn unexpired(&self, now: Stamp) -> impl Iterator<Item = &AgentEnrolment> {
        self.enrolled.values().filter(move |it| it.remaining_ms(now) > 0)
    }

    /// The entries that have enrolled the agents, including expired ones that are not dropped yet.
    pub(crate) fn indexes(&self) -> impl ExactSizeIterator<Item = u64> {
        self.enrolled.values().map(|it| it.index)
    }

    /// The invitations for agents.
    pub fn invitations(&self) -> &Invitations {
        &self.invitations
    }

    pub(crate) fn role_of(&self, invitation: InvitationId) -> Option<&NodeName> {
        self.roles.get(&invitation)
    }

    /// How many agents were ever revoked or replaced.
    pub fn revocations(&self) -> u64 {
        self.revocations
    }

    /// Checks that a request would enrol a new agent. Returns its invitation.
    pub fn check(
        &self,
        enrol_request: &AgentEnrolRequest,
        now: Stamp,
    ) -> Result<InvitationId, AgentEnrolRejection> {
        let AgentEnrolRequest { name, key, invitation, .. } = enrol_request;
        let id = invitation.ok_or(AgentEnrolRejection::Revoked)?;
        let invitation = self.invitations.get(id).ok_or(Denial::Unknown)?;
        // The token is still in the settings of a revoked agent.
        if invitation.used_by.contains(&user_of(*key)) {
            return Err(AgentEnrolRejection::Revoked);
        }
        invitation.check(now, user_of(*key), name, false)?;
        let is_full = || {
            self.enrolled.len() >= AGENTS_MAX
                && self.enrolled.values().all(|it| it.remaining_ms(now) > 0)
        };
        match self.named(name, now) {
            Some(_) if invitation.name.is_none() => Err(AgentEnrolRejection::Name(name.clone())),
            None if is_full() => Err(AgentEnrolRejection::Full),
            Some(_) | None => Ok(id),
        }
    }

    /// The agent of the same name and role, if only that keeps the request from enrolling.
    pub fn replaceable(&self, request: &AgentEnrolRequest, now: Stamp) -> Option<&AgentEnrolment> {
        let is_taken = matches!(self.check(request, now), Err(AgentEnrolRejection::Name(_)));
        let role = self.role_of(request.invitation?)?;
        self.named(&request.name, now).filter(|it| is_taken && it.role == *role)
    }

    /// Applies the entry at `index`, unless the name has gone to another agent than `replaced`.
    pub(super) fn replace(
        &mut self,
        request: &AgentEnrolRequest,
        replaced: u64,
        index: u64,
        now: Stamp,
    ) {
        if self.replaceable(request, now).is_some_and(|it| it.index == replaced) {
            self.revoke(&request.name, now);
            self.on_enrol_request(request, index, now);
        }
    }

    /// Applies the entry at `index`. Several members may report the same request.
    pub(super) fn on_enrol_request(
        &mut self,
        enrol_request: &AgentEnrolRequest,
        index: u64,
        now: Stamp,
    ) {
        let &AgentEnrolRequest { ref name, key, secret, absence_ms, .. } = enrol_request;
        let renewed = now;
        let absence_ms = absence_ms.min(ABSENCE_MS_MAX);
        if let Some(known) = self.get(name, key, now) {
            if known.is_due(now, absence_ms) {
                let secrets = [secret, known.secrets[0]];
                let next = AgentEnrolment { secrets, renewed, absence_ms, ..known.clone() };
                self.enrolled.insert(name.clone(), next);
            }
        } else if let Ok(invitation) = self.check(enrol_request, now) {
            if self.enrolled.len().is_multiple_of(SWEEP_EVERY) {
                self.drop_expired(now);
            }
            self.invitations.redeem(invitation, user_of(key));
            let role = self.roles[&invitation].clone();
            let secrets = [secret; 2];
            let new = AgentEnrolment { role, key, index, secrets, invitation, renewed, absence_ms };
            self.revocations += u64::from(self.enrolled.insert(name.clone(), new).is_some());
        }
    }

    fn drop_expired(&mut self, now: Stamp) {
        let expired = self.enrolled.iter().filter(|(_, it)| it.remaining_ms(now) == 0);
        for name in expired.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.enrolled.remove(&name);
        }
    }

    pub(super) fn invite(
        &mut self,
        invite: &AgentInvite,
        index: u64,
        now: Stamp,
    ) -> Result<Outcome, Refused> {
        if !self.invitations.free_slot(now) {
            return Err(Refused::Trust(Distrust::TooManyInvitations));
        }
        self.roles.retain(|id, _| self.invitations.get(*id).is_some());
        self.load(Row::Invitation(invite.terms().made(index, now), invite.role.clone()));
        Ok(Outcome::Invited(invite.verifier.id(), index))
    }

    pub(super) fn withdraw(&mut self, invitation: InvitationId) -> bool {
        self.invitations.withdraw(invitation)
    }

    pub(crate) fn forget_invitations(&mut self) {
        self.invitations = Invitations::default();
        self.roles = BTreeMap::new();
    }

    pub(super) fn revoke(&mut self, name: &NodeName, now: Stamp) -> Outcome {
        let revoked = self.enrolled.remove(name).filter(|it| it.remaining_ms(now) > 0);
        self.revocations += u64::from(revoked.is_some());
        let invitation = revoked.as_ref().and_then(|it| self.invitations.get(it.invitation));
        let open = invitation.filter(|it| it.closed(now, None).is_none());
        Outcome::AgentRevoked(revoked.is_some(), open.map(|it| it.verifier.id()))
    }

    pub(crate) fn page(&self, start: Option<&NodeName>, now: Stamp) -> AgentPage {
        let start = start.or(self.enrolled.keys().next());
        let rest = start.into_iter().flat_map(|start| self.enrolled.range(start.clone()..));
        let mut rest = rest.filter(|(_, it)| it.remaining_ms(now) > 0);
        let page = rest.by_ref().take(PAGE_AGENTS_MAX).map(|(name, it)| {
            let role = it.role.clone();
            let key = it.key.to_string();
            let expires_ms = now.unix_ms.saturating_add(it.remaining_ms(now));
            let seen_ms = it.renewed.unix_ms;
            ListedAgent::from_fields(name.clone(), role, key, seen_ms, expires_ms, None, None, None)
        });
        AgentPage::from_fields(page.collect(), rest.next().map(|(name, _)| name.clone()))
    }

    /// The approximate size; 0 if there never were agents.
    pub(super) fn bytes(&self) -> usize {
        self.enrolled.len() * AGENT_BYTES_MAX
            + self.roles.len() * (INVITATION_BYTES_MAX + NAME_BYTES_MAX)
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Row> {
        let invitations = self.invitations.iter().cloned().zip(self.roles.values().cloned());
        let agents = self.enrolled.iter();
        (invitations.map(|(invitation, role)| Row::Invitation(invitation, role)))
            .chain(agents.map(|(name, it)| Row::Agent(name.clone(), Box::new(it.clone()))))
            .chain((self.revocations > 0).then_some(Row::Revocations(self.revocations)))
    }

    /// Returns whether the row fits those before it.
    pub(super) fn load(&mut self, row: Row) -> bool {
        match row {
            Row::Invitation(invitation, role) => {
                self.roles.entry(invitation.verifier.id()).or_insert(role);
                self.invitations.next_dropped().is_none() && self.invitations.merge(invitation)
            }
            Row::Agent(name, it) => {
                it.absence_ms <= ABSENCE_MS_MAX && self.enrolled.insert(name, *it).is_none()
            }
            Row::Revocations(count) => std::mem::replace(&mut self.revocations, count) == 0,
        }
    }
}

/// How an invitation remembers an agent, which has no id.
fn user_of(key: PublicKey) -> (NodeId, PublicKey) {
    (NodeId(0), key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_list_each_agent_once_also_after_a_snapshot() {
        let agents = fleet(1_500);
        let mut loaded = Agents::default();
        assert!(agents.rows().all(|row| loaded.load(row)));
        assert_eq!(loaded, agents);
        let first = loaded.page(None, at(0));
        let second = loaded.page(first.next.as_ref(), at(0));
        assert_eq!((first.agents.len(), second.agents.len(), second.next), (1_000, 500, None));
    }

    #[test]
    fn a_new_agent_frees_the_space_of_expired_ones() {
        let mut agents = fleet(256);
        agents.on_enrol_request(&enrol_request(7), 3, at(50_000));
        agents.on_enrol_request(&enrol_request(256), 4, at(100_000));
        let names: Vec<_> = agents.enrolled.keys().map(NodeName::as_str).collect();
        assert_eq!(names, ["a256", "a7"]);
    }

    fn fleet(count: u16) -> Agents {
        let mut agents = Agents::default();
        let mut invite = AgentInvite::new(enrol_request(0).name);
        invite.uses = u32::MAX;
        agents.invite(&invite, 1, at(0)).expect("a free slot");
        for number in 0..count {
            agents.on_enrol_request(&enrol_request(number), 2, at(0));
        }
        agents
    }

    fn enrol_request(number: u16) -> AgentEnrolRequest {
        let name = format!("a{number}").parse().expect("a name");
        let key = PublicKey(std::array::from_fn(|at| number.to_le_bytes()[at % 2]));
        let invitation = Some(InvitationId(0));
        let secret = AgentSharedSecret([0; 32]);
        AgentEnrolRequest { name, key, invitation, secret, absence_ms: 60_000 }
    }

    fn at(log_ms: u64) -> Stamp {
        Stamp { log_ms, unix_ms: 0 }
    }
}

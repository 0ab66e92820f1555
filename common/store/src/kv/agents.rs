//! The enrolled agents, and the invitations for agents. Both are stored separately from those of
//! members, so an agent's key or token is never accepted as a member's.
//!
//! An enrolment expires unless the member that the agent is connected to renews it. Expiry uses the
//! log's clock, which stops while the cluster is down. So neither an outage nor a jump of a wall
//! clock locks out a fleet of agents.
//!
//! # Rules
//!
//! 1. A new key enrols with the token of an open invitation, and consumes one of its uses.
//! 2. If another agent has the name, a token that was issued for that name replaces that agent at
//!    once. Any other token of the same role replaces it once it has been away for long enough.
//! 3. From cluster version 5, a key is *former* if it has expired, or was replaced through a token
//!    without a name. A former key can return with the token that enrolled it, as long as that
//!    token would admit a new key. Returning consumes no use of the token, and replaces an agent of
//!    the same name only as a token without a name does.
//! 4. Revoking a name, or enrolling with a token for that name, bars all earlier keys of the name.
//!
//! `tests/tests/enrolment.rs` states the properties of these rules, and checks them.

mod awaited;
mod enrolment;

pub use awaited::BackedUpAgent;
pub use awaited::{AwaitedAgent, SERVICE_HOLD};
pub use enrolment::{AgentEnrolRequest, AgentSharedSecret};

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use distdb_protocol::identity::{InvitationId, NAME_BYTES_MAX, NodeId, NodeName, PublicKey};
use distdb_protocol::invitation::{Denial, INVITATION_BYTES_MAX, Invitation, Invitations};
use distdb_protocol::ops::agents::{AgentInvite, AgentPage, ListedAgent};
use distdb_protocol::term::Stamp;

use crate::kv::outcome::{Distrust, Outcome, Refused};

/// The limit on enrolled agents. A full table takes about 20 MB.
const AGENTS_MAX: usize = 65_536;

/// The most bytes that one enrolled agent adds to a snapshot: its own record, plus its entry in its
/// invitation's `used_by` list.
const AGENT_BYTES_MAX: usize = 2 * NAME_BYTES_MAX + 4 * 32 + 7 * 10;

/// Expired agents are cleaned up about once per this many enrolments: whenever an agent enrols
/// while the table's size is a multiple of this number.
const SWEEP_EVERY: usize = 256;

const _: () = assert!(AGENTS_MAX.is_multiple_of(SWEEP_EVERY));

/// The most agents in one page of the agent list. It keeps a page far below the size limit of an
/// answer to a client.
const PAGE_AGENTS_MAX: usize = 1_000;

/// The longest time that an agent may ask to stay enrolled while it is disconnected: 30 days.
pub const ABSENCE_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// The shortest and the longest interval between two renewals of an agent's enrolment. Each renewal
/// costs one Raft log entry.
const RENEWAL_MS_MIN: u64 = 1_000;
const RENEWAL_MS_MAX: u64 = 3_600_000;

/// The cluster's record of an enrolled agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentEnrolment {
    pub role: NodeName,
    pub key: PublicKey,
    /// The index of the log entry that enrolled the agent.
    pub index: u64,
    /// The last two secrets shared with the agent, newest first. The older one is kept because the
    /// agent may not have received the newest.
    pub secrets: [AgentSharedSecret; 2],
    invitation: InvitationId,
    renewed: Stamp,
    absence_ms: u64,
}

impl AgentEnrolment {
    /// Whether the agent's enrolment should be renewed now.
    ///
    /// `absence_ms` is the agent's current setting for how long it may be disconnected before its
    /// enrolment expires. If the agent has changed that setting, the renewal is due sooner.
    pub fn is_due(&self, now: Stamp, absence_ms: u64) -> bool {
        let is_same = self.absence_ms == absence_ms.min(ABSENCE_MS_MAX);
        let interval_ms = if is_same { self.renewal_ms() } else { RENEWAL_MS_MIN };
        now.log_ms >= self.renewed.log_ms.saturating_add(interval_ms)
    }

    /// The time since the enrolment was made or last renewed, by the log's clock.
    pub fn age_ms(&self, now: Stamp) -> u64 {
        now.log_ms.saturating_sub(self.renewed.log_ms)
    }

    fn renewal_ms(&self) -> u64 {
        (self.absence_ms / 8).clamp(RENEWAL_MS_MIN, RENEWAL_MS_MAX)
    }

    /// Returns the time until the agent's enrolment expires. An enrolment lasts from its last
    /// renewal for the sum of:
    ///
    /// - `absence_ms`, the time for which the agent may be disconnected;
    /// - one renewal interval, since the agent may have disconnected just before a renewal;
    /// - three seconds of slack, since members check for renewals only once a second.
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

/// One item of the agent table ([`Agents`]), as it is stored in a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub enum Row {
    Invitation(Invitation, NodeName),
    Agent(NodeName, Box<AgentEnrolment>),
    Revocations(u64),
    /// An agent that has expired or was replaced, but may enrol again with the same key. Written
    /// from cluster version 5 on.
    Former(NodeName, Box<AgentEnrolment>),
    /// An agent from a restored backup that has yet to enrol again, because backups omit agents'
    /// credentials. Snapshots contain this row from cluster version 5 on.
    Awaited(NodeName, AwaitedAgent),
}

/// A member's decision on an agent's request to enrol.
#[derive(Debug)]
pub enum AgentVerdict<'a> {
    Enrolled(&'a AgentEnrolment),
    /// The requesting agent must retry later, because another agent has its name. If both have the
    /// same role, the member that handles the request also tries to replace the other agent. That
    /// succeeds only once the other agent has been absent for long enough.
    AwaitsName {
        /// Whether the requesting agent had this name before.
        is_returning: bool,
    },
    /// The agent may enrol. The member proposes the request to Raft, and waits until that log entry
    /// is applied.
    MayEnrol,
    Refused(AgentEnrolRejection),
}

/// A cached copy of the cluster version, taken from the Raft log. Any two values compare as equal,
/// so that this cache does not affect comparisons of the replicated state.
#[derive(Debug, Clone, Copy, Default)]
struct KnownClusterVersion(u32);

impl PartialEq for KnownClusterVersion {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for KnownClusterVersion {}

/// The replicated table of enrolled agents, and the invitations with which agents enrol.
///
/// Invariants:
///
/// - Each invitation has one entry in `roles`, and there are no others.
/// - An agent (a name and a key) is never both in `enrolled` and in `former`, which holds ended
///   enrolments.
/// - `former` is empty before cluster version 5.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Agents {
    enrolled: OrdMap<NodeName, AgentEnrolment>,
    invitations: Invitations,
    roles: BTreeMap<InvitationId, NodeName>,
    revocations: u64,
    /// Agents that have expired or were replaced, but may enrol again with their original key and
    /// invitation. Expired agents move here lazily: when another agent takes their name, or at the
    /// next cleanup.
    former: OrdMap<(NodeName, PublicKey), AgentEnrolment>,
    awaited: OrdMap<NodeName, AwaitedAgent>,
    version: KnownClusterVersion,
}

impl Agents {
    pub(super) fn cluster_version(&self) -> u32 {
        self.version.0
    }

    pub(super) fn set_cluster_version(&mut self, version: u32) {
        self.version = KnownClusterVersion(version);
    }

    fn allows_former_keys(&self) -> bool {
        self.version.0 >= 5
    }

    /// Whether `key` has consumed a use of `invitation`.
    pub fn has_used(&self, key: PublicKey, invitation: InvitationId) -> bool {
        self.invitations
            .get(invitation)
            .is_some_and(|invitation| invitation.used_by.contains(&user_of(key)))
    }

    /// Whether any stored invitation was used by an agent with the public key `key`.
    pub fn has_known(&self, key: PublicKey) -> bool {
        self.invitations.iter().any(|invitation| invitation.used_by.contains(&user_of(key)))
    }

    /// Decides on an agent's request to enrol, without changing the agent table.
    ///
    /// - `enrolled`: the Raft log index of the agent's latest enrolment, if known. If this table
    ///   has only an older enrolment, the verdict is not `Enrolled`.
    /// - `logged`: the timestamp of the last applied log entry. An enrolment that has expired by
    ///   `now`, but not by `logged`, may still be renewed.
    pub fn judge(
        &self,
        request: &AgentEnrolRequest,
        enrolled: Option<u64>,
        now: Stamp,
        logged: Stamp,
    ) -> AgentVerdict<'_> {
        let known = self.get(&request.name, request.key, now);
        if let Some(known) = known.filter(|known| Some(known.index) >= enrolled) {
            return AgentVerdict::Enrolled(known);
        }
        // Only the timestamps in the Raft log decide whether an enrolment has expired. If it was
        // still valid at the last applied entry, propose a renewal, even if it looks expired or
        // outdated here. The renewal succeeds if it is logged before the enrolment expires.
        if self.get(&request.name, request.key, logged).is_some() {
            return AgentVerdict::MayEnrol;
        }
        let is_returning = self.returning(request, now).is_some();
        match self.check(request, now) {
            Ok(_) => AgentVerdict::MayEnrol,
            Err(AgentEnrolRejection::Name(_))
                if is_returning || self.replaceable(request, now).is_some() =>
            {
                AgentVerdict::AwaitsName { is_returning }
            }
            Err(rejection) => AgentVerdict::Refused(rejection),
        }
    }

    /// Finds the invitation with which an expired or replaced agent may enrol again: the one that
    /// first enrolled it.
    ///
    /// `shown` is the invitation that the agent presents now. It may be a different one, if the
    /// operator has changed the agent's token. Returns `None` unless both are for the same role.
    pub fn invitation_for_return(
        &self,
        request: &AgentEnrolRequest,
        shown: InvitationId,
        now: Stamp,
    ) -> Option<InvitationId> {
        let former = self.former_of(request, now)?;
        (self.role_of(shown) == Some(&former.role)).then_some(former.invitation)
    }

    /// If the requesting agent was enrolled before and has expired or was replaced, returns that
    /// old enrolment. The request must present the same invitation that the agent used then.
    fn returning(&self, request: &AgentEnrolRequest, now: Stamp) -> Option<&AgentEnrolment> {
        self.former_of(request, now).filter(|former| Some(former.invitation) == request.invitation)
    }

    fn former_of(&self, request: &AgentEnrolRequest, now: Stamp) -> Option<&AgentEnrolment> {
        let AgentEnrolRequest { name, key, .. } = request;
        let expired = self
            .enrolled
            .get(name)
            .filter(|agent| agent.key == *key && agent.remaining_ms(now) == 0);
        let former = expired.or_else(|| self.former.get(&(name.clone(), *key)));
        former.filter(|_| self.allows_former_keys())
    }

    /// The enrolment of the agent with this name and key, unless it has expired.
    pub fn get(&self, name: &NodeName, key: PublicKey, now: Stamp) -> Option<&AgentEnrolment> {
        self.named(name, now).filter(|agent| agent.key == key)
    }

    /// The enrolment of the agent `name`, whatever its key, unless the enrolment has expired.
    pub fn named(&self, name: &NodeName, now: Stamp) -> Option<&AgentEnrolment> {
        self.enrolled.get(name).filter(|agent| agent.remaining_ms(now) > 0)
    }

    /// The enrolments that have not expired, in the order of the agents' names.
    pub fn unexpired(&self, now: Stamp) -> impl Iterator<Item = &AgentEnrolment> {
        self.enrolled.values().filter(move |agent| agent.remaining_ms(now) > 0)
    }

    /// The log indexes at which the agents enrolled, including expired agents not yet dropped.
    pub fn indexes(&self) -> impl ExactSizeIterator<Item = u64> {
        self.enrolled.values().map(|agent| agent.index)
    }

    /// The invitations for agents.
    pub fn invitations(&self) -> &Invitations {
        &self.invitations
    }

    /// The role that an agent gets if it enrols with `invitation`.
    pub fn role_of(&self, invitation: InvitationId) -> Option<&NodeName> {
        self.roles.get(&invitation)
    }

    /// How many agents were ever revoked or replaced.
    pub fn revocations(&self) -> u64 {
        self.revocations
    }

    /// Checks whether an agent that is not currently enrolled may enrol, for the first time or
    /// again. Returns the invitation that it would use.
    pub fn check(
        &self,
        enrol_request: &AgentEnrolRequest,
        now: Stamp,
    ) -> Result<InvitationId, AgentEnrolRejection> {
        let AgentEnrolRequest { name, key, invitation, .. } = enrol_request;
        let id = invitation.ok_or(AgentEnrolRejection::Revoked)?;
        let invitation = self.invitations.get(id).ok_or(Denial::Unknown)?;
        let is_returning =
            self.returning(enrol_request, now).is_some() && invitation.closed(now, None).is_none();
        if !is_returning {
            // Refuse an agent that has used this invitation before, unless it returns after it
            // expired or was replaced. A revoked agent still has the invitation's token in its
            // settings, and must not be able to enrol with it again.
            if self.has_used(*key, id) {
                return Err(AgentEnrolRejection::Revoked);
            }
            invitation.check(now, user_of(*key), name, false)?;
        }
        let is_full = || {
            self.enrolled.len() >= AGENTS_MAX
                && self.enrolled.values().all(|agent| agent.remaining_ms(now) > 0)
        };
        match self.named(name, now) {
            Some(_) if is_returning || invitation.name.is_none() => {
                Err(AgentEnrolRejection::Name(name.clone()))
            }
            None if is_full() => Err(AgentEnrolRejection::Full),
            Some(_) | None => Ok(id),
        }
    }

    /// Returns the enrolled agent that the requesting agent could replace: one with the same name
    /// and role. Returns `None` unless checking the request fails with a name conflict.
    pub fn replaceable(&self, request: &AgentEnrolRequest, now: Stamp) -> Option<&AgentEnrolment> {
        let is_taken = matches!(self.check(request, now), Err(AgentEnrolRejection::Name(_)));
        let role = self.role_of(request.invitation?)?;
        self.named(&request.name, now).filter(|agent| is_taken && agent.role == *role)
    }

    /// Replaces an enrolled agent by the requesting agent, which has the same name. An enrolment is
    /// identified by its Raft log index: `replaced` is the old one, and `index` the new one. Does
    /// nothing if the old enrolment no longer holds the name.
    pub(super) fn replace(
        &mut self,
        request: &AgentEnrolRequest,
        replaced: u64,
        index: u64,
        now: Stamp,
    ) {
        if self.replaceable(request, now).is_some_and(|agent| agent.index == replaced) {
            self.revocations += 1;
            self.make_former(&request.name);
            self.on_enrol_request(request, index, now);
        }
    }

    /// Applies the log entry at `index`, which enrols an agent or renews its enrolment.
    ///
    /// Several members may propose the same request. A duplicate counts as a renewal, and is
    /// ignored unless a renewal is due.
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
            // An agent that returns after it expired or was replaced keeps the secrets that it
            // shared with the cluster. It would not know a new secret.
            let kept_secrets = self.returning(enrol_request, now).map(|former| former.secrets);
            if self.enrolled.len().is_multiple_of(SWEEP_EVERY) {
                self.drop_expired(now);
            }
            self.revocations += u64::from(self.make_former(name));
            self.former.remove(&(name.clone(), key));
            let is_named = self
                .invitations
                .get(invitation)
                .is_some_and(|invitation| invitation.name.is_some());
            if is_named && kept_secrets.is_none() {
                self.bar_former(name);
            }
            self.invitations.redeem(invitation, user_of(key));
            let role = self.roles[&invitation].clone();
            let secrets = kept_secrets.unwrap_or([secret; 2]);
            let new = AgentEnrolment { role, key, index, secrets, invitation, renewed, absence_ms };
            self.enrolled.insert(name.clone(), new);
        }
    }

    /// Ends the enrolment of the agent `name`. Returns `false` if there was none, not even an
    /// expired one.
    ///
    /// The record moves to `former`, so that the agent can enrol again with the same key. It is
    /// dropped instead before cluster version 5, or if `former` is full.
    fn make_former(&mut self, name: &NodeName) -> bool {
        let Some(ended) = self.enrolled.remove(name) else { return false };
        if self.allows_former_keys() && self.former.len() < AGENTS_MAX {
            self.former.insert((name.clone(), ended.key), ended);
        }
        true
    }

    /// Deletes the records in `former` of expired or replaced agents named `name`, so that those
    /// agents can't enrol again with their old invitations. Returns one of the records, if there
    /// were any.
    fn bar_former(&mut self, name: &NodeName) -> Option<AgentEnrolment> {
        let [first, last] = [u8::MIN, u8::MAX].map(|byte| (name.clone(), PublicKey([byte; 32])));
        let keys: Vec<_> = self.former.range(first..=last).map(|(key, _)| key.clone()).collect();
        keys.iter().fold(None, |_, key| self.former.remove(key))
    }

    fn drop_expired(&mut self, now: Stamp) {
        let expired = self.enrolled.iter().filter(|(_, agent)| agent.remaining_ms(now) == 0);
        for name in expired.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.make_former(&name);
        }
        self.drop_unneeded(now);
    }

    /// Frees two kinds of records:
    ///
    /// - expired or replaced agents (`former`) that can't enrol again, because their invitation is
    ///   no longer usable;
    /// - agents from a restored backup (`awaited`) that have not enrolled again in time.
    fn drop_unneeded(&mut self, now: Stamp) {
        let open =
            self.invitations.iter().filter(|invitation| invitation.closed(now, None).is_none());
        let open: BTreeSet<_> = open.map(|invitation| invitation.verifier.id()).collect();
        let former = std::mem::take(&mut self.former).into_iter();
        self.former = former.filter(|(_, agent)| open.contains(&agent.invitation)).collect();
        let awaited = std::mem::take(&mut self.awaited).into_iter();
        self.awaited = awaited.filter(|(_, agent)| agent.is_needed(now)).collect();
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
        self.drop_unneeded(now);
        self.load(Row::Invitation(invite.terms().made(index, now), invite.role.clone()));
        Ok(Outcome::Invited(invite.verifier.id(), index))
    }

    pub(super) fn withdraw(&mut self, invitation: InvitationId) -> bool {
        self.invitations.withdraw(invitation)
    }

    /// Drops all invitations for agents, and the former agents that could enrol again with them.
    pub fn forget_invitations(&mut self) {
        self.invitations = Invitations::default();
        self.roles = BTreeMap::new();
        self.former = OrdMap::new();
    }

    pub(super) fn revoke(&mut self, name: &NodeName, now: Stamp) -> Outcome {
        let is_known = |agent: &AgentEnrolment| self.version.0 >= 5 || agent.remaining_ms(now) > 0;
        let revoked = self.enrolled.remove(name).filter(is_known);
        self.revocations += u64::from(revoked.is_some());
        let former = self.bar_former(name);
        let revoked = revoked.or(former);
        let was_awaited = self.awaited.contains_key(name);
        let invitation = revoked.as_ref().and_then(|agent| self.invitations.get(agent.invitation));
        let open = invitation.filter(|invitation| invitation.closed(now, None).is_none());
        Outcome::AgentRevoked(
            revoked.is_some() || was_awaited,
            open.map(|invitation| invitation.verifier.id()),
        )
    }

    /// Lists one page of the unexpired agents, from the name `start` on, or else from the first.
    pub fn page(&self, start: Option<&NodeName>, now: Stamp) -> AgentPage {
        let start = start.or(self.enrolled.keys().next());
        let rest = start.into_iter().flat_map(|start| self.enrolled.range(start.clone()..));
        let mut rest = rest.filter(|(_, agent)| agent.remaining_ms(now) > 0);
        let page = rest.by_ref().take(PAGE_AGENTS_MAX).map(|(name, agent)| {
            let role = agent.role.clone();
            let key = agent.key.to_string();
            let expires_ms = now.unix_ms.saturating_add(agent.remaining_ms(now));
            let seen_ms = agent.renewed.unix_ms;
            ListedAgent::from_fields(name.clone(), role, key, seen_ms, expires_ms, None, None, None)
        });
        AgentPage::from_fields(page.collect(), rest.next().map(|(name, _)| name.clone()))
    }

    /// The approximate size of the table in bytes; 0 if there never were agents.
    pub(super) fn bytes(&self) -> usize {
        (self.enrolled.len() + self.former.len() + self.awaited.len()) * AGENT_BYTES_MAX
            + self.roles.len() * (INVITATION_BYTES_MAX + NAME_BYTES_MAX)
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Row> {
        let invitations = self.invitations.iter().cloned().zip(self.roles.values().cloned());
        let agents = self.enrolled.iter();
        (invitations.map(|(invitation, role)| Row::Invitation(invitation, role)))
            .chain(agents.map(|(name, agent)| Row::Agent(name.clone(), Box::new(agent.clone()))))
            .chain((self.revocations > 0).then_some(Row::Revocations(self.revocations)))
            .chain(
                self.former
                    .iter()
                    .map(|((name, _), agent)| Row::Former(name.clone(), Box::new(agent.clone()))),
            )
            .chain(
                self.awaited.iter().map(|(name, agent)| Row::Awaited(name.clone(), agent.clone())),
            )
    }

    /// Loads a row of a snapshot. Returns `false` if it is a duplicate, or exceeds a limit.
    pub(super) fn load(&mut self, row: Row) -> bool {
        match row {
            Row::Invitation(invitation, role) => {
                self.roles.entry(invitation.verifier.id()).or_insert(role);
                self.invitations.next_dropped().is_none() && self.invitations.merge(invitation)
            }
            Row::Agent(name, agent) => {
                agent.absence_ms <= ABSENCE_MS_MAX && self.enrolled.insert(name, *agent).is_none()
            }
            Row::Revocations(count) => std::mem::replace(&mut self.revocations, count) == 0,
            Row::Former(name, agent) => self.former.insert((name, agent.key), *agent).is_none(),
            Row::Awaited(name, agent) => self.awaited.insert(name, agent).is_none(),
        }
    }

    /// Panics if an invariant of this type is broken. Reads every agent.
    pub(super) fn check_invariants(&self) {
        self.check_cheap_invariants();
        let invited = self.invitations.iter().map(|invitation| invitation.verifier.id());
        assert!(invited.eq(self.roles.keys().copied()), "`roles` has the ids of `invitations`");
        for (name, agent) in &self.enrolled {
            let is_former = self.former.contains_key(&(name.clone(), agent.key));
            assert!(!is_former, "no key is both enrolled and former under one name");
        }
        // Snapshots do not store the cluster version, so 0 means that it is not known yet after
        // loading.
        if self.version.0 != 0 && !self.allows_former_keys() {
            assert!(self.former.is_empty(), "there are no former keys before cluster version 5");
        }
    }

    /// Checks the invariants that take constant time.
    pub(super) fn check_cheap_invariants(&self) {
        assert_eq!(self.roles.len(), self.invitations.iter().len(), "each invitation has a role");
    }
}

/// Returns the entry that records an agent in an invitation's `used_by` list. Agents have no node
/// id, so the id is 0.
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

    #[test]
    fn before_version_5_an_expired_agent_leaves_no_former_key() {
        for (version, former) in [(4, 0), (5, 256)] {
            let mut agents = fleet(256);
            agents.set_cluster_version(version);
            agents.on_enrol_request(&enrol_request(256), 3, at(100_000));
            assert_eq!(agents.former.len(), former, "version {version}");
        }
    }

    #[test]
    fn before_version_5_an_expired_agent_is_not_revoked() {
        for (version, revocations) in [(4, 0), (5, 1)] {
            let mut agents = fleet(1);
            agents.set_cluster_version(version);
            agents.revoke(&enrol_request(0).name, at(100_000));
            assert_eq!(agents.revocations(), revocations, "version {version}");
        }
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

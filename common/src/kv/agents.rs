//! The enrolled agents, and their invitations. Both are apart from those of members, so neither an
//! agent's key nor its token can pass as a member's.
//!
//! An enrolment expires by the log's clock, unless the agent's member renews it. So neither an
//! outage of the cluster nor a jump of a wall clock locks a fleet out.
//!
//! # Rules
//!
//! 1. A new key enrols with an open token, and takes one of its uses.
//! 2. If its name is taken, a token with that name replaces the namesake at once. Any other token
//!    of the same role does so once the namesake has been away for long enough.
//! 3. From cluster version 5, a key that has expired, or was replaced without a name, is *former*.
//!    It returns with the token that enrolled it, while that would admit a new key. It takes no
//!    use, and replaces a namesake only as a token without a name does.
//! 4. A revocation, and a token with a name, bar all earlier keys of that name.
//!
//! `tests/tests/enrolment.rs` states the properties of these rules, and checks them.

mod awaited;

pub(crate) use awaited::BackedUpAgent;
pub use awaited::{AwaitedAgent, SERVICE_HOLD};

use std::collections::{BTreeMap, BTreeSet};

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
    /// From cluster version 5 on.
    Former(NodeName, Box<AgentEnrolment>),
    /// From cluster version 5 on.
    Awaited(NodeName, AwaitedAgent),
}

/// What a member answers an agent.
#[derive(Debug)]
#[doc(hidden)]
pub enum AgentVerdict<'a> {
    Enrolled(&'a AgentEnrolment),
    /// The member proposes the request, and the agent asks again until its namesake is replaced.
    AwaitsName {
        is_returning: bool,
    },
    /// The member proposes the request, and waits for that entry.
    MayEnrol,
    Refused(AgentEnrolRejection),
}

/// The log has it, so it is no part of the state.
#[derive(Debug, Clone, Copy, Default)]
struct KnownClusterVersion(u32);

impl PartialEq for KnownClusterVersion {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for KnownClusterVersion {}

/// All agents, by name.
///
/// Invariants: `roles` has exactly the ids of `invitations`. No key is both enrolled and former
/// under one name. `former` is empty before cluster version 5.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Agents {
    enrolled: OrdMap<NodeName, AgentEnrolment>,
    invitations: Invitations,
    roles: BTreeMap<InvitationId, NodeName>,
    revocations: u64,
    /// An expired key stays in `enrolled` until its place is needed.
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

    fn lets_return(&self) -> bool {
        self.version.0 >= 5
    }

    /// Whether a key has taken a use of an invitation.
    pub fn has_used(&self, key: PublicKey, invitation: InvitationId) -> bool {
        self.invitations.get(invitation).is_some_and(|it| it.used_by.contains(&user_of(key)))
    }

    /// Whether a key has enrolled with any invitation that is still kept.
    pub fn has_known(&self, key: PublicKey) -> bool {
        self.invitations.iter().any(|it| it.used_by.contains(&user_of(key)))
    }

    /// Decides on an agent that was last enrolled by the entry at `enrolled`. `logged` is the time
    /// of the last applied entry, which `now` may be ahead of.
    pub fn judge(
        &self,
        request: &AgentEnrolRequest,
        enrolled: Option<u64>,
        now: Stamp,
        logged: Stamp,
    ) -> AgentVerdict<'_> {
        let known = self.get(&request.name, request.key, now);
        if let Some(known) = known.filter(|it| Some(it.index) >= enrolled) {
            return AgentVerdict::Enrolled(known);
        }
        // If it only seems to have expired, the entry of its renewal decides.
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

    /// The invitation that has enrolled a former key, if that key has `shown` one of the same role.
    /// The token in its settings may have been renewed since.
    #[doc(hidden)]
    pub fn invitation_for_return(
        &self,
        request: &AgentEnrolRequest,
        shown: InvitationId,
        now: Stamp,
    ) -> Option<InvitationId> {
        let former = self.former_of(request, now)?;
        (self.role_of(shown) == Some(&former.role)).then_some(former.invitation)
    }

    /// The former enrolment of a key that asks with the invitation of that enrolment.
    fn returning(&self, request: &AgentEnrolRequest, now: Stamp) -> Option<&AgentEnrolment> {
        self.former_of(request, now).filter(|it| Some(it.invitation) == request.invitation)
    }

    fn former_of(&self, request: &AgentEnrolRequest, now: Stamp) -> Option<&AgentEnrolment> {
        let AgentEnrolRequest { name, key, .. } = request;
        let expired =
            self.enrolled.get(name).filter(|it| it.key == *key && it.remaining_ms(now) == 0);
        let former = expired.or_else(|| self.former.get(&(name.clone(), *key)));
        former.filter(|_| self.lets_return())
    }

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

    /// Checks that a request would enrol a new or a former key. Returns its invitation.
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
            // The token is still in the settings of a revoked agent.
            if self.has_used(*key, id) {
                return Err(AgentEnrolRejection::Revoked);
            }
            invitation.check(now, user_of(*key), name, false)?;
        }
        let is_full = || {
            self.enrolled.len() >= AGENTS_MAX
                && self.enrolled.values().all(|it| it.remaining_ms(now) > 0)
        };
        match self.named(name, now) {
            Some(_) if is_returning || invitation.name.is_none() => {
                Err(AgentEnrolRejection::Name(name.clone()))
            }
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
            self.revocations += 1;
            self.make_former(&request.name);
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
            // A returning agent knows only its old secrets.
            let kept_secrets = self.returning(enrol_request, now).map(|it| it.secrets);
            if self.enrolled.len().is_multiple_of(SWEEP_EVERY) {
                self.drop_expired(now);
            }
            self.revocations += u64::from(self.make_former(name));
            self.former.remove(&(name.clone(), key));
            let is_named = self.invitations.get(invitation).is_some_and(|it| it.name.is_some());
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

    /// Ends the enrolment of a name. Returns whether it had one, even an expired one.
    fn make_former(&mut self, name: &NodeName) -> bool {
        let Some(ended) = self.enrolled.remove(name) else { return false };
        if self.lets_return() && self.former.len() < AGENTS_MAX {
            self.former.insert((name.clone(), ended.key), ended);
        }
        true
    }

    /// Returns one of the enrolments, if the name had any.
    fn bar_former(&mut self, name: &NodeName) -> Option<AgentEnrolment> {
        let [first, last] = [u8::MIN, u8::MAX].map(|it| (name.clone(), PublicKey([it; 32])));
        let keys: Vec<_> = self.former.range(first..=last).map(|(key, _)| key.clone()).collect();
        keys.iter().fold(None, |_, key| self.former.remove(key))
    }

    fn drop_expired(&mut self, now: Stamp) {
        let expired = self.enrolled.iter().filter(|(_, it)| it.remaining_ms(now) == 0);
        for name in expired.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.make_former(&name);
        }
        self.drop_needless(now);
    }

    /// Drops the keys that can't return any more, and the awaited agents whose time is over.
    fn drop_needless(&mut self, now: Stamp) {
        let open = self.invitations.iter().filter(|it| it.closed(now, None).is_none());
        let open: BTreeSet<_> = open.map(|it| it.verifier.id()).collect();
        let former = std::mem::take(&mut self.former).into_iter();
        self.former = former.filter(|(_, it)| open.contains(&it.invitation)).collect();
        let awaited = std::mem::take(&mut self.awaited).into_iter();
        self.awaited = awaited.filter(|(_, it)| it.is_needed(now)).collect();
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
        self.drop_needless(now);
        self.load(Row::Invitation(invite.terms().made(index, now), invite.role.clone()));
        Ok(Outcome::Invited(invite.verifier.id(), index))
    }

    pub(super) fn withdraw(&mut self, invitation: InvitationId) -> bool {
        self.invitations.withdraw(invitation)
    }

    pub(crate) fn forget_invitations(&mut self) {
        self.invitations = Invitations::default();
        self.roles = BTreeMap::new();
        self.former = OrdMap::new();
    }

    pub(super) fn revoke(&mut self, name: &NodeName, now: Stamp) -> Outcome {
        let is_known = |it: &AgentEnrolment| self.version.0 >= 5 || it.remaining_ms(now) > 0;
        let revoked = self.enrolled.remove(name).filter(is_known);
        self.revocations += u64::from(revoked.is_some());
        let former = self.bar_former(name);
        let revoked = revoked.or(former);
        let was_awaited = self.awaited.contains_key(name);
        let invitation = revoked.as_ref().and_then(|it| self.invitations.get(it.invitation));
        let open = invitation.filter(|it| it.closed(now, None).is_none());
        Outcome::AgentRevoked(revoked.is_some() || was_awaited, open.map(|it| it.verifier.id()))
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
        (self.enrolled.len() + self.former.len() + self.awaited.len()) * AGENT_BYTES_MAX
            + self.roles.len() * (INVITATION_BYTES_MAX + NAME_BYTES_MAX)
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Row> {
        let invitations = self.invitations.iter().cloned().zip(self.roles.values().cloned());
        let agents = self.enrolled.iter();
        (invitations.map(|(invitation, role)| Row::Invitation(invitation, role)))
            .chain(agents.map(|(name, it)| Row::Agent(name.clone(), Box::new(it.clone()))))
            .chain((self.revocations > 0).then_some(Row::Revocations(self.revocations)))
            .chain(
                self.former
                    .iter()
                    .map(|(it, was)| Row::Former(it.0.clone(), Box::new(was.clone()))),
            )
            .chain(self.awaited.iter().map(|(name, it)| Row::Awaited(name.clone(), it.clone())))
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
            Row::Former(name, it) => self.former.insert((name, it.key), *it).is_none(),
            Row::Awaited(name, it) => self.awaited.insert(name, it).is_none(),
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

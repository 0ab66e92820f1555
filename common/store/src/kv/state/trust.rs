//! Commands about invitations, access rules and the URLs of members.

use std::sync::Arc;

use distdb_protocol::access::{
    AccessRule, Actor, PACKAGED_GROUP, RULES_MAX, Right, Rules, STRICT_VERSION, WHO_BYTES_MAX,
};
use distdb_protocol::identity::{InvitationId, LeaseId};
use distdb_protocol::invitation::{INVITATION_BYTES_MAX, Invitation, Verifier};
use distdb_protocol::ops::access::{Allow, Disallow};
use distdb_protocol::ops::forming::Secrets;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::trust::Invite;
use distdb_protocol::ops::urls::MemberUrls;
use distdb_protocol::ops::view::LeaseUse;
use distdb_protocol::sizes::KEY_BYTES_MAX;
use distdb_protocol::term::Stamp;

use crate::kv::outcome::{Distrust, Outcome, Refused};
use crate::kv::secrets;
use crate::kv::state::{EntryApplyContext, State};

/// The Unix user of the package's DNS server.
const DNS_USER: &str = "distdb-dns";

/// The cluster version at which a cluster from before [`STRICT_VERSION`] gets a rule for
/// [`DNS_USER`].
const DNS_RULE_VERSION: u32 = 7;

impl State {
    pub(super) fn invite(
        &mut self,
        invite: &Invite,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let now = self.stamp(step);
        if !self.invitations.free_slot(now) {
            return Err(Refused::Trust(Distrust::TooManyInvitations));
        }
        self.invitations.merge(invite.made(step.index, now));
        Ok(Outcome::Invited(invite.verifier.id(), step.index))
    }

    pub(super) fn change_secrets(
        &mut self,
        update: &Secrets,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let change = secrets::change(&self.invitations, update).map_err(Refused::Trust)?;
        self.merge_secret(change, step)
    }

    pub(super) fn adopt_secret(
        &mut self,
        secret: Verifier,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let is_adopted = self.invitations.would_adopt(secret.id());
        self.merge_secret(is_adopted.then(|| Invitation::of_secret(secret)), step)
    }

    fn merge_secret(
        &mut self,
        change: Option<Invitation>,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let now = self.stamp(step);
        if change.as_ref().is_some_and(|secret| !secret.is_withdrawn)
            && !self.invitations.free_slot(now)
        {
            return Err(Refused::Trust(Distrust::TooManyInvitations));
        }
        let changed = change.is_some_and(|secret| self.invitations.merge(secret));
        Ok(Outcome::Secrets(self.invitations.secrets(), changed))
    }

    pub(super) fn close_invitation(&mut self, id: InvitationId) -> Result<Outcome, Refused> {
        let is_token = self.invitations.get(id).is_some_and(|invitation| !invitation.is_secret());
        (is_token && self.invitations.withdraw(id) || Arc::make_mut(&mut self.agents).withdraw(id))
            .then_some(Outcome::Withdrawn(id))
            .ok_or(Refused::Trust(Distrust::NoInvitation))
    }

    pub(super) fn stamp(&self, step: &EntryApplyContext<'_>) -> Stamp {
        Stamp { log_ms: self.log_ms, unix_ms: step.author.unix_ms }
    }

    pub(super) fn set_urls(&mut self, update: &MemberUrls) -> Result<Outcome, Refused> {
        let member = update.member.filter(|_| update.check().is_ok()).ok_or(Refused::Unreadable)?;
        let before = match update.urls.as_slice() {
            [] => self.client_urls.remove(&member),
            urls => self.client_urls.insert(member, urls.to_vec()),
        };
        Ok(Outcome::UrlsSet(before.unwrap_or_default() != update.urls))
    }

    /// Applies a configuration entry with the cluster version `version`.
    ///
    /// A new cluster gets a rule for the DNS server. If an existing one reaches the version at
    /// which rules always apply, and has none for users, `admins` keep their access. At
    /// version 7, an older cluster gets the DNS server's rule too.
    pub fn enter_version(&mut self, version: u32, admins: &[String]) {
        let before = self.agents.cluster_version();
        self.set_cluster_version(version);
        let reaches = |threshold| before < threshold && threshold <= version;
        if reaches(STRICT_VERSION) && before == 0 {
            self.allow_dns();
        } else if reaches(STRICT_VERSION) {
            self.keep_open_to(admins);
        }
        if reaches(DNS_RULE_VERSION) {
            self.keep_open_to_dns();
        }
    }

    /// Gives the DNS server a rule of its own, if it has none and depends on that of
    /// [`PACKAGED_GROUP`]. That group's rule can then be removed. Returns whether it was added.
    pub fn keep_open_to_dns(&mut self) -> bool {
        let is_groups_admin =
            |rule: AccessRule| rule.who == PACKAGED_GROUP && rule.rights.contains(&Right::Admin);
        let is_added = !self.rules.names(DNS_USER)
            && self.rules.len() < RULES_MAX
            && self.rules.rows().any(is_groups_admin);
        if is_added {
            self.allow_dns();
        }
        is_added
    }

    fn allow_dns(&mut self) {
        Arc::make_mut(&mut self.rules).allow(DNS_USER, &[Right::Read], "services/");
    }

    /// Grants `admin` to `admins`, unless a rule names a local user or group. Without such a rule,
    /// they were administrators before the rules always applied.
    pub fn keep_open_to(&mut self, admins: &[String]) {
        if !self.rules.has_local() {
            for who in admins {
                Arc::make_mut(&mut self.rules).allow(who, &[Right::Admin], "");
            }
        }
    }

    pub(super) fn allow(&mut self, allow: &Allow) -> Result<Outcome, Refused> {
        let mut rules = Rules::clone(&self.rules);
        rules.allow(&allow.who, &allow.rights, &allow.prefix);
        self.set_rules(rules, allow.yes)
    }

    pub(super) fn disallow(&mut self, removal: &Disallow) -> Result<Outcome, Refused> {
        let mut rules = Rules::clone(&self.rules);
        rules.remove(&removal.who, removal.rights.as_deref(), removal.prefix.as_deref());
        if rules == *self.rules {
            Err(Refused::Trust(Distrust::NoRule))
        } else {
            self.set_rules(rules, removal.yes)
        }
    }

    fn set_rules(&mut self, rules: Rules, is_confirmed: bool) -> Result<Outcome, Refused> {
        // Only entries from before cluster version 6 can be refused here. There, the first rule
        // locked out other local users, and removing the last made them all administrators, so the
        // operator had to confirm both. Old logs must replay with the same outcomes.
        let is_first = self.rules.is_empty() || !self.rules.has_local() && rules.has_local();
        let is_last = rules.is_empty() || self.rules.has_local() && !rules.has_local();
        let is_confirmed = is_confirmed || rules.is_strict;
        match (is_first, is_last) {
            (true, _) if !is_confirmed => return Err(Refused::Trust(Distrust::FirstRule)),
            (_, true) if !is_confirmed => return Err(Refused::Trust(Distrust::LastRule)),
            (_, _) if rules.len() > RULES_MAX => {
                return Err(Refused::Trust(Distrust::TooManyRules));
            }
            (_, _) => self.rules = Arc::new(rules),
        }
        Ok(Outcome::RulesSet)
    }

    /// Whether the user `actor` owns every lease that `request` uses. The check runs when the log
    /// entry is applied, not when the request arrives: a lagging node might not know a newly
    /// granted lease yet.
    pub(super) fn owns_leases(&self, actor: Option<&Actor>, request: &Request) -> bool {
        let view = request.view();
        let lease = view.lease.and_then(|lease| match lease {
            LeaseUse::Id(lease) => Some(lease),
            LeaseUse::Claim(name, token) => self.locks.lease_of(name, token),
        });
        self.owns(actor, lease) && !view.any(|access| !self.owns(actor, access.lease))
    }

    pub(super) fn owns(&self, actor: Option<&Actor>, lease: Option<LeaseId>) -> bool {
        let lease = lease.and_then(|id| self.leases.get(id));
        lease.is_none_or(|lease| match (actor, &lease.owner) {
            (Some(actor), Some(owner)) => actor.may_use_lease_of(owner.user()),
            (actor, owner) => actor.is_none() && owner.is_none(),
        })
    }

    /// Returns the owner of a lease that the command of `step` creates.
    pub(super) fn lease_owner(&self, step: &EntryApplyContext<'_>) -> Option<Actor> {
        step.owner.map(|actor| self.rules.lease_owner(actor))
    }

    /// The approximate size of invitations, agents and rules, in bytes.
    pub(super) fn trust_bytes(&self) -> u64 {
        (self.invitations.iter().len() * INVITATION_BYTES_MAX
            + self.agents.bytes()
            + self.rules.len() * (WHO_BYTES_MAX + KEY_BYTES_MAX)) as u64
    }
}

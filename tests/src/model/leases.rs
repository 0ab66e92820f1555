//! Leases and locks in the [`Model`].

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::locks::{Claimant, Lock};
use distdb_protocol::ops::watching::EventKind;
use distdb_store::kv::lock::Claim;
use distdb_store::kv::outcome::{Outcome, Refused};

use super::{Model, ModelLease, ModelOutcome};

/// From one name of a lease to the next that is tried.
const NAME_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// An unlogged lease has this plus the index of its last entry as its end.
const NEVER_MS: u64 = 1 << 63;

impl Model {
    pub(crate) fn grant(
        &mut self,
        name: Option<LeaseId>,
        ttl_ms: u64,
        is_own: bool,
    ) -> Result<LeaseId, Refused> {
        let mut free = LeaseId(self.lease_id_base + self.index);
        while self.leases.contains_key(&free) {
            free.0 = free.0.wrapping_add(NAME_STEP);
        }
        if name.is_some_and(|name| self.leases.contains_key(&name)) {
            return Err(Refused::LeaseExists);
        }
        let id = name.unwrap_or(free);
        self.leases.insert(id, ModelLease { ttl_ms, ends_ms: self.log_ms + ttl_ms, is_own });
        Ok(id)
    }

    pub(crate) fn running(&self, lease: LeaseId) -> Result<LeaseId, Refused> {
        if self.leases.contains_key(&lease) { Ok(lease) } else { Err(Refused::NoLease) }
    }

    pub(crate) fn revoke(&mut self, lease: LeaseId) -> ModelOutcome {
        self.leases.remove(&lease).ok_or(Refused::NoLease)?;
        let deleted = self.end_keys(lease, EventKind::Delete);
        self.end_claims(|_, _, of| of == lease);
        Ok(Outcome::Revoked { deleted, revision: self.revision() })
    }

    pub(crate) fn log_leases(&mut self) -> Outcome {
        for lease in self.leases.values_mut().filter(|lease| lease.ends_ms >= NEVER_MS) {
            lease.ends_ms = self.log_ms + lease.ttl_ms;
        }
        Outcome::Ticked
    }

    pub(crate) fn expire_unlogged(&mut self, named: &[(LeaseId, u64)]) -> Outcome {
        let is_named = |(id, lease): &(&LeaseId, &ModelLease)| {
            named
                .iter()
                .any(|(named_id, index)| named_id == *id && lease.ends_ms == NEVER_MS + index)
        };
        let due: Vec<_> = self.leases.iter().filter(is_named).map(|(id, _)| *id).collect();
        self.end_leases(&due);
        Outcome::Ticked
    }

    pub(crate) fn keep_alive(&mut self, id: LeaseId, is_unlogged: bool) -> ModelOutcome {
        let now = self.log_ms;
        let lease = self.leases.get_mut(&id).ok_or(Refused::NoLease)?;
        lease.ends_ms = if is_unlogged { NEVER_MS + self.index } else { now + lease.ttl_ms };
        let ttl_ms = lease.ttl_ms;
        let keys = self.keys.values().filter(|item| item.lease == Some(id)).count() as u64;
        Ok(Outcome::Leased { lease: id, ttl_ms, keys })
    }

    pub(crate) fn lock(&mut self, lock: &Lock) -> ModelOutcome {
        let Lock { name, lease, sharing, value, no_wait } = lock;
        let claim = Claim { lease: *lease, sharing: *sharing, value: value.clone() };
        self.check_mode(name)?;
        self.running(claim.lease)?;
        let token = self.revision() + 1;
        let claims = self.claims.entry(name.clone()).or_default();
        if let Some((token, _)) = claims.iter().find(|(_, other)| other.lease == claim.lease) {
            let token = *token;
            let is_granted = self.holders_of(name).contains(&token);
            return Ok(Outcome::Claimed { token, is_granted });
        }
        claims.push((token, claim));
        self.keep();
        let is_granted = self.holders_of(name).contains(&token);
        if *no_wait && !is_granted {
            return Err(Refused::Busy);
        }
        Ok(Outcome::Claimed { token, is_granted })
    }

    pub(crate) fn unlock(&mut self, name: &Key, by: Claimant) -> ModelOutcome {
        let released = self.end_claims(|of, token, lease| {
            of == name && (by == Claimant::Token(token) || by == Claimant::Lease(lease))
        });
        Ok(Outcome::Unlocked { released })
    }

    pub(crate) fn withdraw(&mut self, name: &Key, token: u64) -> ModelOutcome {
        if self.holders_of(name).contains(&token) {
            return Ok(Outcome::Claimed { token, is_granted: true });
        }
        self.unlock(name, Claimant::Token(token))
    }

    /// Returns whether a write that is fenced with `token` would be accepted.
    pub fn is_valid(&self, token: u64) -> bool {
        self.valid.values().any(|tokens| tokens.contains(&token))
    }
}

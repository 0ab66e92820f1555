//! Commands about leases.

use crate::identity::LeaseId;
use crate::kv::command::Origin;
use crate::kv::history::Author;
use crate::kv::lease::{LEASES_MAX, Lease};
use crate::kv::lock::GrantEvent;
use crate::kv::outcome::{Outcome, Refused};
use crate::kv::state::{EntryApplyContext, State};
use crate::ops::locks::LeaseGrant;
use crate::ops::watching::EventKind;

/// The step from a used lease id to the next one to try.
pub(super) const NAME_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

impl State {
    pub(super) fn grant(
        &mut self,
        &LeaseGrant { lease, ttl_ms }: &LeaseGrant,
        is_unlogged: bool,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let lease = match lease {
            Some(lease) if self.leases.get(lease).is_some() => return Err(Refused::LeaseExists),
            Some(lease) => lease,
            None => self.free_name(step.index),
        };
        self.check_lease_limit()?;
        self.leases.grant(lease, ttl_ms, self.log_ms, false, step.owner.cloned());
        if is_unlogged {
            self.leases.keep_unlogged(lease, step.index);
        }
        Ok(Outcome::Leased { lease, ttl_ms, keys: 0 })
    }

    /// Creates a lease for a single key.
    pub(super) fn grant_own(
        &mut self,
        ttl_ms: u64,
        step: &EntryApplyContext<'_>,
    ) -> Result<LeaseId, Refused> {
        self.check_lease_limit()?;
        let lease = self.free_name(step.index);
        self.leases.grant(lease, ttl_ms, self.log_ms, true, step.owner.cloned());
        Ok(lease)
    }

    fn check_lease_limit(&self) -> Result<(), Refused> {
        if self.leases.len() < LEASES_MAX { Ok(()) } else { Err(Refused::TooMany) }
    }

    /// A free id: the index of the entry, which no other lease has got, unless a client chose it.
    /// If it is taken, the next ones are tried. The step is odd, so that it reaches all numbers,
    /// and hardly ever those of the next entries.
    fn free_name(&self, index: u64) -> LeaseId {
        let mut name = LeaseId(index);
        while self.leases.get(name).is_some() {
            name.0 = name.0.wrapping_add(NAME_STEP);
        }
        name
    }

    /// Checks that a lease exists. Those that were due have already ended.
    pub(super) fn running(&self, lease: LeaseId) -> Result<LeaseId, Refused> {
        self.leases.get(lease).map(|_| lease).ok_or(Refused::NoLease)
    }

    /// A lease, if it is unlogged and the user may renew it.
    pub(crate) fn renewable(&self, origin: &Origin, lease: LeaseId) -> Option<&Lease> {
        let may_renew = !origin.is_limited || self.owns(origin.actor.as_ref(), Some(lease));
        self.leases.unlogged(lease).filter(|_| may_renew)
    }

    /// A plain renewal makes its lease logged, as at a member of an earlier version that has
    /// restored it from a backup.
    pub(super) fn keep_alive(
        &mut self,
        lease: LeaseId,
        becomes_unlogged: bool,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let renewed = if becomes_unlogged {
            self.leases.keep_unlogged(lease, step.index)
        } else {
            self.leases.keep_alive(lease, self.log_ms)
        };
        let ttl_ms = renewed.ok_or(Refused::NoLease)?;
        let keys = self.leases.get(lease).map_or(0, |lease| lease.keys.len() as u64);
        Ok(Outcome::Leased { lease, ttl_ms, keys })
    }

    pub(super) fn revoke(
        &mut self,
        lease: LeaseId,
        step: &mut EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let ended = self.leases.remove(lease).ok_or(Refused::NoLease)?;
        let deleted = self.end_keys(&ended, EventKind::Delete, &step.author);
        self.end_claims(&[(lease, ended)], step.turns);
        Ok(Outcome::Revoked { deleted, revision: self.revision })
    }

    /// Ends all leases whose time is over. T2: only an entry of the log does this. All end
    /// together, so no lock goes from one of them to another (T5).
    pub(super) fn expire(&mut self, author: &Author, turns: &mut Vec<GrantEvent>) {
        let mut all = Vec::new();
        while let Some(id) = self.leases.first_due(self.log_ms) {
            let ended = self.leases.remove(id).expect("it was just seen");
            self.end_keys(&ended, EventKind::Expire, author);
            all.push((id, ended));
        }
        self.end_claims(&all, turns);
    }

    pub(super) fn log_leases(&mut self) -> Outcome {
        for (_, id) in self.leases.unlogged_after(None).collect::<Vec<_>>() {
            self.leases.keep_alive(id, self.log_ms);
        }
        Outcome::Ticked
    }

    /// Makes the leases due that no entry has renewed or replaced since the leader has decided.
    pub(super) fn expire_unlogged(
        &mut self,
        leases: &[(LeaseId, u64)],
        step: &mut EntryApplyContext<'_>,
    ) -> Outcome {
        for (id, logged_at) in leases {
            if self.leases.get(*id).and_then(Lease::logged_at) == Some(*logged_at) {
                self.leases.end_at(*id, 0);
            }
        }
        self.expire(&step.author, step.turns);
        Outcome::Ticked
    }

    /// Removes all keys of a lease, at one revision.
    fn end_keys(&mut self, ended: &Lease, kind: EventKind, author: &Author) -> u64 {
        let revision = self.revision + 1;
        for key in &ended.keys {
            self.remove_at(key.clone(), kind, revision, author);
        }
        let deleted = ended.keys.len() as u64;
        self.revision += u64::from(deleted > 0);
        deleted
    }
}

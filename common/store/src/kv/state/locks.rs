//! Commands about locks.

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::locks::{Claimant, Lock};

use crate::kv::lease::Lease;
use crate::kv::lock::{Claim, GrantEvent};
use crate::kv::outcome::{Outcome, Refused};
use crate::kv::state::{EntryApplyContext, State};

impl State {
    /// Queues a claim to a lock. A lease can claim a lock only once, so a repeated claim returns
    /// the existing token. A claim needs a valid lease, and ends with it (property T5).
    pub(super) fn lock(
        &mut self,
        lock: &Lock,
        step: &mut EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let Lock { name, lease, sharing, value, no_wait } = lock;
        let claim = Claim { lease: *lease, sharing: *sharing, value: value.clone() };
        self.check_raft(name.as_str())?;
        self.existing_lease(claim.lease)?;
        if let Some(token) = self.leases.token_of(claim.lease, name) {
            let is_granted = self.locks.is_held(name, token) == Some(true);
            return Ok(Outcome::Claimed { token, is_granted });
        }
        if *no_wait && !self.locks.is_free(name, claim.sharing) {
            return Err(Refused::Busy);
        }
        if self.locks.is_full(name) {
            return Err(Refused::TooMany);
        }
        self.revision += 1;
        let token = self.revision;
        self.leases.claim(claim.lease, name.clone(), token);
        let is_granted = self.locks.claim(name.clone(), token, claim, step.turns);
        Ok(Outcome::Claimed { token, is_granted })
    }

    /// Releases the lock `name`, or cancels a waiting request for it. `by` identifies the holder or
    /// waiter by its token or lease. So a delayed unlock can't release the lock after it has passed
    /// to another client (property T9).
    pub(super) fn unlock(
        &mut self,
        name: &Key,
        by: Claimant,
        step: &mut EntryApplyContext<'_>,
    ) -> Outcome {
        let token = match by {
            Claimant::Token(token) => Some(token),
            Claimant::Lease(lease) => self.leases.token_of(lease, name),
        };
        let lease = token.and_then(|token| self.locks.end(name, token, step.turns));
        let Some(lease) = lease else { return Outcome::Unlocked { released: false } };
        self.leases.release(lease, name);
        self.locks.grant(name, step.turns);
        Outcome::Unlocked { released: true }
    }

    /// Withdraws a waiting claim whose client has reached its deadline. A granted claim stays.
    pub(super) fn withdraw(
        &mut self,
        name: &Key,
        token: u64,
        step: &mut EntryApplyContext<'_>,
    ) -> Outcome {
        match self.locks.is_held(name, token) {
            Some(true) => Outcome::Claimed { token, is_granted: true },
            Some(false) | None => self.unlock(name, Claimant::Token(token), step),
        }
    }

    /// Removes the lock claims of the `ended` leases, and grants the locks to waiting clients. All
    /// claims are removed first, so that no lock is granted to a lease that has ended.
    pub(super) fn end_claims(&mut self, ended: &[(LeaseId, Lease)], turns: &mut Vec<GrantEvent>) {
        let claims = ended.iter().flat_map(|(_, lease)| lease.locks.iter());
        for (name, token) in claims.clone() {
            self.locks.end(name, *token, turns);
        }
        for (name, _) in claims {
            self.locks.grant(name, turns);
        }
    }
}

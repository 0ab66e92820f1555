//! Commands about leases.

use std::ops::Range;

use distdb_protocol::identity::{LeaseId, NodeId};
use distdb_protocol::ops::locks::LeaseGrant;
use distdb_protocol::ops::watching::EventKind;
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::command::Origin;
use crate::kv::history::Author;
use crate::kv::lease::{LEASES_MAX, Lease};
use crate::kv::lock::GrantEvent;
use crate::kv::outcome::{Outcome, Refused};
use crate::kv::state::{EntryApplyContext, State};

/// The increment by which the search for an unused lease id advances when a candidate is taken.
pub(super) const NAME_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// The cluster version from which a new cluster's lease ids begin at a random number.
const RANDOM_IDS_VERSION: u32 = 7;

/// Where a new cluster's lease ids may begin. These numbers have 14 decimal digits, which every
/// JSON parser keeps. They lie far below the ids of a restored cluster, which follow the Unix time
/// in microseconds.
const ID_BASES: Range<u64> = 1 << 44..1 << 46;

/// From cluster version [`RESERVE_VERSION`], this many leases beyond [`LEASES_MAX`] are not for
/// keys with a TTL, so that such keys can't stop locks.
const RESERVED_LEASES: usize = 50_000;
const RESERVE_VERSION: u32 = 7;

impl State {
    /// Lets the lease ids of a new cluster begin at a random number, so that a holder from a wiped
    /// cluster can't renew or revoke another job's lease. The number comes from the random id of
    /// the `founder`, the only member in the log's first configuration.
    ///
    /// Call this for each configuration, before [`Self::enter_version`]. Only the first counts.
    pub fn begin_lease_ids(&mut self, version: u32, founder: NodeId) {
        if self.agents.cluster_version() == 0 && version >= RANDOM_IDS_VERSION {
            let drawn = xxh3_64(&founder.0.to_le_bytes());
            self.lease_id_base = ID_BASES.start + drawn % (ID_BASES.end - ID_BASES.start);
        }
    }

    pub(super) fn grant(
        &mut self,
        &LeaseGrant { lease, ttl_ms }: &LeaseGrant,
        is_unlogged: bool,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let lease = match lease {
            Some(lease) if self.leases.get(lease).is_some() => return Err(Refused::LeaseExists),
            Some(lease) => lease,
            None => self.unused_lease_id(step.index),
        };
        self.check_lease_limit(false)?;
        self.leases.grant(lease, ttl_ms, self.log_ms, false, self.lease_owner(step));
        if is_unlogged {
            self.leases.keep_unlogged(lease, step.index);
        }
        Ok(Outcome::Leased { lease, ttl_ms, keys: 0 })
    }

    /// Creates a lease as a part of another command. If `is_own`, the lease belongs to a single key,
    /// as that of a put with a TTL does.
    pub(super) fn grant_new(
        &mut self,
        ttl_ms: u64,
        is_own: bool,
        step: &EntryApplyContext<'_>,
    ) -> Result<LeaseId, Refused> {
        self.check_lease_limit(is_own)?;
        let lease = self.unused_lease_id(step.index);
        self.leases.grant(lease, ttl_ms, self.log_ms, is_own, self.lease_owner(step));
        Ok(lease)
    }

    /// Checks that there is space for a new lease, which belongs to a single key if `is_own`.
    fn check_lease_limit(&self, is_own: bool) -> Result<(), Refused> {
        let has_reserve = !is_own && self.agents.cluster_version() >= RESERVE_VERSION;
        let limit = if has_reserve { LEASES_MAX + RESERVED_LEASES } else { LEASES_MAX };
        if self.leases.len() < limit { Ok(()) } else { Err(Refused::TooMany) }
    }

    /// Chooses an id for a new lease. It is `lease_id_base` plus the log entry's `index`, unless a
    /// client has already picked that number as a lease id. In that case, [`NAME_STEP`] is added
    /// until the id is unused.
    ///
    /// The step is odd, so the search can reach every number. It is large, so the result rarely
    /// collides with the index of a later entry.
    fn unused_lease_id(&self, index: u64) -> LeaseId {
        let mut name = LeaseId(self.lease_id_base.wrapping_add(index));
        while self.leases.get(name).is_some() {
            name.0 = name.0.wrapping_add(NAME_STEP);
        }
        name
    }

    /// Checks that a lease exists. Expired leases were removed before the command runs.
    pub(super) fn existing_lease(&self, lease: LeaseId) -> Result<LeaseId, Refused> {
        self.leases.get(lease).map(|_| lease).ok_or(Refused::NoLease)
    }

    /// Returns the lease if the sender of a keep-alive (`origin`) may renew it without a Raft log
    /// entry. The lease must be of the kind whose renewals bypass the log. If access rules restrict
    /// the sender, the sender must also own the lease.
    pub fn renewable(&self, origin: &Origin, lease: LeaseId) -> Option<&Lease> {
        let may_renew = !origin.is_limited || self.owns(origin.actor.as_ref(), Some(lease));
        self.leases.unlogged(lease).filter(|_| may_renew)
    }

    /// Renews a lease by applying a Raft entry.
    ///
    /// If `becomes_unlogged` is true, later renewals of the lease need no Raft entry. If it is
    /// false, the lease becomes an ordinary one, and each renewal needs an entry. An earlier
    /// release that restores the lease from a backup also makes it ordinary at its next renewal.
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
        let deleted = self.remove_keys_of(&ended, EventKind::Delete, &step.author);
        self.end_claims(&[(lease, ended)], step.turns);
        Ok(Outcome::Revoked { deleted, revision: self.revision })
    }

    /// Ends all expired leases, deletes their keys, and releases their locks.
    ///
    /// This runs only while a log entry is applied, and uses the clock in those entries, so all
    /// nodes expire the same leases (property T2). Locks are passed on last, so none goes to a
    /// lease that has also expired (T5).
    pub(super) fn expire(&mut self, author: &Author, turns: &mut Vec<GrantEvent>) {
        let mut all = Vec::new();
        while let Some(id) = self.leases.first_due(self.log_ms) {
            let ended = self.leases.remove(id).expect("it was just seen");
            self.remove_keys_of(&ended, EventKind::Expire, author);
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

    /// Applies the leader's decision to expire `leases`, whose renewals bypass the Raft log.
    ///
    /// Each id comes with the index of the last log entry that had granted or renewed the lease
    /// when the leader decided. If a later entry has renewed or replaced the lease, the index no
    /// longer matches, and the lease survives.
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

    /// Removes all keys of an ended lease at one revision, and returns their number.
    fn remove_keys_of(&mut self, ended: &Lease, kind: EventKind, author: &Author) -> u64 {
        let revision = self.revision + 1;
        for key in &ended.keys {
            self.remove_at(key.clone(), kind, revision, author);
        }
        let deleted = ended.keys.len() as u64;
        self.revision += u64::from(deleted > 0);
        deleted
    }
}

//! Leases: keys and lock claims that expire together unless a client renews their lease.
//!
//! They use the log's clock, which the leader writes into its entries. So all nodes expire a lease
//! at the same entry, and wall clocks do not matter.
//!
//! An *unlogged* lease does not end by that clock, but by an entry that names it. So its renewals
//! need no entries: see `raft_mode/leadership/leases.rs`.

use std::collections::BTreeMap;
use std::ops::Bound;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::access::Actor;
use crate::identity::LeaseId;
use crate::key::Key;

/// The most leases at the same time.
pub const LEASES_MAX: usize = 1_000_000;

/// The approximate size of a lease, and of each of its keys and claims, in bytes.
const LEASE_BYTES: u64 = 256;
const MEMBER_BYTES: u64 = 64;

/// The log's clock never gets here. The end of an unlogged lease is this plus the index of its last
/// entry, so that both kinds have the same rows, and earlier versions can restore a backup.
const NEVER_MS: u64 = 1 << 63;

/// A lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// How long it lasts after each renewal.
    pub ttl_ms: u64,
    /// When the lease ends, by the log's clock; out of that clock's reach for an unlogged lease.
    pub ends_ms: u64,
    /// The keys that are removed at its end.
    pub keys: OrdSet<Key>,
    /// The locks that are claimed with it, with the tokens of the claims.
    pub locks: OrdMap<Key, u64>,
    /// Whether it was made for a single key: then it ends as soon as it has no key and no claim.
    pub is_own: bool,
    /// Who made it.
    pub owner: Option<Actor>,
}

impl Lease {
    /// How long it still lasts at a time of the log's clock. Of an unlogged lease, the state knows
    /// only the upper limit: its TTL.
    pub fn remaining_ms(&self, log_ms: u64) -> u64 {
        if self.logged_at().is_some() { self.ttl_ms } else { self.ends_ms.saturating_sub(log_ms) }
    }

    /// Whether it has a key with this prefix. That takes one look-up, however many it has.
    pub(crate) fn has_key_below(&self, prefix: &str) -> bool {
        let first = self.keys.range::<_, Key>(keys_from(prefix)).next();
        first.is_some_and(|key| key.as_str().starts_with(prefix))
    }

    /// Whether it claims a lock with this prefix.
    pub(crate) fn has_claim_below(&self, prefix: &str) -> bool {
        let first = self.locks.range::<_, Key>(keys_from(prefix)).next();
        first.is_some_and(|(name, _)| name.as_str().starts_with(prefix))
    }

    /// For an unlogged lease: the index of the last entry that has granted or renewed it.
    pub(crate) fn logged_at(&self) -> Option<u64> {
        self.ends_ms.checked_sub(NEVER_MS)
    }
}

fn keys_from(prefix: &str) -> (Bound<Key>, Bound<Key>) {
    (Key::from_bytes(prefix.as_bytes()).map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded)
}

/// All leases.
///
/// Invariants: `by_end` has each lease once, at its `ends_ms`; `members` is the number of their
/// keys and claims.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leases {
    all: OrdMap<LeaseId, Lease>,
    by_end: OrdSet<(u64, LeaseId)>,
    members: u64,
    replaced: ReplacedLeaseRows,
}

/// The rows that the last entry has replaced. They are not part of the state.
#[derive(Debug, Clone, Default)]
struct ReplacedLeaseRows(BTreeMap<LeaseId, Option<Row>>);

impl PartialEq for ReplacedLeaseRows {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ReplacedLeaseRows {}

/// A lease in a snapshot. Its keys and claims name it themselves.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Row {
    pub(crate) id: LeaseId,
    ttl_ms: u64,
    ends_ms: u64,
    is_own: bool,
    owner: Option<Actor>,
}

impl Row {
    fn of(id: LeaseId, lease: &Lease) -> Self {
        let Lease { ttl_ms, ends_ms, is_own, .. } = *lease;
        Self { id, ttl_ms, ends_ms, is_own, owner: lease.owner.clone() }
    }

    /// A lease of which only the id is known.
    pub(crate) fn bare(id: LeaseId, ttl_ms: u64, now_ms: u64) -> Self {
        Self::ending(id, ttl_ms, now_ms.saturating_add(ttl_ms))
    }

    /// A lease without an owner that ends at a time of the log's clock.
    pub(crate) fn ending(id: LeaseId, ttl_ms: u64, ends_ms: u64) -> Self {
        Self { id, ttl_ms, ends_ms, is_own: false, owner: None }
    }

    pub(crate) fn owned_by(self, owner: Option<Actor>) -> Self {
        Self { owner, ..self }
    }
}

impl Leases {
    /// A lease; `None` if there is none with this id.
    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.all.get(&id)
    }

    /// The token of its claim to a lock, if it has one.
    pub fn token_of(&self, id: LeaseId, name: &Key) -> Option<u64> {
        self.get(id)?.locks.get(name).copied()
    }

    /// All leases, in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.since(None)
    }

    /// The leases from an id on.
    pub fn since(&self, start: Option<LeaseId>) -> impl Iterator<Item = (LeaseId, &Lease)> {
        let from = start.map_or(Bound::Unbounded, Bound::Included);
        self.all.range((from, Bound::Unbounded)).map(|(id, lease)| (*id, lease))
    }

    /// The number of leases.
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The approximate size of the leases, in bytes.
    pub fn bytes(&self) -> u64 {
        self.len() as u64 * LEASE_BYTES + self.members * MEMBER_BYTES
    }

    /// Creates a lease.
    pub fn grant(
        &mut self,
        id: LeaseId,
        ttl_ms: u64,
        now_ms: u64,
        is_own: bool,
        owner: Option<Actor>,
    ) {
        let ends_ms = now_ms.saturating_add(ttl_ms);
        self.note_change(id);
        assert!(self.load(Row { id, ttl_ms, ends_ms, is_own, owner }), "it has a name of its own");
    }

    /// Renews a lease for its whole duration, which is returned.
    pub fn keep_alive(&mut self, id: LeaseId, now_ms: u64) -> Option<u64> {
        self.set_end(id, |ttl_ms| now_ms.saturating_add(ttl_ms))
    }

    /// Renews a lease by the entry at `index`. The lease is unlogged from then on.
    pub(crate) fn keep_unlogged(&mut self, id: LeaseId, index: u64) -> Option<u64> {
        self.set_end(id, |_| NEVER_MS.saturating_add(index))
    }

    /// Lets a lease end at a time of the log's clock. It is logged from then on.
    pub(crate) fn end_at(&mut self, id: LeaseId, ends_ms: u64) {
        self.set_end(id, |_| ends_ms);
    }

    fn set_end(&mut self, id: LeaseId, end_by_ttl: impl FnOnce(u64) -> u64) -> Option<u64> {
        self.note_change(id);
        let lease = self.all.get_mut(&id)?;
        self.by_end.remove(&(lease.ends_ms, id));
        lease.ends_ms = end_by_ttl(lease.ttl_ms);
        self.by_end.insert((lease.ends_ms, id));
        Some(lease.ttl_ms)
    }

    /// Ends a lease, and returns it with its keys and claims.
    pub fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        self.note_change(id);
        let lease = self.all.remove(&id)?;
        self.by_end.remove(&(lease.ends_ms, id));
        self.members -= (lease.keys.len() + lease.locks.len()) as u64;
        Some(lease)
    }

    /// The first lease that is due to end.
    pub fn first_due(&self, now_ms: u64) -> Option<LeaseId> {
        self.by_end.get_min().filter(|(ends_ms, _)| *ends_ms <= now_ms).map(|(_, id)| *id)
    }

    /// All leases whose time is over.
    pub(super) fn due(&self, now_ms: u64) -> impl Iterator<Item = &Lease> {
        let all = self.first_due(now_ms).into_iter().flat_map(|_| &self.by_end);
        all.take_while(move |(ends_ms, _)| *ends_ms <= now_ms).filter_map(|(_, id)| self.get(*id))
    }

    /// The next end of a lease, by the log's clock.
    pub fn ends_at(&self) -> Option<u64> {
        self.by_end.get_min().map(|(ends_ms, _)| *ends_ms).filter(|ends_ms| *ends_ms < NEVER_MS)
    }

    /// A lease, if it is unlogged.
    pub(crate) fn unlogged(&self, id: LeaseId) -> Option<&Lease> {
        self.get(id).filter(|lease| lease.logged_at().is_some())
    }

    pub(crate) fn has_unlogged(&self) -> bool {
        self.by_end.get_max().is_some_and(|(ends_ms, _)| *ends_ms >= NEVER_MS)
    }

    /// The positions of the unlogged leases. Only an entry about a lease moves it.
    pub(crate) fn unlogged_after(
        &self,
        position: Option<(u64, LeaseId)>,
    ) -> impl Iterator<Item = (u64, LeaseId)> {
        let from = position.map_or(Bound::Included((NEVER_MS, LeaseId(0))), Bound::Excluded);
        self.by_end.range((from, Bound::Unbounded)).copied()
    }

    /// Attaches a key to a lease. Returns whether there is such a lease.
    pub fn attach(&mut self, id: LeaseId, key: Key) -> bool {
        let Some(lease) = self.all.get_mut(&id) else { return false };
        self.members += u64::from(lease.keys.insert(key).is_none());
        true
    }

    /// Detaches a key from a lease.
    pub fn detach(&mut self, id: LeaseId, key: &Key) {
        let Some(lease) = self.all.get_mut(&id) else { return };
        self.members -= u64::from(lease.keys.remove(key).is_some());
        self.end_own(id);
    }

    /// Removes a lease that was made for a single key when it has no key left. If it has claimed
    /// locks, it stays until its end: otherwise they would never be released.
    fn end_own(&mut self, id: LeaseId) {
        let is_over = |lease: &Lease| lease.keys.is_empty() && lease.locks.is_empty();
        if self.get(id).is_some_and(|lease| lease.is_own && is_over(lease)) {
            self.remove(id);
        }
    }

    /// Attaches a claim to a lease. Returns whether there is such a lease.
    pub fn claim(&mut self, id: LeaseId, name: Key, token: u64) -> bool {
        let Some(lease) = self.all.get_mut(&id) else { return false };
        self.members += u64::from(lease.locks.insert(name, token).is_none());
        true
    }

    /// Detaches a claim from a lease.
    pub fn release(&mut self, id: LeaseId, name: &Key) {
        if let Some(lease) = self.all.get_mut(&id) {
            self.members -= u64::from(lease.locks.remove(name).is_some());
            self.end_own(id);
        }
    }

    /// All leases, for a snapshot.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        self.iter().map(|(id, lease)| Row::of(id, lease))
    }

    /// Begins the next entry of the log, for [`Self::changes`].
    pub(crate) fn forget_changes(&mut self) {
        self.replaced.0.clear();
    }

    /// Each lease that the last entry has changed, before and after. Leases change too often to
    /// compare copies of them, as the journal does with other tables.
    pub(crate) fn changes(&self) -> impl Iterator<Item = (Option<&Row>, Option<Row>)> {
        let now = |id: LeaseId| self.get(id).map(|lease| Row::of(id, lease));
        self.replaced.0.iter().map(move |(id, before)| (before.as_ref(), now(*id)))
    }

    /// The leases that the last entry has granted, renewed or ended.
    pub(crate) fn changed(&self) -> impl Iterator<Item = LeaseId> {
        self.replaced.0.keys().copied()
    }

    /// Must be called before a lease is changed.
    fn note_change(&mut self, id: LeaseId) {
        self.replaced.0.entry(id).or_insert_with(|| self.all.get(&id).map(|it| Row::of(id, it)));
    }

    /// Adds a lease without keys or claims. Returns whether its id is new.
    pub fn load(&mut self, Row { id, ttl_ms, ends_ms, is_own, owner }: Row) -> bool {
        self.by_end.insert((ends_ms, id));
        self.all
            .insert(
                id,
                Lease {
                    ttl_ms,
                    ends_ms,
                    keys: OrdSet::default(),
                    locks: OrdMap::default(),
                    is_own,
                    owner,
                },
            )
            .is_none()
    }
}

//! Leases: keys and lock claims that expire together unless a client renews their lease.
//!
//! Leases expire by the log's clock, which the leader writes into its entries. So all nodes expire
//! a lease at the same entry, and wall clocks do not matter.
//!
//! An *unlogged* lease does not expire by that clock. It ends only through a log entry that names
//! it, so its renewals need no log entries. See `common/src/modes/raft/leadership/leases.rs`.

use std::collections::BTreeMap;
use std::ops::Bound;

use distdb_protocol::access::{Actor, Scope};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

/// The most leases that can exist at the same time, apart from a reserve for coordination.
pub(crate) const LEASES_MAX: usize = 1_000_000;

/// Estimates for memory accounting: `LEASE_BYTES` for each lease, and `MEMBER_BYTES` for each key
/// or lock that is attached to a lease.
const LEASE_BYTES: u64 = 256;
const MEMBER_BYTES: u64 = 64;

/// An expiry time that is never reached. An `ends_ms` at or above it marks a lease whose renewals
/// are not written to the Raft log (an *unlogged* lease).
///
/// For such a lease, `ends_ms - NEVER_MS` is the index of the last log entry that granted or
/// renewed it. Reusing `ends_ms` keeps the snapshot format unchanged, so that earlier releases can
/// restore a backup.
const NEVER_MS: u64 = 1 << 63;

/// A lease: a time to live, and the keys and lock claims that end with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// How long the lease lasts after each renewal.
    pub ttl_ms: u64,
    /// When the lease expires, on the replicated clock that leaders write into Raft log entries. If
    /// the lease's renewals bypass the log, this is a sentinel that the clock never reaches.
    pub ends_ms: u64,
    /// The keys that are removed when the lease ends.
    pub keys: OrdSet<Key>,
    /// The locks that this lease holds or waits for: each lock's name, and the request's fencing
    /// token.
    pub locks: OrdMap<Key, u64>,
    /// Whether the lease was created implicitly, by a put with a TTL. Such a lease is removed as
    /// soon as no key or lock is attached to it.
    pub is_own: bool,
    /// The user who created the lease.
    pub owner: Option<Actor>,
}

impl Lease {
    /// Returns the lease's remaining time. `log_ms` is the current time, as the leader stamps it on
    /// Raft entries.
    ///
    /// Some leases are renewed without Raft entries, so their last renewal is unknown here. For
    /// those, this returns the full TTL as an upper bound.
    pub fn remaining_ms(&self, log_ms: u64) -> u64 {
        if self.logged_at().is_some() { self.ttl_ms } else { self.ends_ms.saturating_sub(log_ms) }
    }

    /// Whether the lease has a key that `scope` covers. This takes a single tree lookup.
    pub fn has_key_in(&self, scope: Scope<'_>) -> bool {
        let first = |from| self.keys.range::<_, Key>(keys_from(from)).next();
        scope
            .key
            .into_iter()
            .chain([scope.prefix])
            .filter_map(first)
            .any(|key| scope.has(key.as_str()))
    }

    /// Whether the lease claims a lock that `scope` covers.
    pub fn has_claim_in(&self, scope: Scope<'_>) -> bool {
        let first = |from| self.locks.range::<_, Key>(keys_from(from)).next();
        let mut firsts = scope.key.into_iter().chain([scope.prefix]).filter_map(first);
        firsts.any(|(name, _)| scope.has(name.as_str()))
    }

    /// Returns the index of the last Raft entry that granted or renewed this lease. Returns `None`
    /// for an ordinary lease.
    ///
    /// Only a lease whose renewals normally bypass the Raft log stores that index. It has no expiry
    /// time, so its `ends_ms` holds `NEVER_MS` plus the index instead.
    pub fn logged_at(&self) -> Option<u64> {
        self.ends_ms.checked_sub(NEVER_MS)
    }
}

fn keys_from(prefix: &str) -> (Bound<Key>, Bound<Key>) {
    (Key::from_bytes(prefix.as_bytes()).map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded)
}

/// The table of all leases, indexed by id and by expiry.
///
/// Invariants: `by_end` has each lease once, at its `ends_ms`; `members` is the total number of
/// keys and claims that are attached to leases.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leases {
    all: OrdMap<LeaseId, Lease>,
    by_end: OrdSet<(u64, LeaseId)>,
    members: u64,
    replaced: ReplacedLeaseRows,
}

/// Each lease that the last applied log entry changed, as it was before (`None` if it is new). This
/// is local bookkeeping and not replicated state, so `==` always returns `true` for this type.
#[derive(Debug, Clone, Default)]
struct ReplacedLeaseRows(BTreeMap<LeaseId, Option<Row>>);

impl PartialEq for ReplacedLeaseRows {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ReplacedLeaseRows {}

/// A lease as stored in a snapshot. It omits the keys and claims, whose own rows name their lease.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Row {
    pub id: LeaseId,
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

    /// Creates a placeholder for a lease that a key in a backup refers to, but whose details are
    /// unknown. It has no owner, and expires `ttl_ms` after `now_ms`.
    pub fn bare(id: LeaseId, ttl_ms: u64, now_ms: u64) -> Self {
        Self::ending(id, ttl_ms, now_ms.saturating_add(ttl_ms))
    }

    /// Creates the snapshot row of a lease without an owner. `ends_ms` is its expiry, on the clock
    /// that leaders write into Raft log entries.
    pub fn ending(id: LeaseId, ttl_ms: u64, ends_ms: u64) -> Self {
        Self { id, ttl_ms, ends_ms, is_own: false, owner: None }
    }

    /// Returns this lease with `owner` as the user that it belongs to.
    pub(crate) fn owned_by(self, owner: Option<Actor>) -> Self {
        Self { owner, ..self }
    }
}

impl Leases {
    /// Returns the lease `id`, if it exists.
    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.all.get(&id)
    }

    /// Returns the fencing token with which the lease `id` holds or waits for the lock `name`, if
    /// it does.
    pub fn token_of(&self, id: LeaseId, name: &Key) -> Option<u64> {
        self.get(id)?.locks.get(name).copied()
    }

    /// All leases, in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.since(None)
    }

    /// Returns the leases from the id `start` on, in order; all of them for `None`.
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

    /// Creates a lease that expires `ttl_ms` after `now_ms`. Panics if `id` is already in use.
    pub fn grant(
        &mut self,
        id: LeaseId,
        ttl_ms: u64,
        now_ms: u64,
        is_own: bool,
        owner: Option<Actor>,
    ) {
        let ends_ms = now_ms.saturating_add(ttl_ms);
        self.save_row_before_change(id);
        assert!(self.load(Row { id, ttl_ms, ends_ms, is_own, owner }), "it has a name of its own");
    }

    /// Renews a lease for its full TTL. Returns that TTL, or `None` if the lease does not exist.
    pub fn keep_alive(&mut self, id: LeaseId, now_ms: u64) -> Option<u64> {
        self.set_end(id, |ttl_ms| now_ms.saturating_add(ttl_ms))
    }

    /// Renews a lease, and lets its later renewals bypass the Raft log (an *unlogged* lease).
    /// `index` is the log entry that is being applied. Returns the lease's TTL, or `None` if the
    /// lease does not exist.
    pub(crate) fn keep_unlogged(&mut self, id: LeaseId, index: u64) -> Option<u64> {
        self.set_end(id, |_| NEVER_MS.saturating_add(index))
    }

    /// Makes a lease expire at `ends_ms`, by the clock in Raft's log entries. A lease that was
    /// renewed without log entries becomes an ordinary lease.
    pub fn end_at(&mut self, id: LeaseId, ends_ms: u64) {
        self.set_end(id, |_| ends_ms);
    }

    fn set_end(&mut self, id: LeaseId, end_by_ttl: impl FnOnce(u64) -> u64) -> Option<u64> {
        self.save_row_before_change(id);
        let lease = self.all.get_mut(&id)?;
        self.by_end.remove(&(lease.ends_ms, id));
        lease.ends_ms = end_by_ttl(lease.ttl_ms);
        self.by_end.insert((lease.ends_ms, id));
        Some(lease.ttl_ms)
    }

    /// Removes a lease, and returns it so that the caller can end its keys and claims.
    pub fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        self.save_row_before_change(id);
        let lease = self.all.remove(&id)?;
        self.by_end.remove(&(lease.ends_ms, id));
        self.members -= (lease.keys.len() + lease.locks.len()) as u64;
        Some(lease)
    }

    /// Returns the lease with the earliest expiry, if it has expired by `now_ms`.
    pub(crate) fn first_due(&self, now_ms: u64) -> Option<LeaseId> {
        self.by_end.get_min().filter(|(ends_ms, _)| *ends_ms <= now_ms).map(|(_, id)| *id)
    }

    /// Returns all leases that have expired by `now_ms`.
    pub(super) fn due(&self, now_ms: u64) -> impl Iterator<Item = &Lease> {
        let all = self.first_due(now_ms).into_iter().flat_map(|_| &self.by_end);
        all.take_while(move |(ends_ms, _)| *ends_ms <= now_ms).filter_map(|(_, id)| self.get(*id))
    }

    /// Returns the earliest expiry time of any lease, comparable with the timestamps of Raft
    /// entries.
    ///
    /// A lease that is renewed without Raft entries has no stored expiry time, so it is ignored.
    pub fn ends_at(&self) -> Option<u64> {
        self.by_end.get_min().map(|(ends_ms, _)| *ends_ms).filter(|ends_ms| *ends_ms < NEVER_MS)
    }

    /// Returns the lease `id` if it exists and is *unlogged*, that is, renewed without log entries.
    pub fn unlogged(&self, id: LeaseId) -> Option<&Lease> {
        self.get(id).filter(|lease| lease.logged_at().is_some())
    }

    /// Whether any lease is renewed without Raft entries.
    pub fn has_unlogged(&self) -> bool {
        self.by_end.get_max().is_some_and(|(ends_ms, _)| *ends_ms >= NEVER_MS)
    }

    /// Iterates over the leases that are renewed without Raft entries, as `(ends_ms, id)` in
    /// ascending order.
    ///
    /// To read them in batches, pass the last item of the previous batch as `position`. The order
    /// changes only when a Raft entry is applied.
    pub fn unlogged_after(
        &self,
        position: Option<(u64, LeaseId)>,
    ) -> impl Iterator<Item = (u64, LeaseId)> {
        let from = position.map_or(Bound::Included((NEVER_MS, LeaseId(0))), Bound::Excluded);
        self.by_end.range((from, Bound::Unbounded)).copied()
    }

    /// Attaches a key to a lease. Returns `false` if the lease does not exist.
    pub fn attach(&mut self, id: LeaseId, key: Key) -> bool {
        let Some(lease) = self.all.get_mut(&id) else { return false };
        self.members += u64::from(lease.keys.insert(key).is_none());
        true
    }

    /// Detaches a key from a lease.
    pub fn detach(&mut self, id: LeaseId, key: &Key) {
        let Some(lease) = self.all.get_mut(&id) else { return };
        self.members -= u64::from(lease.keys.remove(key).is_some());
        self.end_if_own_and_unused(id);
    }

    /// Removes the lease `id` if a put with a TTL created it, and it has no keys or locks left.
    /// Removing it while it still has locks would leave those locks unreleased.
    fn end_if_own_and_unused(&mut self, id: LeaseId) {
        let is_over = |lease: &Lease| lease.keys.is_empty() && lease.locks.is_empty();
        if self.get(id).is_some_and(|lease| lease.is_own && is_over(lease)) {
            self.remove(id);
        }
    }

    /// Attaches a lock claim to a lease. Returns `false` if the lease does not exist.
    pub fn claim(&mut self, id: LeaseId, name: Key, token: u64) -> bool {
        let Some(lease) = self.all.get_mut(&id) else { return false };
        self.members += u64::from(lease.locks.insert(name, token).is_none());
        true
    }

    /// Records that the lease `id` no longer holds or waits for the lock `name`.
    pub fn release(&mut self, id: LeaseId, name: &Key) {
        if let Some(lease) = self.all.get_mut(&id) {
            self.members -= u64::from(lease.locks.remove(name).is_some());
            self.end_if_own_and_unused(id);
        }
    }

    /// All leases, for a snapshot.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        self.iter().map(|(id, lease)| Row::of(id, lease))
    }

    /// Forgets which leases the last log entry changed (see [`Self::changes`]). Called before each
    /// log entry is applied.
    pub(crate) fn forget_changes(&mut self) {
        self.replaced.0.clear();
    }

    /// Returns `(before, after)` for each lease that the last applied log entry changed. `None`
    /// means that the lease did not exist, or no longer does.
    ///
    /// Continuous backups use this. Leases change too often to find the changes by comparing copies
    /// of the table.
    pub fn changes(&self) -> impl Iterator<Item = (Option<&Row>, Option<Row>)> {
        let now = |id: LeaseId| self.get(id).map(|lease| Row::of(id, lease));
        self.replaced.0.iter().map(move |(id, before)| (before.as_ref(), now(*id)))
    }

    /// The ids of the leases that the most recently applied log entry granted, renewed or ended.
    pub fn changed(&self) -> impl Iterator<Item = LeaseId> {
        self.replaced.0.keys().copied()
    }

    /// Saves the lease as it is now, so that [`Self::changes`] can report its old version. Must be
    /// called before the lease is changed.
    fn save_row_before_change(&mut self, id: LeaseId) {
        self.replaced
            .0
            .entry(id)
            .or_insert_with(|| self.all.get(&id).map(|lease| Row::of(id, lease)));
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

    /// Panics if an invariant of this type is broken. Reads every lease.
    pub(super) fn check_invariants(&self) {
        self.check_cheap_invariants();
        let mut members = 0;
        for (id, lease) in self.iter() {
            assert!(self.by_end.contains(&(lease.ends_ms, id)), "each lease is indexed by its end");
            members += (lease.keys.len() + lease.locks.len()) as u64;
        }
        assert_eq!(self.members, members, "`members` counts the attached keys and claims");
    }

    /// Checks the invariants that take constant time.
    pub(super) fn check_cheap_invariants(&self) {
        assert_eq!(self.by_end.len(), self.all.len(), "`by_end` has each lease once");
    }
}

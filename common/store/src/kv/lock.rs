//! Locks: queues of claims, in the order in which they were made.
//!
//! A claim is granted if it is the first in the queue, if it and all earlier claims are shared, or
//! if it and all earlier claims take semaphore slots and one is free.
//!
//! A claim's fencing token is the revision at which it was made, so each holder has a higher token
//! than the last. A write that is fenced by a token is refused if the lock was later granted to a
//! claim that could not have held it together with the token's holder.

use std::ops::Bound;

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::locks::Sharing;
use distdb_protocol::value::Value;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::kv::map_diff::difference;

/// How many released locks are remembered, so that their last fencing tokens stay valid. Only locks
/// with no holder and no waiter count.
///
/// Beyond this limit, the lock with the oldest token is forgotten. Writes with that token are then
/// refused.
const IDLE_MAX: usize = 16_384;

/// The approximate size of one request for a lock, excluding the request's value and the lock's
/// name.
const CLAIM_BYTES: u64 = 256;

/// The most claims, granted or waiting, that one lock can have.
pub(crate) const CLAIMS_MAX: usize = 10_000;

/// A client's request for a lock, which is either granted or waiting in the lock's queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The lease that the claim depends on. The claim ends when the lease does.
    pub lease: LeaseId,
    /// Whether others may hold the lock at the same time.
    pub sharing: Sharing,
    /// The value that the claimant publishes, such as its name in an election.
    pub value: Value,
}

/// The claims to one lock, and the fencing tokens that are valid for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct LockQueue {
    /// The claims by token, which is the order in which they were made.
    claims: OrdMap<u64, Claim>,
    /// The tokens of the granted claims, which are always the first ones in `claims`.
    holders: OrdSet<u64>,
    /// The fencing tokens of clients that have released this lock. Writes with these tokens are
    /// still accepted, until the lock is next granted.
    former: OrdSet<u64>,
}

/// Reports that a claim to a lock was granted, or has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantEvent {
    pub name: Key,
    pub token: u64,
    /// `true` if the claim was granted, `false` if it has ended.
    pub is_granted: bool,
}

/// The holders of a lock, and the number of waiting claims.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held<'a> {
    /// The first holder's fencing token and lock request, or `None` if nobody holds the lock.
    pub first: Option<(u64, &'a Claim)>,
    /// The number of holders.
    pub holders: usize,
    /// How many requests are queued for the lock, and not granted yet.
    pub waiting: usize,
}

/// The table of all locks, with their queues and fencing tokens. A token stays valid after its lock
/// is released, until the lock is granted again.
///
/// Invariants:
///
/// - `fences` maps each valid token to its lock's name.
/// - `idle` lists the locks that nobody holds or waits for, keyed by their lowest valid token.
/// - `claims` counts all lock requests, granted or waiting. `bytes` is their total size.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Locks {
    all: OrdMap<Key, LockQueue>,
    fences: OrdMap<u64, Key>,
    idle: OrdMap<u64, Key>,
    claims: u64,
    bytes: u64,
}

/// One record of [`Locks`] in a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub enum Row {
    /// A granted or waiting request for a lock, as `(lock name, fencing token, request)`.
    Claim(Key, u64, Claim),
    /// A fencing token with which writes are still accepted, as `(lock name, token)`. A token is
    /// valid while its owner holds the lock, and afterwards until the lock is granted again.
    ///
    /// In a snapshot, these rows follow all `Claim` rows.
    Valid(Key, u64),
}

impl LockQueue {
    /// Whether a claim with the sharing mode `next` is compatible with the current holders.
    fn is_compatible(&self, next: Sharing) -> bool {
        let first = self.claims.get_min().filter(|_| !self.holders.is_empty());
        match (first.map(|(_, claim)| claim.sharing), next) {
            (None, _) | (Some(Sharing::Shared), Sharing::Shared) => true,
            (Some(Sharing::Slots(_)), Sharing::Slots(slots)) => self.holders.len() < slots as usize,
            (Some(Sharing::Exclusive | Sharing::Shared | Sharing::Slots(_)), _) => false,
        }
    }

    /// The token of the first waiting claim, if that can be granted now.
    fn next_grantable(&self) -> Option<u64> {
        let last = self.holders.get_max().copied().unwrap_or(0);
        let (token, claim) = self.claims.range((Bound::Excluded(last), Bound::Unbounded)).next()?;
        self.is_compatible(claim.sharing).then_some(*token)
    }
}

impl Locks {
    /// The number of claims, granted or not.
    pub fn claims(&self) -> u64 {
        self.claims
    }

    /// The approximate size of all claims, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The approximate size of all unclaimed locks, in bytes.
    pub(crate) fn idle_bytes(&self) -> u64 {
        self.idle.len() as u64 * CLAIM_BYTES
    }

    /// Whether the claim `token` to the lock `name` is granted; `None` if there is no such claim.
    pub fn is_held(&self, name: &Key, token: u64) -> Option<bool> {
        let queue = self.all.get(name)?;
        queue.claims.contains_key(&token).then(|| queue.holders.contains(&token))
    }

    /// Returns the lease behind the request `token` for the lock `name`; `None` if there is no such
    /// request.
    pub fn lease_of(&self, name: &Key, token: u64) -> Option<LeaseId> {
        Some(self.all.get(name)?.claims.get(&token)?.lease)
    }

    /// Whether a new claim to the lock `name` would be granted at once.
    pub fn is_free(&self, name: &Key, sharing: Sharing) -> bool {
        let Some(queue) = self.all.get(name) else { return true };
        queue.holders.len() == queue.claims.len() && queue.is_compatible(sharing)
    }

    /// Whether a lock accepts no more claims.
    pub fn is_full(&self, name: &Key) -> bool {
        self.all.get(name).is_some_and(|queue| queue.claims.len() >= CLAIMS_MAX)
    }

    /// Whether a fencing token is still valid: the lock has not passed from its holder to a later
    /// one.
    pub fn is_valid(&self, token: u64) -> bool {
        self.fences.contains_key(&token)
    }

    /// The holders of a lock, and the number of waiting claims.
    pub fn held(&self, name: &Key) -> Held<'_> {
        let Some(queue) = self.all.get(name) else {
            return Held { first: None, holders: 0, waiting: 0 };
        };
        let holders = queue.holders.len();
        let first = queue.claims.get_min().map(|(token, claim)| (*token, claim));
        Held { first, holders, waiting: queue.claims.len() - holders }
    }

    /// The names of the locks that are held, in order.
    pub fn names_held(&self) -> impl Iterator<Item = &Key> {
        self.all.iter().filter(|(_, queue)| !queue.holders.is_empty()).map(|(name, _)| name)
    }

    /// Adds a client's request (`claim`) to the end of the lock's queue. Returns whether it is
    /// granted at once. An event for each resulting grant is appended to `turns`.
    pub fn claim(
        &mut self,
        name: Key,
        token: u64,
        claim: Claim,
        turns: &mut Vec<GrantEvent>,
    ) -> bool {
        self.add(&name, token, claim);
        self.grant(&name, turns);
        self.is_held(&name, token) == Some(true)
    }

    /// Queues a claim without granting it. Returns `false` if the lock already had this token.
    fn add(&mut self, name: &Key, token: u64, claim: Claim) -> bool {
        let queue = self.all.entry(name.clone()).or_default();
        if queue.claims.is_empty()
            && let Some(first) = queue.former.get_min()
        {
            self.idle.remove(first);
        }
        self.claims += 1;
        self.bytes += weight(name, &claim);
        queue.claims.insert(token, claim).is_none()
    }

    /// Ends a claim, and returns its lease; `None` if there is no such claim. The caller must then
    /// call [`Self::grant`] to pass the lock on.
    pub fn end(&mut self, name: &Key, token: u64, turns: &mut Vec<GrantEvent>) -> Option<LeaseId> {
        let queue = self.all.get_mut(name)?;
        let claim = queue.claims.remove(&token)?;
        if queue.holders.remove(&token).is_some() {
            queue.former.insert(token);
        }
        self.claims -= 1;
        self.bytes -= weight(name, &claim);
        turns.push(GrantEvent { name: name.clone(), token, is_granted: false });
        if queue.claims.is_empty()
            && let Some(first) = queue.former.get_min()
        {
            self.idle.insert(*first, name.clone());
            self.evict_oldest_idle();
        }
        Some(claim.lease)
    }

    /// Grants the lock to as many waiting claims as possible. A grant invalidates the fencing
    /// tokens of the holders that have released the lock.
    pub fn grant(&mut self, name: &Key, turns: &mut Vec<GrantEvent>) {
        let Some(queue) = self.all.get_mut(name) else { return };
        while let Some(token) = queue.next_grantable() {
            queue.holders.insert(token);
            self.fences.insert(token, name.clone());
            turns.push(GrantEvent { name: name.clone(), token, is_granted: true });
            for lost in std::mem::take(&mut queue.former) {
                self.fences.remove(&lost);
            }
        }
    }

    fn evict_oldest_idle(&mut self) {
        if self.idle.len() > IDLE_MAX
            && let Some((first, name)) = self.idle.get_min().cloned()
        {
            self.idle.remove(&first);
            let queue = self.all.remove(&name).expect("it is in both");
            for token in &queue.former {
                drop(self.fences.remove(token));
            }
        }
    }

    /// All claims and valid tokens, for a snapshot.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        let claims = self.all.iter().flat_map(|(name, queue)| {
            let claims = queue.claims.iter();
            claims.map(|(token, claim)| Row::Claim(name.clone(), *token, claim.clone()))
        });
        claims.chain(self.fences.iter().map(|(token, name)| Row::Valid(name.clone(), *token)))
    }

    /// Makes this table equal to `later`. Calls `each` with the old and the new row for every row
    /// that differs.
    pub fn catch_up(&mut self, later: &Self, mut each: impl FnMut(Option<Row>, Option<Row>)) {
        if self.all.ptr_eq(&later.all) && self.fences.ptr_eq(&later.fences) {
            return;
        }
        let none = OrdMap::new();
        for (name, old, new) in difference(&self.all, &later.all) {
            let [old, new] = [old, new].map(|queue| queue.map_or(&none, |queue| &queue.claims));
            for (token, old, new) in difference(old, new) {
                let row = |claim: &Claim| Row::Claim(name.clone(), *token, claim.clone());
                each(old.map(row), new.map(row));
            }
        }
        for (token, old, new) in difference(&self.fences, &later.fences) {
            let row = |name: &Key| Row::Valid(name.clone(), *token);
            each(old.map(row), new.map(row));
        }
        *self = later.clone();
    }

    /// Loads a row of a snapshot. Returns `false` if it is a duplicate.
    pub fn load(&mut self, row: Row) -> bool {
        match row {
            Row::Claim(name, token, claim) => self.add(&name, token, claim),
            Row::Valid(name, token) => {
                let queue = self.all.entry(name.clone()).or_default();
                // If nobody holds or waits for this lock, list it in `idle`, keyed by its lowest
                // token. Rows arrive in token order, so do this only for the lock's first token,
                // while `former` is still empty.
                if queue.claims.is_empty() && queue.former.is_empty() {
                    self.idle.insert(token, name.clone());
                }
                let is_held = queue.claims.contains_key(&token);
                let tokens = if is_held { &mut queue.holders } else { &mut queue.former };
                tokens.insert(token);
                self.fences.insert(token, name).is_none()
            }
        }
    }

    /// Panics if an invariant of this type is broken. Reads every claim.
    pub(super) fn check_invariants(&self) {
        self.check_cheap_invariants();
        let mut fences = OrdMap::new();
        let mut idle = OrdMap::new();
        let mut claims = 0;
        let mut bytes = 0;
        for (name, queue) in &self.all {
            for token in queue.holders.iter().chain(&queue.former) {
                assert!(fences.insert(*token, name.clone()).is_none(), "tokens are unique");
            }
            if queue.claims.is_empty()
                && let Some(first) = queue.former.get_min()
            {
                idle.insert(*first, name.clone());
            }
            claims += queue.claims.len() as u64;
            bytes += queue.claims.values().map(|claim| weight(name, claim)).sum::<u64>();
        }
        assert_eq!(self.fences, fences, "`fences` has each valid token, with its lock");
        assert_eq!(self.idle, idle, "`idle` has the unclaimed locks");
        assert_eq!(self.claims, claims, "`claims` counts all claims");
        assert_eq!(self.bytes, bytes, "`bytes` is the size of all claims");
    }

    /// Checks the invariants that take constant time.
    pub(super) fn check_cheap_invariants(&self) {
        assert!(self.idle.len() <= self.fences.len(), "each idle lock has a valid token");
        assert_eq!(self.claims == 0, self.bytes == 0, "only claims have a size");
    }
}

fn weight(name: &Key, claim: &Claim) -> u64 {
    CLAIM_BYTES + (name.as_str().len() + claim.value.as_bytes().len()) as u64
}

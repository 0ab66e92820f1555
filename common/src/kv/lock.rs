//! Locks: queues of claims, in the order in which they were made.
//!
//! A claim is granted if it is the first in the queue, if it and all earlier claims are shared, or
//! if it and all earlier claims take semaphore slots and one is free. Its fencing token is the
//! revision of the claim, so each holder has a higher token than the last. A write that is fenced
//! by a token is refused if the lock was later granted to a claim that could not have held it
//! together with the token's holder.

use std::ops::Bound;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::identity::LeaseId;
use crate::key::Key;
use crate::kv::map_diff::difference;
use crate::ops::locks::Sharing;
use crate::value::Value;

/// The most unclaimed locks that are remembered. Above this, the one with the oldest last holder is
/// forgotten; then writes fenced by its token are refused.
const IDLE_MAX: usize = 16_384;

/// The approximate size of a claim beyond its value and the lock's name, in bytes.
const CLAIM_BYTES: u64 = 256;

/// The most claims to one lock.
pub const CLAIMS_MAX: usize = 10_000;

/// A claim to a lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The claim ends with this lease.
    pub lease: LeaseId,
    /// Whether others may hold the lock at the same time.
    pub sharing: Sharing,
    /// What the claimant publishes about itself.
    pub value: Value,
}

/// The claims to a lock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct LockQueue {
    /// By token, which is the order in which they were made.
    claims: OrdMap<u64, Claim>,
    /// The tokens of the granted claims: always the first ones.
    holders: OrdSet<u64>,
    /// The tokens of the last holders that have released it, if nobody has got it since.
    former: OrdSet<u64>,
}

#[doc(hidden)]
pub use GrantEvent as Turn;

/// A claim was granted, or has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantEvent {
    pub name: Key,
    pub token: u64,
    /// Whether it was granted; if not, it has ended.
    pub is_granted: bool,
}

/// The holders of a lock, and the number of waiting claims.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held<'a> {
    /// The first holder, if there is one.
    pub first: Option<(u64, &'a Claim)>,
    /// The number of holders.
    pub holders: usize,
    /// The number of waiting claims.
    pub waiting: usize,
}

/// All locks.
///
/// Invariants: `fences` has each valid token once, with its lock; `idle` has the unclaimed locks,
/// each by its first valid token; `claims` and `bytes` are the totals of all claims.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Locks {
    all: OrdMap<Key, LockQueue>,
    fences: OrdMap<u64, Key>,
    idle: OrdMap<u64, Key>,
    claims: u64,
    bytes: u64,
}

/// An item of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub enum Row {
    /// A claim, with its lock and token.
    Claim(Key, u64, Claim),
    /// A token of a current or last holder. These come after all claims.
    Valid(Key, u64),
}

impl LockQueue {
    /// Whether a claim could be granted beside the current holders.
    fn lets(&self, next: Sharing) -> bool {
        let first = self.claims.get_min().filter(|_| !self.holders.is_empty());
        match (first.map(|(_, claim)| claim.sharing), next) {
            (None, _) | (Some(Sharing::Shared), Sharing::Shared) => true,
            (Some(Sharing::Slots(_)), Sharing::Slots(slots)) => self.holders.len() < slots as usize,
            (Some(Sharing::Exclusive | Sharing::Shared | Sharing::Slots(_)), _) => false,
        }
    }

    /// The first waiting claim, if it can be granted.
    fn next(&self) -> Option<u64> {
        let last = self.holders.get_max().copied().unwrap_or(0);
        let (token, claim) = self.claims.range((Bound::Excluded(last), Bound::Unbounded)).next()?;
        self.lets(claim.sharing).then_some(*token)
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
    pub fn idle_bytes(&self) -> u64 {
        self.idle.len() as u64 * CLAIM_BYTES
    }

    /// Whether the claim is granted; `None` if there is no such claim.
    pub fn is_held(&self, name: &Key, token: u64) -> Option<bool> {
        let queue = self.all.get(name)?;
        queue.claims.contains_key(&token).then(|| queue.holders.contains(&token))
    }

    /// The lease of a claim.
    pub fn lease_of(&self, name: &Key, token: u64) -> Option<LeaseId> {
        Some(self.all.get(name)?.claims.get(&token)?.lease)
    }

    /// Whether a claim would be granted at once.
    pub fn is_free(&self, name: &Key, sharing: Sharing) -> bool {
        let Some(queue) = self.all.get(name) else { return true };
        queue.holders.len() == queue.claims.len() && queue.lets(sharing)
    }

    /// Whether a lock accepts no more claims.
    pub fn is_full(&self, name: &Key) -> bool {
        self.all.get(name).is_some_and(|queue| queue.claims.len() >= CLAIMS_MAX)
    }

    /// Whether nobody has got the lock since the holder with this token.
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

    /// Adds a claim at the end of the queue. Returns whether it is granted.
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

    /// Returns whether the claim is new.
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

    /// Ends a claim, if it exists, and grants those that were waiting for it. Returns its lease.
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
            self.forget_idle();
        }
        Some(claim.lease)
    }

    /// Grants all claims that can be. Earlier holders' tokens become invalid.
    pub fn grant(&mut self, name: &Key, turns: &mut Vec<GrantEvent>) {
        let Some(queue) = self.all.get_mut(name) else { return };
        while let Some(token) = queue.next() {
            queue.holders.insert(token);
            self.fences.insert(token, name.clone());
            turns.push(GrantEvent { name: name.clone(), token, is_granted: true });
            for lost in std::mem::take(&mut queue.former) {
                self.fences.remove(&lost);
            }
        }
    }

    fn forget_idle(&mut self) {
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

    /// Becomes a copy of a later version, and reports each row that differs, before and after.
    pub(crate) fn catch_up(
        &mut self,
        later: &Self,
        mut each: impl FnMut(Option<Row>, Option<Row>),
    ) {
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

    /// Adds an item of a snapshot. Returns whether it fits those before it.
    pub fn load(&mut self, row: Row) -> bool {
        match row {
            Row::Claim(name, token, claim) => self.add(&name, token, claim),
            Row::Valid(name, token) => {
                let queue = self.all.entry(name.clone()).or_default();
                // Tokens come in order, so the first is the lowest.
                if queue.claims.is_empty() && queue.former.is_empty() {
                    self.idle.insert(token, name.clone());
                }
                let is_held = queue.claims.contains_key(&token);
                let its = if is_held { &mut queue.holders } else { &mut queue.former };
                its.insert(token);
                self.fences.insert(token, name).is_none()
            }
        }
    }
}

fn weight(name: &Key, claim: &Claim) -> u64 {
    CLAIM_BYTES + (name.as_str().len() + claim.value.as_bytes().len()) as u64
}

//! Commands that store and remove keys.

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::keys::{Delete, Put, Selection};
use distdb_protocol::ops::put_many::{PlainPut, PutMany};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::EventKind;

use crate::kv::history::Author;
use crate::kv::outcome::{Outcome, Refused};
use crate::kv::state::{EntryApplyContext, State};
use crate::kv::store::{Item, Writing};

impl State {
    pub(super) fn put(
        &mut self,
        put: &Put,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let Put { key, value, conditions, previous, .. } = put;
        self.check_raft(key.as_str())?;
        self.check_conditions(key, conditions)?;
        self.check_previous(key, *previous, step)?;
        let lease = match (put.lease, put.ttl_ms) {
            (Some(lease), _) => Some(self.existing_lease(lease)?),
            (None, Some(ttl_ms)) => Some(self.grant_new(ttl_ms, true, step)?),
            (None, None) => None,
        };
        self.revision += 1;
        let revision = self.revision;
        let before = self.store_at(key.clone(), value.as_bytes(), lease, revision, &step.author);
        let previous = before.filter(|_| *previous).as_ref().map(Item::value);
        Ok(Outcome::Put { revision, previous, lease: put.ttl_ms.and(lease) })
    }

    pub(super) fn put_many(
        &mut self,
        many: &PutMany,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        many.check().map_err(|_| Refused::Unreadable)?;
        let mut may_undo = false;
        for PlainPut { key, lease, .. } in &many.puts {
            self.check_raft(key.as_str())?;
            let lease = lease.map(|id| self.leases.get(id).ok_or(Refused::NoLease)).transpose()?;
            // Prepare for a rollback if the lease may end in the middle of the batch. A lease that
            // a put with a TTL created ends when its key is overwritten. If an earlier put in this
            // batch overwrites that key, this put fails because its lease is gone.
            may_undo |= lease.is_some_and(|lease| lease.is_own);
        }
        let before = may_undo.then(|| Box::new(self.clone()));
        for PlainPut { key, value, lease, .. } in &many.puts {
            if lease.is_some_and(|id| self.leases.get(id).is_none()) {
                *self = *before.expect("only a key's own lease ends with a put");
                return Err(Refused::NoLease);
            }
            self.revision += 1;
            self.store_at(key.clone(), value.as_bytes(), *lease, self.revision, &step.author);
        }
        Ok(Outcome::Put { revision: self.revision, previous: None, lease: None })
    }

    /// Removes a key, or all keys with a prefix, at one revision.
    pub(super) fn delete(
        &mut self,
        delete: &Delete,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let Delete { selection, conditions, previous, .. } = delete;
        let keys = match selection {
            Selection::Key(key) => {
                self.check_raft(key.as_str())?;
                self.check_conditions(key, conditions)?;
                self.check_previous(key, *previous, step)?;
                vec![key.clone()]
            }
            Selection::Prefix(prefix) => {
                self.check_fence(conditions.fence)?;
                self.raft_keys(prefix)
            }
        };
        let revision = self.revision + 1;
        let mut deleted = 0;
        let mut held = None;
        for key in keys {
            if let Some(before) = self.remove_at(key, EventKind::Delete, revision, &step.author) {
                self.revision = revision;
                deleted += 1;
                held = Some(before);
            }
        }
        let returns_previous = *previous && matches!(selection, Selection::Key(_));
        let previous = held.filter(|_| returns_previous).as_ref().map(Item::value);
        Ok(Outcome::Deleted { deleted, revision: self.revision, previous })
    }

    /// Checks that the key's old value fits into the answer, if the client has requested it.
    fn check_previous(
        &self,
        key: &Key,
        wants_previous: bool,
        step: &EntryApplyContext<'_>,
    ) -> Result<(), Refused> {
        let held = wants_previous.then(|| self.store.get(key)).flatten();
        let bytes = held.map_or(0, |item| item.bytes().len() as u64);
        if bytes <= step.outcome_max { Ok(()) } else { Err(Refused::TooLarge) }
    }

    pub(super) fn incr(
        &mut self,
        key: &Key,
        delta: i64,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let revision = self.revision + 1;
        let value = self.add_at(key, delta, revision, &step.author)?;
        self.revision = revision;
        Ok(Outcome::Counted { value, revision })
    }

    /// Adds `delta` to the counter `key` at `revision`, and returns the sum.
    pub(super) fn add_at(
        &mut self,
        key: &Key,
        delta: i64,
        revision: u64,
        author: &Author,
    ) -> Result<i64, Refused> {
        let sum = self.sum_with(key, delta)?;
        self.store_number(key, sum, revision, author);
        Ok(sum)
    }

    /// Returns the sum of the counter `key` and `delta`. A missing key counts as 0.
    pub(super) fn sum_with(&self, key: &Key, delta: i64) -> Result<i64, Refused> {
        self.check_raft(key.as_str())?;
        let before: i64 = match self.store.get(key) {
            None => 0,
            Some(item) => {
                let text = std::str::from_utf8(item.bytes()).map_err(|_| Refused::NotANumber)?;
                text.trim().parse().map_err(|_| Refused::NotANumber)?
            }
        };
        before.checked_add(delta).ok_or(Refused::Overflow)
    }

    /// Stores `number` in the counter `key`, which keeps its lease.
    pub(super) fn store_number(&mut self, key: &Key, number: i64, revision: u64, author: &Author) {
        let lease = self.store.get(key).and_then(|item| item.lease);
        self.store_at(key.clone(), number.to_string().as_bytes(), lease, revision, author);
    }

    /// Returns the keys that begin with `prefix`, omitting those that are not in raft mode.
    pub(super) fn raft_keys(&self, prefix: &str) -> Vec<Key> {
        let span = Span::bytes(prefix.as_bytes(), None, None);
        let keys = self.within(&span, None).map(|(key, _)| key);
        keys.filter(|key| self.check_raft(key.as_str()).is_ok()).cloned().collect()
    }

    /// Stores a value at `revision`, and updates leases and history. Returns the key's old item.
    pub(super) fn store_at(
        &mut self,
        key: Key,
        value: &[u8],
        lease: Option<LeaseId>,
        revision: u64,
        author: &Author,
    ) -> Option<Item> {
        let (before, after) = self.store.put(&key, Writing { value, lease, revision });
        let lease_before = before.as_ref().and_then(|item| item.lease);
        if lease_before != lease {
            // A write without a lease detaches the key from its old lease (property T10).
            if let Some(lease) = lease_before {
                self.leases.detach(lease, &key);
            }
            if let Some(lease) = lease {
                self.leases.attach(lease, key.clone());
            }
        }
        let held = (before.clone(), Some(after));
        self.history.push(key, EventKind::Put, revision, (author.clone(), self.log_ms), held);
        before
    }

    /// Removes a key at `revision`, and updates leases and history. Returns its item, if it
    /// existed.
    pub(super) fn remove_at(
        &mut self,
        key: Key,
        kind: EventKind,
        revision: u64,
        author: &Author,
    ) -> Option<Item> {
        let before = self.store.remove(&key)?;
        if let Some(lease) = before.lease {
            self.leases.detach(lease, &key);
        }
        let held = (Some(before.clone()), None);
        self.history.push(key, kind, revision, (author.clone(), self.log_ms), held);
        Some(before)
    }

    fn check_conditions(&self, key: &Key, conditions: &Conditions) -> Result<(), Refused> {
        self.check_fence(conditions.fence)?;
        if conditions.is_fence() {
            return Ok(());
        }
        let Conditions { if_absent, if_exists, if_revision, if_value, fence: _ } = conditions;
        let held = self.store.get(key);
        let mod_revision = held.map_or(0, |item| item.mod_revision);
        let exists_as_required = if held.is_some() { !if_absent } else { !if_exists };
        let holds = exists_as_required
            && if_revision.is_none_or(|revision| revision == mod_revision)
            && if_value
                .as_ref()
                .is_none_or(|value| held.is_some_and(|item| item.bytes() == value.as_bytes()));
        if holds { Ok(()) } else { Err(Refused::Condition { mod_revision }) }
    }

    pub(super) fn check_fences(&self, Fences { token, lease }: Fences) -> Result<(), Refused> {
        self.check_fence(token)?;
        if lease.is_some_and(|lease| self.leases.get(lease).is_none()) {
            return Err(Refused::FencedByLease);
        }
        Ok(())
    }

    pub(super) fn check_fence(&self, fence: Option<u64>) -> Result<(), Refused> {
        match fence {
            Some(token) if !self.locks.is_valid(token) => Err(Refused::Fenced),
            Some(_) | None => Ok(()),
        }
    }
}

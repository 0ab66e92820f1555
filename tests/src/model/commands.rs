//! Applies the log's commands to the [`Model`].

use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, Rule};
use distdb_protocol::ops::admin::ModeSet;
use distdb_protocol::ops::compare::{Compare, Conditions, Relation, Target};
use distdb_protocol::ops::keys::{Compact, Delete, Get, Incr, Put, Range, Selection};
use distdb_protocol::ops::locks::{LeaseGrant, NamedLease, Unlock};
use distdb_protocol::ops::put_many::PlainPut;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::txn::Txn;
use distdb_store::kv::command::Command;
use distdb_store::kv::outcome::{OpOutcome, Outcome, Refused};
use distdb_store::kv::store::Item;

use super::Model;

type ModelOutcome = Result<Outcome, Refused>;

impl Model {
    pub(super) fn try_run(&mut self, command: &Command) -> ModelOutcome {
        match command {
            // The model has no etcd users.
            Command::Asked(request) | Command::AskedBy(_, request) => self.do_asked(request),
            Command::Withdraw { name, token } => self.withdraw(name, *token),
            Command::LogLeases => Ok(self.log_leases()),
            Command::Expire(leases) => Ok(self.expire_unlogged(leases)),
            Command::Tick => {
                self.modes.tick();
                Ok(Outcome::Ticked)
            }
            Command::Holds { change, node, has_keys } => {
                self.modes.hear(*change, *node, *has_keys);
                Ok(Outcome::Ticked)
            }
            Command::AdoptSecret(_) => unreachable!("no modelled node has a secret"),
            Command::Batch => unreachable!("the model gets the puts of a batch one by one"),
            Command::Fenced(_) => unreachable!("a proposal has its fences beside its command"),
            Command::ReplaceAgent(..) => unreachable!("no modelled node has an agent"),
            Command::ForgetValues(_) | Command::Enrol(_) | Command::Redeem { .. } => {
                Ok(Outcome::Ticked)
            }
            Command::Agreed { change } => {
                if self.modes.finish(*change) {
                    self.keep();
                }
                Ok(Outcome::Ticked)
            }
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "no others go through the log")]
    fn do_asked(&mut self, request: &Request) -> ModelOutcome {
        match request {
            Request::Put(put) => self.put(put),
            Request::PutMany(many) => self.put_many(&many.puts),
            Request::Delete(delete) => self.delete(delete),
            Request::Incr(Incr { key, delta, .. }) => {
                let value = self.add(key, *delta)?;
                Ok(Outcome::Counted { value, revision: self.close_with_deletions() })
            }
            Request::Txn(txn) => self.txn(txn),
            Request::Transact(transaction) => self.transact(transaction),
            Request::DeleteRange(delete) => self.delete_range(delete),
            Request::Compact(Compact::To(floor)) => self.compact(*floor),
            Request::Compact(Compact::Older(age_ms)) => self.compact_older(*age_ms),
            Request::LeaseGrant(LeaseGrant { ttl_ms, lease }) => {
                let lease = self.grant(*lease, *ttl_ms, false)?;
                Ok(Outcome::Leased { lease, ttl_ms: *ttl_ms, keys: 0 })
            }
            Request::LeaseGrantUnlogged(LeaseGrant { ttl_ms, lease }) => {
                let lease = self.grant(*lease, *ttl_ms, false)?;
                self.keep_alive(lease, true)
            }
            Request::LeaseKeepAliveUnlogged(keep_alive) => self.keep_alive(keep_alive.lease, true),
            Request::LeaseRevoke(NamedLease { lease }) => self.revoke(*lease),
            Request::LeaseKeepAlive(NamedLease { lease }) => self.keep_alive(*lease, false),
            Request::Lock(lock) | Request::Elect(lock) => self.lock(lock),
            Request::Unlock(Unlock { name, by }) | Request::Resign(Unlock { name, by }) => {
                self.unlock(name, *by)
            }
            Request::ModeSet(ModeSet { prefix, rule, .. }) => self.set_mode(prefix, *rule),
            Request::MemberInvite(invite) => Ok(Outcome::Invited(invite.verifier.id(), self.index)),
            _ => Err(Refused::Unreadable),
        }
    }

    fn set_mode(&mut self, prefix: &str, rule: Rule) -> ModelOutcome {
        let mut after = self.modes.clone();
        after.set(prefix.to_owned(), rule);
        if self.keys.keys().any(|key| after.mode_of(key.as_str()) != Mode::Raft) {
            return Err(Refused::HasKeys);
        }
        if !self.modes.needs_consent(prefix, rule) {
            self.modes = after;
            self.keep();
            return Ok(Outcome::ModeSet);
        }
        if self.modes.open_change().is_some() {
            return Err(Refused::OtherChange);
        }
        self.modes.begin(self.index, prefix.to_owned(), rule);
        Ok(Outcome::ModeAwaited { change: self.index })
    }

    fn put(&mut self, put: &Put) -> ModelOutcome {
        let Put { key, value, conditions, lease, ttl_ms, .. } = put;
        self.check_mode(key)?;
        self.check(key, conditions)?;
        let own = match (lease, ttl_ms) {
            (None, Some(ttl_ms)) => Some(self.grant(None, *ttl_ms, true)?),
            (None, None) | (Some(_), _) => None,
        };
        let lease = lease.or(own).map(|lease| self.running(lease)).transpose()?;
        let previous = self.keys.get(key).filter(|_| put.previous).map(Item::value);
        self.store(key, value.as_bytes(), lease);
        let lease = lease.filter(|_| ttl_ms.is_some());
        Ok(Outcome::Put { revision: self.close_with_deletions(), previous, lease })
    }

    /// Applies one put after another, on a copy.
    fn put_many(&mut self, puts: &[PlainPut]) -> ModelOutcome {
        for PlainPut { key, lease, .. } in puts {
            self.check_mode(key)?;
            lease.map(|lease| self.running(lease)).transpose()?;
        }
        let mut after = self.clone();
        let mut last = Outcome::Refused(Refused::Unreadable);
        for PlainPut { key, value, lease, .. } in puts.iter().cloned() {
            last = after.put(&Put { lease, ..Put::new(key, value) })?;
        }
        *self = after;
        Ok(last)
    }

    fn delete(&mut self, delete: &Delete) -> ModelOutcome {
        let Delete { selection, conditions, previous, .. } = delete;
        let (keys, previous) = match selection {
            Selection::Key(key) => {
                self.check_mode(key)?;
                self.check(key, conditions)?;
                let held = self.keys.get(key).filter(|_| *previous).map(Item::value);
                (vec![key.clone()], held)
            }
            Selection::Prefix(prefix) => {
                self.check_fence(conditions)?;
                (self.with_prefix(prefix), None)
            }
        };
        let deleted = keys.iter().filter(|key| self.remove(key).is_some()).count() as u64;
        if deleted > 0 {
            self.close_with_deletions();
        }
        Ok(Outcome::Deleted { deleted, revision: self.revision(), previous })
    }

    fn with_prefix(&self, prefix: &str) -> Vec<Key> {
        self.keys
            .keys()
            .filter(|key| key.as_bytes().starts_with(prefix.as_bytes()))
            .cloned()
            .collect()
    }

    pub(super) fn add(&mut self, key: &Key, delta: i64) -> Result<i64, Refused> {
        self.check_mode(key)?;
        let (before, lease) = match self.keys.get(key) {
            None => (0, None),
            Some(item) => {
                let text = std::str::from_utf8(item.bytes()).map_err(|_| Refused::NotANumber)?;
                let number = text.trim().parse::<i64>().map_err(|_| Refused::NotANumber)?;
                (number, item.lease)
            }
        };
        let after = before.checked_add(delta).ok_or(Refused::Overflow)?;
        self.store(key, after.to_string().as_bytes(), lease);
        Ok(after)
    }

    fn txn(&mut self, txn: &Txn) -> ModelOutcome {
        if txn.check().is_err() {
            return Err(Refused::Unreadable);
        }
        for compare in &txn.compares {
            self.check_mode(&compare.key)?;
        }
        let mut succeeded = true;
        for compare in &txn.compares {
            succeeded = succeeded && self.holds(compare)?;
        }
        let mut results = Vec::new();
        let mut writes = false;
        for op in if succeeded { &txn.then } else { &txn.otherwise } {
            let result = self.op(op)?;
            writes |= match result {
                OpOutcome::Put { .. } | OpOutcome::Incr { .. } => true,
                OpOutcome::Delete { deleted, .. } => deleted > 0,
                OpOutcome::Get { .. } | OpOutcome::List { .. } => false,
            };
            results.push(result);
        }
        if writes {
            self.close_with_deletions();
        }
        Ok(Outcome::Txn { succeeded, results, revision: self.revision() })
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the transaction was checked")]
    fn op(&mut self, op: &Request) -> Result<OpOutcome, Refused> {
        Ok(match op {
            Request::Put(Put { key, value, lease, previous, .. }) => {
                self.check_mode(key)?;
                let lease = lease.map(|lease| self.running(lease)).transpose()?;
                let before = self.keys.get(key).filter(|_| *previous).map(Item::value);
                self.store(key, value.as_bytes(), lease);
                OpOutcome::Put { previous: before }
            }
            Request::Delete(Delete { selection: Selection::Key(key), previous, .. }) => {
                self.check_mode(key)?;
                let before = self.remove(key);
                let deleted = u64::from(before.is_some());
                let previous = before.filter(|_| *previous).as_ref().map(Item::value);
                OpOutcome::Delete { deleted, previous }
            }
            Request::Delete(Delete { selection: Selection::Prefix(prefix), .. }) => {
                let keys = self.with_prefix(prefix);
                let deleted = keys.iter().filter(|key| self.remove(key).is_some()).count() as u64;
                OpOutcome::Delete { deleted, previous: None }
            }
            Request::Get(Get { key, .. }) => {
                self.check_mode(key)?;
                OpOutcome::Get { key: key.clone(), item: self.keys.get(key).cloned() }
            }
            Request::List(Range { prefix, limit, .. }) => {
                let keys = self.with_prefix(prefix);
                let mut keys = keys.iter().filter(|key| !key.is_binary());
                let limit = limit.filter(|limit| *limit > 0).unwrap_or(u64::MAX);
                let first = (0..limit).map_while(|_| keys.next());
                let items = first.map(|key| (key.clone(), self.keys[key].clone())).collect();
                OpOutcome::List { items, next: keys.next().cloned() }
            }
            Request::Incr(Incr { key, delta, .. }) => {
                OpOutcome::Incr { value: self.add(key, *delta)? }
            }
            _ => return Err(Refused::Unreadable),
        })
    }

    fn holds(&self, compare: &Compare) -> Result<bool, Refused> {
        Self::relates(self.keys.get(&compare.key), compare.relation, &compare.target)
    }

    pub(super) fn relates(
        held: Option<&Item>,
        relation: Relation,
        target: &Target,
    ) -> Result<bool, Refused> {
        fn related<T: Ord>(relation: Relation, one: T, other: T) -> bool {
            match relation {
                Relation::Equal => one == other,
                Relation::NotEqual => one != other,
                Relation::Less => one < other,
                Relation::Greater => one > other,
                Relation::AtMost => one <= other,
                Relation::AtLeast => one >= other,
            }
        }
        Ok(match target {
            Target::Value(value) => {
                held.is_some_and(|item| related(relation, item.bytes(), value.as_bytes()))
            }
            Target::Version(to) => related(relation, held.map_or(0, |item| item.version), *to),
            Target::Create(to) => {
                related(relation, held.map_or(0, |item| item.create_revision), *to)
            }
            Target::Mod(to) => related(relation, held.map_or(0, |item| item.mod_revision), *to),
            Target::Lease(to) => related(relation, held.and_then(|item| item.lease), *to),
            Target::Number(to) => {
                let own = held.map_or(Some(0), |item| thousandths(item.bytes()));
                let to = thousandths(to.to_string().as_bytes()).expect("the model's are short");
                related(relation, own.ok_or(Refused::NotANumber)?, to)
            }
        })
    }

    fn check_fence(&self, conditions: &Conditions) -> Result<(), Refused> {
        let is_fenced = conditions.fence.is_some_and(|token| !self.is_valid(token));
        if is_fenced { Err(Refused::Fenced) } else { Ok(()) }
    }

    fn check(&self, key: &Key, conditions: &Conditions) -> Result<(), Refused> {
        self.check_fence(conditions)?;
        let held = self.keys.get(key);
        let mod_revision = held.map_or(0, |item| item.mod_revision);
        let is_false = conditions.if_absent && held.is_some()
            || conditions.if_exists && held.is_none()
            || conditions.if_revision.is_some_and(|revision| revision != mod_revision)
            || conditions
                .if_value
                .as_ref()
                .is_some_and(|value| held.map(Item::bytes) != Some(value.as_bytes()));
        if is_false { Err(Refused::Condition { mod_revision }) } else { Ok(()) }
    }
}

/// A number with at most three decimals, in fixed point: another way than the state's.
fn thousandths(value: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(value).ok()?.trim();
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    whole.parse::<i128>().ok()?;
    format!("{whole}{fraction:0<3}").parse().ok()
}

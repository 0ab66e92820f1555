//! Writes of this node's clients.

use std::sync::Arc;
use std::time::Duration;

use crate::access::Actor;
use crate::causal::prefix_deletion::DELETIONS_MAX;
use crate::causal::read::SIBLINGS_BYTES_MAX;
use crate::causal::version::Version;
use crate::causal::write::{LAMPORT_MAX, REPLACES_MAX, Tagged, Write};
use crate::causal::write_receipt::{WriteEffect, WriteReceipt};
use crate::causal::{Causal, Effects, hybrid, resolver};
use crate::clock::Dot;
use crate::clock::context::Context;
use crate::key::Key;
use crate::kv::command::Tag;
use crate::kv::outcome::Outcome;
use crate::modes::Resolver;
use crate::observe::{Arrival, Basis};
use crate::ops::acks::Acks;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::{self, Selection};
use crate::ops::request::{Call, Request, unknown};
use crate::ops::served::CausalWrite;
use crate::protocol::RequestId;
use crate::sizes::VALUE_BYTES_MAX;
use crate::time::Time;
use crate::value::Value;

/// The timeout of a request that has none.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The most versions that a client may add to a key (L8): a page of them is one line.
const VERSIONS_MAX: usize = 1_024;

/// The most bytes for all elements of a set, which is read as one value.
const SET_BYTES_MAX: usize = VALUE_BYTES_MAX / 2;

/// The effect of a write on its key.
struct KeyChange {
    key: Key,
    replaces: Vec<Dot>,
    value: Option<Value>,
    basis: Basis,
    /// From the replaced versions: when the key was created, and the number of writes since.
    history: (Option<u64>, u64),
}

impl KeyChange {
    /// A change that replaces the versions for which `is_replaced` is true.
    fn of(
        key: Key,
        value: Option<Value>,
        held: &[Version],
        basis: Basis,
        is_replaced: impl Fn(&Version) -> bool,
    ) -> Self {
        let replaced = held.iter().filter(|version| is_replaced(version));
        let created = replaced.clone().map(|version| version.created).min();
        let writes = replaced.clone().map(|version| version.writes).max().unwrap_or(0);
        // There are more only if many nodes were separated; the next writes replace the rest.
        let replaces = replaced.map(|version| version.dot).take(REPLACES_MAX).collect();
        Self { key, replaces, value, basis, history: (created, writes) }
    }
}

/// What a request has done, and its last write, if it made any.
pub(super) type WriteOutcome = (WriteReceipt, Option<Dot>);

/// A request to write.
pub(super) struct WriteRequest {
    pub(super) id: RequestId,
    pub(super) actor: Option<Actor>,
    pub(super) acks: Acks,
    pub(super) deadline: Time,
    /// The client's tag, with the hash of the request.
    pub(super) tag: Option<(Tag, u64)>,
    /// What the client has seen.
    seen: Option<Context>,
}

/// The request for which a write is made.
pub(super) struct WriteRequestContext<'a> {
    /// The tag of the request; only on its last write.
    pub(super) tag: Option<(Tag, u64)>,
    /// The number of keys that the request has deleted, this one included.
    pub(super) deleted: u64,
    /// What the client had seen.
    pub(super) seen: Option<&'a Context>,
    pub(super) actor: Option<&'a Actor>,
}

impl Causal {
    pub(super) fn on_request(
        &mut self,
        now: Time,
        id: RequestId,
        call: Call,
        effects: &mut Effects,
    ) {
        let deadline = now + call.timeout.unwrap_or(TIMEOUT);
        if let Err(failure) = self.check_ready() {
            self.fail(id, failure, effects);
        } else {
            self.carry_out_or_park(now, id, call, deadline, effects);
        }
    }

    /// Carries out a request. The node has seen everything that the client has.
    pub(super) fn carry_out(
        &mut self,
        now: Time,
        id: RequestId,
        call: Call,
        deadline: Time,
        effects: &mut Effects,
    ) {
        if !call.request.is_write() {
            self.read(now, id, call.request, effects);
            return;
        }
        self.steps.changes.writers.insert(id.connection);
        let tag = call.tag.as_ref().and_then(Tag::of);
        let tag = tag.map(|tag| (tag, call.request.hash()));
        let acks = call.request.acks();
        let seen = call.request.context().cloned();
        let finds_nothing = self.finds_nothing(&call.request);
        let job = WriteRequest { id, actor: call.actor(), acks, deadline, tag, seen };
        let outcome = self.check_write(now, &job, &call.request).and_then(|known| {
            let name = call.request.name();
            let write = CausalWrite::of(call.request).ok_or_else(|| unknown(name))?;
            match known {
                Some(outcome) => Ok(Some(self.repeat_outcome(outcome, &write))),
                None => self.write_as_requested(now, &job, write, effects),
            }
        });
        match outcome {
            Ok(Some(done)) => {
                // If there was nothing to do, the client has still read this node's state.
                let seen = job.seen.filter(|_| !finds_nothing);
                self.answer_when_acknowledged(id, (acks, deadline), done, seen, effects);
            }
            Ok(None) => {}
            Err(failure) => self.fail(id, failure, effects),
        }
    }

    /// Returns the receipt and the write; `None` if the reply comes later.
    fn write_as_requested(
        &mut self,
        now: Time,
        job: &WriteRequest,
        write: CausalWrite,
        effects: &mut Effects,
    ) -> Result<Option<WriteOutcome>, Failure> {
        let change = match write {
            CausalWrite::Put(put) => self.put(put.key, put.value, put.context.as_ref())?,
            CausalWrite::Resolve(it) => self.put(it.key, it.value, it.context.as_ref())?,
            CausalWrite::Incr(it) => return self.incr(now, job, it.key, it.delta, effects),
            CausalWrite::Add(it) => self.add(it.key, it.value)?,
            CausalWrite::Remove(it) => {
                let change = self.remove(it.key, &it.value, it.context.as_ref())?;
                return Ok(Some(self.delete_one(now, job, change, effects)));
            }
            CausalWrite::Delete(keys::Delete {
                selection: Selection::Key(key), context, ..
            }) => {
                let held = self.store.get(&key);
                let basis = basis_of(context.as_ref());
                let change =
                    KeyChange::of(key.clone(), None, held, basis, is_seen(context.as_ref()));
                return Ok(Some(self.delete_one(now, job, change, effects)));
            }
            CausalWrite::Delete(keys::Delete {
                selection: Selection::Prefix(prefix),
                context,
                ..
            }) => {
                if self.deletions.len() >= DELETIONS_MAX {
                    let message = "too many deletions are in progress on this node";
                    return Err(Failure::new(ErrorCode::Overloaded, message).retry_after_ms(100));
                }
                self.begin_deletion(job, prefix, context);
                return Ok(None);
            }
        };
        let (dot, revision) = self.write(now, change, &job.cause(0), effects);
        Ok(Some((WriteReceipt::new(WriteEffect::Put, revision), Some(dot))))
    }

    /// A put replaces the versions that its client has seen; without a context, all that this node
    /// has (L8).
    fn put(&self, key: Key, value: Value, context: Option<&Context>) -> Result<KeyChange, Failure> {
        let resolver = self.resolver_of(&key);
        resolver.check_put(value.as_bytes()).map_err(Failure::bad_request)?;
        let held = self.store.get(&key);
        let basis = basis_of(context);
        let change = KeyChange::of(key.clone(), Some(value), held, basis, is_seen(context));
        check_space(held, &change)?;
        Ok(change)
    }

    /// An added element replaces equal ones. To remove an element, a client must have seen it.
    fn add(&self, key: Key, value: Value) -> Result<KeyChange, Failure> {
        self.check_resolver(&key, Resolver::Set, "add")?;
        let held = self.store.get(&key);
        let is_it = |version: &Version| *version.value == *value.as_bytes();
        let change = KeyChange::of(key.clone(), Some(value.clone()), held, Basis::Some, is_it);
        check_space(held, &change)?;
        let bytes: usize = held.iter().map(|version| version.value.len() + 1).sum();
        if change.replaces.is_empty() && bytes + value.as_bytes().len() > SET_BYTES_MAX {
            let message = format!(
                "the set is full: it holds {bytes} bytes, and the limit is {SET_BYTES_MAX}"
            );
            return Err(Failure::new(ErrorCode::Quota, message));
        }
        Ok(change)
    }

    fn remove(
        &self,
        key: Key,
        value: &Value,
        context: Option<&Context>,
    ) -> Result<KeyChange, Failure> {
        self.check_resolver(&key, Resolver::Set, "remove")?;
        let is_seen = is_seen(context);
        let is_it = |version: &Version| *version.value == *value.as_bytes() && is_seen(version);
        Ok(KeyChange::of(key.clone(), None, self.store.get(&key), Basis::Some, is_it))
    }

    /// Each node has its own share of a counter, which no other node writes. So nothing is counted
    /// twice, and concurrent increments add up (a PN-counter: Shapiro et al. 2011, §3.1.3).
    fn incr(
        &mut self,
        now: Time,
        job: &WriteRequest,
        key: Key,
        delta: i64,
        effects: &mut Effects,
    ) -> Result<Option<WriteOutcome>, Failure> {
        self.check_resolver(&key, Resolver::Counter, "incr")?;
        let is_own = |version: &Version| version.dot.node == self.config.node;
        let held = self.store.get(&key);
        let own = held.iter().filter(|version| is_own(version));
        let mut share = own.filter_map(|version| resolver::integer(&version.value));
        let share = share.try_fold(delta, i64::checked_add);
        let total = self.count_of(&key).checked_add(delta);
        let share = share.filter(|_| total.is_some()).ok_or_else(|| {
            Failure::bad_request(format!("{key} would overflow a 64-bit integer"))
        })?;
        let value = Value::try_from(share.to_string().into_bytes()).expect("a short text");
        let change = KeyChange::of(key.clone(), Some(value), held, Basis::Share, is_own);
        let (dot, revision) = self.write(now, change, &job.cause(0), effects);
        let value = self.count_of(&key);
        Ok(Some((WriteReceipt::new(WriteEffect::Counted(value), revision), Some(dot))))
    }

    /// Whether the versions to remove do not exist, seen by the client or not.
    #[expect(clippy::wildcard_enum_match_arm, reason = "nothing else removes one thing")]
    fn finds_nothing(&self, request: &Request) -> bool {
        let (key, element) = match request {
            Request::Remove(it) => (&it.key, Some(&it.value)),
            Request::Delete(keys::Delete { selection: Selection::Key(key), .. }) => (key, None),
            _ => return false,
        };
        let is_it = |held: &Version| element.is_none_or(|it| *held.value == *it.as_bytes());
        !self.store.get(key).iter().any(is_it)
    }

    /// Removes versions, if there are any.
    fn delete_one(
        &mut self,
        now: Time,
        job: &WriteRequest,
        change: KeyChange,
        effects: &mut Effects,
    ) -> WriteOutcome {
        if change.replaces.is_empty() {
            return (WriteReceipt::new(WriteEffect::Deleted(0), self.lamport), None);
        }
        let (dot, revision) = self.write(now, change, &job.cause(1), effects);
        (WriteReceipt::new(WriteEffect::Deleted(1), revision), Some(dot))
    }

    /// Deletes the versions of a key with these dots.
    pub(super) fn delete_versions(
        &mut self,
        now: Time,
        (key, dots): (Key, &[Dot]),
        cause: &WriteRequestContext,
        effects: &mut Effects,
    ) -> (Dot, u64) {
        let held = self.store.get(&key);
        let is_it = |version: &Version| dots.contains(&version.dot);
        let change = KeyChange::of(key.clone(), None, held, Basis::Some, is_it);
        self.write(now, change, cause, effects)
    }

    /// Makes a write of this node, and applies it; it is then sent to all members. Spec: Write.
    fn write(
        &mut self,
        now: Time,
        change: KeyChange,
        cause: &WriteRequestContext,
        effects: &mut Effects,
    ) -> (Dot, u64) {
        let KeyChange { key, replaces, value, basis, history: (created, writes) } = change;
        let own = self.config.node;
        let lamport = self.lamport + 1;
        let created = created.unwrap_or(lamport);
        let writes = (writes + 1).min(LAMPORT_MAX);
        assert!(lamport <= LAMPORT_MAX, "the clock is spent; what moves it is bounded");
        let counter = self.clock.get(own) + 1;
        let added = self
            .clock
            .iter()
            .filter(|dot| dot.node != own && !self.last_write_clock.contains(*dot));
        let past: Vec<Dot> = added.collect();
        for dot in &past {
            self.last_write_clock.advance(*dot);
        }
        let walls = self.peers.keys().filter_map(|peer| self.wall_ms_of(*peer, now));
        let limit = hybrid::limit_ms(self.hybrid.wall_ms(now), walls);
        let held = self.store.get(&key).iter().map(|version| version.time).max();
        let time = self.hybrid.tick(now, limit, held.unwrap_or_default());
        let dot = Dot { node: own, counter };
        let outcome = Outcome::Originated { dot, revision: lamport, deleted: cause.deleted };
        let request = cause.tag.map(|(tag, hash)| Tagged { tag, hash, outcome });
        let write = Write {
            dot,
            past,
            lamport,
            time,
            key,
            replaces,
            value,
            created,
            writes,
            request,
            actor: cause.actor.cloned(),
        };
        self.observe_write(&write, basis, cause.seen, effects);
        self.apply(now, Arc::new(write), Arrival::Own, effects);
        (dot, lamport)
    }

    fn check_resolver(&self, key: &Key, needed: Resolver, op: &str) -> Result<(), Failure> {
        let resolver = self.resolver_of(key);
        if resolver == needed {
            return Ok(());
        }
        let is = resolver.as_str();
        let needs = needed.as_str();
        let message = format!("{op} needs the resolver {needs}, but {key} has the resolver {is}");
        let hint = format!("distdbctl mode set PREFIX causal --resolver {needs}");
        Err(Failure::new(ErrorCode::ModeMismatch, message).with_hint(hint))
    }
}

impl WriteRequest {
    fn cause(&self, deleted: u64) -> WriteRequestContext<'_> {
        WriteRequestContext {
            tag: self.tag,
            deleted,
            seen: self.seen.as_ref(),
            actor: self.actor.as_ref(),
        }
    }
}

/// The versions that a write replaces: all on this node, or those that the client has seen.
fn basis_of(context: Option<&Context>) -> Basis {
    if context.is_some() { Basis::Context } else { Basis::All }
}

/// Whether a client has seen a version. Without a context, it counts as having seen all.
fn is_seen(context: Option<&Context>) -> impl Fn(&Version) -> bool + '_ {
    move |version| context.is_none_or(|context| context.contains(version.dot))
}

/// Checks the limits for the number and size of a key's versions.
fn check_space(held: &[Version], change: &KeyChange) -> Result<(), Failure> {
    let others = held.iter().filter(|version| !change.replaces.contains(&version.dot));
    let bytes: usize = others.clone().map(|version| version.value.len()).sum();
    let count = others.count();
    if count < VERSIONS_MAX && bytes <= SIBLINGS_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the key has {count} concurrent versions, {bytes} bytes in total; the limit is \
         {VERSIONS_MAX} versions or {SIBLINGS_BYTES_MAX} bytes"
    );
    Err(Failure::new(ErrorCode::Quota, message)
        .with_hint("run distdbctl conflicts resolve KEY VALUE, or put the key without a context"))
}

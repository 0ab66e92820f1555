//! Turns the write requests of this node's clients into writes that can be replicated.

use std::sync::Arc;
use std::time::Duration;

use distdb_protocol::clock::Dot;
use distdb_protocol::clock::context::Context;
use distdb_protocol::key::Key;
use distdb_protocol::modes::Resolver;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::{self, Selection};
use distdb_protocol::ops::request::{Call, Request, unknown};
use distdb_protocol::ops::served::CausalWrite;
use distdb_protocol::resolver;
use distdb_protocol::sizes::VALUE_BYTES_MAX;
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;
use distdb_store::causal::hybrid;
use distdb_store::causal::version::Version;
use distdb_store::causal::write::{LAMPORT_MAX, REPLACES_MAX, Tagged, Write};
use distdb_store::kv::command::Tag;
use distdb_store::kv::outcome::Outcome;

use crate::modes::causal::clients::prefix_deletion::DELETIONS_MAX;
use crate::modes::causal::clients::reads::SIBLINGS_BYTES_MAX;
use crate::modes::causal::clients::write_receipt::{WriteEffect, WriteOutcome, WriteReceipt};
use crate::modes::causal::clients::write_request::{WriteOrigin, WriteRequest};
use crate::modes::causal::{Causal, Effects};
use crate::observe::{Arrival, Basis};
use crate::step::RequestId;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// The most concurrent versions that clients may create for one key (L8 in `spec/PROPERTIES.md`). A
/// reply lists all of them in one line.
const VERSIONS_MAX: usize = 1_024;

/// The limit for the total size of a set's elements, in bytes. It is needed because a read returns
/// them all as one value.
const SET_BYTES_MAX: usize = VALUE_BYTES_MAX / 2;

/// The change that a client request makes to one key. It becomes a replicated write once it is
/// given an id and timestamps.
struct KeyChange {
    key: Key,
    replaces: Vec<Dot>,
    value: Option<Value>,
    /// For tracing only: the rule that chose which versions this change replaces, such as "all" or
    /// "those that the client has seen".
    basis: Basis,
    /// The key's creation revision and its write count, both taken from the versions that this
    /// change replaces. `(None, 0)` if it replaces none.
    history: (Option<u64>, u64),
}

impl KeyChange {
    /// Builds a change that sets `key` to `value`, or deletes it if that is `None`. `held` are the
    /// key's current versions, and `is_replaced` selects those that the change overwrites.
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
        // One write replaces at most `REPLACES_MAX` versions, and leaves the rest to later writes.
        // A key has more versions only if many nodes wrote it during a partition.
        let replaces = replaced.map(|version| version.dot).take(REPLACES_MAX).collect();
        Self { key, replaces, value, basis, history: (created, writes) }
    }
}

impl Causal {
    pub(in crate::modes::causal) fn on_request(
        &mut self,
        now: Time,
        id: RequestId,
        call: Call,
        effects: &mut Effects,
    ) {
        let deadline = now + call.timeout.unwrap_or(DEFAULT_TIMEOUT);
        if let Err(failure) = self.check_ready() {
            self.fail(id, failure, effects);
        } else {
            self.carry_out_or_park(now, id, call, deadline, effects);
        }
    }

    /// Executes a read or a write. This node must already have every write in the client's context.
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
        let write_request = WriteRequest { id, actor: call.actor(), acks, deadline, tag, seen };
        let outcome = self.check_write(now, &write_request, &call.request).and_then(|known| {
            let name = call.request.name();
            let write = CausalWrite::of(call.request).ok_or_else(|| unknown(name))?;
            match known {
                Some(outcome) => Ok(Some(self.repeat_outcome(outcome, &write))),
                None => self.write_as_requested(now, &write_request, write, effects),
            }
        });
        match outcome {
            Ok(Some(done)) => {
                // If a deletion finds nothing, the client learns that the key or element is absent.
                // No other node may later show it an older state. So pass no causal context: the
                // reply then defaults to this node's whole vector clock, as for a read.
                let seen = write_request.seen.filter(|_| !finds_nothing);
                self.answer_when_acknowledged(id, (acks, deadline), done, seen, effects);
            }
            Ok(None) => {}
            Err(failure) => self.fail(id, failure, effects),
        }
    }

    /// Executes a client's write request, and returns its result. Returns `None` for a prefix
    /// deletion, which continues in later batches and sends its own reply.
    fn write_as_requested(
        &mut self,
        now: Time,
        write_request: &WriteRequest,
        write: CausalWrite,
        effects: &mut Effects,
    ) -> Result<Option<WriteOutcome>, Failure> {
        let change = match write {
            CausalWrite::Put(put) => self.put(put.key, put.value, put.context.as_ref())?,
            CausalWrite::Resolve(resolve) => {
                self.put(resolve.key, resolve.value, resolve.context.as_ref())?
            }
            CausalWrite::Incr(incr) => {
                return self.incr(now, write_request, incr.key, incr.delta, effects);
            }
            CausalWrite::Add(add) => self.add(add.key, add.value)?,
            CausalWrite::Remove(remove) => {
                let change = self.remove(remove.key, &remove.value, remove.context.as_ref())?;
                return Ok(Some(self.delete_one(now, write_request, change, effects)));
            }
            CausalWrite::Delete(keys::Delete {
                selection: Selection::Key(key), context, ..
            }) => {
                let held = self.store.get(&key);
                let basis = basis_of(context.as_ref());
                let change =
                    KeyChange::of(key.clone(), None, held, basis, is_seen(context.as_ref()));
                return Ok(Some(self.delete_one(now, write_request, change, effects)));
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
                self.begin_deletion(write_request, prefix, context);
                return Ok(None);
            }
        };
        let (dot, revision) = self.write(now, change, &write_request.origin(0), effects);
        Ok(Some((WriteReceipt::new(WriteEffect::Put, revision), Some(dot))))
    }

    /// Builds the change for a put, which replaces the versions that its client has seen. Without a
    /// context, it replaces all versions on this node (L8 in `spec/PROPERTIES.md`).
    fn put(&self, key: Key, value: Value, context: Option<&Context>) -> Result<KeyChange, Failure> {
        let resolver = self.resolver_of(&key);
        resolver.check_put(value.as_bytes()).map_err(Failure::bad_request)?;
        let held = self.store.get(&key);
        let basis = basis_of(context);
        let change = KeyChange::of(key.clone(), Some(value), held, basis, is_seen(context));
        check_space(held, &change)?;
        Ok(change)
    }

    /// Builds the change that adds an element to a set. Each element is stored as a version of the
    /// key, so this replaces the versions with the same value. The add wins over a concurrent
    /// removal.
    fn add(&self, key: Key, value: Value) -> Result<KeyChange, Failure> {
        self.check_resolver(&key, Resolver::Set, "add")?;
        let held = self.store.get(&key);
        let is_replaced = |version: &Version| *version.value == *value.as_bytes();
        let change =
            KeyChange::of(key.clone(), Some(value.clone()), held, Basis::Some, is_replaced);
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
        let is_replaced =
            |version: &Version| *version.value == *value.as_bytes() && is_seen(version);
        Ok(KeyChange::of(key.clone(), None, self.store.get(&key), Basis::Some, is_replaced))
    }

    /// Adds `delta` to the counter `key`. Each node keeps its own subtotal in a separate version of
    /// the key, and readers see the sum. So concurrent increments add up, and none is counted twice
    /// (a PN-counter: Shapiro et al. 2011, §3.1.3).
    fn incr(
        &mut self,
        now: Time,
        write_request: &WriteRequest,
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
        let total = self.counter_value(&key).checked_add(delta);
        let share = share.filter(|_| total.is_some()).ok_or_else(|| {
            Failure::bad_request(format!("{key} would overflow a 64-bit integer"))
        })?;
        let value = Value::try_from(share.to_string().into_bytes()).expect("a short text");
        let change = KeyChange::of(key.clone(), Some(value), held, Basis::Share, is_own);
        let (dot, revision) = self.write(now, change, &write_request.origin(0), effects);
        let value = self.counter_value(&key);
        Ok(Some((WriteReceipt::new(WriteEffect::Counted(value), revision), Some(dot))))
    }

    /// Whether `request` tries to delete a key or a set element that this node does not have. All
    /// stored values count, even those that the client has not seen.
    #[expect(clippy::wildcard_enum_match_arm, reason = "nothing else removes one thing")]
    fn finds_nothing(&self, request: &Request) -> bool {
        let (key, element) = match request {
            Request::Remove(remove) => (&remove.key, Some(&remove.value)),
            Request::Delete(keys::Delete { selection: Selection::Key(key), .. }) => (key, None),
            _ => return false,
        };
        let is_target =
            |held: &Version| element.is_none_or(|element| *held.value == *element.as_bytes());
        !self.store.get(key).iter().any(is_target)
    }

    /// Deletes the versions of one key that `change.replaces` lists. If the list is empty, nothing
    /// is written.
    fn delete_one(
        &mut self,
        now: Time,
        write_request: &WriteRequest,
        change: KeyChange,
        effects: &mut Effects,
    ) -> WriteOutcome {
        if change.replaces.is_empty() {
            return (WriteReceipt::new(WriteEffect::Deleted(0), self.lamport), None);
        }
        let (dot, revision) = self.write(now, change, &write_request.origin(1), effects);
        (WriteReceipt::new(WriteEffect::Deleted(1), revision), Some(dot))
    }

    /// Deletes the versions of `key` whose write ids are in `dots`. The deletion is itself a write;
    /// returns its id and revision.
    pub(super) fn delete_versions(
        &mut self,
        now: Time,
        (key, dots): (Key, &[Dot]),
        origin: &WriteOrigin,
        effects: &mut Effects,
    ) -> (Dot, u64) {
        let held = self.store.get(&key);
        let is_replaced = |version: &Version| dots.contains(&version.dot);
        let change = KeyChange::of(key.clone(), None, held, Basis::Some, is_replaced);
        self.write(now, change, origin, effects)
    }

    /// Turns `change` into a write of this node, and applies it locally. It is sent to the other
    /// members later. Returns the write's id (dot) and revision. Spec: Write.
    fn write(
        &mut self,
        now: Time,
        change: KeyChange,
        origin: &WriteOrigin,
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
        let outcome = Outcome::Originated { dot, revision: lamport, deleted: origin.deleted };
        let request = origin.tag.map(|(tag, hash)| Tagged { tag, hash, outcome });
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
            actor: origin.actor.cloned(),
        };
        self.observe_write(&write, basis, origin.seen, effects);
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

/// Tells the trace which versions of its key a write replaces: those that the client has seen if it
/// sent a causal `context`, and otherwise all.
fn basis_of(context: Option<&Context>) -> Basis {
    if context.is_some() { Basis::Context } else { Basis::All }
}

/// Returns a test for whether a client has seen a version. A client that sent no context counts as
/// having seen all versions.
fn is_seen(context: Option<&Context>) -> impl Fn(&Version) -> bool + '_ {
    move |version| context.is_none_or(|context| context.contains(version.dot))
}

/// Fails if a key has no space for another concurrent version. `held` are its current versions;
/// those that `change` replaces don't count towards the limits on number and size.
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

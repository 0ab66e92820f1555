//! A naive reference model of raft mode's state machine, against which tests compare the real one.
//!
//! The model uses plain maps, and keeps a full copy of the keys for each revision. It computes
//! changes by comparing two copies, and finds the keys of a lease and the holders of a lock by
//! searching.

mod commands;
mod leases;
mod ranges;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, ModeTable};
use distdb_protocol::ops::brief_client;
use distdb_protocol::ops::locks::Sharing;
use distdb_protocol::ops::request::OnceId;
use distdb_protocol::ops::watching::EventKind;
use distdb_protocol::term::Stamp;
use distdb_store::kv::command::{Command, Origin, Proposal, Tag};
use distdb_store::kv::history::Author;
use distdb_store::kv::lock::{Claim, GrantEvent};
use distdb_store::kv::once::ONCE_MS;
use distdb_store::kv::outcome::{Outcome, Refused};
use distdb_store::kv::state::Applied;
use distdb_store::kv::store::{Head, Item};

/// What there is at a revision.
type Keys = BTreeMap<Key, Item>;

type ModelOutcome = Result<Outcome, Refused>;

/// A change of one key in the model's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModelEvent {
    pub revision: u64,
    pub key: Key,
    pub kind: EventKind,
    pub author: Author,
    pub log_ms: u64,
    pub before: Option<Item>,
    pub after: Option<Item>,
}

/// A lease in the model. If its renewals are logged, it expires when the log's clock reaches
/// `ends_ms`.
#[derive(Debug, Clone)]
pub struct ModelLease {
    pub ttl_ms: u64,
    pub ends_ms: u64,
    is_own: bool,
}

/// The reference implementation of raft mode's state machine.
#[derive(Debug, Clone)]
pub struct Model {
    pub keys: Keys,
    /// A copy of all keys for each revision, starting with revision 1.
    pub states: Vec<Arc<Keys>>,
    pub events: Vec<ModelEvent>,
    pub leases: BTreeMap<LeaseId, ModelLease>,
    /// For each lock, the requests that hold or await it, with their tokens, in order of arrival.
    pub claims: BTreeMap<Key, Vec<(u64, Claim)>>,
    /// For each lock, the fencing tokens that are valid: those of its current or most recent
    /// holders.
    pub valid: BTreeMap<Key, BTreeSet<u64>>,
    pub once: BTreeMap<OnceId, (Bytes, Outcome, u64)>,
    tags: BTreeMap<Tag, (Bytes, Outcome)>,
    /// When each client has written last.
    clients: BTreeMap<u128, u64>,
    /// The highest sequence number that each brief client had when it last shrank.
    shrunk: BTreeMap<u128, u64>,
    pub modes: ModeTable,
    pub floor: u64,
    pub log_ms: u64,
    /// The log index of the command that is being applied.
    pub index: u64,
    pub author: Author,
    /// The cluster version.
    pub version: u32,
    /// What is added to `index` to get the id of a new lease.
    pub lease_id_base: u64,
    turns: Vec<GrantEvent>,
}

impl Default for Model {
    fn default() -> Self {
        Self {
            keys: Keys::new(),
            states: vec![Arc::default()],
            events: Vec::new(),
            leases: BTreeMap::new(),
            claims: BTreeMap::new(),
            valid: BTreeMap::new(),
            once: BTreeMap::new(),
            tags: BTreeMap::new(),
            clients: BTreeMap::new(),
            shrunk: BTreeMap::new(),
            modes: ModeTable::new(Mode::Raft),
            floor: 1,
            log_ms: 0,
            index: 0,
            author: Author::default(),
            version: 0,
            lease_id_base: 0,
            turns: Vec::new(),
        }
    }
}

impl Model {
    /// Returns the current revision.
    pub fn revision(&self) -> u64 {
        self.states.len() as u64
    }

    /// Applies the log entry at `index`, and returns what the real state machine should return.
    pub fn apply(&mut self, index: u64, stamp: Stamp, payload: &[u8]) -> Applied {
        self.log_ms = self.log_ms.max(stamp.log_ms);
        self.index = index;
        self.author = Author { actor: None, unix_ms: stamp.unix_ms };
        self.turns.clear();
        self.expire();
        let now = self.log_ms;
        self.once.retain(|_, (_, _, ends_ms)| *ends_ms > now);
        self.clients.retain(|_, used_ms| now - *used_ms < 300_000);
        self.tags.retain(|tag, _| self.clients.contains_key(&tag.client));
        self.shrink_clients();
        let (outcome, duplicate) = match Proposal::read(payload) {
            None => (Outcome::Refused(Refused::Unreadable), false),
            Some(proposal) => {
                // A repetition may come through another node.
                let asked =
                    proposal.command.encode(&Origin { actor: None, ..proposal.origin.clone() });
                match self.known(&asked, &proposal) {
                    Some(outcome) => (outcome, true),
                    None => (self.execute_tagged(&asked, &proposal), false),
                }
            }
        };
        Applied { outcome, duplicate, turns: std::mem::take(&mut self.turns) }
    }

    /// Drops the outcomes of the brief clients that have stopped retrying. The model never lets
    /// these clients expire, since no run with them lasts for five minutes.
    fn shrink_clients(&mut self) {
        let is_finished = |client: u128| {
            let idle_seconds = self.log_ms / 1_000 - self.clients[&client] / 1_000;
            brief_client::retry_seconds(client).is_some_and(|most| idle_seconds > most.into())
        };
        let is_dropped = |tag: &Tag, _: &mut _| self.version >= 7 && is_finished(tag.client);
        let dropped = self.tags.extract_if(.., is_dropped);
        self.shrunk.extend(dropped.map(|(tag, _)| (tag.client, tag.seq)));
    }

    fn is_forgotten(&self, tag: Tag) -> bool {
        self.shrunk.get(&tag.client).is_some_and(|seq| tag.seq <= *seq)
    }

    /// Does what the log holds at an index; the state has done that as well.
    pub(crate) fn follow(
        &mut self,
        index: u64,
        stamp: Stamp,
        payload: &[u8],
        applied: &Applied,
    ) -> Result<(), String> {
        let expected = in_order(self.apply(index, stamp, payload));
        if in_order(applied.clone()) == expected {
            return Ok(());
        }
        let proposal = Proposal::read(payload).ok_or("it is no proposal")?;
        Err(format!("{proposal:?} does {applied:?}, and {expected:?} by the model"))
    }

    /// What was done under the same tag; or else under the same `once`, and then it counts as done
    /// under the tag.
    fn known(&mut self, payload: &[u8], proposal: &Proposal<'_>) -> Option<Outcome> {
        let Proposal { origin, bytes, .. } = proposal;
        if let Some((known, outcome)) = origin.tag.and_then(|tag| self.tags.get(&tag)) {
            return (known == payload).then(|| outcome.clone());
        }
        let by_once = origin.once.as_ref().and_then(|id| self.once.get(id));
        let (_, outcome, _) = by_once
            .filter(|(known, ..)| known == bytes || *known == self.once_bytes(proposal))?
            .clone();
        if let Some(tag) = origin.tag.filter(|tag| !self.is_forgotten(*tag)) {
            self.clients.insert(tag.client, self.log_ms);
            self.tags.insert(tag, (Bytes::copy_from_slice(payload), outcome.clone()));
        }
        Some(outcome)
    }

    fn execute_tagged(&mut self, payload: &[u8], proposal: &Proposal<'_>) -> Outcome {
        let Some(tag) = proposal.origin.tag else { return self.execute(proposal) };
        if self.tags.contains_key(&tag) {
            return Outcome::Refused(Refused::OtherCommand);
        }
        if self.is_forgotten(tag) {
            return Outcome::Refused(Refused::Forgotten);
        }
        let outcome = self.execute(proposal);
        self.clients.insert(tag.client, self.log_ms);
        self.tags.insert(tag, (Bytes::copy_from_slice(payload), outcome.clone()));
        outcome
    }

    fn execute(&mut self, proposal: &Proposal<'_>) -> Outcome {
        let Proposal { origin, fences, command, .. } = proposal;
        self.author.actor.clone_from(&origin.actor);
        if fences.token.is_some_and(|token| !self.is_valid(token)) {
            return Outcome::Refused(Refused::Fenced);
        }
        if fences.lease.is_some_and(|lease| !self.leases.contains_key(&lease)) {
            return Outcome::Refused(Refused::FencedByLease);
        }
        let Some(id) = &origin.once else { return self.run(command) };
        if self.once.contains_key(id) {
            return Outcome::Refused(Refused::OtherOnce);
        }
        let before = self.revision();
        let outcome = self.run(command);
        let is_void = matches!(
            outcome,
            Outcome::Refused(_)
                | Outcome::Txn { succeeded: false, .. }
                | Outcome::Transacted { succeeded: false, .. }
        );
        if !is_void || self.revision() > before {
            let ends_ms = self.log_ms + ONCE_MS;
            self.once.insert(id.clone(), (self.once_bytes(proposal), outcome.clone(), ends_ms));
        }
        outcome
    }

    /// Returns the bytes that a `once` id remembers of `proposal`.
    fn once_bytes(&self, proposal: &Proposal<'_>) -> Bytes {
        let without_token = proposal.command.encode_without_token().filter(|_| self.version >= 7);
        without_token.unwrap_or_else(|| proposal.bytes.to_vec()).into()
    }

    /// What is refused changes nothing.
    fn run(&mut self, command: &Command) -> Outcome {
        let before = self.clone();
        let expired = std::mem::take(&mut self.turns);
        let held = self.holders();
        match self.try_run(command) {
            Ok(outcome) => {
                self.settle(held);
                self.turns.splice(0..0, expired);
                outcome
            }
            Err(why) => {
                *self = before;
                Outcome::Refused(why)
            }
        }
    }

    /// The holders of each lock: as many of the first claims as are compatible with each other.
    fn holders(&self) -> BTreeMap<Key, BTreeSet<u64>> {
        let of = |claims: &Vec<(u64, Claim)>| {
            let is_let = |n: usize| {
                let all = |is: fn(&Sharing) -> bool| {
                    claims[..=n].iter().all(|(_, claim)| is(&claim.sharing))
                };
                let slots = match claims[n].1.sharing {
                    Sharing::Slots(slots) => slots as usize,
                    Sharing::Exclusive | Sharing::Shared => 0,
                };
                n == 0
                    || all(|sharing| *sharing == Sharing::Shared)
                    || all(|sharing| matches!(sharing, Sharing::Slots(_))) && n < slots
            };
            (0..claims.len()).take_while(|n| is_let(*n)).map(|n| claims[n].0).collect()
        };
        self.claims.iter().map(|(name, claims)| (name.clone(), of(claims))).collect()
    }

    /// Returns the tokens of the current holders of the lock `name`.
    pub fn holders_of(&self, name: &Key) -> BTreeSet<u64> {
        self.holders().remove(name).unwrap_or_default()
    }

    /// Tells who holds what they did not hold before; others who held it have lost it.
    fn settle(&mut self, before: BTreeMap<Key, BTreeSet<u64>>) {
        for (name, holders) in self.holders() {
            let held = before.get(&name).cloned().unwrap_or_default();
            for token in holders.difference(&held) {
                let name = name.clone();
                self.turns.push(GrantEvent { name, token: *token, is_granted: true });
            }
            if holders.difference(&held).next().is_some() {
                self.valid.insert(name, holders);
            }
        }
    }

    fn end_claims(&mut self, is_over: impl Fn(&Key, u64, LeaseId) -> bool) -> bool {
        let mut any = false;
        for (name, claims) in &mut self.claims {
            for (token, _) in claims.extract_if(.., |(t, claim)| is_over(name, *t, claim.lease)) {
                self.turns.push(GrantEvent { name: name.clone(), token, is_granted: false });
                any = true;
            }
        }
        self.end_own_leases();
        any
    }

    /// What is due ends together: a lock goes to none whose time is over as well (T5).
    fn expire(&mut self) {
        let held = self.holders();
        let due = self.leases.iter().filter(|(_, lease)| lease.ends_ms <= self.log_ms);
        let mut due: Vec<_> = due.map(|(id, lease)| (lease.ends_ms, *id)).collect();
        due.sort_unstable();
        self.end_leases(&due.into_iter().map(|(_, id)| id).collect::<Vec<_>>());
        self.settle(held);
    }

    fn end_leases(&mut self, due: &[LeaseId]) {
        for id in due {
            self.leases.remove(id);
        }
        for id in due {
            self.end_keys(*id, EventKind::Expire);
        }
        self.end_claims(|_, _, lease| due.contains(&lease));
    }

    fn end_keys(&mut self, lease: LeaseId, kind: EventKind) -> u64 {
        let there = self.keys.len();
        self.keys.retain(|_, item| item.lease != Some(lease));
        let deleted = there - self.keys.len();
        if deleted > 0 {
            self.close(kind);
        }
        deleted as u64
    }

    /// A lease that was made for one key ends with it, unless it has another, or a claim.
    fn end_own_leases(&mut self) {
        let Self { leases, keys, claims, .. } = self;
        leases.retain(|id, lease| {
            !lease.is_own
                || keys.values().any(|item| item.lease == Some(*id))
                || claims.values().flatten().any(|(_, claim)| claim.lease == *id)
        });
    }

    /// A revision is complete.
    fn close(&mut self, kind_of_removal: EventKind) -> u64 {
        let before = self.states.last().expect("there is one");
        let revision = self.revision() + 1;
        for key in before.keys().chain(self.keys.keys()).collect::<BTreeSet<_>>() {
            let before = before.get(key).cloned();
            let after = self.keys.get(key).cloned();
            if before != after {
                let kind = if after.is_some() { EventKind::Put } else { kind_of_removal };
                let key = key.clone();
                let author = self.author.clone();
                let log_ms = self.log_ms;
                self.events.push(ModelEvent { revision, key, kind, author, log_ms, before, after });
            }
        }
        self.keep();
        self.end_own_leases();
        revision
    }

    /// There is another revision.
    pub(super) fn keep(&mut self) {
        self.states.push(Arc::new(self.keys.clone()));
    }

    pub(crate) fn close_with_deletions(&mut self) -> u64 {
        self.close(EventKind::Delete)
    }

    /// Stores a value at the revision that is being made.
    pub(crate) fn store(&mut self, key: &Key, value: &[u8], lease: Option<LeaseId>) {
        let revision = self.revision() + 1;
        let mut head =
            Head { create_revision: revision, mod_revision: revision, version: 1, lease };
        if let Some(before) = self.keys.get(key) {
            head.create_revision = before.create_revision;
            head.version = before.version + 1;
        }
        self.keys.insert(key.clone(), Item::new(head, value));
        self.end_own_leases();
    }

    pub(crate) fn remove(&mut self, key: &Key) -> Option<Item> {
        let before = self.keys.remove(key);
        self.end_own_leases();
        before
    }

    pub(crate) fn compact(&mut self, floor: u64) -> ModelOutcome {
        if floor > self.revision() {
            return Err(Refused::Future);
        }
        if floor > self.floor {
            self.floor = floor;
            let its = self.events.iter_mut().filter(|event| event.revision == floor);
            for event in its {
                event.before = None;
            }
        }
        Ok(Outcome::Compacted { floor: self.floor })
    }

    pub(crate) fn compact_older(&mut self, age_ms: u64) -> ModelOutcome {
        let since = self.log_ms.saturating_sub(age_ms);
        let last = self.events.iter().rfind(|event| event.log_ms < since);
        self.compact(last.map_or(1, |event| event.revision + 1).min(self.revision()))
    }

    pub(crate) fn check_mode(&self, key: &Key) -> Result<(), Refused> {
        match self.modes.mode_of(key.as_str()) {
            Mode::Raft => Ok(()),
            other @ (Mode::Broadcast | Mode::Causal) => Err(Refused::OtherMode(other)),
        }
    }
}

/// Sorts the lock grants in `applied` by name and token, so that two results compare equal whatever
/// the order of their grants.
pub fn in_order(mut applied: Applied) -> Applied {
    applied.turns.sort_by(|one, next| (&one.name, one.token).cmp(&(&next.name, next.token)));
    applied
}

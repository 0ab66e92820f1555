//! Committed entries are permanent: once any node knows that an entry is committed, it stays at its
//! index on every node. The ledger is the checkers' record of these entries, which a separate state
//! machine applies. A node must have the same state as that machine had after the same entries.
//!
//! Source: State Machine Safety, Raft §5.4.3 and Figure 3. TLA+: `StateMachineSafety`,
//! `CommittedAppendOnly`. Pitfalls R2, R6, R7, R18, R20, R21.
//!
//! A command takes effect once: one without a request id is in one entry; one with an id may be in
//! several, but only one of them changes the state. Source: Raft §8; pitfalls R26, X1.
//!
//! Clients transfer amounts between the keys below `t/`, whose sum must be 0. They increment each
//! key below `o/` with its name as the `once` id, so its value must be 1.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use common::consensus::Raft;
use common::consensus::log::{Entry, Payload};
use common::modes::raft::RaftMode;
use common::observe::{Event, Observed};
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::keys::Put;
use distdb_protocol::ops::request::Request;
use distdb_protocol::term::{Index, Stamp, Term};
use distdb_protocol::value::Value;
use distdb_store::kv::batch;
use distdb_store::kv::command::{Command, Proposal, Tag};
use distdb_store::kv::history::Event as Change;
use distdb_store::kv::outcome::Outcome;
use distdb_store::kv::state::State;
use distdb_store::kv::store::Item;
use xxhash_rust::xxh3::xxh3_64;

use super::fences::LockHolders;
use super::queues::QueueItems;
use crate::model::Model;

/// All that was ever committed, and what came of it.
#[derive(Debug)]
pub(super) struct CommittedLedger {
    /// In which the cluster was founded.
    mode: Mode,
    /// The cluster version after the last entry.
    version: u32,
    entries: Vec<Committed>,
    state: State,
    /// The state as the reference model computes it, in runs where that is worth its time.
    model: Option<Model>,
    /// How far each running node was followed.
    followed: BTreeMap<NodeId, u64>,
    /// What each key held, from which revision on.
    keys: BTreeMap<Key, Vec<(u64, Option<Value>)>>,
    /// Where each tag took effect.
    tags: BTreeMap<Tag, u64>,
    /// Where each value was put; clients put each one once.
    values: BTreeMap<Bytes, u64>,
    /// All that was ever changed, in order.
    changes: Vec<Change>,
    /// Where history has begun: what was there before is forgotten.
    floors: BTreeSet<u64>,
    pub(super) holders: LockHolders,
    pub(super) items: QueueItems,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Committed {
    term: Term,
    /// In which term it was known to be committed, or in one before.
    known_in: u64,
    hash: u64,
    /// Of the state.
    state_hash: u64,
}

impl CommittedLedger {
    /// Of a cluster that was founded in that mode.
    pub(super) fn new(mode: Mode) -> Self {
        Self {
            mode,
            version: 0,
            entries: Vec::new(),
            state: State::new(mode),
            model: None,
            followed: BTreeMap::new(),
            keys: BTreeMap::new(),
            tags: BTreeMap::new(),
            values: BTreeMap::new(),
            changes: Vec::new(),
            floors: BTreeSet::new(),
            holders: LockHolders::default(),
            items: QueueItems::default(),
        }
    }
}

/// What an entry carries, in a number.
pub(super) fn hash(payload: &Payload) -> u64 {
    match payload {
        Payload::Noop => 0,
        Payload::Configuration(configuration) => xxh3_64(format!("{configuration:?}").as_bytes()),
        Payload::Written { stamp, command } => {
            xxh3_64(command) ^ stamp.log_ms.rotate_left(17) ^ stamp.unix_ms.rotate_left(31)
        }
    }
}

impl CommittedLedger {
    /// Holds the state against the plain model from now on.
    pub(super) fn follow_model(&mut self) {
        self.model = Some(Model::default());
    }

    /// The last committed index.
    pub(super) fn last(&self) -> u64 {
        self.entries.len() as u64
    }

    /// The term of a committed entry.
    pub(super) fn term_at(&self, index: u64) -> Term {
        self.at(index).map_or(Term(0), |entry| entry.term)
    }

    /// How far the log was committed before `term`.
    pub(super) fn last_before(&self, term: u64) -> u64 {
        self.entries.iter().take_while(|entry| entry.known_in < term).count() as u64
    }

    fn at(&self, index: u64) -> Option<&Committed> {
        self.entries.get(usize::try_from(index).ok()?.checked_sub(1)?)
    }

    /// The state after all that is committed.
    pub(super) fn state(&self) -> &State {
        &self.state
    }

    /// The revision of the state.
    pub(super) fn revision(&self) -> u64 {
        self.state.revision
    }

    /// What a key held at a revision.
    pub(super) fn value_at(&self, key: &Key, revision: u64) -> Option<&Value> {
        let before = self.keys.get(key)?.iter().rev().find(|(since, _)| *since <= revision)?;
        before.1.as_ref()
    }

    /// What a key held from one revision to another, and since when.
    pub(super) fn versions(&self, key: &Key, from: u64, upto: u64) -> Vec<(u64, Option<Value>)> {
        let all = self.keys.get(key).into_iter().flatten();
        all.filter(|(since, _)| (from..=upto).contains(since)).cloned().collect()
    }

    /// Whether just that revision wrote `key`.
    pub(super) fn is_written_at(&self, key: &Key, revision: u64) -> bool {
        self.keys.get(key).is_some_and(|all| all.iter().any(|(since, _)| *since == revision))
    }

    /// The keys that begin with `prefix` and existed at a revision.
    pub(super) fn range_at<'a>(
        &'a self,
        prefix: &'a str,
        revision: u64,
    ) -> impl Iterator<Item = (&'a Key, &'a Value)> {
        let keys = self.keys.keys().filter(move |key| key.as_str().starts_with(prefix));
        keys.filter_map(move |key| Some((key, self.value_at(key, revision)?)))
    }

    /// All changes from one revision to another, in order.
    pub(super) fn changes(&self, from: u64, upto: u64) -> impl Iterator<Item = &Change> {
        let first = self.changes.partition_point(|change| change.revision < from);
        self.changes[first..].iter().take_while(move |change| change.revision <= upto)
    }

    /// Whether history has ever begun at a revision.
    pub(super) fn was_floor(&self, revision: u64) -> bool {
        self.floors.contains(&revision)
    }

    /// Whether a value was ever put.
    pub(super) fn has_put(&self, value: &Value) -> bool {
        self.values.contains_key(value.as_bytes())
    }

    /// What this node knows to be committed is what the ledger has, or is entered.
    pub(super) fn follow(&mut self, node: NodeId, raft: &Raft) -> Result<(), String> {
        let base = raft.log().base().index.0;
        let commit = raft.commit_index();
        let from = self.followed.insert(node, commit).unwrap_or(0);
        if base > self.last() {
            return Err(format!("{node} has a snapshot up to {base}, behind all committed"));
        }
        for index in from.max(base) + 1..=commit {
            let entry = raft.log().get(Index(index)).ok_or("what is committed is in the log")?;
            match self.at(index) {
                Some(known) if (known.term, known.hash) == (entry.term, hash(&entry.payload)) => {}
                Some(known) => {
                    return Err(format!("{node} commits {entry:?} at {index}, {known:?} is there"));
                }
                None => self.enter(index, entry, raft.term())?,
            }
        }
        Ok(())
    }

    fn enter(&mut self, index: u64, entry: &Entry, known_in: u64) -> Result<(), String> {
        if let Some((stamp, bytes)) = entry.payload.command() {
            let proposals = batch::proposals(bytes);
            let is_put = |put: &&[u8]| batch::admits(put, self.version);
            if proposals.len() > 1 && !proposals.iter().all(is_put) {
                return Err(format!("the batch at {index} has more than puts"));
            }
            // Each put of a batch must do what it would in an entry of its own.
            for proposal in proposals {
                self.enter_proposal(index, stamp, proposal)?;
            }
        }
        if let Payload::Configuration(members) = &entry.payload {
            let urls = self.state.client_urls.clone().into_iter();
            self.state.client_urls = urls.filter(|(id, _)| members.get(*id).is_some()).collect();
            self.version = members.version();
            if let Some((founder, _)) = members.members().next() {
                self.state.begin_lease_ids(members.version(), founder);
            }
            self.state.enter_version(members.version(), members.admins());
            if let Some(model) = &mut self.model {
                model.version = members.version();
                model.lease_id_base = self.state.lease_id_base;
            }
        }
        let state_hash = self.state.hash();
        let hash = hash(&entry.payload);
        self.entries.push(Committed { term: entry.term, known_in, hash, state_hash });
        Ok(())
    }

    fn enter_proposal(&mut self, index: u64, stamp: Stamp, bytes: &[u8]) -> Result<(), String> {
        let before = self.state.revision;
        let applied = self.state.apply(index, stamp, bytes);
        let proposal = Proposal::read(bytes).ok_or("it is no proposal")?;
        self.holders.enter(&proposal, &applied, &self.state)?;
        self.items.enter(&proposal, &applied, &self.state)?;
        if let Some(model) = &mut self.model {
            model.follow(index, stamp, bytes, &applied)?;
        }
        for event in self.state.history.since(before + 1) {
            let held = self.keys.entry(event.key.clone()).or_default();
            held.push((event.revision, event.after.as_ref().map(Item::value)));
            self.changes.push(event.clone());
        }
        self.floors.insert(self.state.history.floor());
        self.check_numbers()?;
        if !applied.duplicate && !matches!(applied.outcome, Outcome::Refused(_)) {
            self.take_effect(index, &proposal)?;
        }
        Ok(())
    }

    fn check_numbers(&self) -> Result<(), String> {
        let number = |item: &Item| {
            let text = std::str::from_utf8(item.bytes()).unwrap_or_default();
            text.parse::<i64>().map_err(|_| format!("{text:?} is no number"))
        };
        let mut sum = 0;
        for (_, item) in self.state.store.range("t/", None) {
            sum += number(item)?;
        }
        if sum != 0 {
            return Err(format!("the sum is {sum} at revision {}", self.state.revision));
        }
        for (key, item) in self.state.store.range("o/", None) {
            if number(item)? != 1 {
                return Err(format!("{key} was counted more than once"));
            }
        }
        Ok(())
    }

    fn take_effect(&mut self, index: u64, proposal: &Proposal<'_>) -> Result<(), String> {
        if let Some(tag) = proposal.origin.tag
            && let Some(first) = self.tags.insert(tag, index)
        {
            return Err(format!("{tag:?} is executed at {first} and {index}"));
        }
        if let Command::Asked(Request::Put(Put { key, value, .. })) = &proposal.command
            && !key.as_str().starts_with("z/") // There a storm may say the same twice.
            && let Some(first) = self.values.insert(value.clone().into(), index)
        {
            return Err(format!("a put of {key} is executed at {first} and {index}"));
        }
        Ok(())
    }

    /// Whether a request did something.
    pub(super) fn has_executed(&self, tag: Tag) -> bool {
        self.tags.contains_key(&tag)
    }

    /// The state of a node is the ledger's at that index.
    pub(super) fn compare(&self, raft_mode: &RaftMode, events: &[Observed]) -> Result<(), String> {
        let applied = events.iter().filter_map(|observed| {
            if let Event::Apply { index, hash } = &observed.event {
                Some((*index, *hash))
            } else {
                None
            }
        });
        for (index, hash) in
            applied.chain([(raft_mode.raft().applied_index(), raft_mode.state_hash())])
        {
            let expected = self.at(index).map_or(State::new(self.mode).hash(), |e| e.state_hash);
            if hash != expected {
                return Err(format!("at {index} it is {hash:016x}, should be {expected:016x}"));
            }
        }
        Ok(())
    }

    /// The whole state of a node that has applied all, sessions and modes included.
    pub(super) fn compare_whole(&self, raft_mode: &RaftMode) -> Result<(), String> {
        let applied = raft_mode.raft().applied_index();
        if applied != self.last() {
            return Err(format!("{applied} of {} are applied", self.last()));
        }
        if *raft_mode.state() == self.state {
            return Ok(());
        }
        Err("states differ, though their hashes do not".to_owned())
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.followed.remove(&node);
    }
}

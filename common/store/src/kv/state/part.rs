//! Splits the state into the items of a snapshot. No item is larger than the largest write, however
//! large the state is.

use std::collections::BTreeMap;
use std::sync::Arc;

use distdb_protocol::access::{AccessRule, Coverage, Right, Rules};
use distdb_protocol::identity::NodeId;
use distdb_protocol::invitation::Invitation;
use distdb_protocol::key::Key;
use distdb_protocol::modes::change::ModeChange;
use distdb_protocol::modes::{Mode, ModeTable, Rule};
use distdb_protocol::ops::request::OnceId;
use serde::{Deserialize, Serialize};

use crate::kv::history::{History, Kept};
use crate::kv::state::State;
use crate::kv::store::{Item, Store};
use crate::kv::{accounts, agents, lease, lock, once, session};

/// The header of a snapshot: the values of the state that are not stored as [`Part`]s.
#[derive(Debug, Serialize, Deserialize)]
pub struct Head {
    revision: u64,
    log_ms: u64,
    history: (u64, u64),
    /// The hash of the store, which the restored keys must match.
    hash: u64,
}

/// One item of a snapshot of the state. Items are written in the order of these variants.
#[derive(Debug, Serialize, Deserialize)]
pub enum Part {
    Rule(String, Rule),
    Lease(lease::Row),
    Key(Key, Item),
    /// One past write or deletion of a key, from the stored history.
    Change(Kept),
    /// One row of the lock table.
    Lock(lock::Row),
    /// An idempotency key, and the command that was executed with it.
    Once(OnceId, once::Done),
    /// One row of the session table, which detects clients' retries.
    Session(session::Row),
    /// The latest request to change a prefix's replication mode that needed all members' consent. A
    /// member consents by confirming that it stores none of the affected keys.
    ModeChange(ModeChange),
    Invitation(Invitation),
    Access(StoredRule),
    /// The time of the last backup.
    BackedUp(u64),
    /// The client URLs of a member.
    ClientUrls(NodeId, Vec<String>),
    /// A row of the table of agents.
    Agent(agents::Row),
    /// A user or a role of etcd's clients.
    Account(accounts::Row),
    /// An access rule for a key and the folder below it. From cluster version 6.
    FolderAccess(StoredRule),
    /// [`State::lease_id_base`], unless it is 0. From cluster version 7.
    LeaseIdBase(u64),
}

/// An access rule, as snapshots and backups store it.
#[derive(Debug, Serialize, Deserialize)]
pub struct StoredRule {
    who: String,
    rights: Vec<Right>,
    prefix: String,
}

impl StoredRule {
    fn load(self, is_folder: bool, rules: &mut Arc<Rules>) -> bool {
        for right in self.rights {
            Arc::make_mut(rules).insert(&self.who, right, &self.prefix, is_folder);
        }
        true
    }
}

impl From<AccessRule> for Part {
    fn from(AccessRule { who, rights, prefix, covers }: AccessRule) -> Self {
        let rule = StoredRule { who, rights, prefix };
        if covers == Some(Coverage::Folder) { Self::FolderAccess(rule) } else { Self::Access(rule) }
    }
}

/// Rebuilds a [`State`] from the items of a snapshot.
#[derive(Debug)]
pub struct Assembly {
    state: State,
    rules: BTreeMap<String, Rule>,
    mode_change: Option<ModeChange>,
    changes: Vec<Kept>,
    /// The last key that was added, to check that keys are in order.
    last: Option<Key>,
    /// Whether the snapshot is consistent so far. It becomes `false` when an item conflicts with
    /// earlier ones, for example as a duplicate.
    is_sound: bool,
}

impl State {
    /// Returns the header for a snapshot of this state.
    pub fn head(&self) -> Head {
        Head {
            revision: self.revision,
            log_ms: self.log_ms,
            history: self.history.head(),
            hash: self.store.hash(),
        }
    }

    /// Returns all items for a snapshot of this state.
    pub fn parts(&self) -> impl Iterator<Item = Part> {
        let rules = self.modes.rows().iter();
        let keys = self.store.iter().map(|(key, item)| Part::Key(key.clone(), item.clone()));
        rules
            .map(|(prefix, rule)| Part::Rule(prefix.clone(), *rule))
            .chain(self.leases.rows().map(Part::Lease))
            .chain(keys)
            .chain(self.history.kept().map(Part::Change))
            .chain(self.locks.rows().map(Part::Lock))
            .chain(self.once.rows().map(|(id, done)| Part::Once(id, done)))
            .chain(self.sessions.rows().map(Part::Session))
            .chain(self.modes.change().cloned().map(Part::ModeChange))
            .chain(self.invitations.iter().cloned().map(Part::Invitation))
            .chain(self.rules.rows().map(Part::from))
            .chain(self.backup_ms.map(Part::BackedUp))
            .chain(self.client_urls.iter().map(|(id, urls)| Part::ClientUrls(*id, urls.clone())))
            .chain(self.agents.rows().map(Part::Agent))
            .chain(self.accounts.rows().map(Part::Account))
            .chain(Some(self.lease_id_base).filter(|base| *base > 0).map(Part::LeaseIdBase))
    }

    /// Returns the table rows that a backup stores in addition to the keys and their history.
    pub fn tables(&self) -> impl Iterator<Item = Part> {
        let rules = self.modes.rows().iter();
        rules
            .map(|(prefix, rule)| Part::Rule(prefix.clone(), *rule))
            .chain(self.leases.rows().map(Part::Lease))
            .chain(self.locks.rows().map(Part::Lock))
            .chain(self.once.rows().map(|(id, done)| Part::Once(id, done)))
            .chain(self.rules.rows().map(Part::from))
            .chain(self.accounts.rows().map(Part::Account))
    }
}

impl Default for Assembly {
    fn default() -> Self {
        let state = State::new(Mode::Raft);
        Self {
            state,
            rules: BTreeMap::new(),
            mode_change: None,
            changes: Vec::new(),
            last: None,
            is_sound: true,
        }
    }
}

impl Assembly {
    /// Adds the next item. An inconsistent item makes [`Self::finish`] fail later.
    pub fn add(&mut self, part: Part) {
        let state = &mut self.state;
        self.is_sound &= match part {
            Part::Rule(prefix, rule) => self.rules.insert(prefix, rule).is_none(),
            Part::Lease(lease) => state.leases.load(lease),
            Part::Change(change) => {
                self.changes.push(change);
                true
            }
            Part::Agent(row) => Arc::make_mut(&mut state.agents).load(row),
            Part::Once(id, done) => state.once.load(id, done),
            Part::Account(row) => state.accounts.load(row),
            Part::Session(row) => state.sessions.load(row),
            Part::ModeChange(change) => self.mode_change.replace(change).is_none(),
            Part::Invitation(invitation) => state.invitations.merge(invitation),
            Part::Access(rule) => rule.load(false, &mut state.rules),
            Part::FolderAccess(rule) => rule.load(true, &mut state.rules),
            Part::Lock(row) => {
                let has_lease = match &row {
                    lock::Row::Claim(name, token, claim) => {
                        state.leases.claim(claim.lease, name.clone(), *token)
                    }
                    lock::Row::Valid(..) => true,
                };
                state.locks.load(row) && has_lease
            }
            Part::BackedUp(unix_ms) => state.backup_ms.replace(unix_ms).is_none(),
            Part::LeaseIdBase(base) => std::mem::replace(&mut state.lease_id_base, base) == 0,
            Part::ClientUrls(member, urls) => state.client_urls.insert(member, urls).is_none(),
            Part::Key(key, item) => self.add_key(key, item),
        };
    }

    /// Adds a key from a snapshot. Returns `false` if its lease does not exist, or if the keys are
    /// not strictly ascending. The order check catches duplicates, which would corrupt the store's
    /// size and hash.
    fn add_key(&mut self, key: Key, item: Item) -> bool {
        if self.last.as_ref().is_some_and(|last| *last >= key) {
            return false;
        }
        self.last = Some(key.clone());
        let lease = item.lease;
        self.state.store.load(key.clone(), item);
        lease.is_none_or(|lease| self.state.leases.attach(lease, key))
    }

    /// Builds a state from a ready-made `store` and `history`, plus the leases, locks and other
    /// table rows that were given to [`Self::add`]. That method must not have been given any keys
    /// or history.
    ///
    /// Returns `None` if the parts are inconsistent, for example if a key's lease is missing.
    pub fn around(self, store: Store, history: History) -> Option<State> {
        let mut state = self.finish(&State::new(Mode::Raft).head())?;
        for (key, item) in store.iter() {
            item.lease.is_none_or(|lease| state.leases.attach(lease, key.clone())).then_some(())?;
        }
        Some(State { store, history, ..state })
    }

    /// Returns the rebuilt state, or `None` if the items are inconsistent or don't match `head`.
    pub fn finish(self, head: &Head) -> Option<State> {
        let Self { mut state, rules, mode_change, changes, last: _, is_sound } = self;
        if !is_sound || state.store.hash() != head.hash {
            return None;
        }
        state.history = History::restore(head.history, changes, &state.store);
        state.modes = ModeTable::from_rows(rules)?;
        if let Some(change) = mode_change {
            state.modes.put(change);
        }
        state.revision = head.revision;
        state.log_ms = head.log_ms;
        Some(state)
    }
}

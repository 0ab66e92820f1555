//! Builds a backup from plain items, for data that comes from another program or format.
//!
//! Items may be added in any order. A key in raft mode is given as its versions: all of them from
//! the start of history on, and the last one before that. Without history, that is one item for
//! each key. The builder applies the versions in order of revision; those of one revision keep the
//! order in which they were added.
//!
//! ```
//! use distdb_protocol::{identity::ClusterId, key::Key, modes::Mode, value::Value};
//! use distdb_store::backup::builder::{Builder, Entry, Item, Source};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut source = Source::new(ClusterId(1), "importer".parse()?, Mode::Raft, 1_800_000_000_000);
//! source.revision = 9;
//! let mut builder = Builder::new(source);
//! let entry = Entry::new(Key::try_from("name")?, Value::try_from(b"alice".to_vec())?, 7);
//! builder.add(Item::Value(entry));
//! let mut file = Vec::new();
//! builder.finish()?.write(true, &mut file)?;
//! # Ok(())
//! # }
//! ```

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::access::Actor;
use distdb_protocol::clock::version::CLOCK_PEER_MAX;
use distdb_protocol::clock::{self, Dot};
use distdb_protocol::identity::{ClusterId, Incarnation, LeaseId, NodeId, NodeName};
use distdb_protocol::key::{Key, check_prefix};
use distdb_protocol::modes::{MODES_MAX, Mode, ModeTable, Rule};
use distdb_protocol::ops::watching::EventKind;
use distdb_protocol::term::NUMBER_MAX;
use distdb_protocol::value::Value;

use crate::backup::Contents;
use crate::causal::hybrid::Timestamp;
use crate::causal::version::Version;
use crate::kv::history::Author;
use crate::kv::lock::Claim;
use crate::kv::state::State;
use crate::kv::{lease, store};
use crate::{broadcast, causal};

/// The node id that stands for the unknown writer of an imported causal or broadcast value.
const NOBODY: NodeId = NodeId(0);

/// Describes where a [`Builder`]'s items come from, and the time and revision at which they were
/// copied.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Source {
    /// The id of the source cluster. `backup show` prints it, together with `node`.
    pub cluster: ClusterId,
    pub node: NodeName,
    /// The mode of keys that no [`Item::Mode`] covers.
    pub mode: Mode,
    /// When the data was copied from its source, in milliseconds since 1970.
    pub unix_ms: u64,
    /// The source's latest raft-mode revision. A cluster that is restored from the backup starts at
    /// a far higher revision.
    pub revision: u64,
    /// The revision at which the imported history begins: the builder is given every change from
    /// this revision on. `None` for a backup without history.
    pub floor: Option<u64>,
    /// The index of the last Raft log entry that the source cluster had applied.
    ///
    /// New lease ids are derived from the log index. A restored cluster starts its log far above
    /// this index, so that it doesn't reuse an old lease id.
    pub index: u64,
    /// The user who will own every lease in the backup that is being built. With `None`, only
    /// administrators can use these leases if the restored cluster has access rules.
    pub lease_owner: Option<Actor>,
}

/// A value of a key, with its revisions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    pub key: Key,
    pub value: Value,
    pub create_revision: u64,
    pub mod_revision: u64,
    /// The number of writes since the key was created.
    pub version: u64,
    /// The key's lease, which only a key in raft mode can have. If this is the key's latest
    /// version, the builder must also be given that lease as an [`Item::Lease`].
    pub lease: Option<LeaseId>,
    /// Who wrote this version and when, for history. The default means that both are unknown.
    pub author: Author,
}

/// One of the concurrent values of a key in causal mode, or an element of a set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    pub value: Value,
    /// Identifies the write that stored the value: its node, and that node's counter.
    pub dot: Dot,
    /// The time of the write, in milliseconds since 1970.
    pub unix_ms: u64,
}

/// One piece of the data for a [`Builder`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Item {
    /// Sets the replication mode of the keys with `prefix`.
    Mode { prefix: String, rule: Rule },
    /// A key with a value. In raft mode, this is one version in the key's history. In the other
    /// modes, it is the key's current value; for a counter, the total over all nodes.
    Value(Entry),
    /// The removal of a key in raft mode, by a client or at the end of its lease.
    Removal { key: Key, revision: u64, is_expired: bool, author: Author },
    /// A key in causal mode with its concurrent values, the winning one first. These values are
    /// stored instead of [`Entry::value`].
    Siblings(Entry, Vec<Sibling>),
    /// A lease. After a restore, it expires in `remaining_ms` unless it is renewed.
    Lease { id: LeaseId, ttl_ms: u64, remaining_ms: u64 },
    /// A client that holds or waits for the lock `name`. The lock is granted in the order of the
    /// fencing tokens.
    Claim { name: Key, token: u64, claim: Claim },
}

/// Why a [`Builder`] can't make a backup from its items.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    #[error("{0} is given twice")]
    Duplicate(Key),
    #[error("lease {0} is given twice")]
    DuplicateLease(LeaseId),
    #[error("{0} needs lease {1}, which is missing")]
    MissingLease(Key, LeaseId),
    #[error("the mode of {0} does not support this kind of item")]
    WrongMode(Key),
    #[error("{0} has a revision or counter that is 0, or higher than the latest one")]
    Revision(Key),
    #[error("the mode table is too long, has an invalid prefix, or contradicts the source's mode")]
    Modes,
    #[error("a cluster in broadcast mode has no leases")]
    NoLog,
    #[error("the source's revision or index is too large")]
    TooLarge,
}

/// Collects items in memory, and turns them into the contents of a backup.
#[derive(Debug)]
pub struct Builder {
    source: Source,
    items: Vec<Item>,
}

/// A change of a key in raft mode.
struct ImportedChange {
    key: Key,
    kind: EventKind,
    revision: u64,
    author: Author,
    after: Option<store::Item>,
}

impl Source {
    /// Describes the origin of imported data, with defaults for the other fields: revision 1, and
    /// no history.
    pub fn new(cluster: ClusterId, node: NodeName, mode: Mode, unix_ms: u64) -> Self {
        Self { cluster, node, mode, unix_ms, revision: 1, floor: None, index: 0, lease_owner: None }
    }
}

impl Entry {
    /// Creates the first version of a key, written at `revision`, without a lease.
    pub fn new(key: Key, value: Value, revision: u64) -> Self {
        let create_revision = revision;
        let mod_revision = revision;
        Self {
            key,
            value,
            create_revision,
            mod_revision,
            version: 1,
            lease: None,
            author: Author::default(),
        }
    }

    /// Sets the author of the entry.
    #[must_use]
    pub fn by(self, author: Author) -> Self {
        Self { author, ..self }
    }
}

impl Builder {
    /// Creates a builder without items.
    pub fn new(source: Source) -> Self {
        Self { source, items: Vec::new() }
    }

    /// Adds an item. Items are validated only by [`Self::finish`].
    pub fn add(&mut self, item: Item) {
        self.items.push(item);
    }

    /// Validates the items, and returns the contents, which [`Contents::write`] turns into a file.
    ///
    /// # Errors
    ///
    /// Fails if the items contradict each other or the source.
    pub fn finish(self) -> Result<Contents, BuildError> {
        let mut contents = self.empty()?;
        let mut changes = Vec::new();
        let mut leases = Vec::new();
        let mut claims = Vec::new();
        for item in self.items {
            match item {
                Item::Mode { .. } => {}
                Item::Value(entry) => match contents.state.modes.mode_of(entry.key.as_str()) {
                    Mode::Raft => changes.push(ImportedChange::put(entry)),
                    Mode::Causal => add_causal(&mut contents, entry, Vec::new())?,
                    Mode::Broadcast => add_broadcast(&mut contents.broadcast, entry)?,
                },
                Item::Removal { key, revision, is_expired, author } => {
                    let kind = if is_expired { EventKind::Expire } else { EventKind::Delete };
                    changes.push(ImportedChange { key, kind, revision, author, after: None });
                }
                Item::Siblings(entry, siblings) => add_causal(&mut contents, entry, siblings)?,
                Item::Lease { .. } if !contents.mode.has_log() => return Err(BuildError::NoLog),
                Item::Lease { id, ttl_ms, remaining_ms } => leases.push((id, ttl_ms, remaining_ms)),
                Item::Claim { name, token, claim } => claims.push((token, name, claim)),
            }
        }
        replay(&mut contents.state, changes, &self.source)?;
        add_leases(&mut contents.state, leases, &self.source)?;
        add_claims(&mut contents.state, claims)?;
        Ok(contents)
    }

    /// Creates backup contents without keys. They have only the replication mode of each prefix,
    /// from the [`Item::Mode`] items.
    fn empty(&self) -> Result<Contents, BuildError> {
        let Source { cluster, node, mode, unix_ms, revision, index, .. } = self.source.clone();
        if revision.max(index) >= NUMBER_MAX / 2 {
            return Err(BuildError::TooLarge);
        }
        let mut rows = BTreeMap::from([(String::new(), Rule::from(mode))]);
        for item in &self.items {
            if let Item::Mode { prefix, rule } = item {
                check_prefix(prefix).map_err(|_| BuildError::Modes)?;
                rows.insert(prefix.clone(), *rule);
            }
        }
        let rows_max = if mode.has_log() { MODES_MAX } else { 1 };
        let modes = ModeTable::from_rows(rows);
        let modes = modes.filter(|modes| modes.len() <= rows_max && modes.mode_of("") == mode);
        let modes = modes.ok_or(BuildError::Modes)?;
        let state = State { modes, revision: revision.max(1), ..State::new(mode) };
        Ok(Contents {
            cluster,
            node,
            mode,
            unix_ms,
            index,
            state,
            causal: Default::default(),
            broadcast: Default::default(),
            voters: None,
        })
    }
}

impl Extend<Item> for Builder {
    fn extend<I: IntoIterator<Item = Item>>(&mut self, items: I) {
        self.items.extend(items);
    }
}

impl ImportedChange {
    fn put(entry: Entry) -> Self {
        let Entry { key, value, create_revision, mod_revision, version, lease, author } = entry;
        let head = store::Head { create_revision, mod_revision, version, lease };
        let after = Some(store::Item::new(head, value.as_bytes()));
        Self { key, kind: EventKind::Put, revision: mod_revision, author, after }
    }
}

/// Applies the imported changes to the store. Those from the revision `source.floor` on are also
/// recorded in history.
///
/// History expires by the Raft log's clock, `log_ms`. To preserve ages, each change gets as its
/// `log_ms` the wall-clock time that had passed since the oldest change.
fn replay(
    state: &mut State,
    mut changes: Vec<ImportedChange>,
    source: &Source,
) -> Result<(), BuildError> {
    let floor = source.floor.unwrap_or(u64::MAX).min(state.revision + 1);
    let times = changes.iter().map(|change| change.author.unix_ms).filter(|ms| *ms > 0);
    let start_ms = times.min().unwrap_or(u64::MAX).min(source.unix_ms);
    changes.sort_by_key(|change| change.revision);
    let mut last = 0;
    let mut keys_of_last = BTreeSet::new();
    for ImportedChange { key, kind, revision, author, after } in changes {
        if state.modes.mode_of(key.as_str()) != Mode::Raft {
            return Err(BuildError::WrongMode(key));
        }
        if !(1..=state.revision).contains(&revision) {
            return Err(BuildError::Revision(key));
        }
        if std::mem::replace(&mut last, revision) != revision {
            keys_of_last.clear();
        }
        if !keys_of_last.insert(key.clone()) {
            return Err(BuildError::Duplicate(key));
        }
        let before = state.store.remove(&key);
        if let Some(item) = &after {
            state.store.load(key.clone(), item.clone());
        }
        if revision >= floor {
            let log_ms = author.unix_ms.min(source.unix_ms).saturating_sub(start_ms);
            state.log_ms = state.log_ms.max(log_ms);
            state.history.push(key, kind, revision, (author, state.log_ms), (before, after));
        }
    }
    state.history.compact(floor);
    state.log_ms = source.unix_ms - start_ms;
    Ok(())
}

fn add_leases(
    state: &mut State,
    leases: Vec<(LeaseId, u64, u64)>,
    source: &Source,
) -> Result<(), BuildError> {
    for (id, ttl_ms, remaining_ms) in leases {
        let row = lease::Row::ending(id, ttl_ms, state.log_ms.saturating_add(remaining_ms));
        if !state.leases.load(row.owned_by(source.lease_owner.clone())) {
            return Err(BuildError::DuplicateLease(id));
        }
    }
    for (key, item) in state.store.iter() {
        if let Some(lease) = item.lease.filter(|id| !state.leases.attach(*id, key.clone())) {
            return Err(BuildError::MissingLease(key.clone(), lease));
        }
    }
    Ok(())
}

fn add_claims(state: &mut State, mut claims: Vec<(u64, Key, Claim)>) -> Result<(), BuildError> {
    claims.sort_by_key(|(token, ..)| *token);
    let mut last = 0;
    for (token, name, claim) in claims {
        if state.modes.mode_of(name.as_str()) != Mode::Raft || name.is_binary() {
            return Err(BuildError::WrongMode(name));
        }
        if !(1..=state.revision).contains(&token) {
            return Err(BuildError::Revision(name));
        }
        if token == last || state.leases.token_of(claim.lease, &name).is_some() {
            return Err(BuildError::Duplicate(name));
        }
        if !state.leases.claim(claim.lease, name.clone(), token) {
            return Err(BuildError::MissingLease(name, claim.lease));
        }
        state.locks.claim(name, token, claim, &mut Vec::new());
        last = token;
    }
    Ok(())
}

/// Adds a key in causal mode. If `siblings` is empty, the entry's value is its only version.
fn add_causal(
    contents: &mut Contents,
    entry: Entry,
    mut siblings: Vec<Sibling>,
) -> Result<(), BuildError> {
    let Entry { key, value, create_revision, mod_revision, version, lease, .. } = entry;
    let causal::Snapshot { clock, lamport, time, store, .. } = &mut contents.causal;
    if contents.state.modes.mode_of(key.as_str()) != Mode::Causal
        || lease.is_some()
        || key.is_binary()
    {
        return Err(BuildError::WrongMode(key));
    }
    if siblings.is_empty() {
        let dot = Dot { node: NOBODY, counter: clock.get(NOBODY) + 1 };
        siblings.push(Sibling { value, dot, unix_ms: contents.unix_ms });
    }
    let mut versions = BTreeMap::new();
    let mut last = Timestamp::default();
    for Sibling { value, dot, unix_ms } in siblings.into_iter().rev() {
        // The values' timestamps must keep them in order. So if this value has the same millisecond
        // as the previous one, increment the logical part of the hybrid timestamp.
        last = if last.unix_ms() == unix_ms { last.next() } else { Timestamp::of_ms(unix_ms) };
        let created = create_revision;
        let writes = version;
        let value = value.as_bytes().into();
        let version = Version { dot, lamport: mod_revision, time: last, created, writes, value };
        if !version.is_plausible() || mod_revision > CLOCK_PEER_MAX {
            return Err(BuildError::Revision(key));
        }
        if versions.insert(dot, version).is_some() {
            return Err(BuildError::Duplicate(key));
        }
        clock.advance(dot);
        *lamport = mod_revision.max(*lamport);
        *time = last.max(*time);
    }
    let changed = store.load(key.clone(), versions.into_values().collect());
    changed.before.map_or(Ok(()), |_| Err(BuildError::Duplicate(key)))
}

fn add_broadcast(store: &mut broadcast::Store, entry: Entry) -> Result<(), BuildError> {
    let Entry { key, value, create_revision: created, mod_revision, version: writes, .. } = entry;
    if entry.lease.is_some() || key.is_binary() {
        return Err(BuildError::WrongMode(key));
    }
    if !(1..=CLOCK_PEER_MAX).contains(&mod_revision) || created.max(writes) > CLOCK_PEER_MAX {
        return Err(BuildError::Revision(key));
    }
    if store.entry(&key).is_some() {
        return Err(BuildError::Duplicate(key));
    }
    let version =
        clock::version::Version { clock: mod_revision, node: NOBODY, incarnation: Incarnation(1) };
    let entry = broadcast::Entry { version, created, writes, value: Some(value) };
    store.merge(broadcast::Write { key, entry });
    Ok(())
}

#[cfg(test)]
mod tests;

//! Serves reads from this node's replica.

use std::ops::Bound;

use distdb_protocol::clock::NODES_MAX;
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, ModeTable, Resolver, Rule};
use distdb_protocol::ops::admin::Sync;
use distdb_protocol::ops::bytes::line_bytes;
use distdb_protocol::ops::conflict::{ConflictingKey, Conflicts, Sibling};
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::keys::{self, Range, Read, at_most};
use distdb_protocol::ops::reply::{Get, Header, Item, List, Reply, Served};
use distdb_protocol::ops::request::{Request, unknown};
use distdb_protocol::ops::served::CausalRead;
use distdb_protocol::resolver::View;
use distdb_protocol::sizes::{
    ANSWER_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX, VALUE_JSON_BYTES_MAX,
};
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;
use distdb_store::causal::version::Version;
use distdb_store::kv::page::{Row, page};

use crate::modes::causal::trace_events::dots;
use crate::modes::causal::{Causal, Effects};
use crate::observe::CausalDetail;
use crate::step::held_effects::DurabilityRequirement;
use crate::step::{Answer, RequestId};
use crate::watch::newest::Holder;

/// The most keys in one reply to a `conflicts` request.
const CONFLICTS_MAX: usize = 1_000;

/// `status` stops counting conflicts at this number, so that other work is not delayed.
const COUNTED_CONFLICTS_MAX: usize = 10_000;

/// The limit for the total size of a key's concurrent versions (siblings), in bytes. Beyond it, a
/// client's write that would add another sibling is refused.
pub(super) const SIBLINGS_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;

/// The space that a `get` reply reserves for the value and the causal context, in bytes. The list
/// of concurrent versions (siblings) must fit in the rest.
const REPLY_BASE_BYTES: usize = VALUE_JSON_BYTES_MAX + 2 * NODES_MAX * CLOCK_TEXT_BYTES;

/// The most bytes that one node's entry takes in the text of a context: `NODE:COUNTER,`.
const CLOCK_TEXT_BYTES: usize = 34;

/// The bytes that a reply reserves for each sibling, in addition to the sibling's value.
const SIBLING_LINE_BYTES: usize = 128;

const _: () = assert!(
    REPLY_BASE_BYTES + 2 * (VALUE_JSON_BYTES_MAX + SIBLING_LINE_BYTES) + 4 * KEY_BYTES_MAX
        < ANSWER_BYTES_MAX
);

impl Causal {
    pub(in crate::modes::causal) fn read(
        &mut self,
        now: Time,
        id: RequestId,
        request: Request,
        effects: &mut Effects,
    ) {
        let session = |read, has_context: bool| match read {
            Some(Read::Stale) => Served::Stale,
            Some(Read::Session | Read::Seen) => Served::Session,
            Some(Read::Linearizable) | None if has_context => Served::Session,
            Some(Read::Linearizable) | None => Served::Local,
        };
        let name = request.name();
        let Some(op) = CausalRead::of(request) else {
            return self.fail(id, unknown(name), effects);
        };
        let (served, reply) = match op {
            CausalRead::Get(keys::Get { key, read, context, .. }) => {
                let served = session(read, context.is_some());
                let get = self.get(&key);
                let is_durable = self.is_read_durable(id.connection, &key, context.as_ref());
                self.trace(effects, |causal| {
                    let dots = dots(causal.store.get(&key));
                    CausalDetail::SessionRead { key, context, dots }
                });
                if is_durable {
                    self.trace_durable(|clock| CausalDetail::ReadDurable { clock }, effects);
                    return self.answer_from_disk(id, served, get, effects);
                }
                (served, Reply::Get(Box::new(get)))
            }
            CausalRead::List(range) => {
                let served = session(range.read, range.context.is_some());
                (served, Reply::List(self.list(&range)))
            }
            CausalRead::Conflicts(query) => {
                let found = self.conflicts(&query);
                (Served::Local, Reply::Conflicts(found))
            }
            CausalRead::Sync(Sync { prefix, dry_run }) => {
                self.begin_repair(now, id, prefix, dry_run, effects);
                return;
            }
        };
        effects.answer(id, Answer::Reply(self.header(Some(served)), Ok(reply)));
    }

    /// Answers a `get` without waiting for the pending fsync. The reply reports the last synced
    /// revision and vector clock instead of the current ones, so it reveals nothing that a crash
    /// could undo.
    fn answer_from_disk(&self, id: RequestId, served: Served, get: Get, effects: &mut Effects) {
        let header = Header { revision: Some(self.durable.lamport), ..self.header(Some(served)) };
        let get = Get { context: Some(self.durable.clock.to_string()), ..get };
        let answer = Answer::Reply(header, Ok(Reply::Get(Box::new(get))));
        effects.needing(DurabilityRequirement::Nothing, |effects| effects.answer(id, answer));
    }

    fn get(&self, key: &Key) -> Get {
        let context = Some(self.context());
        let versions = self.store.get(key);
        if versions.is_empty() {
            let siblings = Vec::new();
            return Get { found: false, item: None, siblings, conflict: false, context };
        }
        let resolver = self.resolver_of(key);
        let view = resolver.view(versions);
        let conflict = view.conflict;
        let siblings = if conflict || resolver == Resolver::Set {
            siblings(resolver, versions)
        } else {
            Vec::new()
        };
        let item = Some(Item::from(row(key, &view)));
        Get { found: true, item, siblings, conflict, context }
    }

    fn list(&self, range: &Range) -> List {
        let context = Some(self.context());
        List { context, ..self.list_where(range, |_| true) }
    }

    /// Lists one page of `range`, with only the keys for which `counts` is true.
    pub(crate) fn list_where(&self, range: &Range, counts: impl Fn(&Key) -> bool) -> List {
        let keys = self.store.from(&range.prefix, range.start.as_deref());
        let keys = keys.filter(|(key, _)| counts(key));
        page(range, keys.map(|(key, versions)| row(key, &self.resolver_of(key).view(versions))))
    }

    /// Lists one page of the keys that have siblings for a client to resolve.
    fn conflicts(&self, query: &keys::Conflicts) -> Conflicts {
        let prefix = query.prefix.as_str();
        let start = query.start.as_deref();
        let limit = query.limit;
        let keys = self.conflicting(start.map_or(prefix, |start| start.max(prefix)));
        let keys = keys.take_while(|key| key.as_str().starts_with(prefix));
        let mut keys = keys.filter(|key| query.visible.shows(key.as_str()));
        let with_siblings = |key: &Key| {
            let siblings = siblings(Resolver::Siblings, self.store.get(key)).len() as u64;
            ConflictingKey { key: key.clone(), siblings }
        };
        let items =
            keys.by_ref().take(at_most(limit).min(CONFLICTS_MAX)).map(with_siblings).collect();
        let next = keys.next().cloned();
        Conflicts { items, more: next.is_some(), next, context: Some(self.context()) }
    }

    /// Iterates over the keys from `start` on that have conflicting versions for a client to
    /// resolve. Skips whole prefixes whose conflicts are resolved automatically: they may hold many
    /// counters, which would be slow to check one by one.
    fn conflicting<'a>(&'a self, start: &str) -> impl Iterator<Item = &'a Key> + use<'a> {
        let mut from = Bound::Included(start.to_owned());
        std::iter::from_fn(move || {
            loop {
                let key = self.store.next_differing(from.as_ref().map(String::as_str))?;
                if self.modes.rule_of(key.as_str()) == Rule::Causal(Resolver::Siblings) {
                    from = Bound::Excluded(key.as_str().to_owned());
                    return Some(key);
                }
                from = Bound::Included(self.modes.end_of_row(key.as_str())?);
            }
        })
    }

    /// Counts the keys that have siblings for a client to resolve, up to a limit.
    pub(in crate::modes::causal) fn count_conflicts(&self) -> u64 {
        self.conflicting("").take(COUNTED_CONFLICTS_MAX).count() as u64
    }

    /// Combines a key's concurrent `versions` into the one value that readers see, by the conflict
    /// rule `resolver`. Returns `None` if there are no versions.
    pub(in crate::modes::causal) fn value_of(
        &self,
        resolver: Resolver,
        versions: Option<impl AsRef<[Version]>>,
    ) -> Option<Value> {
        let versions = versions?;
        let versions = versions.as_ref();
        (!versions.is_empty()).then(|| visible_value(&resolver.view(versions)))
    }

    pub(in crate::modes::causal) fn resolver_of(&self, key: &Key) -> Resolver {
        self.modes.resolver_of(key.as_str()).unwrap_or_default()
    }

    /// Updates this node's copy of the table that assigns each key prefix its replication mode. The
    /// table is stored in Raft, and `revision` is its revision there.
    pub(crate) fn set_modes(&mut self, modes: &ModeTable, revision: u64) {
        if self.modes.digest() != modes.digest() {
            self.modes = modes.clone();
            self.modes_revision = revision;
        }
    }

    /// Whether `key` is configured to use causal mode. The causal store can also hold other keys,
    /// because a peer's write may arrive before this node learns the key's mode.
    pub(super) fn is_causal(&self, key: &Key) -> bool {
        self.modes.mode_of(key.as_str()) == Mode::Causal
    }

    /// Formats this node's vector clock as the context that replies give to clients.
    pub(in crate::modes::causal) fn context(&self) -> String {
        self.clock.to_string()
    }

    pub(in crate::modes::causal) fn fail(
        &self,
        id: RequestId,
        failure: Failure,
        effects: &mut Effects,
    ) {
        effects.answer(id, Answer::Reply(self.header(None), Err(failure)));
    }

    /// Builds the header for a reply about keys in causal mode.
    pub fn header(&self, served: Option<Served>) -> Header {
        Header {
            node: self.config.name.clone(),
            mode: Some(Mode::Causal),
            term: None,
            revision: Some(self.lamport),
            modes_revision: Some(self.modes_revision).filter(|revision| *revision > 0),
            served,
            omitted: None,
        }
    }

    /// Whether a key exists on this node.
    pub fn has(&self, key: &Key) -> bool {
        !self.store.get(key).is_empty()
    }

    /// Iterates over this node's keys with `prefix`, from `start` on.
    pub fn keys<'a>(&'a self, prefix: &'a str, start: &str) -> impl Iterator<Item = &'a Key> {
        self.store.from(prefix, Some(start)).map(|(key, _)| key)
    }
}

impl Holder for Causal {
    const MODE: Mode = Mode::Causal;

    fn held(&self, key: &Key) -> (Option<Value>, u64) {
        let versions = Some(self.store.get(key)).filter(|versions| !versions.is_empty());
        let view = versions.map(|versions| self.resolver_of(key).view(versions));
        (view.as_ref().map(visible_value), view.map_or(self.lamport, |view| view.modified))
    }

    fn behind<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a Key>,
    ) -> Box<dyn Iterator<Item = &'a Key> + 'a> {
        let keys = self.store.range(prefix, after).map(|(key, _)| key);
        Box::new(keys.filter(|key| self.is_causal(key)))
    }
}

fn row<'a>(key: &'a Key, view: &View<'_>) -> Row<'a> {
    Row {
        key,
        value: visible_value(view),
        create_revision: view.created,
        mod_revision: view.modified,
        version: view.writes,
        lease: None,
    }
}

/// Converts a key's resolved view into the value for a reply. Concurrent additions can make a set
/// exceed the size limit of a value; then only the elements that fit are returned.
fn visible_value(view: &View<'_>) -> Value {
    let whole = Value::try_from(view.value.clone()).ok();
    whole.filter(|value| value.as_bytes().len() <= VALUE_BYTES_MAX).unwrap_or_else(|| {
        let mut bytes = 0;
        let fits = |element: &&&[u8]| {
            bytes += element.len() + 1;
            bytes <= VALUE_BYTES_MAX
        };
        let elements: Vec<&[u8]> = view.elements.iter().take_while(fits).copied().collect();
        Value::try_from(elements.join(&b'\n')).expect("it was cut")
    })
}

/// Lists a key's concurrent versions for a reply, the winner first. For a set, lists its distinct
/// elements in the order of their bytes.
fn siblings(resolver: Resolver, versions: &[Version]) -> Vec<Sibling> {
    let mut sorted: Vec<&Version> = versions.iter().collect();
    if resolver == Resolver::Set {
        sorted
            .sort_by(|one, other| one.value.cmp(&other.value).then(other.rank().cmp(&one.rank())));
        sorted.dedup_by(|one, other| one.value == other.value);
    } else {
        sorted.sort_by_key(|version| std::cmp::Reverse(version.rank()));
    }
    // Keep the reply within its size limit: versions whose values don't fit are listed without
    // them. Only concurrent writes can make a key's versions this large.
    let mut bytes_left = ANSWER_BYTES_MAX - REPLY_BASE_BYTES - 4 * KEY_BYTES_MAX;
    sorted.truncate(bytes_left / SIBLING_LINE_BYTES);
    bytes_left -= sorted.len() * SIBLING_LINE_BYTES;
    let shown = sorted.into_iter().map(|version| {
        let mut sibling = Sibling::new(version.value(), version.dot, version.time.unix_ms());
        match bytes_left.checked_sub(line_bytes(&version.value)) {
            Some(rest) => bytes_left = rest,
            None => {
                sibling.value = None;
                sibling.value_b64 = None;
            }
        }
        sibling
    });
    shown.collect()
}

//! A snapshot of the keys that `render` or `exec` reads, consistent for those in raft mode.

pub(crate) mod copy;
mod prefetch;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use distdb_protocol::client::Patience;
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, ModeTable};
use distdb_protocol::ops::cluster::Modes;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::{Get, Moment, Range, Read, Selection};
use distdb_protocol::ops::omitted::Omitted;
use distdb_protocol::ops::reply::{self, Header, Item};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{Page, Scan};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::status::Hello;

use crate::connect::change_watcher::SELECTIONS_MAX;
use crate::connect::client::{CliNodeClient, decode};
use crate::connect::key_snapshot::copy::KeyCopy;
use crate::connect::key_snapshot::prefetch::KeyPrefetcher;
use crate::connect::omissions;
use crate::error::{CliError, CliErrorCode};
use crate::flags::job_flags::FirstReadFlags;
use crate::output::CliOutputStreams;
use crate::output::answer;

/// Keys and their values, read on demand.
///
/// Invariants: all keys in raft mode are from one revision, so the output never shows half of a
/// transaction. A key keeps the value with which it was first read. A prefix is read completely.
#[derive(Debug)]
pub(crate) struct LazyKeyValueSnapshot {
    client: CliNodeClient,
    /// Whether access rules may hide keys from this user.
    is_limited: bool,
    freshness: Option<Read>,
    /// Whether to fall back to stale reads once a read has failed for lack of a majority.
    may_fall_back: bool,
    /// Whether all keys that the last request read are in raft mode, rather than in broadcast or
    /// causal mode.
    was_raft_mode: bool,
    read: KeyCopy,
    /// What the node has left out of each prefix that it was asked for.
    omitted: BTreeMap<String, Omitted>,
    /// A cache of keys from earlier reads, which watch events have brought up to this snapshot's
    /// revision. Reading one of these keys needs no request to the node.
    current: Arc<KeyCopy>,
    /// The keys and values from the previous round of reading. They are used for keys in raft mode
    /// if a stale read returns older data, so that values never go back in time.
    earlier: Arc<KeyCopy>,
    prefetcher: KeyPrefetcher,
    /// The last key or prefix that could not be read.
    unread: Option<Selection>,
}

impl LazyKeyValueSnapshot {
    pub(crate) fn new(client: CliNodeClient, hello: &Hello) -> Self {
        let is_limited = hello.peer.as_ref().is_none_or(|peer| peer.uid != 0);
        Self {
            client,
            is_limited,
            freshness: None,
            may_fall_back: false,
            was_raft_mode: false,
            read: KeyCopy::default(),
            omitted: BTreeMap::new(),
            current: Arc::default(),
            earlier: Arc::default(),
            prefetcher: KeyPrefetcher::default(),
            unread: None,
        }
    }

    #[must_use]
    pub(crate) fn with_freshness(self, flags: FirstReadFlags) -> Self {
        Self { freshness: flags.read(), may_fall_back: flags.or_stale, ..self }
    }

    /// Makes the snapshot serve keys from the cache `current` where possible. Other keys are read
    /// from the node at the cache's revision.
    #[must_use]
    pub(crate) fn with_current(mut self, current: Arc<KeyCopy>, may_be_stale: bool) -> Self {
        if may_be_stale {
            self.freshness = Some(Read::Stale);
        }
        self.read.revision = current.revision;
        self.read.is_unreported = current.is_unreported;
        Self { current, ..self }
    }

    /// Switches to stale reads, without letting values go back in time. `earlier` holds the
    /// previously read keys. A key in raft mode is never returned at a revision older than that of
    /// `earlier`.
    #[must_use]
    pub(crate) fn not_older_than(self, earlier: Arc<KeyCopy>) -> Self {
        Self { freshness: Some(Read::Stale), earlier, ..self }
    }

    /// Returns all keys that were read so far, with their values.
    pub(crate) fn values(&self) -> &BTreeMap<Key, Vec<u8>> {
        &self.read.values
    }

    /// Returns the keys that were read, and closes the connection.
    pub(crate) fn into_copy(self) -> KeyCopy {
        self.read
    }

    /// Iterates over the keys with `prefix` that the snapshot has read so far. Yields each key
    /// without the prefix, and its value.
    pub(crate) fn below<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        let from = self.values().range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(key, value)| Some((key.as_str().strip_prefix(prefix)?, &**value)))
    }

    /// Whether `selection` was already read, either by itself or as part of a prefix.
    pub(crate) fn covers(&self, selection: &Selection) -> bool {
        self.read.covers(selection)
    }

    /// Whether the limit on the number of keys and prefixes to read is reached. The caller later
    /// watches each one for changes, and the number of watches is limited.
    pub(crate) fn is_full(&self) -> bool {
        self.read.selections.len() >= SELECTIONS_MAX
    }

    /// Marks a key for prefetching: the next request for a single key also fetches this one.
    pub(crate) fn expect(&mut self, key: &Key) {
        if !self.is_expected(key) {
            self.prefetcher.expect(key);
        }
    }

    /// Whether the value of `key` is expected without a request of its own. That is the case if the
    /// key has been queued for prefetching, or is in the cache.
    pub(crate) fn is_expected(&self, key: &Key) -> bool {
        self.prefetcher.knows(key) || self.current.covers(&Selection::Key(key.clone()))
    }

    pub(crate) fn read(&mut self, selection: &Selection) -> Result<(), CliError> {
        if self.covers(selection) {
            self.read.selections.insert(selection.clone());
            return Ok(());
        }
        let values = self.values_of(selection);
        for (key, value) in values.inspect_err(|_| self.unread = Some(selection.clone()))? {
            self.read.values.entry(key).or_insert(value);
        }
        self.read.selections.insert(selection.clone());
        if matches!(selection, Selection::Key(_)) && !self.current.covers(selection) {
            let is_needed = |key: &Key| !self.read.covers(&Selection::Key(key.clone()));
            self.prefetcher.fetch(&mut self.client, self.read.revision, is_needed);
        }
        Ok(())
    }

    /// Returns the last key or prefix for which [`Self::read`] has failed.
    pub(crate) fn unread(&self) -> Option<&Selection> {
        self.unread.as_ref()
    }

    /// Returns the client that the snapshot reads with.
    pub(crate) fn client(&mut self) -> &mut CliNodeClient {
        &mut self.client
    }

    /// Lists the keys with `prefix` that sort before `end`, as of the revision `at` (`None`: the
    /// latest). Returns the revision and the items. Fails unless all those keys are in raft mode.
    ///
    /// Other reads through `self` all share one revision. This one must not, so it first discards
    /// that revision and the keys read so far.
    pub(crate) fn read_apart(
        &mut self,
        prefix: &str,
        end: Option<&str>,
        at: Option<u64>,
    ) -> Result<(u64, Vec<Item>), CliError> {
        // Forget the earlier reads and their revision. Otherwise this read could be served at that
        // old revision instead of the latest one.
        self.read = KeyCopy::default();
        let selection = Selection::Prefix(prefix.to_owned());
        let (revisions, items) = self.call(&selection, end, at.map(Moment::Revision))?;
        let revision = at.or(revisions.first().copied()).filter(|_| self.was_raft_mode);
        let message = || format!("not all keys with the prefix {prefix:?} are in raft mode");
        Ok((revision.ok_or_else(|| Failure::new(ErrorCode::ModeMismatch, message()))?, items))
    }

    /// Counts the keys in raft mode with `prefix` at the revision `at`.
    pub(crate) fn count_at(&mut self, prefix: &str, at: u64) -> Result<u64, CliError> {
        let range = Range {
            prefix: prefix.to_owned(),
            at: Some(Moment::Revision(at)),
            read: self.freshness,
            count_only: true,
            ..Range::new()
        };
        Ok(self.client.call::<reply::List>(&Request::List(range))?.count)
    }

    /// Looks for a key in raft mode with `prefix` that was written after `revision`. If there is
    /// one, the returned page holds it, without its value.
    ///
    /// The page's `count` is the total number of keys with the prefix, whenever they were written.
    pub(crate) fn find_write_after(
        &mut self,
        prefix: &str,
        revision: u64,
    ) -> Result<Page, CliError> {
        let span = Span::prefix(prefix);
        let mut scan = Scan::new(span.clone());
        scan.min_mod_revision = revision + 1;
        scan.keys_only = true;
        scan.limit = 1;
        let reply = decode::reply(&self.client.call_raw(&Request::Scan(scan), None)?)?;
        omissions::require_whole(&mut self.client, reply.header.omitted.as_deref(), &span)?;
        Ok(reply.result.expect("a success has a result"))
    }

    /// Returns the keys and prefixes to watch: those that were read, and the [probes](Self::probes).
    /// The result has at most [`SELECTIONS_MAX`] entries.
    pub(crate) fn to_watch(&self) -> Vec<Selection> {
        let read = &self.read.selections;
        let probes = self.probes().filter(|probe| !read.contains(probe));
        read.iter().cloned().chain(probes).take(SELECTIONS_MAX).collect()
    }

    /// Returns one key for each prefix, if the daemon is of 0.8.0. Such a daemon does not say that a
    /// watch of a prefix has begun to hide changes, but it ends the watch of a forbidden key.
    fn probes(&self) -> impl Iterator<Item = Selection> {
        let are_needed = self.is_limited && self.read.is_unreported;
        let read = self.read.selections.iter().filter(move |_| are_needed);
        read.filter_map(omissions::probe_key).map(Selection::Key)
    }

    /// Whether access rules may hide keys from this user.
    pub(crate) fn is_limited(&self) -> bool {
        self.is_limited
    }

    /// Whether there is room for all the watches needed to notice a revoked read permission.
    pub(crate) fn can_watch_permissions(&self) -> bool {
        self.read.selections.len() + self.probes().count() <= SELECTIONS_MAX
    }

    /// Warns if a prefix that was read also contains binary keys, which the snapshot omits.
    pub(crate) fn note_omitted(&self, output: &CliOutputStreams) {
        for omitted in self.omitted.values() {
            omissions::note_binary(Some(omitted), output);
        }
    }

    /// Fails if `prefix`, which was read, also has a binary key.
    pub(crate) fn refuse_binary_variables(&mut self, prefix: &str) -> Result<(), CliError> {
        omissions::refuse_binary_variables(&mut self.client, self.omitted.get(prefix), prefix)
    }

    fn values_of(&mut self, selection: &Selection) -> Result<Vec<(Key, Vec<u8>)>, CliError> {
        if self.current.covers(selection) {
            return Ok(self.current.select(selection).collect());
        }
        if let Selection::Key(key) = selection
            && let Some(item) = self.prefetcher.take(key)
        {
            return pairs(Vec::from_iter(item));
        }
        self.request_values(selection)
    }

    fn request_values(&mut self, selection: &Selection) -> Result<Vec<(Key, Vec<u8>)>, CliError> {
        // Read the latest values first. A read at a fixed revision would omit keys that are not in
        // raft mode. Keys in raft mode must all come from `self.read.revision`, so they are
        // replaced below if this reply has another revision.
        let (revisions, items) = self.call(selection, None, None)?;
        let Some(first) = revisions.first() else { return pairs(items) };
        let oldest_allowed = self.earlier.revision.unwrap_or(0);
        let revision = *self.read.revision.get_or_insert(oldest_allowed.max(*first));
        if revisions.iter().all(|read_at| *read_at == revision) {
            return pairs(items);
        }
        let has_other_modes = !self.was_raft_mode;
        let mut values = if revisions.iter().any(|read_at| *read_at < revision) {
            self.earlier_values(selection)?
        } else {
            pairs(self.call(selection, None, Some(Moment::Revision(revision)))?.1)?
        };
        if has_other_modes {
            let modes = self.modes()?;
            let is_raft = |key: &Key| modes.mode_of(key.as_str()) == Mode::Raft;
            values.retain(|(key, _)| is_raft(key));
            values.extend(pairs(items)?.into_iter().filter(|(key, _)| !is_raft(key)));
        }
        Ok(values)
    }

    /// Returns the values of `selection` from the previous round of reading. Use this when a
    /// lagging node has answered with older data than was seen then.
    ///
    /// Fails with the error `behind` if those saved values can't be used. They must include
    /// `selection`, and have the same revision as the other keys of this round.
    fn earlier_values(&self, selection: &Selection) -> Result<Vec<(Key, Vec<u8>)>, CliError> {
        if self.earlier.revision != self.read.revision || !self.earlier.covers(selection) {
            let message = "the node has older keys than those that were read before";
            return Err(Failure::new(ErrorCode::Behind, message).into());
        }
        Ok(self.earlier.select(selection).collect())
    }

    fn modes(&mut self) -> Result<ModeTable, CliError> {
        let Modes { modes, .. } = self.client.call(&Request::Modes)?;
        let rows = modes.iter().filter_map(|row| Some((row.prefix.clone(), row.rule()?)));
        ModeTable::from_rows(rows.collect()).ok_or_else(decode::contradictory)
    }

    /// Reads a key or prefix from the node. If the cluster is unavailable and `--or-stale` is
    /// given, retries with a stale read. Returns the revisions at which keys in raft mode were
    /// read, and all items.
    fn call(
        &mut self,
        selection: &Selection,
        end: Option<&str>,
        at: Option<Moment>,
    ) -> Result<(Vec<u64>, Vec<Item>), CliError> {
        match self.call_as_set(selection, end, at) {
            Err(error)
                if self.may_fall_back
                    && matches!(error.code, CliErrorCode::Node(_))
                    && self.client.may_pass(&error, Patience::Lasting) =>
            {
                self.freshness = Some(Read::Stale);
                self.may_fall_back = false;
                let read = self.call_as_set(selection, end, at)?;
                CliOutputStreams::new(&self.client.globals)
                    .note(&format!("warning: {error}; using the node's copy, which may be stale"));
                Ok(read)
            }
            outcome => outcome,
        }
    }

    fn call_as_set(
        &mut self,
        selection: &Selection,
        end: Option<&str>,
        at: Option<Moment>,
    ) -> Result<(Vec<u64>, Vec<Item>), CliError> {
        let mut revisions = Vec::new();
        let mut items = Vec::new();
        // Once a read has fixed the revision for all keys in raft mode, any node that has reached
        // this revision can serve them. So use a session read from then on, which saves a round
        // trip to the Raft leader.
        let min_revision = self.read.revision.filter(|_| self.freshness != Some(Read::Stale));
        let read = if min_revision.is_some() { Some(Read::Session) } else { self.freshness };
        self.was_raft_mode = true;
        let mut add = |header: &Header, more: Vec<Item>| {
            self.was_raft_mode &= header.mode == Some(Mode::Raft);
            // Decide whether to add this page's revision to `revisions`, the Raft revisions read.
            let counts = match header.mode {
                // All keys are in raft mode, so later pages have the same revision as the first.
                Some(Mode::Raft) => revisions.is_empty(),
                Some(Mode::Broadcast | Mode::Causal) => false,
                // The keys are in mixed replication modes, so each page has its own revision. It is
                // a Raft revision only if the reply has a Raft term.
                None => header.term.is_some(),
            };
            revisions.extend(header.revision.filter(|_| counts));
            items.extend(more);
            Ok(())
        };
        match selection.clone() {
            Selection::Key(key) => {
                let get = Request::Get(Get { at, read, min_revision, ..Get::new(key) });
                self.client
                    .pages(get, |header, got: reply::Get| add(header, Vec::from_iter(got.item)))?;
            }
            Selection::Prefix(prefix) => {
                let span = Span::prefix(&prefix);
                let end = end.map(str::to_owned);
                let list =
                    Range { prefix: prefix.clone(), end, at, read, min_revision, ..Range::new() };
                let take = |header: &Header, page: reply::List| add(header, page.items);
                let omitted =
                    omissions::whole_pages(&mut self.client, Request::List(list), &span, take)?;
                self.read.is_unreported |= omitted.is_none();
                self.omitted.extend(omitted.map(|omitted| (prefix, omitted)));
            }
        }
        Ok((revisions, items))
    }
}

fn pairs(items: Vec<Item>) -> Result<Vec<(Key, Vec<u8>)>, CliError> {
    items.into_iter().map(|item| answer::of(&item).map(|value| (item.key, value))).collect()
}

//! The keys that one pass of `render` or `exec` reads.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use common::client::Patience;
use common::key::Key;
use common::modes::Mode;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::{Get, Moment, Range, Read, Selection};
use common::ops::reply::{self, Header, Item};
use common::ops::request::Request;
use common::ops::status::Hello;
use serde::de::IgnoredAny;

use crate::support::binary_keys;
use crate::support::change_watcher::SELECTIONS_MAX;
use crate::support::job_flags::FirstReadFlags;
use crate::term::answer;
use crate::term::client::CliNodeClient;
use crate::term::error::{CliError, CliErrorCode};
use crate::term::output::CliOutputStreams;

/// Keys and their values, read on demand.
///
/// Invariants: keys in raft mode are all of one revision, so the file never shows half of a
/// transaction. A key keeps the value with which it was first read. A prefix is read completely.
#[derive(Debug)]
pub(crate) struct LazyKeyValueSnapshot {
    client: CliNodeClient,
    /// Whether access rules may hide keys from us.
    is_limited: bool,
    freshness: Option<Read>,
    /// Whether to use the node's copy once a read has failed for lack of a majority.
    may_fall_back: bool,
    /// Whether the last read covered only keys in raft mode.
    was_raft_mode: bool,
    revision: Option<u64>,
    read: BTreeSet<Selection>,
    values: BTreeMap<Key, Vec<u8>>,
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
            revision: None,
            read: BTreeSet::new(),
            values: BTreeMap::new(),
        }
    }

    #[must_use]
    pub(crate) fn with_freshness(self, flags: FirstReadFlags) -> Self {
        Self { freshness: flags.read(), may_fall_back: flags.or_stale, ..self }
    }

    /// All that was read.
    pub(crate) fn values(&self) -> &BTreeMap<Key, Vec<u8>> {
        &self.values
    }

    /// Returns all that was read, and closes the connection.
    pub(crate) fn into_values(self) -> BTreeMap<Key, Vec<u8>> {
        self.values
    }

    /// The keys that were read and have `prefix`, each with what follows the prefix.
    pub(crate) fn below<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        let from = self.values.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(key, value)| Some((key.as_str().strip_prefix(prefix)?, &**value)))
    }

    /// Whether these keys were read, by themselves or below a prefix.
    pub(crate) fn covers(&self, selection: &Selection) -> bool {
        let name = match selection {
            Selection::Key(key) => key.as_str(),
            Selection::Prefix(prefix) => prefix,
        };
        let is_above = |it: &Selection| matches!(it, Selection::Prefix(it) if name.starts_with(it));
        self.read.contains(selection)
            || self.read.range(Selection::Prefix(String::new())..).any(is_above)
    }

    /// Whether one more selection could not be watched.
    pub(crate) fn is_full(&self) -> bool {
        self.read.len() >= SELECTIONS_MAX
    }

    pub(crate) fn read(&mut self, selection: &Selection) -> Result<(), CliError> {
        if !self.covers(selection) {
            // Before and after, since the rules may change meanwhile.
            self.check_complete(selection)?;
            let items = self.items(selection)?;
            self.check_complete(selection)?;
            for item in items {
                let value = answer::of(&item)?;
                self.values.entry(item.key).or_insert(value);
            }
        }
        self.read.insert(selection.clone());
        Ok(())
    }

    /// The client that it reads with.
    pub(crate) fn client(&mut self) -> &mut CliNodeClient {
        &mut self.client
    }

    /// Reads a prefix in raft mode apart from the snapshot, up to the key `end`, now or `at` a
    /// revision. Returns the revision and the items.
    pub(crate) fn read_apart(
        &mut self,
        prefix: &str,
        end: Option<&str>,
        at: Option<u64>,
    ) -> Result<(u64, Vec<Item>), CliError> {
        let selection = Selection::Prefix(prefix.to_owned());
        self.check_complete(&selection)?;
        let (revisions, items) = self.call(&selection, end, at.map(Moment::Revision))?;
        self.check_complete(&selection)?;
        let revision = at.or(revisions.first().copied()).filter(|_| self.was_raft_mode);
        let message = || format!("not all keys with the prefix {prefix:?} are in raft mode");
        Ok((revision.ok_or_else(|| Failure::new(ErrorCode::ModeMismatch, message()))?, items))
    }

    /// What was read. The watch of a prefix goes on when we lose the permission for a part of it,
    /// but that of its [`probe`] ends; so these are added, as far as there is space.
    pub(crate) fn to_watch(&self) -> Vec<Selection> {
        let probes = self.read.iter().filter(|_| self.is_limited).filter_map(probe);
        let probes = probes.map(Selection::Key).filter(|it| !self.read.contains(it));
        self.read.iter().cloned().chain(probes).take(SELECTIONS_MAX).collect()
    }

    /// Says if the prefixes that were read also have binary keys.
    pub(crate) fn note_omitted(&mut self, output: &CliOutputStreams) {
        for selection in self.read.iter().filter(|_| self.revision.is_some()) {
            binary_keys::note_omitted(&mut self.client, &selection.clone().into(), &[None], output);
        }
    }

    /// A list silently leaves out the keys that we may not read.
    fn check_complete(&mut self, selection: &Selection) -> Result<(), CliError> {
        let (true, Selection::Prefix(prefix), Some(key)) =
            (self.is_limited, selection, probe(selection))
        else {
            return Ok(());
        };
        match self.client.call::<IgnoredAny>(&Request::get(key, Some(Read::Stale))) {
            Err(error) if error.code == CliErrorCode::Node(ErrorCode::Denied) => {
                let message = format!(
                    "this user lacks the right read for the whole prefix {prefix:?}, so the result \
                     would be incomplete"
                );
                Err(CliError { message, ..error })
            }
            outcome => outcome.map(drop),
        }
    }

    fn items(&mut self, selection: &Selection) -> Result<Vec<Item>, CliError> {
        // Only the reply names the mode, and only raft mode has old revisions.
        let (revisions, items) = self.call(selection, None, None)?;
        self.revision = self.revision.or(revisions.first().copied());
        if revisions.iter().all(|it| Some(*it) == self.revision) {
            return Ok(items);
        }
        Ok(self.call(selection, None, self.revision.map(Moment::Revision))?.1)
    }

    /// The revisions at which keys in raft mode were read, and all items.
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
        let read = self.freshness;
        self.was_raft_mode = true;
        let mut add = |header: &Header, more: Vec<Item>| {
            self.was_raft_mode &= header.mode == Some(Mode::Raft);
            let counts = match header.mode {
                // The later pages are read at the revision of the first.
                Some(Mode::Raft) => revisions.is_empty(),
                Some(Mode::Broadcast | Mode::Causal) => false,
                // A prefix with several modes: each page has a revision of its own.
                None => header.term.is_some(),
            };
            revisions.extend(header.revision.filter(|_| counts));
            items.extend(more);
            Ok(())
        };
        match selection.clone() {
            Selection::Key(key) => {
                let get = Request::Get(Get { at, read, ..Get::new(key) });
                self.client
                    .pages(get, |header, it: reply::Get| add(header, Vec::from_iter(it.item)))
            }
            Selection::Prefix(prefix) => {
                let end = end.map(str::to_owned);
                let list = Request::List(Range { prefix, end, at, read, ..Range::new() });
                self.client.pages(list, |header, page: reply::List| add(header, page.items))
            }
        }?;
        Ok((revisions, items))
    }
}

/// A key that we may read just if we may read all of a prefix. Rules are for prefixes, so that is
/// the prefix itself. No key is empty; a noncharacter stands in, for which nobody has a rule.
pub(super) fn probe(selection: &Selection) -> Option<Key> {
    let Selection::Prefix(prefix) = selection else { return None };
    Key::try_from(if prefix.is_empty() { "\u{10ffff}" } else { prefix.as_str() }).ok()
}

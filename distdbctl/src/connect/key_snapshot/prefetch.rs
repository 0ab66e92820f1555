//! Reads many single keys with few round trips.
//!
//! Each key is read with its own pipelined `get`, so it needs only its own permission, and may be
//! in any mode. A key whose prefetch fails is left to the ordinary read, which retries and reports
//! errors. So a key that turns out not to be needed causes no error.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::keys::{Get, Moment, Read};
use distdb_protocol::ops::reply::{self, Item, ReplyLine};
use distdb_protocol::ops::request::Request;

use crate::connect::change_watcher::SELECTIONS_MAX;
use crate::connect::client::{CliNodeClient, decode};
use crate::error::CliError;

/// The maximum number of requests in flight. Even with the longest keys they fit into a socket's
/// buffer, so sending can't deadlock with a node that waits for us to read its replies.
const BATCH_MAX: usize = 80;

/// Fetches keys from the node in batches, before a template or command asks for them. This saves a
/// round trip for each key.
#[derive(Debug, Default)]
pub(super) struct KeyPrefetcher {
    /// Every key that was ever passed to [`Self::expect`], so that none is queued twice.
    known: BTreeSet<Key>,
    expected: Vec<Key>,
    /// Keys in raft mode whose prefetch has to wait until a revision is chosen. They must all be
    /// read at one revision, and the first ordinary read in raft mode chooses it.
    postponed: Vec<Key>,
    /// The prefetched items; `None` for a key that does not exist.
    fetched: BTreeMap<Key, Option<Item>>,
}

impl KeyPrefetcher {
    /// Queues a key for the next [`Self::fetch`].
    pub(super) fn expect(&mut self, key: &Key) {
        if self.expected.len() < SELECTIONS_MAX && self.known.insert(key.clone()) {
            self.expected.push(key.clone());
        }
    }

    pub(super) fn knows(&self, key: &Key) -> bool {
        self.known.contains(key)
    }

    /// Removes and returns the prefetched item: `None` if the key was not fetched, and `Some(None)`
    /// if it does not exist.
    pub(super) fn take(&mut self, key: &Key) -> Option<Option<Item>> {
        self.fetched.remove(key)
    }

    /// Reads the queued keys for which `is_needed` holds. Keys in raft mode are read at `revision`.
    pub(super) fn fetch(
        &mut self,
        client: &mut CliNodeClient,
        revision: Option<u64>,
        is_needed: impl Fn(&Key) -> bool,
    ) {
        let mut keys = mem::take(&mut self.expected);
        if revision.is_some() {
            keys.append(&mut self.postponed);
        }
        keys.retain(is_needed);
        for batch in keys.chunks(BATCH_MAX) {
            if self.fetch_batch(client, batch, revision).is_err() {
                return;
            }
        }
    }

    fn fetch_batch(
        &mut self,
        client: &mut CliNodeClient,
        keys: &[Key],
        revision: Option<u64>,
    ) -> Result<(), CliError> {
        // First read all keys without a revision. Only keys in raft mode can be read at the
        // snapshot's revision, and only the reply shows which mode a key is in.
        let mut of_other_revisions = Vec::new();
        for (key, header, item) in read_local(client, keys, None)? {
            if header.mode != Some(Mode::Raft) {
                // A key outside raft mode needs no particular revision, so keep its value. But if
                // it was not found, leave it to an ordinary read. Its prefix may be switching to
                // raft mode right now, and a prefetch reads only the node's local state, which may
                // miss the key.
                if item.is_some() {
                    self.fetched.insert(key, item);
                }
            } else if revision.is_none() {
                self.postponed.push(key);
            } else if header.revision == revision {
                self.fetched.insert(key, item);
            } else {
                of_other_revisions.push(key);
            }
        }
        if !of_other_revisions.is_empty() {
            for (key, _, item) in read_local(client, &of_other_revisions, revision)? {
                self.fetched.insert(key, item);
            }
        }
        Ok(())
    }
}

/// Reads `keys` from the node's local state, without consulting the Raft leader. Keys for which the
/// node returns an error are omitted from the result.
fn read_local(
    client: &mut CliNodeClient,
    keys: &[Key],
    revision: Option<u64>,
) -> Result<Vec<(Key, reply::Header, Option<Item>)>, CliError> {
    let at = revision.map(Moment::Revision);
    let read = Some(Read::Stale);
    let get = |key: &Key| Request::Get(Get { at, read, ..Get::new(key.clone()) });
    let lines = client.call_all(&Vec::from_iter(keys.iter().map(get)))?;
    let mut found = Vec::new();
    for (key, line) in keys.iter().zip(lines) {
        if let Ok(ReplyLine { header, result: Some(get), .. }) = decode::reply::<reply::Get>(&line)
        {
            found.push((key.clone(), header, get.item));
        }
    }
    Ok(found)
}

//! Deletion of all keys with a prefix, in several steps. In a single step, a node with a million
//! such keys would be silent for so long that its peers would consider it dead.

use std::collections::VecDeque;

use distdb_protocol::clock::version::Version;
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::reply::{Delete, Reply, Written};
use distdb_protocol::time::Time;

use crate::modes::broadcast::{BroadcastReplica, BroadcastTimer, Effects};
use crate::step::{Answer, RequestId};

/// The most keys that one batch of a prefix deletion examines.
pub(super) const KEYS_MAX: usize = 5_000;

/// The queue of unfinished prefix deletions. They run one after another.
#[derive(Debug, Default)]
pub(super) struct BroadcastPrefixDeletions {
    all: VecDeque<BroadcastPrefixDeletion>,
}

#[derive(Debug)]
struct BroadcastPrefixDeletion {
    /// The client request to answer when the prefix is deleted. `None` if no client is waiting,
    /// because this node is repeating an earlier deletion (see `repeat_prefix_deletions`).
    request: Option<RequestId>,
    prefix: String,
    /// The Lamport clock when this prefix deletion was queued. A client's deletion spares keys with
    /// a higher clock, so that it does not delete later writes.
    clock: u64,
    /// The next key to examine; `None` before the first batch.
    start: Option<Key>,
    deleted: u64,
}

impl BroadcastPrefixDeletions {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }
}

impl BroadcastReplica {
    pub(super) fn begin_deletion(
        &mut self,
        now: Time,
        request: RequestId,
        prefix: String,
        effects: &mut Effects,
    ) {
        self.restart.on_prefix_deletion(&prefix);
        self.queue_deletion(Some(request), prefix);
        if self.deletions.all.len() == 1 {
            self.continue_deleting(now, effects);
        }
    }

    /// Runs clients' earlier prefix deletions again, for the keys that this node wrote before its
    /// restart. Called after a repair has fetched keys from a peer.
    ///
    /// A restarted node starts without its old keys, so a prefix deletion can miss them. The repair
    /// may have brought them back (rule 3 of the module `restart`).
    pub(super) fn repeat_prefix_deletions(&mut self, now: Time) {
        self.deletions.all.retain(|deletion| deletion.request.is_some());
        for prefix in self.restart.deleted_prefixes().clone() {
            self.queue_deletion(None, prefix);
        }
        self.timers.set(BroadcastTimer::Deletion, now);
    }

    fn queue_deletion(&mut self, request: Option<RequestId>, prefix: String) {
        let clock = self.clock;
        let deletion = BroadcastPrefixDeletion { request, prefix, clock, start: None, deleted: 0 };
        self.deletions.all.push_back(deletion);
    }

    /// Whether `deletion` applies to the value that was written with `version`.
    fn is_covered(&self, deletion: &BroadcastPrefixDeletion, version: Version) -> bool {
        match deletion.request {
            Some(_) => version.clock <= deletion.clock,
            None => version.node == self.config.node && version.incarnation < self.incarnation,
        }
    }

    /// Deletes the next batch of keys for the oldest queued deletion, and replies after the last.
    pub(super) fn continue_deleting(&mut self, now: Time, effects: &mut Effects) {
        let Some(mut deletion) = self.deletions.all.pop_front() else { return };
        let start = deletion.start.as_ref().map(Key::as_str);
        let mut left = self.store.range(&deletion.prefix, start);
        let next = left.by_ref().take(KEYS_MAX);
        let due = next.filter(|(_, entry, _)| self.is_covered(&deletion, entry.version));
        let keys: Vec<Key> = due.map(|(key, ..)| key.clone()).collect();
        let rest = left.next().map(|(key, ..)| key.clone());
        drop(left);
        deletion.start = rest;
        deletion.deleted += keys.len() as u64;
        for key in keys {
            self.write(now, key, None, effects);
        }
        if deletion.start.is_some() {
            self.deletions.all.push_front(deletion);
        } else if let Some(request) = deletion.request {
            let reply = self.deletion_reply(deletion.deleted);
            effects.answer(request, Answer::Reply(self.header(), Ok(reply)));
        }
        if !self.deletions.all.is_empty() {
            self.timers.set(BroadcastTimer::Deletion, now);
        }
    }

    pub(super) fn deletion_reply(&self, keys: u64) -> Reply {
        let sent_to = Some(if keys == 0 { 0 } else { self.links.all().len() });
        Reply::Delete(Delete {
            deleted: keys,
            written: Written { sent_to, ..Written::at(self.clock) },
        })
    }

    /// Fails all unfinished prefix deletions because the node stops. Some of their keys may already
    /// be deleted.
    pub(super) fn abort_deletions(&mut self, effects: &mut Effects) {
        for deletion in std::mem::take(&mut self.deletions).all {
            let Some(request) = deletion.request else { continue };
            let applied = if deletion.deleted > 0 { Applied::Unknown } else { Applied::No };
            let failure = Failure::new(ErrorCode::ShuttingDown, "the node is shutting down");
            let failure = Failure { applied: Some(applied), ..failure };
            effects.answer(request, Answer::Reply(self.header(), Err(failure)));
        }
    }
}

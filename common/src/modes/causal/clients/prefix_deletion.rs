//! Deletes all keys with a prefix in batches, so that deleting a million keys does not block other
//! requests.

use std::collections::VecDeque;

use distdb_protocol::access::Actor;
use distdb_protocol::clock::Dot;
use distdb_protocol::clock::context::Context;
use distdb_protocol::key::Key;
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::time::Time;
use distdb_store::causal::store::Store;
use distdb_store::causal::write::Write;
use distdb_store::kv::command::Tag;

use crate::modes::causal::clients::write_receipt::{WriteEffect, WriteReceipt};
use crate::modes::causal::clients::write_request::{WriteOrigin, WriteRequest};
use crate::modes::causal::{Causal, Effects};
use crate::step::RequestId;
use crate::storage::MAINTENANCE_BYTES;

/// The most keys that one batch of a prefix deletion handles. Other requests can run between
/// batches.
const KEYS_MAX: usize = 2_000;

/// The most prefix deletions in progress. Each keeps a snapshot of the store in memory.
pub(super) const DELETIONS_MAX: usize = 64;

/// The prefix deletions in progress. They are executed one after another, the oldest first.
#[derive(Debug, Default)]
pub(in crate::modes::causal) struct CausalPrefixDeletions {
    all: VecDeque<CausalPrefixDeletion>,
}

#[derive(Debug)]
struct CausalPrefixDeletion {
    request: RequestId,
    actor: Option<Actor>,
    prefix: String,
    /// The acknowledgements that the client requires, and the request's deadline.
    acks: (Acks, Time),
    tag: Option<(Tag, u64)>,
    /// A snapshot of the store from when the request began. Versions written later are not deleted.
    store: Store,
    /// The client's context, if it sent one. Versions that the client has not seen are not deleted.
    context: Option<Context>,
    /// The key after which the next batch begins; `None` before the first batch.
    last_key: Option<Key>,
    deleted: u64,
    /// The id and the revision of the last write that this prefix deletion has made; `None` until
    /// it has deleted a key.
    last_write: Option<(Dot, u64)>,
}

impl CausalPrefixDeletions {
    pub(in crate::modes::causal) fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether `connection` has a prefix deletion in progress, for which its later writes must
    /// wait.
    pub(super) fn has_connection(&self, connection: u64) -> bool {
        self.all.iter().any(|deletion| deletion.request.connection == connection)
    }

    /// Whether a prefix deletion with this request id is in progress.
    pub(super) fn has_tag(&self, tag: Tag) -> bool {
        self.all.iter().any(|deletion| deletion.tag.is_some_and(|(other, _)| other == tag))
    }
}

impl Causal {
    pub(super) fn begin_deletion(
        &mut self,
        write_request: &WriteRequest,
        prefix: String,
        context: Option<Context>,
    ) {
        let store = self.store.clone();
        let all = &mut self.deletions.all;
        all.push_back(CausalPrefixDeletion {
            request: write_request.id,
            actor: write_request.actor.clone(),
            prefix,
            acks: (write_request.acks, write_request.deadline),
            tag: write_request.tag,
            store,
            context,
            last_key: None,
            deleted: 0,
            last_write: None,
        });
    }

    /// Fails all prefix deletions because the node stops. Some of their keys may already be
    /// deleted.
    pub(in crate::modes::causal) fn end_all_deletions(&mut self, effects: &mut Effects) {
        for deletion in std::mem::take(&mut self.deletions.all) {
            let failure = Failure::new(ErrorCode::ShuttingDown, "the node is shutting down");
            self.end_deletion(&deletion, failure, effects);
        }
    }

    /// Fails the prefix deletions whose deadline has passed. Called only while deletions can't make
    /// progress: the disk is full, or too many writes are buffered for an incoming state transfer.
    pub(in crate::modes::causal) fn expire_deletions(&mut self, now: Time, effects: &mut Effects) {
        let all = std::mem::take(&mut self.deletions.all).into_iter();
        let (late, all): (VecDeque<_>, _) = all.partition(|deletion| deletion.acks.1 <= now);
        self.deletions.all = all;
        for deletion in late {
            let cause = if self.transfers.admits_client_writes() {
                "ran out of disk space"
            } else {
                "had to wait for this node's sync from a peer"
            };
            let message = format!("{cause} after deleting {} keys", deletion.deleted);
            self.end_deletion(&deletion, Failure::new(ErrorCode::Timeout, message), effects);
            self.parked.wake(deletion.request.connection);
        }
    }

    fn end_deletion(
        &self,
        deletion: &CausalPrefixDeletion,
        failure: Failure,
        effects: &mut Effects,
    ) {
        let applied = if deletion.deleted > 0 { Applied::Unknown } else { Applied::No };
        let failure = Failure { applied: Some(applied), ..failure };
        self.fail(deletion.request, failure, effects);
    }

    /// Deletes the next batch of keys for the oldest running prefix deletion. The batch must fit in
    /// one WAL record and, if the disk is full, in the space reserved for deletions.
    ///
    /// Returns `false` if no deletion is running, or if not even one key fits in the reserved
    /// space.
    pub(in crate::modes::causal) fn continue_deletion(
        &mut self,
        now: Time,
        effects: &mut Effects,
    ) -> bool {
        let Some(mut deletion) = self.deletions.all.pop_front() else { return false };
        let keys = deletion.next_keys(self);
        // `keys` has more than `KEYS_MAX` entries only if another batch follows.
        let mut is_done = keys.len() <= KEYS_MAX;
        // Find the last key that this batch deletes. In the final batch, the write for that key
        // also stores the request's result, so that a client's retry is recognised.
        let last = keys.iter().rposition(|(_, dots)| !dots.is_empty());
        let actor = deletion.actor.as_ref().map_or(0, Actor::bytes);
        for (position, (key, dots)) in keys.into_iter().take(KEYS_MAX).enumerate() {
            let bytes = if dots.is_empty() { 0 } else { Write::weight_of(&key, actor, dots.len()) };
            let has_reserve =
                self.free_space.takes((self.steps.bytes() + bytes) as u64 + MAINTENANCE_BYTES);
            if !has_reserve && position == 0 {
                self.deletions.all.push_front(deletion);
                return false;
            }
            if position > 0 && !self.steps.has_space() || !has_reserve || !effects.may_add(bytes) {
                is_done = false;
                break;
            }
            deletion.last_key = Some(key.clone());
            if !dots.is_empty() {
                deletion.deleted += 1;
                let tag = deletion.tag.filter(|_| is_done && Some(position) == last);
                let deleted = deletion.deleted;
                let seen = deletion.context.as_ref();
                let origin = WriteOrigin { tag, deleted, seen, actor: deletion.actor.as_ref() };
                deletion.last_write =
                    Some(self.delete_versions(now, (key, &dots), &origin, effects));
            }
        }
        if is_done {
            let CausalPrefixDeletion {
                request, prefix, acks, deleted, context, last_write, ..
            } = deletion;
            // If no key had the prefix, the client learns that the prefix is empty, as from a read.
            // Drop the client's causal context then. A reply without one carries this node's vector
            // clock instead, as a read's reply does.
            let is_left = last_write.is_some() || self.keys(&prefix, "").next().is_some();
            let mut context = context.filter(|_| is_left);
            // Make the client's next requests wait for all writes that this node has, not just for
            // the deletion's own. Suppose another write replaced a value meanwhile, so that the
            // deletion skipped it. A node that lacks that other write would still show the client
            // the old value.
            if let Some(context) = &mut context {
                context.wait_for(&self.clock);
            }
            // Report the revision of the deletion's last write: other writes may have raised the
            // Lamport clock since.
            let revision = last_write.map_or(self.lamport, |(_, revision)| revision);
            let done = (
                WriteReceipt::new(WriteEffect::Deleted(deleted), revision),
                last_write.map(|(dot, _)| dot),
            );
            self.answer_when_acknowledged(request, acks, done, context, effects);
            self.parked.wake(request.connection);
        } else {
            self.deletions.all.push_front(deletion);
        }
        true
    }
}

impl CausalPrefixDeletion {
    /// Returns the next batch of keys for this prefix deletion, each with the ids (dots) of the
    /// versions to delete. Returns up to `KEYS_MAX + 1` keys: the extra one shows that another
    /// batch follows.
    fn next_keys(&self, causal: &Causal) -> Vec<(Key, Vec<Dot>)> {
        let keys = self.store.range(&self.prefix, self.last_key.as_ref());
        let of_mode = keys.filter(|(key, _)| causal.is_causal(key)).take(KEYS_MAX + 1);
        let context = self.context.as_ref();
        let is_seen = |dot: &Dot| context.is_none_or(|context| context.contains(*dot));
        let left = of_mode.map(|(key, versions)| {
            let held = causal.store.get(key);
            let is_here = |dot: &Dot| held.binary_search_by_key(dot, |version| version.dot).is_ok();
            let dots = versions.iter().map(|version| version.dot);
            (key.clone(), dots.filter(is_seen).filter(is_here).collect())
        });
        left.collect()
    }
}

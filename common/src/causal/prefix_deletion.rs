//! Deletion of all keys with a prefix, in several steps, so that a million keys don't block others.

use std::collections::VecDeque;

use crate::access::Actor;
use crate::causal::client_writes::{WriteRequest, WriteRequestContext};
use crate::causal::store::Store;
use crate::causal::write::Write;
use crate::causal::write_receipt::{WriteEffect, WriteReceipt};
use crate::causal::{Causal, Effects};
use crate::clock::Dot;
use crate::clock::context::Context;
use crate::key::Key;
use crate::kv::command::Tag;
use crate::ops::acks::Acks;
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::protocol::RequestId;
use crate::storage::MAINTENANCE_BYTES;
use crate::time::Time;

/// The most keys that are deleted in one commit.
const KEYS_MAX: usize = 2_000;

/// The most deletions under way. Each keeps an old state in memory.
pub(super) const DELETIONS_MAX: usize = 64;

/// The deletions that are under way; they are done one after another.
#[derive(Debug, Default)]
pub(super) struct CausalPrefixDeletions {
    all: VecDeque<CausalPrefixDeletion>,
}

#[derive(Debug)]
struct CausalPrefixDeletion {
    request: RequestId,
    actor: Option<Actor>,
    prefix: String,
    acks: (Acks, Time),
    tag: Option<(Tag, u64)>,
    /// The keys at the time of the request: later writes stay.
    store: Store,
    /// What the client has seen: other versions stay.
    context: Option<Context>,
    /// The last key that was handled.
    behind: Option<Key>,
    deleted: u64,
    /// The last write made for it, and that write's revision.
    last: Option<(Dot, u64)>,
}

impl CausalPrefixDeletions {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether a deletion of this connection is under way: its later writes must wait.
    pub(super) fn has(&self, connection: u64) -> bool {
        self.all.iter().any(|deletion| deletion.request.connection == connection)
    }

    /// Whether a deletion with this tag is under way.
    pub(super) fn has_tag(&self, tag: Tag) -> bool {
        self.all.iter().any(|deletion| deletion.tag.is_some_and(|(other, _)| other == tag))
    }
}

impl Causal {
    pub(super) fn begin_deletion(
        &mut self,
        job: &WriteRequest,
        prefix: String,
        context: Option<Context>,
    ) {
        let store = self.store.clone();
        let all = &mut self.deletions.all;
        all.push_back(CausalPrefixDeletion {
            request: job.id,
            actor: job.actor.clone(),
            prefix,
            acks: (job.acks, job.deadline),
            tag: job.tag,
            store,
            context,
            behind: None,
            deleted: 0,
            last: None,
        });
    }

    /// Answers all requests when the node stops. Some of their keys may be deleted.
    pub(super) fn end_all_deletions(&mut self, effects: &mut Effects) {
        for deletion in std::mem::take(&mut self.deletions.all) {
            let failure = Failure::new(ErrorCode::ShuttingDown, "the node is shutting down");
            self.end_deletion(&deletion, failure, effects);
        }
    }

    /// Ends deletions at their deadline if they cannot continue for lack of space.
    pub(super) fn end_late_deletions(&mut self, now: Time, effects: &mut Effects) {
        let all = std::mem::take(&mut self.deletions.all).into_iter();
        let (late, all): (VecDeque<_>, _) = all.partition(|deletion| deletion.acks.1 <= now);
        self.deletions.all = all;
        for deletion in late {
            let message = format!("ran out of disk space after deleting {} keys", deletion.deleted);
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

    /// Deletes the next keys for the oldest request: as many as fit in the commit and, on a full
    /// disk, in its reserve. Returns whether any fit.
    pub(super) fn go_on_deleting(&mut self, now: Time, effects: &mut Effects) -> bool {
        let Some(mut deletion) = self.deletions.all.pop_front() else { return false };
        let keys = deletion.next_keys(self);
        // One extra key shows whether these are the last ones: the last write carries the request's
        // outcome.
        let mut is_done = keys.len() <= KEYS_MAX;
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
            if position > 0 && !self.steps.have_space() || !has_reserve || !effects.may_add(bytes) {
                is_done = false;
                break;
            }
            deletion.behind = Some(key.clone());
            if !dots.is_empty() {
                deletion.deleted += 1;
                let tag = deletion.tag.filter(|_| is_done && Some(position) == last);
                let deleted = deletion.deleted;
                let seen = deletion.context.as_ref();
                let cause =
                    WriteRequestContext { tag, deleted, seen, actor: deletion.actor.as_ref() };
                deletion.last = Some(self.delete_versions(now, (key, &dots), &cause, effects));
            }
        }
        if is_done {
            let CausalPrefixDeletion { request, prefix, acks, deleted, context, last, .. } =
                deletion;
            // If there was nothing to delete, the client has still read this node's state.
            let is_left = last.is_some() || self.keys(&prefix, "").next().is_some();
            let mut context = context.filter(|_| is_left);
            // Writes that came after its last one may have replaced the versions of later keys.
            if let Some(context) = &mut context {
                context.wait_for(&self.clock);
            }
            // Others may have written the key since then.
            let revision = last.map_or(self.lamport, |(_, revision)| revision);
            let done = (
                WriteReceipt::new(WriteEffect::Deleted(deleted), revision),
                last.map(|(dot, _)| dot),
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
    /// The next keys and one more, each with the versions to delete.
    fn next_keys(&self, causal: &Causal) -> Vec<(Key, Vec<Dot>)> {
        let keys = self.store.range(&self.prefix, self.behind.as_ref());
        let of_mode = keys.filter(|(key, _)| causal.is_causal(key)).take(KEYS_MAX + 1);
        let context = self.context.as_ref();
        let is_seen = |dot: &Dot| context.is_none_or(|context| context.contains(*dot));
        let left = of_mode.map(|(key, versions)| {
            let held = causal.store.get(key);
            let is_here = |dot: &Dot| held.binary_search_by_key(dot, |it| it.dot).is_ok();
            let dots = versions.iter().map(|version| version.dot);
            (key.clone(), dots.filter(is_seen).filter(is_here).collect())
        });
        left.collect()
    }
}

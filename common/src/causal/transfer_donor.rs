//! The donor's side of a state transfer.

use crate::causal::message::{Message, SyncChunk};
use crate::causal::patch::Cursor;
use crate::causal::store::Store;
use crate::causal::tree::{Bucket, BucketSet};
use crate::causal::version::VERSION_BYTES_MAX;
use crate::causal::{Causal, Effects};
use crate::clock::VectorClock;
use crate::identity::NodeId;
use crate::observe::CausalEvent;
use crate::sizes::FRAME_BYTES_MAX;
use crate::time::Time;

/// The size of a chunk, in bytes; the version that exceeds it is its last.
const CHUNK_BYTES: usize = 384 * 1024;

const _: () = assert!(CHUNK_BYTES + 2 * VERSION_BYTES_MAX < FRAME_BYTES_MAX);

/// The most versions that are checked for one chunk, so that other work is not delayed.
const CHUNK_VERSIONS: usize = 10_000;

/// A state is dropped after this many election timeouts without a request for it.
const PATIENCE: u32 = 60;

/// The most states that are kept for transfers. Each costs memory for the changes since then.
const GIFTS_MAX: usize = 8;

/// A state that is kept for a transfer.
#[derive(Debug)]
pub(super) struct Gift {
    session: u64,
    clock: VectorClock,
    lamport: u64,
    store: Store,
    buckets: BucketSet,
    asked: Time,
    /// The number of this node's last heartbeat before that question.
    beat: u64,
}

impl Causal {
    pub(super) fn on_sync_ask(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        effects: &mut Effects,
    ) {
        // A repeated question must be answered from the same state, or not at all: parts of
        // different states must not be mixed.
        if let Some(gift) = self.gifts.get_mut(&from).filter(|gift| gift.session == session) {
            (gift.asked, gift.beat) = (now, self.beats);
            effects.send(from, gift.tree());
            return;
        }
        let last = self.pinned.get(&from);
        if last.is_some_and(|last| !is_later(session, *last)) {
            effects.send(from, Message::SyncRefused { session });
            return;
        }
        self.pinned.insert(from, session);
        self.gifts.remove(&from);
        if !self.ready || self.gifts.len() >= GIFTS_MAX {
            effects.send(from, Message::SyncRefused { session });
            return;
        }
        let (clock, lamport, store) = (self.clock.clone(), self.lamport, self.store.clone());
        let buckets = BucketSet::default();
        let gift = Gift { session, clock, lamport, store, buckets, asked: now, beat: self.beats };
        effects.observe(CausalEvent::GiveState { to: from, session });
        self.note_traced();
        effects.send(from, gift.tree());
        self.gifts.insert(from, gift);
    }

    pub(super) fn on_sync_branches(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        branches: Vec<u8>,
        effects: &mut Effects,
    ) {
        let Some(gift) = self.gift_of(now, from, session, effects) else { return };
        let leaves = |branch| {
            let leaves = gift.store.tree().leaves(branch);
            (branch, leaves.map_or(Vec::new(), |leaves| leaves.to_vec()))
        };
        let leaves = branches.into_iter().map(leaves).collect();
        effects.send(from, Message::SyncLeaves { session, leaves });
    }

    /// The state that is kept for a session. If there is none, tells the asker so.
    fn gift_of(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        effects: &mut Effects,
    ) -> Option<&mut Gift> {
        let gift = self.gifts.get_mut(&from).filter(|gift| gift.session == session);
        match gift {
            Some(gift) => {
                (gift.asked, gift.beat) = (now, self.beats);
                Some(gift)
            }
            None => {
                effects.send(from, Message::SyncRefused { session });
                None
            }
        }
    }

    pub(super) fn on_sync_fetch(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        (buckets, after): (Option<BucketSet>, Option<Cursor>),
        effects: &mut Effects,
    ) {
        let Some(gift) = self.gift_of(now, from, session, effects) else { return };
        if let Some(buckets) = buckets {
            gift.buckets = buckets;
        }
        effects.send(from, Message::SyncChunk(gift.chunk(after)));
    }

    /// A member has received this node's heartbeats up to `beat`. If these don't include one that
    /// was sent after the last answer, that answer is still under way, and the member can't ask
    /// yet.
    pub(super) fn await_delivery_to(&mut self, now: Time, member: NodeId, beat: u64) {
        if let Some(gift) = self.gifts.get_mut(&member).filter(|gift| beat <= gift.beat) {
            gift.asked = now;
        }
    }

    /// Drops the states that were not asked for in a long time.
    pub(super) fn drop_old_gifts(&mut self, now: Time) {
        let patience = self.config.election_timeout * PATIENCE;
        self.gifts.retain(|_, gift| now.since(gift.asked) <= patience);
    }
}

/// Whether `session` began after `other`; both belong to the same process.
fn is_later(session: u64, other: u64) -> bool {
    (1..=u64::MAX / 2).contains(&session.wrapping_sub(other))
}

impl Gift {
    fn tree(&self) -> Message {
        let (session, clock, lamport) = (self.session, self.clock.clone(), self.lamport);
        Message::SyncTree { session, clock, lamport, tops: self.store.tree().tops() }
    }

    /// The next chunk after a position.
    fn chunk(&self, after: Option<Cursor>) -> SyncChunk {
        let (mut entries, mut bytes, mut last) = (Vec::new(), 0, None);
        let mut left = self.store.behind(after.as_ref());
        for (key, version) in left.by_ref().take(CHUNK_VERSIONS) {
            last = Some((key, version));
            if self.buckets.contains(Bucket::of(key)) {
                bytes += version.weight(key);
                entries.push((key.clone(), version.clone()));
            }
            if bytes >= CHUNK_BYTES {
                break;
            }
        }
        let last = left.next().and(last).map(|(key, version)| Cursor::of(key, version));
        drop(left);
        SyncChunk { session: self.session, after, entries, last }
    }
}

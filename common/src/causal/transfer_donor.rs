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
const IDLE_TIMEOUTS_MAX: u32 = 60;

/// The most states that are kept for transfers. Each costs memory for the changes since then.
const PINNED_STATES_MAX: usize = 8;

/// A state that is kept for a transfer.
#[derive(Debug)]
pub(super) struct PinnedTransferSnapshot {
    session: u64,
    clock: VectorClock,
    lamport: u64,
    store: Store,
    buckets: BucketSet,
    requested_at: Time,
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
        if let Some(pinned) =
            self.pinned_states.get_mut(&from).filter(|pinned| pinned.session == session)
        {
            pinned.requested_at = now;
            pinned.beat = self.beats;
            effects.send(from, pinned.tree());
            return;
        }
        let last = self.pinned.get(&from);
        if last.is_some_and(|last| !is_later(session, *last)) {
            effects.send(from, Message::SyncRefused { session });
            return;
        }
        self.pinned.insert(from, session);
        self.pinned_states.remove(&from);
        if !self.ready || self.pinned_states.len() >= PINNED_STATES_MAX {
            effects.send(from, Message::SyncRefused { session });
            return;
        }
        let clock = self.clock.clone();
        let lamport = self.lamport;
        let store = self.store.clone();
        let buckets = BucketSet::default();
        let pinned = PinnedTransferSnapshot {
            session,
            clock,
            lamport,
            store,
            buckets,
            requested_at: now,
            beat: self.beats,
        };
        effects.observe(CausalEvent::GiveState { to: from, session });
        self.note_traced();
        effects.send(from, pinned.tree());
        self.pinned_states.insert(from, pinned);
    }

    pub(super) fn on_sync_branches(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        branches: Vec<u8>,
        effects: &mut Effects,
    ) {
        let Some(pinned) = self.pinned_state_of(now, from, session, effects) else { return };
        let leaves = |branch| {
            let leaves = pinned.store.tree().leaves(branch);
            (branch, leaves.map_or(Vec::new(), |leaves| leaves.to_vec()))
        };
        let leaves = branches.into_iter().map(leaves).collect();
        effects.send(from, Message::SyncLeaves { session, leaves });
    }

    /// The state that is kept for a session. If there is none, refuses the request.
    fn pinned_state_of(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        effects: &mut Effects,
    ) -> Option<&mut PinnedTransferSnapshot> {
        let pinned = self.pinned_states.get_mut(&from).filter(|pinned| pinned.session == session);
        match pinned {
            Some(pinned) => {
                pinned.requested_at = now;
                pinned.beat = self.beats;
                Some(pinned)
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
        let Some(pinned) = self.pinned_state_of(now, from, session, effects) else { return };
        if let Some(buckets) = buckets {
            pinned.buckets = buckets;
        }
        effects.send(from, Message::SyncChunk(pinned.chunk(after)));
    }

    /// A member has received this node's heartbeats up to `beat`. If these don't include one that
    /// was sent after the last answer, that answer is still under way, and the member can't ask
    /// yet.
    pub(super) fn await_delivery_to(&mut self, now: Time, member: NodeId, beat: u64) {
        if let Some(pinned) =
            self.pinned_states.get_mut(&member).filter(|pinned| beat <= pinned.beat)
        {
            pinned.requested_at = now;
        }
    }

    /// Drops the states that were not asked for in a long time.
    pub(super) fn drop_old_pinned_states(&mut self, now: Time) {
        let idle_max = self.config.election_timeout * IDLE_TIMEOUTS_MAX;
        self.pinned_states.retain(|_, pinned| now.since(pinned.requested_at) <= idle_max);
    }
}

/// Whether `session` began after `other`; both belong to the same process.
fn is_later(session: u64, other: u64) -> bool {
    (1..=u64::MAX / 2).contains(&session.wrapping_sub(other))
}

impl PinnedTransferSnapshot {
    fn tree(&self) -> Message {
        let session = self.session;
        let clock = self.clock.clone();
        let lamport = self.lamport;
        Message::SyncTree { session, clock, lamport, tops: self.store.tree().tops() }
    }

    /// The next chunk after a position.
    fn chunk(&self, after: Option<Cursor>) -> SyncChunk {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut last = None;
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

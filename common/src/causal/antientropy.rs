//! State transfer: a node fetches only the data that it lacks (anti-entropy with hash trees:
//! DeCandia et al. 2007, §4.7).
//!
//! ```text
//!  puller                       donor
//!    │── SyncAsk ────────────────▶│ pins its state
//!    │◀── SyncTree (clock, hashes)│
//!    │── SyncBranches ───────────▶│   where the hashes differ from those of what is staged
//!    │◀── SyncLeaves ─────────────│
//!    │── SyncFetch (buckets) ────▶│
//!    │◀── SyncChunk ──────────────│   until done
//!    │  what was staged is the state; the clocks are merged
//! ```
//!
//! The donor's state is a snapshot of one moment. With its clock it is complete: each write comes
//! with all that it depends on. The merged state is staged beside the live one, and replaces it in
//! a single step, so no client sees a write without those it depends on. Everything is compared and
//! merged as of the moment when staging began. Writes that were applied meanwhile, and that the
//! donor has not seen, are added at the very end. Spec: CompareLive, JoinByLiveClock and
//! MeanwhileAtOnce are the bugs that this avoids.

use std::sync::Arc;
use std::time::Duration;

use crate::causal::message::{Message, SyncChunk};
use crate::causal::record::Step;
use crate::causal::staged_state::{MergedTransferChunk, StagedTransferState};
use crate::causal::trace_events::held_of;
use crate::causal::write::Write;
use crate::causal::{Causal, Effects};
use crate::clock::VectorClock;
use crate::identity::NodeId;
use crate::key::Key;
use crate::observe::{CausalDetail, CausalEvent};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::reply::{Reply, Synced};
use crate::protocol::{Answer, RequestId};
use crate::storage::FreeSpace;
use crate::time::Time;

/// The most writes that are kept during a transfer, to be added at its end, in bytes.
const MEANWHILE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// An unanswered question is repeated after this many heartbeats, or later if answers take longer.
const RETRY_HEARTBEATS: u32 = 5;

/// A donor is given up after this many election timeouts without progress.
const STALL_TIMEOUTS_MAX: u32 = 60;

/// The most keys that a dry run lists; further ones are only counted.
const DIFFERING_MAX: usize = 1_000;

/// A transfer from a donor to this node.
#[derive(Debug)]
pub(super) struct IncomingTransfer {
    donor: NodeId,
    session: u64,
    /// When it last made progress.
    heard: Time,
    /// The last question to the donor, and when it was sent.
    last_request: Message,
    requested_at: Time,
    /// When to repeat the question, and whether it was repeated.
    again: Time,
    is_repeated: bool,
    /// How long to wait for an answer.
    pace: Duration,
    /// The merged state; `None` until the donor has answered.
    staged: Option<Box<StagedTransferState>>,
    /// The client's request, if it was started by one, and whether it is a dry run.
    manual: Option<ManualRepair>,
}

#[derive(Debug)]
struct ManualRepair {
    request: RequestId,
    prefix: String,
    dry_run: bool,
    changed: u64,
    /// The first differing keys.
    differing: Vec<Key>,
}

impl Causal {
    /// Begins a transfer from `donor`, unless one is under way.
    pub(super) fn begin_sync(&mut self, now: Time, donor: NodeId, effects: &mut Effects) {
        if self.pull.is_none()
            && self.peers.contains_key(&donor)
            && self.free_space == FreeSpace::Free
        {
            self.request_state(now, donor, None, effects);
        }
    }

    /// Begins a transfer at the request of a client. The donor is the connected member that has
    /// most of what this node lacks, or any that answers.
    pub(super) fn begin_repair(
        &mut self,
        now: Time,
        request: RequestId,
        prefix: Option<String>,
        dry_run: bool,
        effects: &mut Effects,
    ) {
        let ahead = |id: &NodeId| {
            let known = self.known.get(id);
            known.map_or(0, |known| known.iter().filter(|dot| !self.clock.contains(*dot)).count())
        };
        let ready = self.peers.iter().filter(|(_, peer)| peer.ready).map(|(id, _)| *id);
        let is_busy = self.pull.is_some() || self.free_space != FreeSpace::Free;
        let outcome = match (is_busy, ready.max_by_key(ahead)) {
            (true, _) if self.free_space != FreeSpace::Free => {
                Err(Failure::new(ErrorCode::Quota, "this node's disk is full"))
            }
            (true, _) => Err(Failure::new(ErrorCode::Busy, "a state transfer is in progress")),
            (false, None) => Err(Failure::new(
                ErrorCode::NotReady,
                "no connected peer is ready to send its state",
            )),
            (false, Some(donor)) => {
                let prefix = prefix.unwrap_or_default();
                let manual =
                    ManualRepair { request, prefix, dry_run, changed: 0, differing: Vec::new() };
                self.request_state(now, donor, Some(manual), effects);
                return;
            }
        };
        effects.answer(request, Answer::Reply(self.header(None), outcome));
    }

    fn request_state(
        &mut self,
        now: Time,
        donor: NodeId,
        manual: Option<ManualRepair>,
        effects: &mut Effects,
    ) {
        self.sessions_begun = self.sessions_begun.wrapping_add(1);
        let session = self.sessions_begun;
        let last_request = Message::SyncAsk { session };
        let heard = now;
        let requested_at = now;
        let pace = self.config.heartbeat_interval * RETRY_HEARTBEATS;
        let again = now + pace;
        effects.observe(CausalEvent::BeginStateSync { donor });
        effects.send(donor, last_request.clone());
        self.pull = Some(IncomingTransfer {
            donor,
            session,
            heard,
            last_request,
            requested_at,
            again,
            is_repeated: false,
            pace,
            staged: None,
            manual,
        });
    }

    /// After progress, asks the donor the next question. The time to wait is measured only on
    /// questions that were sent once; until there is such an answer, the longer time after a
    /// repetition stays (Karn, Partridge 1987).
    fn send_to_donor(&mut self, now: Time, last_request: Message, effects: &mut Effects) {
        let Some(pull) = &mut self.pull else { return };
        if !pull.is_repeated {
            let least = self.config.heartbeat_interval * RETRY_HEARTBEATS;
            pull.pace = least.max(now.since(pull.requested_at) * 2);
        }
        pull.heard = now;
        pull.requested_at = now;
        pull.again = now + pull.pace;
        pull.is_repeated = false;
        effects.send(pull.donor, last_request.clone());
        pull.last_request = last_request;
    }

    /// The donor has described its state: staging begins.
    pub(super) fn on_sync_tree(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        (theirs, lamport): (VectorClock, u64),
        tops: &[u64],
        effects: &mut Effects,
    ) {
        if !self.believes(&theirs) {
            return;
        }
        let pull = self.pull_of(from, session).filter(|pull| pull.staged.is_none());
        let Some(pull) = pull else { return };
        let is_dry = pull.manual.as_ref().is_some_and(|manual| manual.dry_run);
        let own = (self.clock.clone(), self.store.clone());
        let staged = StagedTransferState::begin(own, (theirs.clone(), lamport));
        self.pull.as_mut().expect("it was just seen").staged = Some(Box::new(staged));
        if !is_dry {
            let clock = theirs.clone();
            self.steps.push(Step::BeginSync { theirs, lamport });
            self.trace(effects, |_| CausalDetail::StageState {
                donor: from,
                session,
                clock,
                lamport,
            });
        }
        let branches = self.store.tree().differing_tops(tops);
        if branches.is_empty() {
            self.end_sync(now, effects);
        } else {
            self.send_to_donor(now, Message::SyncBranches { session, branches }, effects);
        }
    }

    /// The donor has named the parts of the branches in which the states may differ.
    pub(super) fn on_sync_leaves(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        leaves: &[(u8, Vec<u64>)],
        effects: &mut Effects,
    ) {
        let Some(pull) = self.pull_of(from, session) else { return };
        let Some(staged) = pull.staged.as_mut().filter(|staged| staged.buckets.is_empty()) else {
            return;
        };
        let tree = staged.store.tree();
        let differing = leaves.iter().flat_map(|(branch, of)| tree.differing_leaves(*branch, of));
        for bucket in differing.collect::<Vec<_>>() {
            staged.buckets.insert(bucket);
        }
        let buckets = Some(staged.buckets.clone());
        let last_request = Message::SyncFetch { session, buckets, after: None };
        self.send_to_donor(now, last_request, effects);
    }

    /// The current transfer, if it is the one with this donor and session.
    fn pull_of(&mut self, from: NodeId, session: u64) -> Option<&mut IncomingTransfer> {
        self.pull.as_mut().filter(|pull| pull.donor == from && pull.session == session)
    }

    /// Merges the next part of the donor's state into the staged one.
    pub(super) fn on_sync_chunk(
        &mut self,
        now: Time,
        from: NodeId,
        chunk: SyncChunk,
        effects: &mut Effects,
    ) {
        let session = chunk.session;
        let Some(pull) = self.pull_of(from, session) else { return };
        let Some(staged) = pull.staged.as_mut().filter(|staged| staged.cursor == chunk.after)
        else {
            return; // A duplicate.
        };
        let taken = staged.take(chunk);
        let after = staged.cursor.clone();
        let Some(MergedTransferChunk { patch, changed, done }) = taken else {
            self.give_up(effects, "the source node sent an invalid message");
            return;
        };
        let pull = self.pull.as_mut().expect("it was just seen");
        if let Some(manual) = &mut pull.manual {
            manual.count(&changed);
        }
        let is_dry = pull.manual.as_ref().is_some_and(|manual| manual.dry_run);
        if !is_dry && !patch.is_empty() {
            self.trace(effects, |causal| {
                let staged = causal.pull.as_ref().and_then(|pull| pull.staged.as_ref());
                let held = staged.map(|staged| held_of(&staged.store, &changed));
                CausalDetail::MergeStateChunk { changed: held.unwrap_or_default() }
            });
            self.steps.push(Step::Stage(patch));
        }
        if done {
            self.end_sync(now, effects);
        } else {
            let buckets = None; // The donor got them with the first request.
            self.send_to_donor(now, Message::SyncFetch { session, buckets, after }, effects);
        }
    }

    /// The staged state replaces the live one. Spec: EndSync.
    fn end_sync(&mut self, now: Time, effects: &mut Effects) {
        let pull = self.pull.take().expect("a transfer ends once");
        let staged = *pull.staged.expect("the donor has answered");
        let keys = staged.changed.len() as u64;
        let is_dry = pull.manual.as_ref().is_some_and(|manual| manual.dry_run);
        if let Some(manual) = pull.manual {
            let from = self.members.get(&pull.donor).cloned().into_iter().collect();
            let differing = is_dry.then_some(manual.differing);
            let outcome = Ok(Reply::Sync(Synced { from, changed: manual.changed, differing }));
            effects.answer(manual.request, Answer::Reply(self.header(None), outcome));
        }
        if is_dry {
            return;
        }
        self.steps.push(Step::EndSync);
        self.see_lamport(staged.lamport);
        self.adopt(staged.store, &staged.theirs, &staged.meanwhile);
        if !self.ready {
            self.ready = true;
            self.steps.push(Step::Ready);
        }
        effects.observe(CausalEvent::EndStateSync { donor: pull.donor, keys });
        if let Some(traced) = &mut self.traced {
            traced.mark_all_changed();
        }
        self.note_traced();
        self.taken_over.extend(staged.changed);
        self.deliver_waiting(now, effects);
    }

    /// A write was applied to the live state: keeps it for the staged one, unless that has it.
    pub(super) fn note_meanwhile(&mut self, write: &Arc<Write>) {
        let staged = self.pull.as_mut().and_then(|pull| pull.staged.as_mut());
        if let Some(staged) = staged.filter(|staged| !staged.theirs.contains(write.dot)) {
            staged.meanwhile_bytes += write.weight();
            staged.meanwhile.push(Arc::clone(write));
        }
    }

    /// Whether no more writes can be kept during the transfer. Writes of other nodes are then
    /// refused, and sent again later; this node's own clients may use twice the memory budget.
    pub(super) fn is_puller_full(&self, is_own: bool) -> bool {
        let bound = if is_own { 2 * MEANWHILE_BYTES_MAX } else { MEANWHILE_BYTES_MAX };
        self.staged().is_some_and(|staged| staged.meanwhile_bytes >= bound)
    }

    pub(super) fn on_sync_refused(&mut self, from: NodeId, session: u64, effects: &mut Effects) {
        let pull = self.pull.as_ref();
        if pull.is_some_and(|pull| pull.donor == from && pull.session == session) {
            self.give_up(effects, "the source node is not ready to send its state");
        }
    }

    /// An answer that is arriving, or waits behind a long message, is not asked for again, and
    /// its donor is not given up.
    pub(super) fn await_transfer_from(&mut self, now: Time, peer: NodeId) {
        if let Some(pull) = self.pull.as_mut().filter(|pull| pull.donor == peer) {
            pull.heard = now;
            pull.again = pull.again.max(now + self.config.election_timeout / 2);
        }
    }

    /// Repeats a question whose answer may be lost, and gives up a donor that is silent or gone.
    pub(super) fn look_at_donor(&mut self, now: Time, effects: &mut Effects) {
        let Some(pull) = &mut self.pull else { return };
        if !self.peers.contains_key(&pull.donor) {
            self.give_up(effects, "the source node disconnected");
        } else if now.since(pull.heard) > self.config.election_timeout * STALL_TIMEOUTS_MAX {
            self.give_up(effects, "the source node stopped responding");
        } else if now >= pull.again {
            // Wait twice as long each time: the donor may only be slow.
            pull.pace *= 2;
            pull.is_repeated = true;
            pull.again = now + pull.pace;
            effects.send(pull.donor, pull.last_request.clone());
        }
    }

    /// The state that is being staged, if any.
    pub(super) fn staged(&self) -> Option<&StagedTransferState> {
        self.pull.as_ref()?.staged.as_deref()
    }

    /// Drops the staged state. The next heartbeats begin again.
    pub(super) fn give_up(&mut self, effects: &mut Effects, why: &'static str) {
        let Some(pull) = self.pull.take() else { return };
        effects.observe(CausalEvent::AbandonStateSync { donor: pull.donor, reason: why });
        self.note_traced();
        if let Some(manual) = pull.manual {
            let failure = Failure::new(ErrorCode::NotReady, why);
            self.fail(manual.request, failure, effects);
        }
    }

    /// If all members are connected and none is ready, there is no donor: any member that had a
    /// state has lost its disk. The one with the lowest id becomes ready with the state it has.
    pub(super) fn consider_founding(&mut self, effects: &mut Effects) {
        let own = self.config.node;
        let is_unready =
            |id: &NodeId| self.peers.get(id).is_some_and(|peer| peer.greeted && !peer.ready);
        let mut others = self.members.keys().filter(|id| **id != own);
        let may = !self.ready && self.is_member && self.members.keys().min() == Some(&own);
        if may && others.all(is_unready) {
            self.ready = true;
            self.steps.push(Step::Ready);
            effects.observe(CausalEvent::ServeWithoutDonor);
            self.note_traced();
        }
    }

    /// The donor of the current transfer.
    pub(super) fn donor(&self) -> Option<NodeId> {
        self.pull.as_ref().map(|pull| pull.donor)
    }
}

impl ManualRepair {
    fn count(&mut self, changed: &[Key]) {
        for key in changed.iter().filter(|key| key.as_str().starts_with(&self.prefix)) {
            self.changed += 1;
            if self.differing.len() < DIFFERING_MAX {
                self.differing.push(key.clone());
            }
        }
    }
}

//! The receiver's side of a state transfer: fetches a peer's keys, and merges them with its own.

use std::sync::Arc;

use distdb_protocol::clock::VectorClock;
use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::time::Time;
use distdb_store::causal::store::Store;
use distdb_store::causal::write::Write;

use crate::modes::causal::message::{Message, SyncChunk};
use crate::modes::causal::record::Step;
use crate::modes::causal::trace_events::held_of;
use crate::modes::causal::transfer::incoming::{IncomingTransfer, ManualRepair};
use crate::modes::causal::transfer::staged_state::{MergedTransferChunk, StagedTransferState};
use crate::modes::causal::{Causal, Effects};
use crate::observe::{CausalDetail, CausalEvent};
use crate::step::{Answer, RequestId};
use crate::storage::FreeSpace;

impl Causal {
    /// Begins to fetch the state of `donor`. Does nothing if this node is already receiving a
    /// transfer, is not connected to the donor, or is short of disk space.
    pub(in crate::modes::causal) fn begin_transfer(
        &mut self,
        now: Time,
        donor: NodeId,
        effects: &mut Effects,
    ) {
        if !self.transfers.is_receiving()
            && self.peers.contains_key(&donor)
            && self.free_space == FreeSpace::Free
        {
            self.request_state(now, donor, None, effects);
        }
    }

    /// Begins a state transfer for a client's `sync` request, or refuses the request.
    pub(in crate::modes::causal) fn begin_repair(
        &mut self,
        now: Time,
        request: RequestId,
        prefix: Option<String>,
        dry_run: bool,
        effects: &mut Effects,
    ) {
        match self.choose_repair_donor() {
            Ok(donor) => {
                let manual = ManualRepair::new(request, prefix.unwrap_or_default(), dry_run);
                self.request_state(now, donor, Some(manual), effects);
            }
            Err(failure) => self.fail(request, failure, effects),
        }
    }

    /// Chooses the ready peer from which to fetch the state. Prefers the peer whose vector clock
    /// exceeds this node's in the most entries. Fails if no transfer can begin now.
    fn choose_repair_donor(&self) -> Result<NodeId, Failure> {
        if self.free_space != FreeSpace::Free {
            return Err(Failure::new(ErrorCode::Quota, "this node's disk is full"));
        }
        if self.transfers.is_receiving() {
            return Err(Failure::new(ErrorCode::Busy, "a state transfer is in progress"));
        }
        let writers_ahead = |id: &NodeId| {
            let known = self.member_clocks.get(id);
            known.map_or(0, |known| known.iter().filter(|dot| !self.clock.contains(*dot)).count())
        };
        let ready = self.peers.iter().filter(|(_, peer)| peer.ready).map(|(id, _)| *id);
        ready.max_by_key(writers_ahead).ok_or_else(|| {
            Failure::new(ErrorCode::NotReady, "no connected peer is ready to send its state")
        })
    }

    fn request_state(
        &mut self,
        now: Time,
        donor: NodeId,
        manual: Option<ManualRepair>,
        effects: &mut Effects,
    ) {
        let session = self.transfers.next_session();
        let transfer = IncomingTransfer::new(now, donor, session, manual, &self.config);
        effects.observe(CausalEvent::BeginStateSync { donor });
        effects.send(donor, transfer.request());
        self.transfers.begin_incoming(transfer);
    }

    /// Sends the next request of the incoming state transfer, after the peer has answered the
    /// previous one.
    fn send_to_donor(&mut self, now: Time, request: Message, effects: &mut Effects) {
        let Some(transfer) = self.transfers.incoming_mut() else { return };
        transfer.advance(now, request, &self.config);
        effects.send(transfer.donor(), transfer.request());
    }

    /// Handles the peer's first answer in a state transfer. Makes a working copy of this node's
    /// keys to merge into. Then requests the leaf hashes of the hash tree branches that differ.
    pub(in crate::modes::causal) fn on_sync_tree(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        (theirs, lamport): (VectorClock, u64),
        tops: &[u64],
        effects: &mut Effects,
    ) {
        if !self.is_credible(&theirs) {
            return;
        }
        let Some(transfer) = self.transfers.incoming_of(from, session) else { return };
        if transfer.staged().is_some() {
            return; // The message is a duplicate.
        }
        let own = (self.clock.clone(), self.store.clone());
        transfer.begin_staging(StagedTransferState::begin(own, (theirs.clone(), lamport)));
        if !transfer.is_dry_run() {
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
            self.finish_transfer(now, effects);
        } else {
            self.send_to_donor(now, Message::SyncBranches { session, branches }, effects);
        }
    }

    /// Compares the donor's leaf hashes with this node's, and requests the buckets that differ.
    pub(in crate::modes::causal) fn on_sync_leaves(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        leaves: &[(u8, Vec<u64>)],
        effects: &mut Effects,
    ) {
        let Some(transfer) = self.transfers.incoming_of(from, session) else { return };
        let Some(staged) = transfer.staged_mut() else { return };
        let Some(buckets) = staged.select_differing_buckets(leaves) else { return };
        let request = Message::SyncFetch { session, buckets: Some(buckets), after: None };
        self.send_to_donor(now, request, effects);
    }

    /// Merges a chunk of an incoming state transfer. Then requests the next chunk, or finishes the
    /// transfer.
    pub(in crate::modes::causal) fn on_sync_chunk(
        &mut self,
        now: Time,
        from: NodeId,
        chunk: SyncChunk,
        effects: &mut Effects,
    ) {
        let session = chunk.session;
        let Some(transfer) = self.transfers.incoming_of(from, session) else { return };
        let Some(staged) = transfer.staged_mut() else { return };
        if staged.cursor() != chunk.after.as_ref() {
            return; // The chunk is a duplicate.
        }
        let Some(MergedTransferChunk { patch, changed, done }) = staged.merge_chunk(chunk) else {
            self.abandon_transfer(effects, "the source node sent an invalid message");
            return;
        };
        let after = staged.cursor().cloned();
        transfer.count_changes(&changed);
        if !transfer.is_dry_run() && !patch.is_empty() {
            self.trace(effects, |causal| {
                let held = causal.transfers.staged_store().map(|store| held_of(store, &changed));
                CausalDetail::MergeStateChunk { changed: held.unwrap_or_default() }
            });
            self.steps.push(Step::Stage(patch));
        }
        if done {
            self.finish_transfer(now, effects);
        } else {
            let buckets = None; // The donor remembers the buckets from the first `SyncFetch`.
            self.send_to_donor(now, Message::SyncFetch { session, buckets, after }, effects);
        }
    }

    /// Completes the incoming state transfer: replaces the live keys by the merged ones, and makes
    /// the node ready. A dry run changes nothing. If a client requested the transfer, it gets its
    /// reply. Spec: EndSync.
    fn finish_transfer(&mut self, now: Time, effects: &mut Effects) {
        let transfer = self.transfers.take_incoming().expect("a transfer ends once");
        let donor = transfer.donor();
        effects.send(donor, Message::SyncRefused { session: transfer.session() });
        let is_dry_run = transfer.is_dry_run();
        let (staged, manual) = transfer.into_parts();
        let merged = staged.expect("the donor has answered").finish();
        if let Some(manual) = manual {
            let request = manual.request_id();
            let reply = Reply::Sync(manual.into_reply(self.members.get(&donor).cloned()));
            effects.answer(request, Answer::Reply(self.header(None), Ok(reply)));
        }
        if is_dry_run {
            return;
        }
        self.steps.push(Step::EndSync);
        self.see_lamport(merged.donor_lamport);
        self.adopt_merged_state(merged.store, &merged.donor_clock, &merged.interim_writes);
        if !self.ready {
            self.ready = true;
            self.steps.push(Step::Ready);
        }
        effects.observe(CausalEvent::EndStateSync { donor, keys: merged.changed.len() as u64 });
        if let Some(traced) = &mut self.traced {
            traced.mark_all_changed();
        }
        self.request_state_trace();
        self.transfers.add_changed_keys(merged.changed);
        self.deliver_waiting(now, effects);
    }

    /// Installs the result of a state transfer. Applies `interim_writes`, the writes applied during
    /// the transfer, to the merged `store`, and makes that the live store. Then merges the sending
    /// peer's vector clock into this node's.
    pub(in crate::modes::causal) fn adopt_merged_state(
        &mut self,
        mut store: Store,
        donor_clock: &VectorClock,
        interim_writes: &[Arc<Write>],
    ) {
        for write in interim_writes {
            store.apply(write);
        }
        self.store = store;
        let missing = donor_clock.iter().filter(|dot| !self.clock.contains(*dot));
        for dot in missing.collect::<Vec<_>>() {
            self.clock.advance(dot);
            self.log.restart(dot);
            self.parked.note_applied(dot);
        }
        self.delivery_buffer.remove_applied(&self.clock);
        self.is_send_due = true;
    }

    pub(in crate::modes::causal) fn on_sync_refused(
        &mut self,
        from: NodeId,
        session: u64,
        effects: &mut Effects,
    ) {
        if !self.transfers.unpin(from, session)
            && self.transfers.incoming_of(from, session).is_some()
        {
            self.abandon_transfer(effects, "the source node is not ready to send its state");
        }
    }

    /// Called while a large message from `peer` is still arriving. If this node is receiving a
    /// state transfer from that peer, postpones the transfer's timeouts, because the next chunk may
    /// be that message or be queued behind it.
    pub(in crate::modes::causal) fn await_transfer_from(&mut self, now: Time, peer: NodeId) {
        let Some(transfer) = self.transfers.incoming_mut() else { return };
        if transfer.donor() == peer {
            transfer.note_receiving(now, &self.config);
        }
    }

    /// Abandons the incoming state transfer if the sending peer has disconnected or stalled.
    /// Otherwise repeats the outstanding request if its answer is overdue.
    pub(in crate::modes::causal) fn check_donor(&mut self, now: Time, effects: &mut Effects) {
        let Some(transfer) = self.transfers.incoming_mut() else { return };
        if !self.peers.contains_key(&transfer.donor()) {
            self.abandon_transfer(effects, "the source node disconnected");
        } else if transfer.is_stalled(now, &self.config) {
            self.abandon_transfer(effects, "the source node stopped responding");
        } else if let Some(request) = transfer.retry(now) {
            effects.send(transfer.donor(), request);
        }
    }

    /// Discards the incoming transfer, if any, and fails the client's request for it. If the node
    /// still needs a transfer, later messages of its peers begin a new one.
    pub(in crate::modes::causal) fn abandon_transfer(
        &mut self,
        effects: &mut Effects,
        reason: &'static str,
    ) {
        let Some(transfer) = self.transfers.take_incoming() else { return };
        effects.observe(CausalEvent::AbandonStateSync { donor: transfer.donor(), reason });
        self.request_state_trace();
        if let (_, Some(manual)) = transfer.into_parts() {
            self.fail(manual.request_id(), Failure::new(ErrorCode::NotReady, reason), effects);
        }
    }

    /// Breaks the deadlock in which every member waits for a state transfer from another. If all
    /// members are connected and none is ready, the one with the lowest id becomes ready.
    ///
    /// This loses no data. Readiness is stored on disk, so a member that is not ready either never
    /// had the data or has lost its disk. So no member has a copy to wait for.
    pub(in crate::modes::causal) fn become_ready_if_no_donor(&mut self, effects: &mut Effects) {
        let own = self.config.node;
        let is_unready =
            |id: &NodeId| self.peers.get(id).is_some_and(|peer| peer.has_sent_beat && !peer.ready);
        let mut others = self.members.keys().filter(|id| **id != own);
        let is_candidate = !self.ready && self.is_member && self.members.keys().min() == Some(&own);
        if is_candidate && others.all(is_unready) {
            self.ready = true;
            self.steps.push(Step::Ready);
            effects.observe(CausalEvent::ServeWithoutDonor);
            self.request_state_trace();
        }
    }
}

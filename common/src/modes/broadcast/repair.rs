//! Repair: a ready node merges the keys of its peers again, to get the writes that it lacks.
//!
//! At a client's request, the node merges the keys of all ready peers. By itself, it merges those
//! of one peer at a time: a peer whose writes it has missed, or whose copy differs (`comparison`).
//! The first attempt begins at once. The pause after each attempt doubles until the copies have
//! proved equal.
//!
//! # The rules of an incremental repair
//!
//! 1. **Search.** The node that repairs, the *requester*, compares its hash tree with that of its
//!    peer, the *donor*: first the branches, then the leaves of the branches that differ
//!    ([`search`]). The tree covers tombstones, too.
//! 2. **Fetch.** The donor sends its entries in the leaves that differ, in key order, and the
//!    requester merges them by version.
//! 3. **Take turns.** A donor has one small chunk in flight, and queues the requests of its other
//!    peers ([`turns`]).
//! 4. **Poll.** A requester that waits polls its donor twice in each election timeout. Waiting for
//!    a turn is no failure, however long it takes. The requester repeats a request only if the
//!    answer to a poll shows that the request or its chunk was lost.
//!
//! ```text
//!  requester                        donor
//!    │── Request: Branches ───────────▶│
//!    │◀── Chunk: hashes of branches ───│
//!    │── Request: Leaves ─────────────▶│   another peer has the turn
//!    │── Poll ────────────────────────▶│
//!    │◀── Status: queued ──────────────│
//!    │◀── Chunk: hashes of leaves ─────│
//!    │── Request: buckets, Entries ───▶│
//!    │◀── Chunk: entries ──────────────│
//!    │── End ─────────────────────────▶│
//! ```
//!
//! If the donor has not announced these messages, the requester fetches the donor's whole copy, as
//! a starting node does (`sync`).
//!
//! # Not done
//!
//! - The tree has 65,536 leaves, and a leaf that differs is sent with all its keys. So a missed
//!   write costs at least 1/65,536 of the copy, on average.
//! - If many peers lack the writes of one node, each fetches them from that node, and not from a
//!   peer that has already fetched them.

mod differing_buckets;
mod donor;
pub(super) mod message;
mod requester;
mod search;
mod turns;

pub(super) use search::DifferenceSearch;
pub(super) use turns::RepairTurns;

use std::collections::BTreeSet;
use std::time::Duration;

use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::{Reply, Synced};
use distdb_protocol::time::Time;

use crate::modes::broadcast::peer_links::{BroadcastPeer, CopyAgreement};
use crate::modes::broadcast::repair::message::RepairMessage;
use crate::modes::broadcast::{BroadcastReplica, Effects};
use crate::observe::Event;
use crate::step::{Answer, RequestId};

/// Limits the backoff between two automatic repairs from the same peer. The pause starts at one
/// heartbeat interval, and doubles at most this many times.
const DOUBLINGS_MAX: u32 = 6;

/// The exponential backoff between automatic repairs from one peer.
#[derive(Debug, Clone, Default)]
pub(super) struct RepairBackoff {
    not_before: Time,
    attempts: u32,
}

impl RepairBackoff {
    pub(super) fn on_attempt_ended(&mut self, now: Time, heartbeat_interval: Duration) {
        self.not_before = now + heartbeat_interval * (1 << self.attempts);
        self.attempts = DOUBLINGS_MAX.min(self.attempts + 1);
    }
}

/// A running repair, which merges the keys of some ready peers, one peer after another.
#[derive(Debug)]
pub(super) struct RepairProgress {
    /// The client's request; `None` if the node began the repair by itself.
    pub(super) request: Option<RequestId>,
    /// The peers from which this repair has yet to fetch keys. If a client requests a repair in the
    /// middle of a fetch, the peer being fetched from is listed again.
    pub(super) left: BTreeSet<NodeId>,
    /// The peers whose keys this repair has already fetched and merged into the local store.
    pub(super) from: Vec<NodeName>,
    /// How many entries of this node's store the completed merges have changed.
    pub(super) changed: u64,
}

impl RepairProgress {
    fn of(request: Option<RequestId>, left: BTreeSet<NodeId>) -> Self {
        Self { request, left, from: Vec::new(), changed: 0 }
    }
}

impl BroadcastReplica {
    /// Handles a client's `sync` request: begins a repair, which fetches the keys of all ready
    /// peers and merges them into the local store.
    ///
    /// Returns an error if the repair can't begin. Otherwise returns `None`, and the client gets
    /// its reply when the repair ends.
    pub(super) fn repair(
        &mut self,
        now: Time,
        request: RequestId,
        effects: &mut Effects,
    ) -> Option<Result<Reply, Failure>> {
        if let Err(failure) = self.check_ready() {
            return Some(Err(failure));
        }
        if self.sync.repair.as_ref().is_some_and(|repair| repair.request.is_some()) {
            return Some(Err(Failure::new(ErrorCode::Busy, "a sync is already in progress")));
        }
        if self.links.ready().next().is_none() && !self.roster.others.is_empty() {
            let message = "no ready member is connected";
            return Some(Err(Failure::new(ErrorCode::NotReady, message)
                .with_hint("distdbctl nodes shows which are down")));
        }
        let left = self.links.ready().collect();
        match &mut self.sync.repair {
            // An automatic repair is already fetching from a peer, but may miss writes made just
            // before the client's request. So start over with all ready peers, including that one.
            Some(repair) => *repair = RepairProgress::of(Some(request), left),
            None => self.begin_repair(now, Some(request), left, effects),
        }
        None
    }

    pub(super) fn on_repair_message(
        &mut self,
        now: Time,
        from: NodeId,
        message: RepairMessage,
        effects: &mut Effects,
    ) {
        match message {
            RepairMessage::Request(request) => self.on_repair_request(now, from, request, effects),
            RepairMessage::Chunk(chunk) => self.on_repair_chunk(now, from, chunk, effects),
            RepairMessage::Poll(id) => self.on_repair_poll(now, from, id, effects),
            RepairMessage::Status { id, is_queued } => {
                self.on_repair_status(now, from, id, is_queued, effects);
            }
            RepairMessage::End { session } => self.turns.end_session(from, session),
        }
        self.serve_next_repair(now, effects);
    }

    /// The candidates for an automatic repair: ready peers whose keys differ from this node's, or
    /// some of whose writes never arrived here. Empty unless this node is ready.
    pub(super) fn peers_to_merge(&self) -> impl Iterator<Item = (NodeId, &BroadcastPeer)> {
        self.links.iter().filter(|(peer, link)| {
            let differs = link.agreement == CopyAgreement::Differs;
            self.ready && link.ready && (differs || self.links.missed(*peer) > 0)
        })
    }

    /// Begins an automatic repair from a peer that may have writes which this node lacks, unless
    /// the retry backoff is still running. If no such peer is known, may start comparing store
    /// hashes with the peers to find one. Spec: Repair.
    pub(super) fn consider_repair(&mut self, now: Time, effects: &mut Effects) {
        self.consider_doubt(now, effects);
        self.review_restart_guard();
        if self.clock == 0 || self.sync.is_under_way() {
            return;
        }
        let next = self.peers_to_merge().map(|(peer, link)| (link.backoff.not_before, peer)).min();
        match next {
            Some((due, peer)) if due <= now => self.begin_repair(now, None, [peer].into(), effects),
            Some(_) => {}
            None => self.consider_round(now, effects),
        }
    }

    pub(super) fn begin_repair(
        &mut self,
        now: Time,
        request: Option<RequestId>,
        left: BTreeSet<NodeId>,
        effects: &mut Effects,
    ) {
        self.sync.repair = Some(RepairProgress::of(request, left));
        self.continue_repair(now, effects);
    }

    pub(super) fn continue_repair(&mut self, now: Time, effects: &mut Effects) {
        let Some(repair) = &mut self.sync.repair else { return };
        while let Some(donor) = repair.left.pop_first() {
            if self.links.get(donor).is_some_and(|link| link.ready) {
                self.begin_session(now, donor, effects);
                return;
            }
        }
        let Some(RepairProgress { request, from, changed, .. }) = self.sync.repair.take() else {
            return;
        };
        effects.observe(Event::Repair { changed });
        if let Some(request) = request {
            let reply = Reply::Sync(Synced { from, changed, differing: None });
            effects.answer(request, Answer::Reply(self.header(), Ok(reply)));
        }
    }
}

//! How a node fetches the keys of a peer, the *donor*: at the node's start, and for a repair.
//!
//! Each transfer is a *session* of numbered chunks. The module `repair` handles the chunks of an
//! incremental repair.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use distdb_protocol::identity::{Incarnation, NodeId};
use distdb_protocol::key::Key;
use distdb_protocol::time::Time;
use distdb_store::broadcast::Write;

use crate::modes::broadcast::doubt::Doubt;
use crate::modes::broadcast::message::{Heard, Message, RepairChunkId, RepairMessage, SyncChunk};
use crate::modes::broadcast::repair::{DifferenceSearch, RepairProgress};
use crate::modes::broadcast::{BroadcastReplica, BroadcastTimer, Effects, FOUND_PATIENCE};
use crate::observe::{BroadcastEvent, Event, Readiness};
use crate::step::RequestId;

/// How many times a node that fetches a peer's keys retries or polls without an answer, before it
/// gives up on that peer.
pub(super) const TRIES_MAX: u32 = 5;

/// The longest wait for one chunk of a peer's keys, in election timeouts. The wait doubles up to
/// this limit while the peer's writes keep arriving, because the chunk may be queued behind them.
const WAIT_TIMEOUTS_MAX: u32 = 64;

/// How many times this node asks a peer again for its keys, if the peer's copy is not up to date.
/// After that, this node accepts the copy as it is.
///
/// The peer may lack a third node's writes that this node can't get directly. The attempts are one
/// heartbeat apart, and the peer stays connected to that third node. So a write that has not
/// reached the peer by the last attempt is taken as lost.
const BEHIND_MAX: u32 = 10;

/// This node's progress in fetching keys from its peers: the initial sync at its start, and later
/// repairs.
#[derive(Debug, Default)]
pub(super) struct BroadcastSyncProgress {
    /// The number of the latest transfer of keys from a peer. Chunks that carry an older number are
    /// ignored.
    sessions: u64,
    pub(super) session: Option<BroadcastStateTransfer>,
    /// The peers from which fetching keys has failed since the last success. Other peers are tried
    /// first.
    failed: BTreeSet<NodeId>,
    /// A starting node waits until this time for all members to connect, before it fetches a peer's
    /// keys.
    member_deadline: Time,
    /// A starting node waits until this time for a ready member from which to fetch the keys. After
    /// that, it may serve clients without having fetched any.
    donor_deadline: Time,
    /// Set if this node may be missing keys that a disconnected member has. That happens if it
    /// began to serve without finding a ready peer to copy the keys from, or if it copied them from
    /// such a node.
    pub(super) doubt: Option<Doubt>,
    pub(super) repair: Option<RepairProgress>,
}

/// A running transfer in which this node fetches the keys of one peer, `donor`, chunk by chunk.
#[derive(Debug)]
pub(super) struct BroadcastStateTransfer {
    pub(super) donor: NodeId,
    /// The comparison of hash trees that finds which keys an incremental repair must fetch. `None`
    /// if the peer sends all its keys.
    pub(super) search: Option<DifferenceSearch>,
    number: u64,
    chunk: u64,
    /// The key after which the next chunk must begin, when the peer sends all its keys. `None`
    /// before the first chunk.
    after: Option<Key>,
    /// How many times the wait for a chunk has timed out since the sending peer last showed
    /// progress.
    pub(super) tries: u32,
    /// When the awaited chunk was last requested.
    requested_at: Time,
    /// How long to wait for a requested chunk of keys. After that, a full sync repeats the request.
    /// An incremental repair first asks the peer whether the request is still queued.
    pub(super) wait: Duration,
    /// The sequence number of the last write received from the peer when this node began to wait
    /// for a chunk. If newer writes have arrived when the wait times out, the link still works and
    /// is only slow.
    pub(super) donor_writes: u64,
    /// How many times this transfer was restarted because the sending peer still lacked writes that
    /// this node needs. See [`BEHIND_MAX`].
    behind: u32,
    /// Set if the peer that is being copied may itself lack keys, as it had reported when the
    /// transfer began. A starting node inherits this flag along with the peer's keys.
    doubt: Option<Doubt>,
    /// For each peer, the sequence number of the last write received from it before this transfer.
    /// A starting node clears its store for the transfer, so the transfer must supply those writes
    /// again.
    before: BTreeMap<NodeId, Heard>,
    /// For each connected peer, the sequence number of its last write before it connected to this
    /// node. The transfer must supply the writes up to that number; later ones arrive directly.
    /// Recorded when the first chunk is requested.
    subscribed: BTreeMap<NodeId, Heard>,
    /// How up to date the sending peer is, according to its first chunk. For each writing node: the
    /// sequence number up to which its writes have reached that peer or are known to be lost.
    pub(super) theirs: BTreeMap<NodeId, Heard>,
    /// How many of the entries fetched in this transfer have changed this node's store.
    won: u64,
}

impl BroadcastSyncProgress {
    pub(super) fn is_under_way(&self) -> bool {
        self.session.is_some()
    }

    /// The peer whose keys this node is fetching, if any.
    pub(super) fn donor(&self) -> Option<NodeId> {
        self.session.as_ref().map(|session| session.donor)
    }

    /// Returns the running transfer of keys, if it fetches from the peer `donor` and is waiting for
    /// the chunk `id`.
    pub(super) fn session_awaiting(
        &mut self,
        donor: NodeId,
        id: RepairChunkId,
    ) -> Option<&mut BroadcastStateTransfer> {
        self.session.as_mut().filter(|session| (session.donor, session.chunk_id()) == (donor, id))
    }
}

impl BroadcastStateTransfer {
    /// The id of the next chunk of keys that this transfer expects from the peer.
    pub(super) fn chunk_id(&self) -> RepairChunkId {
        RepairChunkId { session: self.number, chunk: self.chunk }
    }

    /// Whether a peer is up to date enough to copy keys from, judging by the `first` chunk that it
    /// sent.
    ///
    /// Nodes broadcast each write only once. So the peer's copy must include:
    ///
    /// - the writes that each node made before it connected to this node, and
    /// - the writes that this node had received, but discarded when the sync began.
    fn is_covered_by(&self, first: &SyncChunk) -> bool {
        let covers = |(peer, subscribed): (&NodeId, &Heard)| {
            let dropped = self.before.get(peer);
            let dropped = dropped.filter(|heard| heard.incarnation == subscribed.incarnation);
            let needed = dropped.map_or(0, |heard| heard.number).max(subscribed.number);
            match first.heard.get(peer) {
                Some(heard) => {
                    heard.incarnation == subscribed.incarnation && heard.number >= needed
                }
                None => needed == 0,
            }
        };
        let is_heard = |(peer, incarnation): (&NodeId, &Incarnation)| {
            self.subscribed.get(peer).is_some_and(|heard| heard.incarnation == *incarnation)
        };
        self.subscribed.iter().all(covers) && first.connected.iter().all(is_heard)
    }
}

impl BroadcastSyncProgress {
    pub(super) fn take_request(&mut self) -> Option<RequestId> {
        self.repair.take().and_then(|repair| repair.request)
    }
}

impl BroadcastReplica {
    pub(super) fn begin_member_wait(&mut self, now: Time) {
        self.sync.member_deadline = now + self.member_wait_time();
        self.timers.set(BroadcastTimer::MemberWait, self.sync.member_deadline);
        self.begin_donor_wait(now);
    }

    /// Starts the timer that limits how long a starting node waits for a ready peer. When it
    /// expires, the node may begin to serve with an empty store instead of a peer's keys.
    ///
    /// The timer is restarted when a ready peer disconnects. Suppose a long sync outlasts the
    /// timer, and the peer then disconnects briefly. Without the restart, the node would give up at
    /// once.
    pub(super) fn begin_donor_wait(&mut self, now: Time) {
        self.sync.donor_deadline = now + self.config.election_timeout * FOUND_PATIENCE;
        self.timers.set(BroadcastTimer::DonorWait, self.sync.donor_deadline);
    }

    /// Advances a starting node if possible: begins to fetch a peer's keys, or makes the node
    /// ready. On a ready node, begins a repair if one is due. Called after every change that may
    /// allow one of these.
    pub(super) fn consider_sync(&mut self, now: Time, effects: &mut Effects) {
        if !self.roster.has_joined || self.sync.session.is_some() {
            return;
        }
        if self.ready {
            self.consider_repair(now, effects);
            return;
        }
        let ours = self.config.node;
        let others: Vec<_> = self.roster.others.iter().map(|(id, _)| *id).collect();
        if others.is_empty() {
            self.become_ready(now, Readiness::Alone, effects);
            return;
        }
        let has_heard_all = self.has_heard_all_members();
        let mesh = self.mesh;
        if let Some(donor) = self.choose_donor() {
            if has_heard_all || now >= self.sync.member_deadline {
                self.begin_session(now, donor, effects);
            }
        } else if has_heard_all
            && self.links.iter().all(|(_, link)| link.mesh == mesh)
            && others.iter().all(|peer| ours < *peer)
        {
            self.become_ready(now, Readiness::Founded, effects);
        } else if now >= self.sync.donor_deadline
            && self.links.all().iter().all(|peer| ours < *peer)
        {
            self.sync.doubt = Some(self.own_doubt());
            self.become_ready(now, Readiness::FoundedInDoubt, effects);
        }
    }

    /// Whether each member is connected, and has sent a heartbeat with the same list of members.
    pub(super) fn has_heard_all_members(&self) -> bool {
        self.roster.others.iter().all(|(member, _)| {
            let link = self.links.get(*member);
            link.is_some_and(|link| link.subscribed_at.is_some() && link.same_members)
        })
    }

    /// Chooses the ready peer from which to fetch the keys. Avoids peers that have just failed, and
    /// prefers one whose keys are not marked as possibly incomplete. Among equals, takes the next
    /// id above this node's, so that starting nodes spread over different peers.
    fn choose_donor(&mut self) -> Option<NodeId> {
        if self.links.ready().all(|peer| self.sync.failed.contains(&peer)) {
            self.sync.failed.clear();
        }
        let usable =
            self.links.iter().filter(|(peer, link)| link.ready && !self.sync.failed.contains(peer));
        let donor = usable.min_by_key(|(peer, link)| (link.doubt, *peer < self.config.node, *peer));
        donor.map(|(peer, _)| peer)
    }

    fn become_ready(&mut self, now: Time, how: Readiness, effects: &mut Effects) {
        self.ready = true;
        self.begin_restart_guard();
        self.restart_comparison(now);
        self.timers.cancel(BroadcastTimer::MemberWait);
        self.timers.cancel(BroadcastTimer::DonorWait);
        effects.observe(Event::BecomeReady { how, keys: self.store.keys() });
        self.send_heartbeat(effects);
    }

    pub(super) fn begin_session(&mut self, now: Time, donor: NodeId, effects: &mut Effects) {
        if !self.ready {
            // A starting node discards the writes that it has received so far, and copies all keys
            // from the peer. It later checks that the peer's copy includes the discarded writes.
            self.store.clear();
        }
        self.rounds.abandon();
        self.sync.session = Some(BroadcastStateTransfer {
            donor,
            search: self.ready.then(DifferenceSearch::new),
            number: 0,
            chunk: 0,
            after: None,
            tries: 0,
            requested_at: now,
            wait: self.config.election_timeout / 2,
            donor_writes: 0,
            behind: 0,
            doubt: self.links.get(donor).and_then(|link| link.doubt),
            before: self.links.heard().clone(),
            subscribed: BTreeMap::new(),
            theirs: BTreeMap::new(),
            won: 0,
        });
        self.request_chunk(now, effects);
    }

    /// Asks the peer for the next chunk of the running transfer of keys. Also used to retry that
    /// request. Spec: RequestSync.
    pub(super) fn request_chunk(&mut self, now: Time, effects: &mut Effects) {
        let Some(session) = &mut self.sync.session else { return };
        if session.chunk == 0 {
            // Use a new session number for each request of the first chunk, so that late answers to
            // earlier attempts are ignored. Suppose another peer has connected since such an
            // attempt. It won't send us its earlier writes, and the old answer may lack them too.
            self.sync.sessions += 1;
            session.number = self.sync.sessions;
            session.subscribed = self.links.subscribed();
        }
        let donor = session.donor;
        let number = session.number;
        let chunk = session.chunk;
        let id = session.chunk_id();
        let request = match &mut session.search {
            Some(search) => {
                Message::Repair(RepairMessage::Request(search.request(id, self.store.tree())))
            }
            None => Message::SyncRequest { session: number, chunk, after: session.after.clone() },
        };
        effects.observe(Event::RequestSync { donor, session: number, chunk });
        effects.send(donor, request);
        session.requested_at = now;
        session.donor_writes = self.links.latest_write(donor);
        self.timers.set(BroadcastTimer::Retry, now + session.wait);
    }

    /// Called while a large message from `peer` is still arriving. If this node is waiting for a
    /// chunk of keys from that peer, it waits longer: the chunk may be that message, or be queued
    /// behind it.
    pub(super) fn await_chunk_from(&mut self, now: Time, peer: NodeId) {
        let session = self.sync.session.as_mut();
        let Some(session) = session.filter(|session| session.donor == peer) else { return };
        if session.search.is_some() {
            // In an incremental repair, only reset the count of timeouts. The retry timer must keep
            // firing, because it sends the polls that tell the peer that this node is still
            // waiting.
            session.tries = 0;
        } else {
            self.timers.set(BroadcastTimer::Retry, now + session.wait);
        }
    }

    /// Handles a chunk of a full sync, in which a peer sends all its keys. Merges the entries, and
    /// requests the next chunk, if any.
    ///
    /// The TLA+ model of this step is `MergeChunk` in `spec/DistributedDb.tla`.
    pub(super) fn on_sync_chunk(
        &mut self,
        now: Time,
        from: NodeId,
        chunk: SyncChunk,
        effects: &mut Effects,
    ) {
        let id = RepairChunkId { session: chunk.session, chunk: chunk.chunk };
        let session = self.sync.session_awaiting(from, id);
        let Some(session) = session.filter(|session| session.search.is_none()) else {
            return; // A duplicate, or a chunk of an earlier session.
        };
        // Shorten the timeout for the next chunk to twice the measured round trip, but at most
        // halve it. The measurement can be too short: after a retry, this chunk may answer the
        // earlier request.
        let took = now.since(session.requested_at);
        session.wait = session.wait.min(took * 2).max(session.wait / 2);
        session.wait = session.wait.max(self.config.election_timeout / 2);
        if chunk.chunk == 0 {
            if !session.is_covered_by(&chunk) && session.behind < BEHIND_MAX {
                session.behind += 1;
                session.tries = 0;
                effects.observe(Event::DonorBehind { donor: from });
                self.timers.set(BroadcastTimer::Retry, now + self.config.heartbeat_interval);
                return;
            }
            session.theirs = chunk.heard;
        }
        session.after = chunk.entries.last().map(|write| write.key.clone());
        let is_stuck = session.after.is_none() && !chunk.done;
        self.merge_chunk(chunk.clock, chunk.entries, chunk.done, effects);
        if is_stuck {
            self.on_donor_failed(now, effects);
        } else if chunk.done {
            self.finish_session(now, effects);
        } else {
            self.request_chunk(now, effects);
        }
    }

    /// Merges a chunk of `writes` fetched from a peer into the store, and moves the running
    /// transfer on to its next chunk. `done` is true for the last chunk.
    pub(super) fn merge_chunk(
        &mut self,
        donor_clock: u64,
        writes: Vec<Write>,
        done: bool,
        effects: &mut Effects,
    ) {
        self.see_clock(donor_clock);
        let entries = writes.len();
        let mut won = 0;
        for write in writes {
            won += usize::from(self.merge(write, effects));
        }
        let session = self.sync.session.as_mut().expect("a chunk of it has just come");
        session.tries = 0;
        session.chunk += 1;
        session.won += won as u64;
        let donor = session.donor;
        effects.observe(Event::MergeChunk { donor, session: session.number, entries, won, done });
    }

    pub(super) fn finish_session(&mut self, now: Time, effects: &mut Effects) {
        let session = self.end_session(now, effects).expect("a chunk of it has just come");
        self.sync.failed.clear();
        self.links.deduct_supplied_writes(&session.before, &session.theirs, !self.ready);
        self.update_doubt_after_merge(session.donor, session.doubt);
        if self.ready {
            self.restart_comparison(now);
            self.back_off_from(now, session.donor);
        } else {
            self.become_ready(now, Readiness::Synced, effects);
        }
        if let Some(repair) = &mut self.sync.repair {
            repair.changed += session.won;
            let is_last_of_donor = !repair.left.contains(&session.donor);
            let donor = self.links.get(session.donor).filter(|_| is_last_of_donor);
            repair.from.extend(donor.map(|link| link.name.clone()));
            self.continue_repair(now, effects);
        }
    }

    /// Ends the current transfer of keys from a peer, and returns it. In an incremental repair,
    /// notifies the peer, so that it can serve the next node.
    fn end_session(&mut self, now: Time, effects: &mut Effects) -> Option<BroadcastStateTransfer> {
        let session = self.sync.session.take()?;
        self.timers.cancel(BroadcastTimer::Retry);
        if session.search.is_some() && self.links.get(session.donor).is_some() {
            let end = RepairMessage::End { session: session.number };
            effects.send(session.donor, Message::Repair(end));
        }
        if session.won > 0 && !self.restart.deleted_prefixes().is_empty() {
            self.repeat_prefix_deletions(now);
        }
        Some(session)
    }

    fn back_off_from(&mut self, now: Time, donor: NodeId) {
        if let Some(link) = self.links.get_mut(donor) {
            link.backoff.on_attempt_ended(now, self.config.heartbeat_interval);
        }
    }

    pub(super) fn on_donor_silent(&mut self, now: Time, effects: &mut Effects) {
        let Some(session) = &mut self.sync.session else { return };
        if session.search.is_some() {
            return self.poll_donor(now, effects);
        }
        let shortest_wait = self.config.election_timeout / 2;
        let writes = self.links.latest_write(session.donor);
        if writes == session.donor_writes {
            session.tries += 1;
            session.wait = shortest_wait;
        } else {
            // The peer's writes are still arriving, so the link works but may be slow. The
            // requested chunk may be queued behind more writes, so double the timeout.
            let longest_wait = self.config.election_timeout * WAIT_TIMEOUTS_MAX;
            session.wait = longest_wait.min(session.wait * 2);
        }
        if session.tries > TRIES_MAX {
            self.on_donor_failed(now, effects);
        } else {
            self.request_chunk(now, effects);
        }
    }

    pub(super) fn on_sync_refused(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        effects: &mut Effects,
    ) {
        let current = self.sync.session.as_ref().map(|s| (s.donor, s.number));
        if current == Some((from, session)) {
            if let Some(link) = self.links.get_mut(from) {
                link.ready = false;
            }
            self.on_donor_failed(now, effects);
        }
    }

    /// Called when `peer` disconnects. If this node was fetching keys from it, abandons that
    /// transfer.
    pub(super) fn on_donor_gone(&mut self, now: Time, peer: NodeId, effects: &mut Effects) {
        if self.sync.session.as_ref().is_some_and(|session| session.donor == peer) {
            self.on_donor_failed(now, effects);
        }
    }

    /// Abandons the transfer of keys from the current peer, and moves on to the next peer.
    ///
    /// A starting node also discards the keys copied so far. The failed peer may have been the only
    /// one to have some of them. Keeping those would make this node differ from the other members.
    pub(super) fn on_donor_failed(&mut self, now: Time, effects: &mut Effects) {
        let Some(session) = self.end_session(now, effects) else { return };
        if self.config.is_traced {
            let donor = session.donor;
            let session = session.number;
            effects.observe(BroadcastEvent::AbandonSync { donor, session });
        }
        if !self.ready {
            self.store.clear();
        }
        self.sync.failed.insert(session.donor);
        if self.sync.repair.is_some() {
            self.back_off_from(now, session.donor);
            self.continue_repair(now, effects);
        } else {
            self.consider_sync(now, effects);
        }
    }

    /// Explains to an operator why the node is not ready yet.
    pub(super) fn sync_reason(&self) -> String {
        if !self.roster.has_joined {
            let unreached = || "it has not reached any member of the cluster to join".to_owned();
            return self.roster.wait_reason.clone().unwrap_or_else(unreached);
        }
        if let Some(session) = &self.sync.session {
            let donor = self.links.get(session.donor).map_or("?", |link| link.name.as_str());
            let keys = self.store.keys();
            return format!("it is syncing from {donor}, {keys} keys so far");
        }
        let missing = self.roster.others.iter().filter(|(id, _)| self.links.get(*id).is_none());
        let missing: Vec<_> = missing.map(|(_, name)| name.as_str()).collect();
        if missing.is_empty() {
            "it has found no ready member to sync from".to_owned()
        } else {
            format!(
                "it has found no ready member to sync from; not connected: {}",
                missing.join(", ")
            )
        }
    }
}

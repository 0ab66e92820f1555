//! How a node gets the state of other nodes: at its start, and for a repair.
//!
//! Both are sessions of numbered chunks. `repair` has the chunks of an incremental repair.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::broadcast::doubt::Doubt;
use crate::broadcast::message::{Heard, Message, RepairChunkId, RepairMessage, SyncChunk};
use crate::broadcast::repair::{DifferenceSearch, RepairProgress};
use crate::broadcast::store::Write;
use crate::broadcast::{BroadcastReplica, BroadcastTimer, Effects, FOUND_PATIENCE};
use crate::identity::{Incarnation, NodeId};
use crate::key::Key;
use crate::observe::{BroadcastEvent, Event, Readiness};
use crate::protocol::RequestId;
use crate::time::Time;

/// How often a silent donor is asked for a chunk before another one is chosen.
pub(super) const TRIES_MAX: u32 = 5;

/// The longest wait for a chunk that may be behind the donor's writes, in election timeouts.
const WAIT_TIMEOUTS_MAX: u32 = 64;

/// How often a donor that lacks writes is asked again, one heartbeat apart. It was connected to the
/// writer all the time; if the writes have not arrived by then, they never will.
const BEHIND_MAX: u32 = 10;

/// The progress of this node's syncs.
#[derive(Debug, Default)]
pub(super) struct BroadcastSyncProgress {
    /// Numbers the sessions, to recognise answers to old ones.
    sessions: u64,
    pub(super) session: Option<BroadcastStateTransfer>,
    /// Donors that have failed since the last success.
    failed: BTreeSet<NodeId>,
    /// Until then, the node waits for members that are not connected.
    gather_until: Time,
    /// Until then, it waits for a ready member.
    donor_deadline: Time,
    /// Set if the node serves but may lack keys that an absent member has.
    pub(super) doubt: Option<Doubt>,
    pub(super) repair: Option<RepairProgress>,
}

/// The transfer of one donor's state, chunk by chunk.
#[derive(Debug)]
pub(super) struct BroadcastStateTransfer {
    pub(super) donor: NodeId,
    /// Set in an incremental repair; `None` if the donor sends its whole copy.
    pub(super) search: Option<DifferenceSearch>,
    number: u64,
    chunk: u64,
    after: Option<Key>,
    pub(super) tries: u32,
    /// When the chunk was last asked for, and how long to wait for it.
    requested_at: Time,
    pub(super) wait: Duration,
    /// The number of the donor's latest write when the wait began.
    pub(super) writes: u64,
    behind: u32,
    /// The doubt of the donor.
    doubt: Option<Doubt>,
    /// What this node had heard of each node when the session began.
    before: BTreeMap<NodeId, Heard>,
    /// For each peer that was connected at the first request, the number after which its writes
    /// arrive.
    subscribed: BTreeMap<NodeId, Heard>,
    /// What the donor had heard of each node.
    pub(super) theirs: BTreeMap<NodeId, Heard>,
    won: u64,
}

impl BroadcastSyncProgress {
    pub(super) fn is_under_way(&self) -> bool {
        self.session.is_some()
    }

    /// The donor of the current session.
    pub(super) fn donor(&self) -> Option<NodeId> {
        self.session.as_ref().map(|session| session.donor)
    }

    /// The current session, if it waits for this chunk of this donor.
    pub(super) fn session_awaiting(
        &mut self,
        donor: NodeId,
        id: RepairChunkId,
    ) -> Option<&mut BroadcastStateTransfer> {
        self.session.as_mut().filter(|session| (session.donor, session.chunk_id()) == (donor, id))
    }
}

impl BroadcastStateTransfer {
    /// The chunk that the session waits for.
    pub(super) fn chunk_id(&self) -> RepairChunkId {
        RepairChunkId { session: self.number, chunk: self.chunk }
    }

    /// Whether the donor had all writes that this node will not get directly: those from before it
    /// was connected to the writer, and those that it has dropped since.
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
    pub(super) fn begin_gathering(&mut self, now: Time) {
        self.sync.gather_until = now + self.gather_time();
        self.timers.set(BroadcastTimer::Gather, self.sync.gather_until);
        self.begin_donor_wait(now);
    }

    /// Starts the wait for a ready peer, also when one is lost. A sync may outlast the wait, and a
    /// short break of its link must not make the node serve an empty store.
    pub(super) fn begin_donor_wait(&mut self, now: Time) {
        self.sync.donor_deadline = now + self.config.election_timeout * FOUND_PATIENCE;
        self.timers.set(BroadcastTimer::DonorWait, self.sync.donor_deadline);
    }

    /// Continues the sync if possible. Called after every change that it may depend on.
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
        let gathered = self.has_heard_all_members();
        let mesh = self.mesh;
        if let Some(donor) = self.choose_donor() {
            if gathered || now >= self.sync.gather_until {
                self.begin_session(now, donor, effects);
            }
        } else if gathered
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

    /// Chooses a ready peer that has not just failed, preferably one without a doubt. Different
    /// nodes choose different donors.
    fn choose_donor(&mut self) -> Option<NodeId> {
        if self.links.ready().all(|peer| self.sync.failed.contains(&peer)) {
            self.sync.failed.clear();
        }
        let sound =
            self.links.iter().filter(|(peer, link)| link.ready && !self.sync.failed.contains(peer));
        let donor = sound.min_by_key(|(peer, link)| (link.doubt, *peer < self.config.node, *peer));
        donor.map(|(peer, _)| peer)
    }

    fn become_ready(&mut self, now: Time, how: Readiness, effects: &mut Effects) {
        self.ready = true;
        self.begin_restart_guard();
        self.restart_comparison(now);
        self.timers.cancel(BroadcastTimer::Gather);
        self.timers.cancel(BroadcastTimer::DonorWait);
        effects.observe(Event::BecomeReady { how, keys: self.store.keys() });
        self.send_heartbeat(effects);
    }

    pub(super) fn begin_session(&mut self, now: Time, donor: NodeId, effects: &mut Effects) {
        if !self.ready {
            // Earlier writes of peers come only from the donor: it must have heard `before`.
            self.store.clear();
        }
        self.rounds.abandon();
        let is_incremental =
            self.ready && self.links.get(donor).is_some_and(|link| link.repairs_incrementally);
        self.sync.session = Some(BroadcastStateTransfer {
            donor,
            search: is_incremental.then(DifferenceSearch::new),
            number: 0,
            chunk: 0,
            after: None,
            tries: 0,
            requested_at: now,
            wait: self.config.election_timeout / 2,
            writes: 0,
            behind: 0,
            doubt: self.links.get(donor).and_then(|link| link.doubt),
            before: self.links.heard().clone(),
            subscribed: BTreeMap::new(),
            theirs: BTreeMap::new(),
            won: 0,
        });
        self.request_chunk(now, effects);
    }

    /// Asks for the next chunk, or repeats the last request. Spec: RequestSync.
    pub(super) fn request_chunk(&mut self, now: Time, effects: &mut Effects) {
        let Some(session) = &mut self.sync.session else { return };
        if session.chunk == 0 {
            // An answer to an earlier request would not cover the peers that were connected since
            // then.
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
        session.writes = self.links.latest_write(donor);
        self.timers.set(BroadcastTimer::Retry, now + session.wait);
    }

    /// A chunk that is arriving, or waits behind a long message, is not asked for again.
    pub(super) fn await_chunk_from(&mut self, now: Time, peer: NodeId) {
        let session = self.sync.session.as_mut();
        let Some(session) = session.filter(|session| session.donor == peer) else { return };
        if session.search.is_some() {
            // The polls must go on, or this node would lose its turn.
            session.tries = 0;
        } else {
            self.timers.set(BroadcastTimer::Retry, now + session.wait);
        }
    }

    /// Merges a chunk and asks for the next. Spec: MergeChunk.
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
            return; // An answer to a repeated request.
        };
        // A late answer to an earlier request would shorten the wait too much, so it at most halves.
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

    /// Merges the entries of the chunk that the session waits for, and advances the session.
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
        let session = self.end_session(effects).expect("a chunk of it has just come");
        self.sync.failed.clear();
        self.links.forgive(&session.before, &session.theirs, !self.ready);
        self.settle_doubt(session.donor, session.doubt);
        if self.ready {
            self.restart_comparison(now);
            self.back_off_from(now, session.donor);
            self.repeat_prefix_deletions(now);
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

    /// Ends the current session, and lets the donor of an incremental repair serve its next peer.
    fn end_session(&mut self, effects: &mut Effects) -> Option<BroadcastStateTransfer> {
        let session = self.sync.session.take()?;
        self.timers.cancel(BroadcastTimer::Retry);
        if session.search.is_some() && self.links.get(session.donor).is_some() {
            let end = RepairMessage::End { session: session.number };
            effects.send(session.donor, Message::Repair(end));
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
        let least = self.config.election_timeout / 2;
        let writes = self.links.latest_write(session.donor);
        if writes == session.writes {
            session.tries += 1;
            session.wait = least;
        } else {
            // Its writes arrive, and on a thin link the chunk may wait behind many more of them.
            let most = self.config.election_timeout * WAIT_TIMEOUTS_MAX;
            session.wait = most.min(session.wait * 2);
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

    /// Chooses another donor if `peer` was the current one.
    pub(super) fn on_donor_gone(&mut self, now: Time, peer: NodeId, effects: &mut Effects) {
        if self.sync.session.as_ref().is_some_and(|session| session.donor == peer) {
            self.on_donor_failed(now, effects);
        }
    }

    /// Drops an incomplete state. It may have keys that no other node has, and this node would
    /// differ from the others for good.
    pub(super) fn on_donor_failed(&mut self, now: Time, effects: &mut Effects) {
        let Some(session) = self.end_session(effects) else { return };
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

    /// Why the node is not ready yet.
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

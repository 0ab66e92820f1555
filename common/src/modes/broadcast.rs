//! Broadcast mode (Lab 1): replication without a leader or acknowledgements.
//!
//! Each node holds its own copy of all keys. There is no leader: every node accepts writes, stores
//! them, and sends them to all connected peers. There are no acknowledgements and no retries. So
//! writes are always possible, but a peer may miss some, and copies differ until they are repaired.
//!
//! The members and their links come from [`crate::cluster::membership`].
//!
//! # The rules
//!
//! 1. **Write.** A write gets a version: a clock above every clock that this node has seen (Lamport
//!    1978), the node's id, and its incarnation, which counts its starts. The write is stored,
//!    numbered, and sent to each connected peer, ready or not. The reply reports the number of
//!    those peers.
//! 2. **Deliver.** A peer's write is accepted if its number is above the last number from that peer
//!    and incarnation. So nothing is applied twice or out of order, whatever happens to
//!    connections. Skipped numbers count as missed writes. The write is merged by version: the
//!    later write of a key wins on every node. A write is never relayed.
//! 3. **Delete.** A deletion is a write without a value. This *tombstone* is remembered and
//!    synced like any other write, until all members agree that it is no longer needed.
//! 4. **Sync.** A node that has just started is not *ready*: it serves no clients. It connects to
//!    all members that it can reach. The first heartbeat of each member shows from which write
//!    number on this node receives that member's writes directly. Then the node requests the keys
//!    of a ready peer, the *donor*, in chunks in key order. The first chunk reports how many writes
//!    of each node the donor had seen. Writes would be lost if there is a gap between the donor's
//!    writes and the direct ones, or if the donor is connected to a peer that this node is not. In
//!    both cases the node repeats its request a little later. All chunks are merged by version, and
//!    after the last chunk the node is ready. If the donor fails, the node drops its chunks and
//!    chooses another donor.
//! 5. **Bootstrap.** If all members are connected with each other and none is ready (all have
//!    restarted), the member with the lowest id becomes ready with the keys that it has. Heartbeats
//!    report each node's connections, so no node does this while another may still finish its sync.
//!    If some members can't be reached, and no ready member has been connected for
//!    [`FOUND_PATIENCE`] election timeouts, the connected member with the lowest id becomes ready
//!    *in doubt*: it may lack keys. As soon as it meets a ready member, it merges that member's
//!    keys ([`doubt`]).
//! 6. **Repair.** A node merges the keys of a peer whose writes it has missed, or whose copy
//!    differs from its own (`comparison`). At a client's request, it merges the keys of all ready
//!    peers. It finds the differing buckets of keys with a hash tree, and fetches only these
//!    (`repair`).
//! 7. **Restart.** If a member was absent when a restarted node became ready, that member may hold
//!    the node's earlier writes. So the node's first write raises its clock to a reading of the
//!    wall clock (`restart`).
//!
//! ```text
//!  joiner            donor         another writer
//!    │── hello ────────┼──────────────▶│   subscribe first
//!    │◀── Heartbeat ───┼───────────────│   "I have made 57 writes": from 58 on they come here
//!    │── SyncRequest ─▶│               │
//!    │◀── SyncChunk ───│               │   heard: {writer: 57 or more}, else ask again
//!    │◀── Write 58 ────┼───────────────│   merged although the sync goes on
//!    │── SyncRequest ─▶│               │
//!    │◀── SyncChunk ───│               │   done: ready
//! ```
//!
//! # Invariants
//!
//! - No version is used twice.
//! - Stores that have merged the same writes are equal ([`Store::merge`]).
//! - A node that is not ready answers no requests for keys.
//! - A synced node has at least what its donor had when the session began.
//! - Members that all reach each other have equal copies once faults and writes have ended.
//! - If the wall clocks have been roughly right, a node's write has a higher version than the
//!   writes that it made before a restart, if any member still has those.
//! - A tombstone is dropped only if no older value of its key is on a member, or in flight.
//!
//! The module `invariants` checks the parts of these that one node can verify by itself.
//!
//! # Not done
//!
//! - Only the membership is durable, not the keys. Use causal or raft mode where that matters.
//! - A starting node fetches a whole copy. A donor serves these transfers at once, without the queue
//!   of incremental repairs.

mod comparison;
pub mod doubt;
pub mod heartbeat;
mod invariants;
pub mod message;
mod peer_links;
mod prefix_deletion;
mod read;
mod repair;
mod restart;
mod status_report;
mod sync;
mod sync_donor;
#[cfg(test)]
mod tests;
mod trace_events;
mod with_membership;
mod write;

pub(crate) use with_membership::ReplicaWithMembership;

use std::convert::Infallible;
use std::time::Duration;

use distdb_protocol::identity::{Incarnation, NodeId};
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::{Header, Served};
use distdb_protocol::ops::request::{Kind, Request, unknown};
use distdb_protocol::ops::served::BroadcastModeRequest;
use distdb_protocol::time::{Time, Timers};
use distdb_store::broadcast::Store;

use crate::cluster::hello::Hello;
use crate::cluster::membership::{MembersView, Membership, MembershipEvent, Record};
use crate::config::Config;
use crate::modes::broadcast::comparison::ComparisonRounds;
use crate::modes::broadcast::peer_links::{BroadcastPeer, BroadcastPeers};
use crate::modes::broadcast::prefix_deletion::BroadcastPrefixDeletions;
use crate::modes::broadcast::repair::RepairTurns;
use crate::modes::broadcast::restart::RestartGuard;
use crate::modes::broadcast::sync::BroadcastSyncProgress;
use crate::step::{Answer, Input, Protocol, RequestId};

/// How many election timeouts a starting node waits for a member from which it can fetch the keys.
/// After that, it may begin to serve clients without those keys.
pub const FOUND_PATIENCE: u32 = 10;

/// The state of a node in broadcast mode: its copy of the keys, and what it knows of its peers.
#[derive(Debug)]
pub(crate) struct BroadcastReplica {
    config: Config,
    incarnation: Incarnation,
    roster: MembersView,
    store: Store,
    /// The Lamport clock: at least as high as every clock that this node has seen.
    clock: u64,
    /// How many writes this node has made since it started. It is also the latest write's number.
    number: u64,
    links: BroadcastPeers,
    /// Whether the node serves clients. Once set, it stays set until the process ends.
    ready: bool,
    sync: BroadcastSyncProgress,
    turns: RepairTurns,
    restart: RestartGuard,
    rounds: ComparisonRounds,
    deletions: BroadcastPrefixDeletions,
    timers: Timers<BroadcastTimer>,
    /// A hash of the set of this node and its connected peers, each with its id and start count.
    ///
    /// Members that report the same hash see the same set. If all members do, each is in every
    /// other's set, so all are connected. A starting node checks this.
    mesh: u64,
    /// Whether this node's disk is full, for status reports and heartbeats. It does not block
    /// broadcast writes, which don't use the disk.
    disk_full: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum BroadcastTimer {
    /// Fires when a starting node has waited long enough for all members to connect. It may then
    /// fetch the keys from a connected peer, although some members are still absent.
    MemberWait,
    /// Fires when a transfer of keys from a peer, at startup or for a repair, has not advanced in
    /// time. This node then repeats its request for a chunk, or polls that peer.
    Retry,
    /// Fires when the peer that is fetching repair data from this node has stalled. Only one peer
    /// is served at a time, so the node moves on to the next waiting peer.
    RepairTurn,
    /// A starting node has waited long enough for a member from which to fetch the keys. It may now
    /// serve clients without fetching them.
    DonorWait,
    /// A prefix deletion continues with its next batch of keys.
    Deletion,
    DropTombstones,
}

type Effects = crate::step::Effects<Broadcast>;

/// Names the types of broadcast mode's effects. It has no values, because a node steps the replica
/// together with the membership, which all modes share ([`ReplicaWithMembership`]).
#[derive(Debug)]
pub(crate) enum Broadcast {}

impl Protocol for Broadcast {
    type Message = message::Message;
    type Record = Record;
    type Snapshot = Infallible;

    fn step(&mut self, _: Time, _: Input<Self::Message, Infallible>, _: &mut Effects) {
        match *self {}
    }

    fn flush(&mut self, _: Time, _: &mut Effects) {
        match *self {}
    }

    fn deadline(&self) -> Option<Time> {
        match *self {}
    }
}

impl BroadcastReplica {
    /// Creates a replica that has no keys and is not ready.
    pub(crate) fn new(config: Config, membership: &Membership) -> Self {
        Self {
            config,
            incarnation: membership.incarnation(),
            roster: membership.roster(),
            store: Store::default(),
            clock: 0,
            number: 0,
            links: BroadcastPeers::default(),
            ready: false,
            sync: BroadcastSyncProgress::default(),
            turns: RepairTurns::default(),
            restart: RestartGuard::default(),
            rounds: ComparisonRounds::default(),
            deletions: BroadcastPrefixDeletions::default(),
            timers: Timers::default(),
            disk_full: false,
            mesh: 0,
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.timers.next()
    }

    /// Replaces the store with the keys of a backup, and raises the clock to their highest version.
    pub(crate) fn restore(&mut self, store: Store) {
        let clocks = store.entries_after(None).map(|(_, entry)| entry.version.clock);
        self.see_clock(clocks.max().unwrap_or(0));
        self.store = store;
    }

    /// Whether the node serves clients.
    pub(crate) fn is_ready(&self) -> bool {
        self.ready
    }

    /// The Lamport clock, which serves as the revision.
    pub(crate) fn revision(&self) -> u64 {
        self.clock
    }

    /// This node's copy of the keys.
    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    fn on_start(&mut self, now: Time, effects: &mut Effects) {
        self.begin_member_wait(now);
        self.consider_sync(now, effects);
    }

    fn on_tick(&mut self, now: Time, effects: &mut Effects) {
        while let Some(timer) = self.timers.take_due(now) {
            match timer {
                BroadcastTimer::MemberWait | BroadcastTimer::DonorWait => {
                    self.consider_sync(now, effects);
                }
                BroadcastTimer::Retry => self.on_donor_silent(now, effects),
                BroadcastTimer::RepairTurn => self.serve_next_repair(now, effects),
                // These two timers process one batch of keys, and are due again at once if more
                // remain. Return instead of looping, so that messages and requests are handled
                // between batches.
                BroadcastTimer::Deletion => return self.continue_deleting(now, effects),
                BroadcastTimer::DropTombstones => return self.drop_tombstones(now, effects),
            }
        }
    }

    fn set_roster(&mut self, roster: MembersView) {
        let mut known: Vec<NodeId> = roster.others.iter().map(|(id, _)| *id).collect();
        known.push(self.config.node);
        known.sort_unstable();
        self.links.forget_all_but(|id| known.binary_search(&id).is_ok());
        if roster.hash != self.roster.hash {
            self.rounds.abandon();
        }
        self.roster = roster;
    }

    fn on_peer_up(&mut self, now: Time, hello: &Hello, effects: &mut Effects) {
        let link = BroadcastPeer::new(hello.name.clone(), hello.incarnation);
        self.links.connect(hello.node, link);
        self.on_links_changed(now, Some(hello.node), effects);
        self.consider_sync(now, effects);
    }

    fn on_membership_event(&mut self, now: Time, event: MembershipEvent, effects: &mut Effects) {
        match event {
            MembershipEvent::Joined => self.begin_member_wait(now),
            MembershipEvent::Learned => self.consider_sync(now, effects),
            MembershipEvent::Unlinked(peer) => {
                if !self.ready && self.links.get(peer).is_some_and(|link| link.ready) {
                    self.begin_donor_wait(now);
                }
                self.links.disconnect(peer);
                self.on_links_changed(now, None, effects);
                self.turns.forget(peer);
                self.serve_next_repair(now, effects);
                self.on_donor_gone(now, peer, effects);
                self.consider_sync(now, effects);
            }
            MembershipEvent::Beat => {
                if !self.roster.is_probed {
                    self.send_heartbeat(effects);
                }
                self.consider_repair(now, effects);
            }
        }
    }

    /// Raises the clock to at least `clock` (Lamport's rule).
    fn see_clock(&mut self, clock: u64) {
        self.clock = self.clock.max(clock);
    }

    fn on_request(&mut self, now: Time, id: RequestId, request: Request, effects: &mut Effects) {
        let is_read = request.kind() == Kind::Read;
        let name = request.name();
        let Some(op) = BroadcastModeRequest::of(request) else {
            return effects.answer(id, Answer::Reply(self.header(), Err(unknown(name))));
        };
        let outcome = match op {
            BroadcastModeRequest::Put(put) => Some(self.put(now, put.key, put.value, effects)),
            BroadcastModeRequest::Delete(delete) => self.delete(now, id, delete.selection, effects),
            BroadcastModeRequest::Get(get) => Some(self.get(&get.key)),
            BroadcastModeRequest::List(range) => Some(self.list(&range)),
            BroadcastModeRequest::Sync(_) => self.repair(now, id, effects),
        };
        let Some(outcome) = outcome else { return }; // The reply follows when the work ends.
        let served = is_read.then_some(Served::Local);
        effects.answer(id, Answer::Reply(Header { served, ..self.header() }, outcome));
    }

    /// The header for replies about keys in broadcast mode.
    pub(crate) fn header(&self) -> Header {
        let header = Header::of(self.config.name.clone());
        Header { mode: Some(Mode::Broadcast), revision: Some(self.clock), ..header }
    }

    fn on_stop(&mut self, effects: &mut Effects) {
        self.abort_deletions(effects);
        let failure = Failure::new(ErrorCode::ShuttingDown, "the node is shutting down");
        if let Some(id) = self.sync.take_request() {
            effects.answer(id, Answer::Reply(self.header(), Err(failure.clone())));
        }
    }

    /// How long a starting node waits for all members to connect, before it fetches the keys from
    /// one of those that have.
    fn member_wait_time(&self) -> Duration {
        self.config.heartbeat_interval * 3
    }
}

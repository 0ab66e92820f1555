//! Lab 1: broadcast replication.
//!
//! Each node holds its own copy of all keys. There is no leader: every node accepts writes, stores
//! them, and sends them to all connected peers. There are no acknowledgements and no retries. So
//! writes are always possible, but some may be lost, and copies may differ; lost writes are
//! counted.
//!
//! # The rules
//!
//! 1. **Write.** A write gets a version: a clock above every clock that this node has seen (Lamport
//!    1978), the node, and its incarnation. It is stored, numbered, and sent to each connected
//!    peer, ready or not. The reply tells to how many.
//! 2. **Deliver.** A peer's write is accepted if its number is above the last one of that peer and
//!    incarnation. So nothing is applied twice or out of order, whatever happens to connections.
//!    Skipped numbers count as missed. The write is merged by version: the later write of a key
//!    wins on every node. It is never passed on.
//! 3. **Delete.** A deletion is a write without a value. It is remembered and synced like any
//!    other.
//! 4. **Sync.** A node that has started does not serve clients yet. It connects to all members that
//!    it can reach. The first heartbeat of each tells from which number on its writes will arrive.
//!    Then the node asks a ready peer, the donor, for its state, in chunks in the order of keys.
//!    The first chunk tells how many writes of each node the donor had heard of. If these end
//!    before the writes that the node gets directly, or the donor is connected with a peer that the
//!    node is not, writes in between would be lost: the donor is asked again a little later. All
//!    chunks are merged by version. After the last one the node is ready. If the donor fails, its
//!    chunks are dropped, and another donor is asked.
//! 5. **Found.** If all members are connected with each other and none is ready (all have
//!    restarted), the one with the lowest id becomes ready with the state it has. Heartbeats tell
//!    who is connected with whom, so no node does this while another may still finish its sync. If
//!    some members can't be reached, and no ready one is found within [`FOUND_PATIENCE`] election
//!    timeouts, the connected one with the lowest id becomes ready in doubt. As soon as it meets a
//!    ready member, it merges that one's state ([`doubt`]).
//! 6. **Repair.** On request, a node merges the states of all ready peers again.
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
//! - Stores that have merged the same writes are equal ([`store::Store::merge`]).
//! - A node that is not ready answers no requests for keys.
//! - A synced node has at least what its donor had when the session began.
//!
//! # Not done
//!
//! - Lost writes are not sent again, and only the members are durable, no keys. Use causal or raft
//!   mode where that matters.
//! - Deletions are remembered until all nodes have been down at the same time.

mod deletion;
mod donor;
pub mod doubt;
pub mod heartbeat;
mod link;
mod membership;
pub mod message;
mod read;
mod removal;
mod repair;
mod report;
mod rotation;
pub mod store;
mod sync;
mod traced;
mod upgrade;
mod write;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::broadcast::deletion::Deletions;
use crate::broadcast::link::Links;
use crate::broadcast::message::Message;
use crate::broadcast::store::Store;
use crate::broadcast::sync::Sync;
use crate::cluster::hello::Hello;
use crate::cluster::members::Members;
use crate::config::Config;
use crate::identity::{ClusterId, Incarnation, NodeId, NodeName};
use crate::modes::Mode;
use crate::observe::Event;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::reply::{Header, Served};
use crate::ops::request::{Kind, Request};
use crate::ops::rules::unknown;
use crate::ops::served::BroadcastOp;
use crate::protocol::{Answer, Input, Protocol, RequestId};
use crate::storage::FreeSpace;
use crate::time::{Time, Timers};

/// How many election timeouts a node looks for a ready member before it serves without one.
pub const FOUND_PATIENCE: u32 = 10;

/// What a restart reads back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub node: NodeId,
    pub name: NodeName,
    pub cluster: ClusterId,
    pub incarnation: Incarnation,
    /// The members that the node knew, and those that were removed.
    pub members: Members,
}

impl Record {
    /// The record of a new cluster's first node before its first start.
    pub fn bootstrap(node: NodeId, name: NodeName, cluster: ClusterId) -> Self {
        let (incarnation, members) = (Incarnation(0), Members::default());
        Self { node, name, cluster, incarnation, members }
    }
}

/// The state of a node in broadcast mode: its copy of the keys, and what it knows of its peers.
#[derive(Debug)]
pub struct Broadcast {
    config: Config,
    cluster: Option<ClusterId>,
    /// Why this node was refused as a member.
    refusal: Option<String>,
    incarnation: Incarnation,
    members: Members,
    /// Whether there are changes that a restart would lose.
    is_unsaved: bool,
    /// Whether its record is on its way to the disk.
    is_syncing: bool,
    /// When its messages last left without waiting for the disk.
    sent_at: Time,
    store: Store,
    /// Lamport's: at least as high as every clock seen.
    clock: u64,
    /// The number of writes of this incarnation.
    number: u64,
    links: Links,
    /// A node that wants the name of an absent member, and why it may not have it, once that is
    /// known.
    newcomer: Option<(Hello, Option<String>)>,
    ready: bool,
    sync: Sync,
    deletions: Deletions,
    timers: Timers<Timer>,
    /// When the peers' silence was last checked.
    looked_at: Time,
    /// Only reported to peers; this mode does not need the disk for writes.
    disk_full: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Time to send heartbeats, and to check those of peers.
    Heartbeat,
    /// Members that are not connected by now are no longer waited for.
    Gather,
    /// The donor has not answered.
    Retry,
    /// No ready member was found.
    Patience,
    /// Time to continue a deletion.
    Deletion,
}

type Effects = crate::protocol::Effects<Broadcast>;

impl Protocol for Broadcast {
    type Message = Message;
    type Record = Record;
    type Snapshot = std::convert::Infallible;

    fn step(&mut self, now: Time, input: Input<Message, Self::Snapshot>, effects: &mut Effects) {
        let observed = effects.observed();
        match input {
            Input::Start => self.on_start(now, effects),
            Input::Tick => self.on_tick(now, effects),
            Input::PeerUp(hello) => self.on_peer_up(now, *hello, effects),
            Input::PeerDown(peer) => self.on_peer_down(now, peer, "connection lost", effects),
            Input::Message { from, message } => self.on_message(now, from, message, effects),
            Input::Receiving(from) => self.on_receiving(now, from),
            Input::Request { id, call } => self.on_request(now, id, call.request, effects),
            // The node itself handles clients' connections.
            Input::Abandoned(_) => {}
            Input::Durable(_) => self.is_syncing = false,
            Input::Disk(room) => self.disk_full = room != FreeSpace::Free,
            Input::KeyMade(key) => self.on_key_made(key, effects),
            Input::Removed => self.on_removed(effects),
            Input::Verified { node, outcome } => self.on_verified(node, outcome, effects),
            // The state is only in memory, and there is no leader.
            Input::Newcomer(..)
            | Input::Reception(_)
            | Input::SnapshotWritten(_)
            | Input::CausalWritten(_)
            | Input::SnapshotLacking(_)
            | Input::SnapshotReceived(_)
            | Input::SnapshotSent { .. }
            | Input::Room { .. }
            | Input::Wall(_)
            | Input::Retire => {}
            Input::Stop => self.on_stop(effects),
        }
        if self.config.is_traced && effects.observed() > observed {
            self.observe_state(effects);
        }
    }

    fn flush(&mut self, now: Time, effects: &mut Effects) {
        self.save(now, effects);
    }

    fn deadline(&self) -> Option<Time> {
        self.timers.next()
    }
}

impl Broadcast {
    /// Restores a node from its record; without one, the node has yet to join a cluster.
    pub fn recover(config: Config, record: Option<Record>) -> Self {
        let (cluster, incarnation, members) = match record {
            Some(record) => (Some(record.cluster), record.incarnation, record.members),
            None => (None, Incarnation(0), Members::default()),
        };
        Self {
            config,
            cluster,
            refusal: None,
            incarnation: incarnation.next(),
            members,
            is_unsaved: false,
            is_syncing: false,
            sent_at: Time::default(),
            store: Store::default(),
            clock: 0,
            number: 0,
            links: Links::default(),
            newcomer: None,
            ready: false,
            sync: Sync::default(),
            deletions: Deletions::default(),
            timers: Timers::default(),
            looked_at: Time::default(),
            disk_full: false,
        }
    }

    /// Begins with the keys of a backup.
    pub(crate) fn restore(&mut self, store: Store) {
        let clocks = store.entries_after(None).map(|(_, entry)| entry.version.clock);
        self.see_clock(clocks.max().unwrap_or(0));
        self.store = store;
    }

    /// Whether the node serves clients.
    pub fn is_ready(&self) -> bool {
        self.ready
    }

    /// The Lamport clock, which serves as the revision.
    pub fn revision(&self) -> u64 {
        self.clock
    }

    /// The keys.
    pub fn store(&self) -> &Store {
        &self.store
    }

    fn on_start(&mut self, now: Time, effects: &mut Effects) {
        effects.observe(Event::Start { incarnation: self.incarnation });
        self.timers.set(Timer::Heartbeat, now.next_beat(self.config.heartbeat_interval));
        if self.cluster.is_some() {
            self.announce_self();
            self.end_if_removed(effects);
        }
        self.begin_gathering(now);
        self.consider_sync(now, effects);
    }

    fn on_tick(&mut self, now: Time, effects: &mut Effects) {
        while let Some(timer) = self.timers.take_due(now) {
            match timer {
                Timer::Heartbeat => self.on_heartbeat_due(now, effects),
                Timer::Gather | Timer::Patience => self.consider_sync(now, effects),
                Timer::Retry => self.on_donor_silent(now, effects),
                Timer::Deletion => self.go_on_deleting(now, effects),
            }
        }
    }

    /// Records a sign of life of a peer, in whatever mode its message was.
    pub fn touch(&mut self, now: Time, peer: NodeId) {
        self.links.touch(now, peer);
    }

    fn on_receiving(&mut self, now: Time, from: NodeId) {
        self.links.touch(now, from);
        self.await_chunk_from(now, from);
    }

    fn on_message(&mut self, now: Time, from: NodeId, message: Message, effects: &mut Effects) {
        if self.links.get(from).is_none() {
            return; // It was sent before we disconnected.
        }
        self.links.touch(now, from);
        if !message.is_plausible() {
            effects.disconnect(from);
            self.on_peer_down(now, from, "it sent an invalid message", effects);
            return;
        }
        match message {
            Message::Write { number, write } => self.deliver(from, number, write, effects),
            Message::Heartbeat(beat) => self.on_heartbeat(now, from, &beat, effects),
            Message::Members(members) => self.on_members(now, &members, effects),
            Message::SyncRequest { session, chunk, after } => {
                self.serve_sync(from, session, chunk, after.as_ref(), effects);
            }
            Message::RotateKey => self.on_rotate_key(effects),
            Message::Version(version) => self.on_version(now, version, effects),
            Message::SyncChunk(chunk) => self.on_sync_chunk(now, from, chunk, effects),
            Message::SyncRefused { session } => {
                self.on_sync_refused(now, from, session, effects);
            }
        }
    }

    /// Raises the clock to at least `clock` (Lamport's rule).
    fn see_clock(&mut self, clock: u64) {
        self.clock = self.clock.max(clock);
    }

    fn on_request(&mut self, now: Time, id: RequestId, request: Request, effects: &mut Effects) {
        let (is_read, name) = (request.kind() == Kind::Read, request.name());
        let Some(op) = BroadcastOp::of(request) else {
            return effects.answer(id, Answer::Reply(self.header(), Err(unknown(name))));
        };
        let outcome = match op {
            BroadcastOp::Put(put) => Some(self.put(put.key, put.value, effects)),
            BroadcastOp::Delete(delete) => self.delete(now, id, delete.selection, effects),
            BroadcastOp::Get(get) => Some(self.get(&get.key)),
            BroadcastOp::List(range) => Some(self.list(&range)),
            BroadcastOp::MemberRemove(it) => {
                Some(self.remove_member(&it.member, it.dry_run, effects))
            }
            BroadcastOp::MemberRotateKey(it) => {
                Some(self.rotate_key(it.member.as_deref(), effects))
            }
            BroadcastOp::UpgradeFinalize => Some(self.finalize(effects)),
            BroadcastOp::Sync(_) => self.repair(now, id, effects),
        };
        let Some(outcome) = outcome else { return }; // Answered when it is done.
        let served = is_read.then_some(Served::Local);
        effects.answer(id, Answer::Reply(Header { served, ..self.header() }, outcome));
    }

    /// The header of an answer about keys in this mode.
    pub fn header(&self) -> Header {
        let header = Header::of(self.config.name.clone());
        Header { mode: Some(Mode::Broadcast), revision: Some(self.clock), ..header }
    }

    fn on_stop(&mut self, effects: &mut Effects) {
        self.end_all_deletions(effects);
        let failure = Failure::new(ErrorCode::ShuttingDown, "the node is shutting down");
        if let Some(id) = self.sync.take_request() {
            effects.answer(id, Answer::Reply(self.header(), Err(failure.clone())));
        }
    }

    fn gather_time(&self) -> Duration {
        self.config.heartbeat_interval * 3
    }
}

//! Lab 2: causal replication.
//!
//! Every node accepts reads and writes at any time, even if it can reach no other node. A write is
//! durable on this node before it is acknowledged, and is resent to each member until that member
//! acknowledges it. Every member applies it exactly once, after all writes that its writer had
//! seen. So nothing is lost or applied twice, and no client sees an effect before its cause.
//! Concurrent writes are kept as siblings, and every node computes the same result from them.
//!
//! # The rules
//!
//! 1. **Dots and clocks** (`clock`). A write is named by its dot: its writer, and a counter. A
//!    node's vector clock counts how many writes of each node it has applied (Fidge 1988; Mattern
//!    1989). A node id is fresh with each data directory, and a counter is durable before it is
//!    sent, so a dot is never used twice.
//! 2. **Write** (`client_writes`). A write replaces the versions of its key that its client has
//!    seen, and adds one; a deletion adds none. It carries its causal past: what its writer has
//!    seen since its previous write.
//! 3. **Deliver** (`delivery`). A write is applied if it is the next of its writer, and its past
//!    was applied (waiting causal broadcast: Cachin, Guerraoui, Rodrigues 2011, §3.9.4). Until then
//!    it waits in a bounded buffer.
//! 4. **Links** (`reliable_links`). Unacknowledged writes are sent again, with exponential
//!    back-off. A node that sees that a member lacks another node's writes relays them. Writes that
//!    some member lacks are kept in a bounded, durable log.
//! 5. **Join** (`patch`, `antientropy`). A node that lacks more than the log holds fetches a
//!    member's state. A version that both states have stays; one that only one state has stays if
//!    the other has not seen its dot. The result takes effect in a single step. A node without a
//!    state is ready once it has received one. If all members are connected and none has a state,
//!    the one with the lowest id becomes ready.
//! 6. **Acknowledgements** (`acks`). A write is acknowledged to its client once the requested
//!    number of members have it on their disks.
//! 7. **Sessions** (`waiting_requests`). A request may carry what its client has seen. It waits
//!    until this node has seen that, too. This gives read-your-writes, monotonic reads, and
//!    writes-follow-reads (Terry et al. 1994), across all nodes.
//! 8. **Resolvers** (`resolver`) decide what readers see of concurrent versions. They do not change
//!    the stored state.
//! 9. **Failure detector** ([`crate::cluster::detector`]). Suspicion decides whose writes are
//!    relayed. It never changes data.
//! 10. **Unsent writes** (`unsent`) are counted, so that `health` fails, and a removal is refused,
//!     while a member is the only one that has them.
//!
//! ```text
//!  client      writer                      member
//!    │── put ───▶│ apply                      │
//!    │           │ sync                       │
//!    │◀── ok ────│── Writes ─────────────────▶│ apply, once its past is here
//!    │ (acks: 1) │                            │ sync
//!    │           │◀───────────────────── Ack ─│
//!    │◀── ok ────│ (acks: 2)                  │
//! ```
//!
//! # Invariants
//!
//! - A node has applied each writer's writes up to its clock, each once, and everything they depend
//!   on. Asserted in `delivery`.
//! - Nodes with equal clocks hold equal versions.
//! - A message or an answer is sent only after everything that it reports is synced (`durability`):
//!   if a member is known to have a write, it has it on its disk.
//! - There are no tombstones. The clock shows that a version is gone, so there is nothing to
//!   collect, and a node may be away for any time (Bieniusa et al. 2012).
//!
//! # Not done
//!
//! - Clocks keep an entry for each data directory that ever accepted a write, even if its node is
//!   no longer a member: a key may still have one of its versions. That is 16 bytes each.
//! - A put or a deletion that is concurrent with an `incr` of the same key does not undo what the
//!   incrementing node has counted before.

mod acks;
mod antientropy;
mod client_writes;
mod delivery;
mod durability;
pub mod hybrid;
pub mod log;
pub mod message;
pub mod patch;
mod peer;
mod persistence;
mod prefix_deletion;
mod probe_heartbeats;
mod read;
pub mod record;
mod recovery;
mod reliable_links;
mod request_checks;
pub mod snapshot;
mod staged_state;
mod status_report;
pub mod store;
#[cfg(test)]
mod tests;
mod trace_events;
mod transfer_donor;
pub mod tree;
mod unsent;
pub mod version;
mod waiting_requests;
pub mod write;
mod write_receipt;

pub use distdb_protocol::resolver;
pub(crate) use recovery::CausalLogReplay;
pub use recovery::RecoverError;

use std::collections::{BTreeMap, BTreeSet};

use rand_chacha::ChaCha8Rng;

use crate::causal::acks::AckWaiters;
use crate::causal::antientropy::IncomingTransfer;
use crate::causal::delivery::DeliveryBuffer;
use crate::causal::durability::{ClocksAtWalRecordEnd, WalRecordAwaitingFsync};
use crate::causal::hybrid::HybridClock;
use crate::causal::log::Log;
use crate::causal::message::Message;
use crate::causal::peer::CausalPeer;
use crate::causal::persistence::{SnapshotSchedule, UnsavedWalSteps};
use crate::causal::prefix_deletion::CausalPrefixDeletions;
use crate::causal::probe_heartbeats::AnnouncedHeartbeatState;
use crate::causal::record::{Record, Step};
use crate::causal::store::Store;
use crate::causal::trace_events::TracedChanges;
use crate::causal::transfer_donor::PinnedTransferSnapshot;
use crate::causal::unsent::DelayedClock;
use crate::causal::waiting_requests::ParkedRequests;
use crate::clock::VectorClock;
use crate::cluster::detector::{Detector, Transition};
use crate::config::Config;
use crate::identity::{NodeId, NodeName};
use crate::key::Key;
use crate::kv::session::Sessions;
use crate::modes::ModeTable;
use crate::observe::CausalEvent;
use crate::ops::failure::DiskFullPeriod;
use crate::protocol::held_effects::{AwaitedSyncGroup, FlushSaveMode};
use crate::protocol::{Input, Protocol};
use crate::storage::FreeSpace;
use crate::storage::snapshot::Kind;
use crate::time::{Time, Timers};

type Effects = crate::protocol::Effects<Causal>;

/// A node's part in causal mode.
#[derive(Debug)]
pub struct Causal {
    config: Config,
    dice: ChaCha8Rng,
    /// All members, this node included.
    members: BTreeMap<NodeId, NodeName>,
    /// Whether this node is a member, as far as it knows.
    is_member: bool,
    removed_by: Option<NodeId>,
    /// The mode table, for the resolvers of keys.
    modes: ModeTable,
    /// The revision of raft mode with this table.
    modes_at: u64,
    // Persistent state.
    clock: VectorClock,
    /// Lamport's: at least as high as every clock seen.
    lamport: u64,
    hybrid: HybridClock,
    store: Store,
    sessions: Sessions,
    log: Log,
    /// Numbers the steps on the disk.
    position: u64,
    ready: bool,
    // Volatile state.
    /// When this process began, and the log's clock at that time.
    log_begun: (Time, u64),
    /// The steps for the next record.
    steps: UnsavedWalSteps,
    syncing: Option<WalRecordAwaitingFsync>,
    durable: ClocksAtWalRecordEnd,
    /// The clock at this node's last write.
    last_write_clock: VectorClock,
    delayed_clock: DelayedClock,
    incoming: DeliveryBuffer,
    /// The connected peers.
    peers: BTreeMap<NodeId, CausalPeer>,
    /// The writes that each member is known to have on its disk.
    known: BTreeMap<NodeId, VectorClock>,
    detectors: BTreeMap<NodeId, Detector>,
    /// Disconnected members that did not hear this node, by their last heartbeat.
    deaf: BTreeSet<NodeId>,
    acks: AckWaiters,
    parked: ParkedRequests,
    deletions: CausalPrefixDeletions,
    pull: Option<IncomingTransfer>,
    pinned_states: BTreeMap<NodeId, PinnedTransferSnapshot>,
    /// For each peer, the last session in which it asked for this node's state on its connection.
    pinned: BTreeMap<NodeId, u64>,
    sessions_begun: u64,
    /// Other nodes have writes of this node up to this counter, which its disk has lost: these
    /// numbers are not used again.
    owed: u64,
    snapshots: SnapshotSchedule,
    timers: Timers<CausalTimer>,
    free_space: FreeSpace,
    /// When the disk last had free space.
    had_space: Time,
    refusals: DiskFullPeriod,
    /// The number of heartbeats.
    beats: u64,
    /// The last one that has left. Like acknowledgements, they wait for the disk.
    beats_sent: u64,
    /// `None` while heartbeats go to all peers at each interval.
    probed: Option<AnnouncedHeartbeatState>,
    /// When writes were last sent.
    pumped: Time,
    /// Whether there may be writes to send.
    is_pump_due: bool,
    /// Whether some writes may now have enough acknowledgements.
    are_acks_due: bool,
    /// Whether the last commit was full, and may have left work for the next.
    is_rest_due: bool,
    /// Keys that were changed by a state transfer since the node last asked.
    taken_over: Vec<Key>,
    /// Whether there are watches.
    is_watched: bool,
    /// Only if the node is traced.
    traced: Option<Box<TracedChanges>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CausalTimer {
    /// Time to send heartbeats, and to check those of peers.
    Beat,
    /// A client's request may have reached its deadline.
    Deadline,
    /// Work that did not fit in the last commit continues.
    Rest,
    /// Writes that were held back to be sent with others are sent now.
    Pump,
}

impl Protocol for Causal {
    type Message = Message;
    type Record = Record;
    type Snapshot = Box<snapshot::Snapshot>;

    fn step(&mut self, now: Time, input: Input<Message, Self::Snapshot>, effects: &mut Effects) {
        match input {
            Input::Start => self.on_start(now, effects),
            Input::Tick => self.on_tick(now, effects),
            Input::PeerUp(hello) => self.on_peer_up(now, hello.node, effects),
            Input::PeerDown(peer) => self.on_peer_down(now, peer, effects),
            Input::Message { from, message } => self.on_message(now, from, message, effects),
            Input::Request { id, call } => self.on_request(now, id, call, effects),
            Input::Abandoned(request) => {
                self.acks.forget(request);
                self.parked.forget(request);
            }
            Input::Receiving(from) => self.on_receiving(now, from, effects),
            Input::Wall(unix_ms) => self.hybrid.set_wall(now, unix_ms),
            Input::Durable(_) => {
                self.on_durable(effects);
                effects.release_durable_events();
            }
            Input::Disk(free_space) => self.on_disk(now, free_space, effects),
            Input::CausalWritten(position) => self.on_snapshot_written(position, effects),
            Input::SnapshotWritten(_) => self.on_raft_written(),
            Input::SnapshotLacking(Kind::Causal) => self.on_snapshot_lacking(),
            Input::SnapshotLacking(Kind::Raft) => {}
            // These belong to other labs.
            Input::SnapshotReceived(_)
            | Input::SnapshotSent { .. }
            | Input::Verified { .. }
            | Input::Newcomer(..)
            | Input::Knocked(_)
            | Input::AnnounceStop
            | Input::SnapshotProgress { .. }
            | Input::OwnAddress(_)
            | Input::Enrol(_)
            | Input::AgentLink { .. }
            | Input::PortClosed(_)
            | Input::KeepChangesAfter(_)
            | Input::LastBackup(_)
            | Input::KeyMade(_)
            | Input::Forming(_)
            | Input::Reception(_)
            | Input::Removed
            | Input::Room { .. }
            | Input::Retire => {}
            Input::Stop => {
                self.end_all_acks(effects);
                self.end_all_parked(effects);
                self.end_all_deletions(effects);
                self.give_up(effects, "the node is shutting down");
            }
        }
    }

    fn flush(&mut self, now: Time, effects: &mut Effects) {
        self.trace_members(effects);
        let is_postponed = effects.saving == FlushSaveMode::Postponed;
        if !is_postponed || self.steps.have_space() {
            self.do_the_rest(now, effects);
        }
        if std::mem::take(&mut self.are_acks_due) {
            self.answer_acknowledged(effects);
        }
        self.pump(now, effects);
        self.acknowledge(effects);
        if !is_postponed {
            self.save(effects);
            self.take_snapshot(effects);
        }
        if self.wait() == AwaitedSyncGroup::Over {
            self.beats_sent = self.beats;
        }
        self.trace_state(effects);
    }

    fn deadline(&self) -> Option<Time> {
        self.timers.next()
    }
}

impl Causal {
    fn on_start(&mut self, now: Time, effects: &mut Effects) {
        self.trace_start(effects);
        self.durable = self.mark();
        self.log_begun = (now, self.sessions.log_ms());
        self.timers.set(CausalTimer::Beat, now.next_beat(self.config.heartbeat_interval));
        if self.ready && self.position == 0 {
            self.steps.push(Step::Ready);
        }
    }

    fn on_tick(&mut self, now: Time, effects: &mut Effects) {
        while let Some(timer) = self.timers.take_due(now) {
            match timer {
                CausalTimer::Beat => self.on_beat_due(now, effects),
                CausalTimer::Deadline => self.on_deadline(now, effects),
                // `flush` continues with these.
                CausalTimer::Rest | CausalTimer::Pump => {}
            }
        }
    }

    fn on_beat_due(&mut self, now: Time, effects: &mut Effects) {
        self.timers.set(CausalTimer::Beat, now.next_beat(self.config.heartbeat_interval));
        self.look_at_peers(now, effects);
        let to: Vec<NodeId> = self.peers.keys().copied().collect();
        self.beats += 1;
        effects.send_each(&to.into(), self.beat(now, self.heard()));
        for (id, peer) in &mut self.peers {
            peer.mark(self.beats, &self.clock, self.known.get(id));
        }
        self.maintain(now, effects);
    }

    fn look_at_peers(&mut self, now: Time, effects: &mut Effects) {
        let interval = self.config.heartbeat_interval;
        for id in self.members.keys().filter(|id| **id != self.config.node) {
            // A member that was never heard is suspected as well, after the same time.
            self.detectors.entry(*id).or_insert_with(|| Detector::new(now, interval));
        }
        for (id, detector) in &mut self.detectors {
            if detector.look(now) == Some(Transition::Suspect) {
                effects.observe(CausalEvent::Suspect { peer: *id });
            }
        }
    }

    /// The periodic work.
    fn maintain(&mut self, now: Time, effects: &mut Effects) {
        self.delayed_clock.sample(now, &self.clock);
        self.want(effects);
        self.consider_founding(effects);
        self.look_at_donor(now, effects);
        self.drop_old_pinned_states(now);
        if self.probed.is_none() || self.log.len() > 0 {
            self.release_log(effects);
        }
    }

    /// The peer's heartbeats, and its answers in a state transfer, wait behind a long message.
    fn on_receiving(&mut self, now: Time, from: NodeId, effects: &mut Effects) {
        self.hear_from(now, from, effects);
        self.await_transfer_from(now, from);
    }

    /// Whether another message of `peer` has to count as its heartbeat, which may be waiting for
    /// its disk.
    pub(crate) fn is_beat_overdue(&self, now: Time, peer: NodeId) -> bool {
        self.detectors.get(&peer).is_some_and(|detector| detector.is_overdue(now))
    }

    pub(crate) fn hear_from(&mut self, now: Time, peer: NodeId, effects: &mut Effects) {
        // The gaps between probes say nothing; a suspected peer is probed at each interval.
        let counts = |detector: &&mut Detector| self.probed.is_none() || detector.is_suspected();
        let detector = self.detectors.get_mut(&peer).filter(counts);
        if detector.and_then(|detector| detector.hear(now)) == Some(Transition::Trust) {
            effects.observe(CausalEvent::Trust { peer });
        }
    }

    fn on_message(&mut self, now: Time, from: NodeId, message: Message, effects: &mut Effects) {
        if !self.peers.contains_key(&from) {
            return; // It was sent before we disconnected.
        }
        match message {
            Message::Writes { writes, is_urgent } => {
                self.on_writes(now, from, writes, is_urgent, effects);
            }
            Message::Ack(ack) => self.on_ack(now, from, ack, effects),
            Message::Beat(beat) => {
                self.hear_from(now, from, effects);
                self.on_beat(now, from, beat, effects);
            }
            Message::Want(ack) => self.on_want(now, from, ack, effects),
            Message::Behind => self.begin_sync(now, from, effects),
            Message::SyncAsk { session } => self.on_sync_ask(now, from, session, effects),
            Message::SyncTree { session, clock, lamport, tops } => {
                self.on_sync_tree(now, from, session, (clock, lamport), &tops, effects);
            }
            Message::SyncBranches { session, branches } => {
                self.on_sync_branches(now, from, session, branches, effects);
            }
            Message::SyncLeaves { session, leaves } => {
                self.on_sync_leaves(now, from, session, &leaves, effects);
            }
            Message::SyncFetch { session, buckets, after } => {
                self.on_sync_fetch(now, from, session, (buckets, after), effects);
            }
            Message::SyncChunk(chunk) => self.on_sync_chunk(now, from, chunk, effects),
            Message::SyncRefused { session } => self.on_sync_refused(from, session, effects),
        }
    }

    /// Sets the members. A write that waited for a former member may now have enough
    /// acknowledgements.
    pub fn set_members<'a>(
        &mut self,
        members: impl Iterator<Item = (NodeId, &'a NodeName)> + Clone,
    ) {
        if self.is_member && members.clone().map(|(id, _)| id).eq(self.members.keys().copied()) {
            return;
        }
        let mut next: BTreeMap<NodeId, &NodeName> = members.collect();
        self.is_member = next.contains_key(&self.config.node);
        next.insert(self.config.node, &self.config.name);
        if next.iter().map(|(id, name)| (id, *name)).eq(&self.members) {
            return;
        }
        let next = next.into_iter().map(|(id, name)| (id, name.clone())).collect();
        self.members = next;
        if let Some(traced) = &mut self.traced {
            traced.note_members();
        }
        let is_there = |id: &NodeId| self.members.contains_key(id) || self.peers.contains_key(id);
        self.known.retain(|id, _| is_there(id));
        self.detectors.retain(|id, _| is_there(id));
        self.deaf.retain(&is_there);
        self.are_acks_due = true;
    }

    /// Sets whether there are watches.
    pub fn set_watched(&mut self, is_watched: bool) {
        self.is_watched = is_watched;
    }

    /// Returns the keys that were changed by a state transfer since the last call.
    pub fn take_jump(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.taken_over)
    }
}

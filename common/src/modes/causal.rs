//! Causal mode (Lab 2): replication with vector clocks and acknowledgements.
//!
//! Every node accepts reads and writes at any time, even if it can reach no other node. A write is
//! durable on the node that accepts it before it is acknowledged, and is resent to each member
//! until that member acknowledges it. Every member applies the write exactly once, after all writes
//! that its writer had seen. So nothing is lost or applied twice, and no client sees an effect
//! before its cause. Concurrent writes are kept as siblings, from which every node computes the
//! same result.
//!
//! # The rules
//!
//! 1. **Dots and clocks** ([`distdb_protocol::clock`]). A write is named by its dot: its writer,
//!    and a counter. A node's vector clock counts how many writes of each node it has applied
//!    (Fidge 1988; Mattern 1989). Each data directory gets a fresh node id, and a write is durable
//!    before it is sent, so a dot is never used twice.
//! 2. **Write** (`clients::writes`). A write replaces the versions of its key that its client has
//!    seen, and adds one version; a deletion adds none. It carries its causal past: the writes that
//!    its writer has seen since its previous write.
//! 3. **Deliver** (`replication::delivery`). A write is applied once it is the next of its writer,
//!    and its causal past is applied (waiting causal broadcast: Cachin, Guerraoui, Rodrigues 2011,
//!    §3.9.4). Until then it waits in a bounded buffer.
//! 4. **Links** (`replication::reliable_links`). Unacknowledged writes are sent again, with
//!    exponential back-off. A node relays another node's writes to a member that lacks them. Writes
//!    that some member lacks are kept in a bounded, durable [`log`].
//! 5. **Join** ([`patch`], `transfer`). A node that lacks more writes than the log holds fetches a
//!    member's state, and merges it with its own. A version that both states have stays. A version
//!    that only one state has stays if the other has not seen its dot. The result takes effect in a
//!    single step. A new node is ready to serve once it has received a state. If all members are
//!    connected and none is ready, the one with the lowest id becomes ready.
//! 6. **Acknowledgements** (`clients::acks`). A write is acknowledged to its client once the
//!    requested number of members have it on their disks.
//! 7. **Sessions** (`clients::parked_requests`). A request may carry a context: the writes that its
//!    client has seen. The request waits until this node has those writes, too. This gives
//!    read-your-writes, monotonic reads, and writes-follow-reads (Terry et al. 1994), across all
//!    nodes.
//! 8. **Resolvers** ([`resolver`]) decide what readers see of concurrent versions. They do not
//!    change the stored state.
//! 9. **Failure detector** (`heartbeats`, [`crate::cluster::detector`]). Suspicion decides whose
//!    writes are relayed. It never changes data.
//! 10. **Unsent writes** (`replication::unsent`), which only one member has, are counted. While
//!     some are overdue (several seconds old, or made without a connection), `health` fails. That
//!     member's removal is then refused, unless it is disconnected or the removal is forced.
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
//!   on. Asserted in `replication::delivery`.
//! - Nodes with equal clocks hold equal versions.
//! - A message or an answer is sent only after everything that it reports is synced (`disk`). So a
//!   member that is known to have a write has that write on its disk.
//! - There are no tombstones. The clock shows that a version is gone, so there is nothing to
//!   collect, and a node may be away for any time (Bieniusa et al. 2012).
//!
//! `invariants` checks the parts of these that a single node can: the cheap ones after each flush
//! of a debug build, and all of them in tests and in the simulator.
//!
//! # Not done
//!
//! - Clocks keep an entry for each data directory that ever accepted a write, even if its node is
//!   no longer a member: a key may still have a version of that node. An entry takes 16 bytes.
//! - A put or a deletion that is concurrent with an `incr` of the same key does not undo what the
//!   incrementing node has counted before.
//!
//! [`patch`]: distdb_store::causal::patch
//! [`resolver`]: distdb_protocol::resolver

mod clients;
mod disk;
mod heartbeats;
mod invariants;
pub mod log;
pub mod message;
pub mod record;
mod replication;
pub(crate) mod snapshot;
mod status_report;
#[cfg(test)]
mod tests;
mod trace_events;
mod transfer;

pub(crate) use disk::recovery::CausalLogReplay;
pub use disk::recovery::RecoverError;

use std::collections::BTreeMap;

use distdb_protocol::clock::VectorClock;
use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::key::Key;
use distdb_protocol::modes::ModeTable;
use distdb_protocol::ops::failure::DiskFullPeriod;
use distdb_protocol::time::{Time, Timers};
use distdb_store::causal::hybrid::HybridClock;
use distdb_store::causal::store::Store;
use distdb_store::kv::session::Sessions;
use rand_chacha::ChaCha8Rng;

use crate::config::Config;
use crate::modes::causal::clients::acks::AckWaiters;
use crate::modes::causal::clients::parked_requests::ParkedRequests;
use crate::modes::causal::clients::prefix_deletion::CausalPrefixDeletions;
use crate::modes::causal::disk::durability::{ClocksAtWalRecordEnd, WalRecordAwaitingFsync};
use crate::modes::causal::disk::persistence::{SnapshotSchedule, UnsavedWalSteps};
use crate::modes::causal::heartbeats::state::Heartbeats;
use crate::modes::causal::log::Log;
use crate::modes::causal::message::Message;
use crate::modes::causal::record::{Record, Step};
use crate::modes::causal::replication::delivery::DeliveryBuffer;
use crate::modes::causal::replication::peer::CausalPeer;
use crate::modes::causal::replication::unsent::DelayedClock;
use crate::modes::causal::trace_events::TracedChanges;
use crate::modes::causal::transfer::state::Transfers;
use crate::step::held_effects::{AwaitedSyncGroup, FlushSaveMode};
use crate::step::{Input, Protocol};
use crate::storage::FreeSpace;
use crate::storage::snapshot::Kind;

type Effects = crate::step::Effects<Causal>;

/// One node's replica of the keys in causal mode, and the protocol that replicates them.
#[derive(Debug)]
pub struct Causal {
    config: Config,
    rng: ChaCha8Rng,
    /// All members, this node included.
    members: BTreeMap<NodeId, NodeName>,
    /// Whether this node is a member, as far as it knows.
    is_member: bool,
    /// The member that has reported this node's removal from the cluster, if any.
    removed_by: Option<NodeId>,
    /// The mode table, which gives each key its mode and its resolver.
    modes: ModeTable,
    /// The revision of raft mode at which this node last saw `modes` change; 0 if it never has.
    modes_revision: u64,
    // Persistent state.
    /// The writes that this node has applied, synced or not.
    clock: VectorClock,
    /// The Lamport clock, which clients see as the revision. It follows the highest one that this
    /// node has seen.
    lamport: u64,
    hybrid: HybridClock,
    store: Store,
    /// The outcomes of requests that carry an id, so that a retry is not executed again.
    sessions: Sessions,
    log: Log,
    /// The number of steps (changes of the persistent state) that were handed to the WAL.
    position: u64,
    /// Whether this node has a complete state, and so serves clients.
    ready: bool,
    // Volatile state.
    /// When this process started, and the value of the log's clock ([`Record::log_ms`]) at that
    /// time.
    log_clock_at_start: (Time, u64),
    /// Whether the cluster version lets brief clients shrink in `sessions`.
    pub(crate) shrinks_clients: bool,
    steps: UnsavedWalSteps,
    syncing: Option<WalRecordAwaitingFsync>,
    /// The position and the clocks as of the last WAL record that is synced.
    durable: ClocksAtWalRecordEnd,
    /// The writes of other nodes that this process has already named as dependencies of its own
    /// writes. The next write names only newer ones.
    last_write_clock: VectorClock,
    /// This node's vector clock as of a few seconds ago, to find writes that should have been
    /// replicated by now.
    delayed_clock: DelayedClock,
    delivery_buffer: DeliveryBuffer,
    /// The connected peers.
    peers: BTreeMap<NodeId, CausalPeer>,
    /// The writes that each member is known to have on its disk.
    member_clocks: BTreeMap<NodeId, VectorClock>,
    heartbeats: Heartbeats,
    transfers: Transfers,
    ack_waiters: AckWaiters,
    parked: ParkedRequests,
    deletions: CausalPrefixDeletions,
    /// The highest counter of this node's own writes that a peer has reported. If the local clock
    /// is lower, the disk has lost writes, and new ones are refused so that no dot is used twice.
    own_counter_at_peers: u64,
    snapshots: SnapshotSchedule,
    timers: Timers<CausalTimer>,
    free_space: FreeSpace,
    last_free_space_at: Time,
    /// Tracks for how long writes have been refused because the disk is full.
    disk_full_period: DiskFullPeriod,
    /// When this node last sent writes to any peer.
    writes_sent_at: Time,
    /// Whether the next flush must look for writes to send to peers.
    is_send_due: bool,
    /// Whether the next flush must look for clients whose writes now have enough acknowledgements.
    are_acks_due: bool,
    /// Whether the next flush must retry buffered writes, which may not have fitted in the last WAL
    /// record or on the disk.
    has_deferred_work: bool,
    /// Whether any client watches keys. If none does, applied writes are not turned into events.
    is_watched: bool,
    /// The changes to report in the trace; `None` unless the node is traced.
    traced: Option<Box<TracedChanges>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CausalTimer {
    /// Heartbeats must be sent, and the failure detectors evaluated.
    Beat,
    /// A client's request may have reached its deadline.
    Deadline,
    /// Work that did not fit in the last WAL record, such as a prefix deletion, must continue.
    DeferredWork,
    /// Writes that were held back to form a batch must be sent.
    SendWrites,
}

impl Protocol for Causal {
    type Message = Message;
    type Record = Record;
    type Snapshot = Box<distdb_store::causal::Snapshot>;

    fn step(&mut self, now: Time, input: Input<Message, Self::Snapshot>, effects: &mut Effects) {
        match input {
            Input::Start => self.on_start(now, effects),
            Input::Tick => self.on_tick(now, effects),
            Input::PeerUp(hello) => self.on_peer_up(now, hello.node, effects),
            Input::PeerDown(peer) => self.on_peer_down(now, peer, effects),
            Input::Message { from, message } => self.on_message(now, from, message, effects),
            Input::Request { id, call } => self.on_request(now, id, *call, effects),
            Input::Abandoned(request) => {
                self.ack_waiters.forget(request);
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
            Input::SnapshotWritten(_) => self.on_raft_snapshot_written(),
            Input::SnapshotLacking(Kind::Causal) => self.on_snapshot_lacking(),
            Input::SnapshotLacking(Kind::Raft) => {}
            // Other parts of the node handle these inputs.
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
            | Input::Writable { .. }
            | Input::Retire => {}
            Input::Stop => {
                self.end_all_acks(effects);
                self.end_all_parked(effects);
                self.end_all_deletions(effects);
                self.abandon_transfer(effects, "the node is shutting down");
            }
        }
    }

    fn flush(&mut self, now: Time, effects: &mut Effects) {
        self.trace_members(effects);
        let is_postponed = effects.saving == FlushSaveMode::Postponed;
        if !is_postponed || self.steps.has_space() {
            self.continue_deferred_work(now, effects);
        }
        if std::mem::take(&mut self.are_acks_due) {
            self.answer_acknowledged(effects);
        }
        self.send_writes(now, effects);
        self.acknowledge(effects);
        if !is_postponed {
            self.save(effects);
            self.take_snapshot(effects);
        }
        if self.wait() == AwaitedSyncGroup::Over {
            self.heartbeats.note_sent_up_to(self.heartbeats.last_number());
        }
        self.trace_state(effects);
        debug_assert_eq!(self.check_cheap_invariants(), Ok(()));
    }

    fn deadline(&self) -> Option<Time> {
        self.timers.next()
    }
}

impl Causal {
    fn on_start(&mut self, now: Time, effects: &mut Effects) {
        self.trace_start(effects);
        self.log_clock_at_start = (now, self.sessions.log_ms());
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
                // These timers only cause a flush, which does the work.
                CausalTimer::DeferredWork | CausalTimer::SendWrites => {}
            }
        }
    }

    /// Does the work that is due once per heartbeat interval, with or without probes.
    fn maintain(&mut self, now: Time, effects: &mut Effects) {
        self.delayed_clock.sample(now, &self.clock);
        self.request_awaited_writes(effects);
        self.become_ready_if_no_donor(effects);
        self.check_donor(now, effects);
        self.expire_pinned_snapshots(now);
        self.expire_clients(now);
        if !self.heartbeats.is_probing() || self.log.len() > 0 {
            self.release_log(effects);
        }
    }

    /// Counts a long message that is still arriving as a sign of life: the peer's heartbeats, and
    /// its answers in a state transfer, are queued behind that message.
    fn on_receiving(&mut self, now: Time, from: NodeId, effects: &mut Effects) {
        self.hear_from(now, from, effects);
        self.await_transfer_from(now, from);
    }

    fn on_message(&mut self, now: Time, from: NodeId, message: Message, effects: &mut Effects) {
        if !self.peers.contains_key(&from) {
            return; // The message is left over from a connection that has ended.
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
            Message::Behind => self.begin_transfer(now, from, effects),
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

    /// Sets the cluster's members. A write that waited for a removed member may then have enough
    /// acknowledgements; the next flush answers its client.
    pub(crate) fn set_members<'a>(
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
        let is_kept = |id: &NodeId| self.members.contains_key(id) || self.peers.contains_key(id);
        self.member_clocks.retain(|id, _| is_kept(id));
        self.heartbeats.retain(is_kept);
        self.are_acks_due = true;
    }

    /// Sets whether any client watches keys. Only then are applied writes reported as changes.
    pub(crate) fn set_watched(&mut self, is_watched: bool) {
        self.is_watched = is_watched;
    }

    /// Returns the keys that state transfers have changed since the last call. A transfer reports
    /// no changes of its own, so the caller must notify the watches of these keys.
    pub(crate) fn take_jump(&mut self) -> Vec<Key> {
        self.transfers.take_changed_keys()
    }
}

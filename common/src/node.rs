//! The node: it routes keys to their modes, and implements what all modes share: watches, waits and
//! reports.
//!
//! A cluster that was bootstrapped in raft or causal mode runs both over the same links. The mode
//! table assigns keys to modes, and is part of the state that Raft replicates. A cluster that was
//! bootstrapped in broadcast mode has only that mode and no log, and never needs a majority.
//!
//! Nodes exchange the members' addresses as soon as they are connected
//! ([`crate::cluster::membership`]), so addresses may change without a majority. Where Raft runs,
//! it alone decides who is a member; nodes that it removed are forgotten here as well.

mod access_control;
mod agents;
mod backup;
mod delegated_replies;
mod explain;
pub mod files;
mod free_space;
mod gossip_invitations;
mod group_commit;
mod host_facts;
mod member_admission;
mod member_survey;
mod multi_mode_lists;
mod probing;
mod readiness;
mod recovery_advice;
mod replay;
mod report;
mod routing;
mod secret_bootstrap;
mod subprotocols;
mod syncing;
mod unsent_writes;
mod unsupported_in_mode;
mod voter_warnings;
mod wait;
mod watching;
mod zones;

pub use host_facts::HostFacts;
pub use recovery_advice::Findings;
pub use replay::ReplayError;
pub use syncing::Submitted;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::broadcast::store::Store;
use crate::broadcast::{self, BroadcastReplica};
use crate::causal::{self, Causal};
use crate::cluster;
use crate::cluster::members::Member;
use crate::cluster::membership::{self, Membership};
use crate::config::{Config, Policy};
use crate::identity::{ClusterId, NodeId, NodeName};
use crate::kv::watch::Watches;
use crate::modes::Mode;
use crate::node::access_control::OpenReadAccessTracker;
use crate::node::probing::PeerProbeDriver;
use crate::node::syncing::DiskSyncState;
use crate::node::wait::ClientWaitConditions;
use crate::ops::backup::LastBackup;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::reply::Header;
use crate::protocol::held_effects::DurabilityRequirement;
use crate::protocol::{self, Answer, Delegated, Effects, Protocol};
use crate::raft::{self, Raft};
use crate::raft_mode::{self, RaftMode};
use crate::storage::snapshot::Kind;
use crate::storage::{Capacity, FreeSpace};
use crate::term::EntryId;
use crate::time::Time;

/// The highest Lamport clock: JSON readers can't represent larger numbers exactly.
const CLOCK_MAX: u64 = 1 << 53;

/// A message between nodes, for one of the protocols. Add variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    Broadcast(broadcast::message::Message),
    Raft(raft_mode::message::Message),
    Causal(causal::message::Message),
    /// From cluster version 2 on.
    Probe(cluster::probing::Probe),
}

impl Message {
    /// Whether it is the heartbeat that members exchange in every mode, or the message that
    /// replaces it while it waits for the disk.
    pub fn is_heartbeat(&self) -> bool {
        use broadcast::message::Message::{Compare, Heartbeat, SyncRefused};
        matches!(self, Self::Broadcast(Heartbeat(_) | Compare(..) | SyncRefused { .. }))
    }
}

/// What a restart reads back. `Identity` replaces the previous one, the others add to theirs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    Identity(Box<Identity>),
    Raft(raft::record::Record),
    Causal(causal::record::Record),
}

/// A complete state. It takes hardly any memory, as it shares the node's.
#[derive(Debug, Clone)]
pub enum Snapshot {
    Raft(Box<raft_mode::snapshot::Snapshot>),
    Causal(Box<causal::snapshot::Snapshot>),
}

impl Snapshot {
    /// The lab that it belongs to.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Raft(_) => Kind::Raft,
            Self::Causal(_) => Kind::Causal,
        }
    }
}

/// An input of a node.
pub type Input = protocol::Input<Message, Snapshot>;

/// Work for the node's driver.
pub type Task = protocol::Task<Snapshot>;

/// The identity of a node, and its peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node, its cluster and its members, in every mode.
    pub broadcast: membership::Record,
    /// The mode in which the cluster was created.
    pub mode: Mode,
    /// Whether this node has created the cluster: its log begins with itself alone.
    pub founder: bool,
}

impl Identity {
    /// The identity of the first node of a new cluster, which starts at the newest version.
    pub fn bootstrap(node: NodeId, name: NodeName, cluster: ClusterId, mode: Mode) -> Self {
        let mut broadcast = membership::Record::bootstrap(node, name, cluster);
        if !mode.has_log() {
            broadcast.members.raise_version(cluster::hello::PROTOCOL);
        }
        Self { broadcast, mode, founder: true }
    }
}

/// What was found on a node's disk.
#[derive(Debug, Default)]
pub struct Found {
    /// `None` before the node has been part of a cluster.
    pub identity: Option<Identity>,
    /// The newest snapshot of Lab 3, then the records after it, and perhaps some before it.
    pub snapshot: Option<raft_mode::snapshot::Snapshot>,
    pub records: Vec<raft::record::Record>,
    /// The newest snapshot of Lab 2, then the records after it, and perhaps some before it.
    pub causal_snapshot: Option<causal::snapshot::Snapshot>,
    pub causal_records: Vec<causal::record::Record>,
    /// The keys of Lab 1, if the node has just been restored from a backup.
    pub broadcast: Store,
}

/// Why a node can't restart from what was found.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    #[error(transparent)]
    Raft(#[from] raft::RecoverError),
    #[error(transparent)]
    Causal(#[from] causal::RecoverError),
}

/// A node: the protocols side by side, and the clients that wait for a condition.
#[derive(Debug)]
pub struct Node {
    config: Config,
    founder: bool,
    /// How long a member must be absent before a node with a secret may take its name.
    replace_after: Duration,
    membership: Membership,
    /// `None` while all pairs exchange heartbeats.
    probing: Option<PeerProbeDriver>,
    broadcast: BroadcastReplica,
    /// `None` in a cluster created in broadcast mode, or before the node has joined one.
    raft_mode: Option<RaftMode>,
    /// Only if there is `raft`, which decides on members and modes.
    causal: Option<Causal>,
    /// The last reading of the wall clock, and its time; a node that has just joined needs it.
    wall: Option<(Time, u64)>,
    /// The last backup of a cluster without a log, and when this node heard of it.
    backed_up: Option<(Time, LastBackup)>,
    watches: Watches,
    /// The digest of the mode table when the watches were last compared with it.
    modes_watched: u64,
    waits: ClientWaitConditions,
    /// See [`Self::delegate_replies`].
    delegates: bool,
    /// The replies for the driver since the last commit.
    delegated: Vec<(DurabilityRequirement, Delegated)>,
    guard: OpenReadAccessTracker,
    /// Lamport's: counts steps, and is above that of every message received.
    clock: u64,
    /// The free disk space that was last reported to the protocols.
    free_space: FreeSpace,
    /// The bytes that the last commit lacked.
    lacked: usize,
    /// The most bytes for log and next snapshots, and when the disk was last asked.
    capacity: Option<(Time, Capacity)>,
    syncing: DiskSyncState,
    /// A change of modes for which this node has no keys, and causal mode's position at that time.
    emptied: Option<(u64, u64)>,
    /// The configuration whose members causal mode has.
    applied_configuration: Option<EntryId>,
    /// The policy is kept here until the node has a log.
    policy: Option<Policy>,
}

impl Protocol for Node {
    type Message = Message;
    type Record = Record;
    type Snapshot = Snapshot;

    fn step(&mut self, now: Time, input: Input, effects: &mut Effects<Self>) {
        self.tick_clock(&input, effects);
        effects.needing(DurabilityRequirement::Visible, |effects| {
            self.on_input(now, input, effects);
            self.answer_waits(now, effects);
        });
    }

    fn flush(&mut self, now: Time, effects: &mut Effects<Self>) {
        self.tick_clock(&Input::Tick, effects);
        effects.needing(DurabilityRequirement::Visible, |effects| {
            self.send_probes(now, effects);
            // The node's identity must precede its log.
            self.with_broadcast(effects, |broadcast, inner| broadcast.flush(now, inner));
            if let Some(raft_mode) = &mut self.raft_mode {
                if let Some(policy) = self.policy.take() {
                    raft_mode.set_policy(policy);
                }
                raft_mode.release_history(now, &self.watches);
            }
            self.with_raft_mode(effects, |raft_mode, inner| raft_mode.flush(now, inner));
            self.propagate_members();
            self.broadcast.set_cluster_version(self.cluster_version());
            self.with_causal(effects, |causal, inner| causal.flush(now, inner));
            self.lacked = effects.allowance.lacked;
            self.note_state(now);
            self.answer_waits(now, effects);
            self.censor(effects);
        });
    }

    fn deadline(&self) -> Option<Time> {
        let raft_mode = self.raft_mode.as_ref().and_then(RaftMode::deadline);
        let causal = self.causal.as_ref().and_then(Causal::deadline);
        let own =
            [self.watches.deadline(), self.waits.deadline(), self.syncing.group_commit.deadline()];
        let links =
            self.probing.as_ref().map(PeerProbeDriver::deadline).or(self.membership.deadline());
        own.into_iter().chain([raft_mode, causal, links, self.broadcast.deadline()]).flatten().min()
    }
}

impl Node {
    fn on_input(&mut self, now: Time, input: Input, effects: &mut Effects<Self>) {
        match input {
            Input::Durable(group) => self.on_durable(now, group, effects),
            Input::Request { id, call } => self.on_request(now, id, call, effects),
            Input::Message { from, message } => self.on_message(now, from, message, effects),
            Input::Tick => self.on_tick(now, effects),
            Input::PeerUp(hello) => self.on_peer_up(now, hello, effects),
            Input::Newcomer(hello, ticket) => self.on_newcomer(now, *hello, ticket, effects),
            Input::Reception(reception) => self.on_reception(now, reception, effects),
            Input::Forming(step) => self.on_forming(now, step, effects),
            Input::Removed => self.on_removed(now, effects),
            Input::Room { connection } => self.on_writable(connection, effects),
            Input::Stop => self.on_stop(now, effects),
            Input::SnapshotReceived(Snapshot::Causal(_)) => {} // These are never sent to peers.
            Input::SnapshotReceived(Snapshot::Raft(snapshot)) => {
                self.step_raft_mode(now, protocol::Input::SnapshotReceived(snapshot), effects);
            }
            Input::Verified { node, outcome } if self.raft_mode.is_some() => {
                self.step_raft_mode(now, protocol::Input::Verified { node, outcome }, effects);
            }
            Input::Abandoned(request) => {
                self.watches.forget(request);
                self.waits.forget(request);
                self.delegated.retain(|(_, it)| it.request != request);
                self.guard.forget(request);
                self.syncing.held.abandon(request);
                self.step_all(now, &input, effects);
            }
            Input::Wall(unix_ms) => {
                self.wall = Some((now, unix_ms));
                self.step_all(now, &input, effects);
            }
            Input::Receiving(peer) if !self.is_connected(peer) => {}
            Input::Receiving(peer) => {
                self.hear_traffic(now, peer, cluster::probing::InboundPeerTrafficKind::Bulk);
                self.step_all(now, &input, effects);
            }
            Input::Knocked(peer) => self.on_knocked(now, peer),
            Input::AnnounceStop => self.on_announce_stop(effects),
            Input::OwnAddress(address) => self.on_own_address(address, effects),
            Input::SnapshotProgress { to, bytes } => self.on_snapshot_progress(now, to, bytes),
            Input::Enrol(request) => self.on_enrol_request(*request, effects),
            Input::AgentLink { index, is_up } => self.on_agent_link(now, index, is_up),
            Input::PortClosed(member) => self.on_port_closed(now, member),
            Input::KeepChangesAfter(revision) => self.keep_changes_after(revision),
            Input::LastBackup(last) => self.hear_of_backup(now, last),
            Input::Start
            | Input::PeerDown(_)
            | Input::KeyMade(_)
            | Input::Disk(_)
            | Input::SnapshotWritten(_)
            | Input::CausalWritten(_)
            | Input::SnapshotLacking(_)
            | Input::SnapshotSent { .. }
            | Input::Verified { .. }
            | Input::Retire => self.step_all(now, &input, effects),
        }
    }

    /// Restores the node that was `found`; if nothing was, the node has yet to join a cluster.
    ///
    /// # Errors
    ///
    /// The files do not belong together.
    pub fn recover(config: Config, found: Found) -> Result<Self, RecoverError> {
        let Found { identity, snapshot, records, causal_snapshot, causal_records, broadcast: keys } =
            found;
        let (mode, founder) =
            identity.as_ref().map_or((config.mode, false), |i| (i.mode, i.founder));
        let config = Config { mode, ..config };
        let mut raft_mode = None;
        let mut causal = None;
        if identity.is_some() && mode.has_log() {
            raft_mode = Some(RaftMode::recover(config.clone(), founder, snapshot, records)?);
            let found = (causal_snapshot, causal_records);
            causal = Some(Causal::recover(config.clone(), founder, found.0, found.1)?);
        }
        Ok(Self::of(config, identity, keys, raft_mode, causal))
    }

    /// The node with these restored parts; `config` has the mode of its identity.
    fn of(
        config: Config,
        identity: Option<Identity>,
        keys: Store,
        raft_mode: Option<RaftMode>,
        causal: Option<Causal>,
    ) -> Self {
        let founder = identity.as_ref().is_some_and(|identity| identity.founder);
        let record = identity.map(|identity| identity.broadcast);
        let membership = Membership::recover(config.clone(), record);
        let mut broadcast = BroadcastReplica::new(config.clone(), &membership);
        broadcast.restore(keys);
        let mut node = Self {
            config,
            founder,
            replace_after: cluster::forming::REPLACE_AFTER,
            membership,
            probing: None,
            broadcast,
            raft_mode,
            causal,
            wall: None,
            backed_up: None,
            watches: Watches::default(),
            modes_watched: 0,
            waits: ClientWaitConditions::default(),
            delegates: false,
            delegated: Vec::new(),
            guard: OpenReadAccessTracker::default(),
            clock: 0,
            free_space: FreeSpace::Free,
            lacked: 0,
            capacity: None,
            syncing: DiskSyncState::default(),
            emptied: None,
            applied_configuration: None,
            policy: None,
        };
        node.note_position();
        node
    }

    /// Adds the settings that [`Config`] lacks. A cluster without a log ignores them.
    #[doc(hidden)]
    pub fn set_policy(&mut self, policy: Policy) {
        self.policy = Some(policy);
    }

    /// Lets broadcast mode fetch only the differing keys when it repairs from `peer`. Call it after
    /// each [`Input::PeerUp`] whose greeting has `repairs_incrementally`. Without this call, a repair
    /// fetches the peer's whole copy.
    #[doc(hidden)]
    pub fn allow_incremental_repair(&mut self, peer: NodeId) {
        self.broadcast.allow_incremental_repair(peer);
    }

    /// Handles [`Input::SnapshotProgress`], and is its released form.
    #[doc(hidden)]
    pub fn on_snapshot_progress(&mut self, now: Time, to: NodeId, bytes: u64) {
        if let Some(it) = &mut self.raft_mode {
            it.on_snapshot_progress(now, to, bytes);
        }
    }

    /// The released form of [`Input::OwnAddress`].
    #[doc(hidden)]
    pub fn set_address(&mut self, address: String, effects: &mut Effects<Self>) {
        self.tick_clock(&Input::Tick, effects);
        self.on_own_address(address, effects);
    }

    fn on_own_address(&mut self, address: String, effects: &mut Effects<Self>) {
        self.with_membership(effects, |it| it.set_address(address));
    }

    /// How this node introduces itself to a peer.
    pub fn hello(&self) -> cluster::hello::Hello {
        let hello = self.membership.hello();
        let protocol_min = hello.protocol_min.max(self.raft().map_or(0, Raft::version));
        cluster::hello::Hello { mode: self.config.mode, protocol_min, ..hello }
    }

    /// The version that all members know, as far as this node has heard: it writes and sends
    /// nothing of a later one.
    pub fn cluster_version(&self) -> u32 {
        self.raft().map(Raft::version).or(self.membership.version()).unwrap_or(0).max(1)
    }

    /// The Lamport clock (Lamport 1978). Every message carries it, so that the events of several
    /// nodes can be sorted with each cause before its effect.
    pub fn clock(&self) -> u64 {
        self.clock
    }

    fn tick_clock(&mut self, input: &Input, effects: &mut Effects<Self>) {
        if let Input::PeerUp(hello) = input
            && self.check(hello).is_ok()
        {
            self.hear(hello.clock);
        }
        self.clock += 1;
        effects.set_clock(self.clock);
    }

    /// Raises the clock above `clock`, that of a message. Values close to the maximum are ignored:
    /// no real cluster reaches them.
    pub fn hear(&mut self, clock: u64) {
        if clock < CLOCK_MAX {
            self.clock = self.clock.max(clock);
        }
    }

    /// `None` until the node has a cluster.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.membership.cluster()
    }

    /// The members that this node should be connected with.
    pub fn other_members(&self) -> impl Iterator<Item = &Member> {
        self.membership.other_members()
    }

    /// Whether `peer` is connected.
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.membership.is_connected(peer)
    }

    /// Where a connected peer can be dialled.
    pub fn address_of(&self, peer: NodeId) -> Option<&str> {
        self.membership.address_of(peer)
    }

    /// The keys in broadcast mode.
    pub fn store(&self) -> &Store {
        self.broadcast.store()
    }

    /// This node's part in Lab 3; `None` if it has none.
    pub fn raft_mode(&self) -> Option<&RaftMode> {
        self.raft_mode.as_ref()
    }

    /// The released name of [`Self::raft_mode`].
    #[doc(hidden)]
    pub fn desk(&self) -> Option<&RaftMode> {
        self.raft_mode()
    }

    /// The consensus part of raft mode.
    pub fn raft(&self) -> Option<&Raft> {
        self.raft_mode().map(RaftMode::raft)
    }

    /// This node's part in Lab 2; `None` if it has none.
    pub fn causal(&self) -> Option<&Causal> {
        self.causal.as_ref()
    }

    /// Whether this node is the leader, and another one is about to take over.
    pub fn is_handing_over(&self) -> bool {
        self.raft().is_some_and(Raft::is_transferring)
    }

    /// Whether another node waits for the outcome of a write that it has forwarded to this one.
    #[doc(hidden)]
    pub fn owes_answers(&self) -> bool {
        self.raft_mode.as_ref().is_some_and(RaftMode::owes_answers)
    }

    fn on_tick(&mut self, now: Time, effects: &mut Effects<Self>) {
        self.drop_removed(now, effects);
        self.expel_unknown(now, effects);
        self.probe_if_due(now, effects);
        self.step_broadcast(now, protocol::Input::Tick, effects);
        self.step_raft_mode(now, protocol::Input::Tick, effects);
        self.answer_change(effects);
        self.step_causal(now, protocol::Input::Tick, effects);
        self.send_watch_progress(now, effects);
    }

    fn on_peer_up(
        &mut self,
        now: Time,
        hello: Box<cluster::hello::Hello>,
        effects: &mut Effects<Self>,
    ) {
        let peer = hello.node;
        self.syncing.held.forget(peer);
        if self.check(&hello).is_err() {
            effects.disconnect(peer);
            return;
        }
        self.step_broadcast(now, protocol::Input::PeerUp(hello.clone()), effects);
        if self.is_connected(peer) {
            self.probe_new(now, &hello);
            self.step_raft_mode(now, protocol::Input::PeerUp(hello.clone()), effects);
            self.step_causal(now, protocol::Input::PeerUp(hello), effects);
        }
    }

    /// Passes an input on to each protocol.
    fn step_all(&mut self, now: Time, input: &Input, effects: &mut Effects<Self>) {
        if let Some(input) = input.clone().inward() {
            self.step_broadcast(now, input, effects);
        }
        if let Some(input) = input.clone().inward() {
            self.step_raft_mode(now, input, effects);
        }
        if let Some(input) = input.clone().inward() {
            self.step_causal(now, input, effects);
        }
    }

    /// The header of an answer that is not about keys.
    pub fn header(&self) -> Header {
        Header::of(self.config.name.clone())
    }

    fn on_stop(&mut self, now: Time, effects: &mut Effects<Self>) {
        self.syncing.group_commit.stop();
        let failure = Failure::new(ErrorCode::ShuttingDown, "the node is shutting down");
        for watch in self.watches.requests() {
            self.end_watch(watch, Some(failure.clone()), effects);
        }
        for request in self.waits.take_all() {
            effects.answer(request, Answer::Reply(self.header(), Err(failure.clone())));
        }
        self.step_all(now, &Input::Stop, effects);
    }
}

//! A node routes each key to its replication mode, and implements what all modes share: watches,
//! waits and status reports.
//!
//! A cluster that was bootstrapped in raft or causal mode runs both modes over the same links. The
//! mode table, which Raft replicates, assigns each key prefix to a mode. A cluster that was
//! bootstrapped in broadcast mode has only that mode and no log, and never needs a majority.
//!
//! Nodes exchange the members' addresses as soon as they are connected
//! ([`crate::cluster::membership`]), so addresses may change without a majority. In a cluster with
//! a log, only Raft decides who is a member, and the nodes that Raft removes also leave the
//! exchanged member list.

mod access_control;
pub(crate) mod admission;
mod agents;
mod backup;
mod delegated_replies;
mod etcd_watches;
pub mod files;
mod free_space;
mod gossip_invitations;
mod group_commit;
mod host_facts;
mod member_admission;
mod multi_mode_lists;
mod name_takeover;
pub mod notices;
mod omissions;
mod probing;
mod quota;
mod raise_checks;
mod replay;
mod routing;
mod secret_bootstrap;
mod subprotocols;
pub(crate) mod syncing;
mod unsent_writes;
mod unsupported_in_mode;
mod wait;
mod watching;

pub use host_facts::HostFacts;
pub use replay::ReplayError;
pub use syncing::Submitted;

use distdb_protocol::identity::{ClusterId, NodeId, NodeName};
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::backup::LastBackup;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::Header;
use distdb_protocol::term::EntryId;
use distdb_protocol::time::Time;
use distdb_store::broadcast::Store;
use serde::{Deserialize, Serialize};

use crate::cluster;
use crate::cluster::hello::{Hello, PROTOCOL, PROTOCOL_MIN};
use crate::cluster::members::Member;
use crate::cluster::membership::{self, Membership};
use crate::config::{Config, StorageLimits};
use crate::consensus::{self, Raft};
use crate::modes::broadcast::{self, BroadcastReplica};
use crate::modes::causal::{self, Causal};
use crate::modes::raft::{self, RaftMode};
use crate::node::access_control::OpenReadAccessTracker;
use crate::node::probing::PeerProbeDriver;
use crate::node::syncing::DiskSyncState;
use crate::node::wait::ClientWaitConditions;
use crate::step::held_effects::DurabilityRequirement;
use crate::step::{self, Answer, Delegated, Effects, Protocol};
use crate::storage::snapshot::Kind;
use crate::storage::{Capacity, FreeSpace};
use crate::watch::Watches;

/// The upper limit of the Lamport clock. JSON readers can't represent larger numbers exactly.
const CLOCK_MAX: u64 = 1 << 53;

/// A message between nodes, for one of the protocols. The order of the variants is part of the wire
/// format, so add new ones only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    Broadcast(broadcast::message::Message),
    Raft(raft::message::Message),
    Causal(causal::message::Message),
    /// A SWIM-style probe for failure detection.
    Probe(cluster::probing::Probe),
    Notice(notices::Notice),
}

impl Message {
    /// Returns whether this message is a heartbeat between members. Heartbeats are `Broadcast`
    /// messages in every replication mode.
    ///
    /// `Compare` is a heartbeat that also carries hashes of the sender's keys. `SyncRefused`
    /// doubles as a keep-alive while real heartbeats wait for a disk write, because peers ignore a
    /// refusal that they did not ask for.
    pub fn is_heartbeat(&self) -> bool {
        use broadcast::message::Message::{Compare, Heartbeat, SyncRefused};
        matches!(self, Self::Broadcast(Heartbeat(_) | Compare(..) | SyncRefused { .. }))
    }
}

/// A record that a node persists, and reads back at a restart. An `Identity` record replaces the
/// previous one; the other kinds are appended to the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    Identity(Box<Identity>),
    Raft(consensus::record::Record),
    Causal(causal::record::Record),
}

/// The complete state of raft mode or of causal mode. A snapshot needs little memory, because it
/// shares its data with the node's live state.
#[derive(Debug, Clone)]
pub enum Snapshot {
    Raft(Box<raft::snapshot::Snapshot>),
    Causal(Box<distdb_store::causal::Snapshot>),
}

impl Snapshot {
    /// Returns the mode whose state this snapshot holds.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Raft(_) => Kind::Raft,
            Self::Causal(_) => Kind::Causal,
        }
    }
}

/// An event that the driver passes to a node, such as a request, a message or a timer tick.
pub type Input = step::Input<Message, Snapshot>;

/// Work that a node asks its driver to do, such as writing a snapshot.
pub type Task = step::Task<Snapshot>;

/// A node's persistent identity, with the members of its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The ids of this node and its cluster, and the member list. Despite the field's name, it is
    /// used in every replication mode.
    pub broadcast: membership::Record,
    /// The mode in which the cluster was created.
    pub mode: Mode,
    /// Whether this node created the cluster. If so, its log starts with itself as the only member.
    pub founder: bool,
}

impl Identity {
    /// Creates the identity of the first node of a new cluster. New clusters start at the newest
    /// cluster version.
    pub fn bootstrap(node: NodeId, name: NodeName, cluster: ClusterId, mode: Mode) -> Self {
        let mut broadcast = membership::Record::bootstrap(node, name, cluster);
        if !mode.has_log() {
            broadcast.members.raise_version(PROTOCOL);
        }
        Self { broadcast, mode, founder: true }
    }
}

/// The state that was read from a node's disk, from which [`Node::recover`] restores the node.
#[derive(Debug, Default)]
pub struct Found {
    /// The node's identity, or `None` if the node has never been part of a cluster.
    pub identity: Option<Identity>,
    /// The newest snapshot of raft mode. `records` has the log records after that snapshot, and
    /// possibly some from before it.
    pub snapshot: Option<raft::snapshot::Snapshot>,
    pub records: Vec<consensus::record::Record>,
    /// The newest snapshot of causal mode. `causal_records` has the log records after that
    /// snapshot, and possibly some from before it.
    pub causal_snapshot: Option<distdb_store::causal::Snapshot>,
    pub causal_records: Vec<causal::record::Record>,
    /// The keys in broadcast mode. Empty unless the node has just been restored from a backup.
    pub broadcast: Store,
}

/// The reason why a node can't restart from the snapshots and records on its disk.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    #[error(transparent)]
    Raft(#[from] consensus::RecoverError),
    #[error(transparent)]
    Causal(#[from] causal::RecoverError),
}

/// A member of a cluster: the protocols of all modes, and the clients that watch keys or wait for a
/// condition.
#[derive(Debug)]
pub struct Node {
    pub(crate) config: Config,
    founder: bool,
    pub(crate) membership: Membership,
    /// The SWIM-style failure detector. It is `None` while the cluster uses heartbeats between all
    /// pairs of members instead.
    probing: Option<PeerProbeDriver>,
    pub(crate) broadcast: BroadcastReplica,
    /// The Raft-replicated part of this node. `None` until the node has joined a cluster, and
    /// always in a cluster that was created in broadcast mode.
    pub(crate) raft_mode: Option<RaftMode>,
    /// The part of this node that serves keys in causal mode. It exists only together with
    /// `raft_mode`, because Raft decides who the members are, and which keys are causal.
    pub(crate) causal: Option<Causal>,
    /// The last reading of the wall clock, as `(monotonic time, Unix time in milliseconds)`.
    ///
    /// `raft_mode` and `causal` need the time too, but are created only when the node joins a
    /// cluster. They are then initialised with this reading.
    wall_clock: Option<(Time, u64)>,
    /// The latest known report of a completed backup, and when this node received it. It is used
    /// only in a cluster without a Raft log; other clusters record backups in the log.
    known_backup: Option<(Time, LastBackup)>,
    watches: Watches,
    /// The hash of the mode table when the watches were last updated for it. A different hash means
    /// that watched keys may have moved to another replication mode.
    watched_modes_digest: u64,
    waits: ClientWaitConditions,
    /// Invitation and backup requests whose replies the daemon (or simulator) must build, and has
    /// not collected yet. Each comes with what must be on disk before its reply may be sent.
    delegated: Vec<(DurabilityRequirement, Delegated)>,
    open_reads: OpenReadAccessTracker,
    omissions: omissions::OmissionTracker,
    etcd_watches: etcd_watches::EtcdWatches,
    name_rivals: name_takeover::NameRivals,
    notices: notices::Notices,
    quota: quota::Quota,
    raise_checks: raise_checks::RaiseChecks,
    /// This node's Lamport clock. It advances with every input that the node handles, and stays
    /// ahead of the clocks in received messages.
    clock: u64,
    /// The free disk space that was last reported to the protocols.
    free_space: FreeSpace,
    /// The size of the largest log record whose write was postponed because the disk was full. The
    /// next check for free space tries to reserve this much extra.
    postponed_bytes: usize,
    /// When the disk's capacity was last measured, and the result.
    capacity: Option<(Time, Capacity)>,
    syncing: DiskSyncState,
    /// A change of a prefix's replication mode that this node is about to confirm. By confirming,
    /// the node declares that it has no keys with that prefix.
    ///
    /// The pair is `(Raft index of the change, position in causal mode's log)`. The confirmation
    /// waits until that position is on disk, or a crash could bring deleted keys back.
    empty_mode_change: Option<(u64, u64)>,
    /// The log entry of the last Raft configuration whose members were passed to causal mode. If
    /// the current configuration has another id, causal mode's member list needs updating.
    applied_configuration: Option<EntryId>,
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
            self.update_limits();
            self.raise_old_version(now, effects);
            // Flush `broadcast` first, whatever the cluster's mode. It writes this node's identity
            // record, which must be saved before any log record.
            self.with_broadcast(effects, |broadcast, inner| broadcast.flush(now, inner));
            if let Some(raft_mode) = &mut self.raft_mode {
                raft_mode.release_history(now, &self.watches);
            }
            self.with_raft_mode(effects, |raft_mode, inner| raft_mode.flush(now, inner));
            self.propagate_members();
            self.with_causal(effects, |causal, inner| causal.flush(now, inner));
            self.postponed_bytes = effects.allowance.lacked;
            self.probe_if_state_changed(now);
            self.send_notices(effects);
            self.answer_waits(now, effects);
            self.filter_answers(effects);
            self.report_omissions(effects);
        });
        if cfg!(debug_assertions) {
            self.watches.check_invariants();
        }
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
            Input::Writable { connection } => self.on_writable(connection, effects),
            Input::Stop => self.on_stop(now, effects),
            Input::SnapshotReceived(Snapshot::Causal(_)) => {} // Causal snapshots are never sent.
            Input::SnapshotReceived(Snapshot::Raft(snapshot)) => {
                self.step_raft_mode(now, step::Input::SnapshotReceived(snapshot), effects);
            }
            Input::Verified { node, outcome } if self.raft_mode.is_some() => {
                self.step_raft_mode(now, step::Input::Verified { node, outcome }, effects);
            }
            Input::Abandoned(request) => {
                self.watches.forget(request);
                self.waits.forget(request);
                self.delegated.retain(|(_, reply)| reply.request != request);
                self.open_reads.forget(request);
                self.omissions.forget(request);
                self.etcd_watches.forget(request);
                self.syncing.held.abandon(request);
                self.step_all(now, &input, effects);
            }
            Input::Wall(unix_ms) => {
                self.wall_clock = Some((now, unix_ms));
                self.step_all(now, &input, effects);
            }
            Input::Receiving(peer) if !self.is_connected(peer) => {}
            Input::Receiving(peer) => {
                self.record_traffic(now, peer, cluster::probing::InboundPeerTrafficKind::Bulk);
                self.step_all(now, &input, effects);
            }
            Input::Knocked(peer) => self.on_knocked(now, peer),
            Input::AnnounceStop => self.on_announce_stop(effects),
            Input::OwnAddress(address) => {
                self.with_membership(effects, |membership| membership.set_address(address));
            }
            Input::SnapshotProgress { to, bytes } => {
                if let Some(raft_mode) = &mut self.raft_mode {
                    raft_mode.on_snapshot_progress(now, to, bytes);
                }
            }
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

    /// Restores a node from the state `found` on its disk. If that state has no identity, the node
    /// has yet to join a cluster.
    ///
    /// # Errors
    ///
    /// Fails if a snapshot and the log records do not belong together.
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
        Ok(Self::from_parts(config, identity, keys, raft_mode, causal))
    }

    /// Builds a node from its restored parts. `config.mode` must be the mode of `identity`.
    fn from_parts(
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
            quota: quota::Quota::new(&config),
            config,
            founder,
            membership,
            probing: None,
            broadcast,
            raft_mode,
            causal,
            wall_clock: None,
            known_backup: None,
            watches: Watches::default(),
            watched_modes_digest: 0,
            waits: ClientWaitConditions::default(),
            delegated: Vec::new(),
            open_reads: OpenReadAccessTracker::default(),
            omissions: Default::default(),
            etcd_watches: Default::default(),
            name_rivals: Default::default(),
            notices: Default::default(),
            raise_checks: Default::default(),
            clock: 0,
            free_space: FreeSpace::Free,
            postponed_bytes: 0,
            capacity: None,
            syncing: DiskSyncState::default(),
            empty_mode_change: None,
            applied_configuration: None,
        };
        node.skip_past_changes();
        node
    }

    /// Returns the handshake message with which this node introduces itself to a peer.
    pub fn hello(&self) -> Hello {
        let is_observer = self.config.policy.profile.voting.is_observer;
        let limits = Some(StorageLimits::from(&self.config));
        let hello =
            Hello { mode: self.config.mode, is_observer, limits, ..self.membership.hello() };
        match self.raft().map(Raft::version) {
            Some(..PROTOCOL_MIN) => Hello { protocol_newest: Some(PROTOCOL_MIN), ..hello },
            Some(protocol_min) => Hello { protocol_min, ..hello },
            None => hello,
        }
    }

    /// Returns the cluster version: the version that all members support, as far as this node
    /// knows. The node stores and sends nothing that needs a later version.
    pub fn cluster_version(&self) -> u32 {
        self.raft().map(Raft::version).or(self.membership.version()).unwrap_or(0).max(PROTOCOL_MIN)
    }

    /// Returns the node's Lamport clock (Lamport 1978). Every message carries this clock, so that
    /// the events of several nodes can be sorted with each cause before its effect.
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

    /// Raises this node's Lamport clock to at least `clock`, which came with a message. Values of
    /// 2^53 and above are ignored, because no real cluster reaches them.
    pub fn hear(&mut self, clock: u64) {
        if clock < CLOCK_MAX {
            self.clock = self.clock.max(clock);
        }
    }

    /// Returns the id of the node's cluster, or `None` until the node has joined or created one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.membership.cluster()
    }

    /// Iterates over all members except this node, whether they are connected or not.
    pub fn other_members(&self) -> impl Iterator<Item = &Member> {
        self.membership.other_members()
    }

    /// Returns whether this node has a link to `peer`.
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.membership.is_connected(peer)
    }

    /// Returns the address at which a connected peer accepts connections.
    pub fn address_of(&self, peer: NodeId) -> Option<&str> {
        self.membership.address_of(peer)
    }

    /// Returns this node's replica of the keys that are in broadcast mode.
    pub fn store(&self) -> &Store {
        self.broadcast.store()
    }

    /// Returns the part of this node that implements raft mode, or `None` if the node has no log.
    pub fn raft_mode(&self) -> Option<&RaftMode> {
        self.raft_mode.as_ref()
    }

    /// Returns the Raft instance inside raft mode, or `None` if the node has no log.
    pub fn raft(&self) -> Option<&Raft> {
        self.raft_mode().map(RaftMode::raft)
    }

    /// Returns the part of this node that implements causal mode, or `None` if the node has no log.
    pub fn causal(&self) -> Option<&Causal> {
        self.causal.as_ref()
    }

    /// Returns whether this node is the leader, and is transferring leadership to another member.
    pub fn is_handing_over(&self) -> bool {
        self.raft().is_some_and(Raft::is_transferring)
    }

    /// Returns whether another node awaits the outcome of a write that it forwarded to this node.
    pub fn owes_answers(&self) -> bool {
        self.raft_mode.as_ref().is_some_and(RaftMode::owes_answers)
    }

    fn on_tick(&mut self, now: Time, effects: &mut Effects<Self>) {
        self.disconnect_removed(now, effects);
        self.expel_unknown(now, effects);
        self.probe_if_due(now, effects);
        self.step_broadcast(now, step::Input::Tick, effects);
        self.step_raft_mode(now, step::Input::Tick, effects);
        self.answer_mode_change(effects);
        self.step_causal(now, step::Input::Tick, effects);
        self.send_watch_progress(now, effects);
    }

    fn on_peer_up(&mut self, now: Time, hello: Box<Hello>, effects: &mut Effects<Self>) {
        let peer = hello.node;
        self.syncing.held.forget(peer);
        if self.check(&hello).is_err() {
            effects.disconnect(peer);
            return;
        }
        self.step_broadcast(now, step::Input::PeerUp(hello.clone()), effects);
        if self.is_connected(peer) {
            self.hear_limits_in(&hello);
            self.begin_notices(&hello);
            self.probe_new_peer(now, &hello);
            self.step_raft_mode(now, step::Input::PeerUp(hello.clone()), effects);
            self.step_causal(now, step::Input::PeerUp(hello), effects);
        }
    }

    /// Passes `input` to the protocols of all three replication modes: broadcast, raft and causal.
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

    /// Returns the header for an answer that is not about keys. It names only this node.
    pub fn header(&self) -> Header {
        Header::of(self.config.name.clone())
    }

    fn on_stop(&mut self, now: Time, effects: &mut Effects<Self>) {
        self.syncing.group_commit.stop();
        let failure = Failure::new(ErrorCode::ShuttingDown, "the node is shutting down");
        // A watcher waits for a node that restarts, so it must learn that this one won't.
        let standing = match &self.raft_mode {
            Some(raft_mode) => raft_mode.check_standing(),
            None => self.broadcast.check_ready(),
        };
        let removal = standing.err().filter(|failure| failure.code == ErrorCode::Removed);
        for watch in self.watches.requests() {
            self.end_watch(watch, removal.clone().or_else(|| Some(failure.clone())), effects);
        }
        for request in self.waits.take_all() {
            effects.answer(request, Answer::Reply(self.header(), Err(failure.clone())));
        }
        self.step_all(now, &Input::Stop, effects);
        self.announce_last_writes(effects);
    }
}

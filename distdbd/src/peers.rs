//! The links to peers. [`crate::connect`] opens their connections, and [`link`] runs them.
//!
//! ```text
//!                                  ┌─▶ frame_decoder.rs ──▶ PeerInput ──▶ driver
//!  handshake.rs ──▶ link.rs (TLS) ─┤
//!                                  └─◀ sender.rs ◀── backlog.rs ◀── PeerLinks::send
//! ```
//!
//! [`remote_report`], [`member_survey`] and [`snapshot_transfer`] use separate connections.

pub(crate) mod address;
pub(crate) mod address_findings;
pub(crate) mod dial_event;
pub(crate) mod foreign_cluster;
pub(crate) mod formation;
pub(crate) mod handshake;
pub(crate) mod link;
pub(crate) mod member_survey;
pub(crate) mod remote_report;
pub(crate) mod snapshot_transfer;
pub(crate) mod twin_detection;
mod unknown_nodes;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use common::cluster::forming::Step;
use common::cluster::generation::Generation;
use common::cluster::hello::{DaemonIncarnationId, Hello, HelloError, Purpose, Relation};
use common::cluster::joining::Reception;
use common::cluster::members::Member;
use common::consensus::Raft;
use common::modes::raft::snapshot::Snapshot;
use common::node::{Message, Node};
use common::peer::frame::{self, Pulse};
use common::step::Envelope;
use distdb_protocol::identity::{NodeId, NodeName, PublicKey};
use distdb_protocol::invitation::{Invitations, Ticket};
use distdb_protocol::ops::backup::LastBackup;
use distdb_protocol::ops::cluster::Report;
use distdb_protocol::sizes::LONG_FRAMES_MAX;
use distdb_protocol::time::Time;
use distdb_store::kv::agents::AgentEnrolRequest;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::disk::integrity::truncation::FileLength;
use crate::disk::integrity::twin_mark;
use crate::disk::snapshot_writer::SnapshotDir;
use crate::fault::FaultInjector;
use crate::peers::address_findings::AddressFindings;
use crate::peers::dial_event::DialEvent;
use crate::peers::formation::ClusterFormationState;
use crate::peers::link::backlog::MessageLane;
use crate::peers::link::round_trip::PeerLinkTimings;
use crate::peers::link::{EncodedPeerMessage, PeerLink};
use crate::peers::member_survey::SurveyedExplainRequest;
use crate::peers::twin_detection::DuplicateNodeVerdict;
use crate::peers::unknown_nodes::RecentUnknownDiallers;
use crate::tls::NodeTlsIdentity;

/// A wildcard serial number that matches the peer's current link. Inputs carry the serial number of
/// their link, so that those from an old link can be ignored. Inputs from a separate connection,
/// such as a snapshot transfer, carry this wildcard.
const ANY_LINK: u64 = 0;

/// The capacity of the channel that carries inputs from peers to the event loop. While it is full,
/// the peers' sockets are not read.
const INPUTS_MAX: usize = 64;

/// Carries the event loop's decision on a join request back to the task that answers it. If the
/// node is accepted, the `Vec` lists other members of the cluster; otherwise it is empty.
pub(crate) type JoinReplySender = oneshot::Sender<(Reception, Vec<Member>)>;

/// An input to the driver from the tasks that communicate with other nodes.
#[derive(Debug)]
pub(crate) enum PeerInput {
    /// A peer has passed the handshake.
    Up { hello: Box<Hello>, link: Box<PeerLink> },
    /// A peer has sent messages, whose frames have `bytes` bytes in total.
    Messages { from: NodeId, serial: u64, messages: LamportStampedMessages, bytes: usize },
    /// A large message or a snapshot is still arriving from the peer, which shows that it is alive.
    Receiving { from: NodeId, serial: u64 },
    /// A process has dialled this node as the peer `from`, although that peer is already connected.
    /// Either the peer has lost its old connection, or a second process runs with its identity. The
    /// event loop sends its verdict through `answer`.
    Knocked {
        from: NodeId,
        process: Option<DaemonIncarnationId>,
        answer: oneshot::Sender<DuplicateNodeVerdict>,
    },
    /// A member has proven that another process runs with this node's identity. This node must stop
    /// acting as a member.
    Excluded,
    /// A peer's connection has ended.
    Down { from: NodeId, serial: u64 },
    /// A node asks to join the cluster. The driver sends its decision through `answer`.
    Newcomer { hello: Box<Hello>, ticket: Option<Ticket>, answer: JoinReplySender },
    /// A member's answer to this node's join request.
    ///
    /// An acceptance names several members, but a `Reception::Welcome` introduces only one. So it
    /// is split into one `Welcome` per member. They come as one input, so that they are saved
    /// together.
    Receptions(Vec<Reception>),
    /// An instruction from the discovery task, which finds or creates a cluster when the node
    /// starts with `--secret-file`. For example: create a new cluster now, or propose the file's
    /// content as the cluster's shared secret.
    Forming(Step),
    /// The member that was dialled at `address` says that this node was removed.
    Removed { address: String, may_be_recovery: bool },
    /// A member requests this node's data for a bug report or for `top`.
    Inspected(Purpose, oneshot::Sender<Report>),
    /// Another member asks what this node knows about the cluster, to serve `distdbctl explain` or
    /// `distdbd recover`. The event loop sends its report through the channel.
    Queried(oneshot::Sender<Report>),
    /// The survey of the other members for an `explain` request has ended.
    Surveyed(Box<SurveyedExplainRequest>),
    /// A request to enrol a new agent (a daemon that relays clients, but stores no data), or to
    /// renew an agent's enrolment.
    Enrol(Box<AgentEnrolRequest>),
    /// The connection to an agent has opened or closed. `index` identifies the agent: it is the
    /// index of the Raft log entry that enrolled the agent.
    AgentLink { index: u64, is_up: bool },
    /// Nothing listens at the address of this member.
    PortClosed(NodeId),
    /// Address detection has chosen this address for the node to advertise to its peers.
    OwnAddress(String),
    /// This node's next TLS key, for key rotation, has been generated and stored on disk.
    KeyMade(PublicKey),
    /// This node has dialled the joining node `node`, to check that its advertised address is
    /// reachable.
    Verified { node: NodeId, outcome: Result<(), String> },
    /// A snapshot transfer to this member has sent this many bytes so far.
    SnapshotBytes(NodeId, u64),
    /// Sending a snapshot has ended. `index` is the last log index that it covers; `None` if the
    /// transfer failed.
    SnapshotSent { to: NodeId, index: Option<u64> },
    /// A snapshot from a peer was received completely, and is on the disk. `clock` is the peer's
    /// Lamport clock at the start of the transfer.
    SnapshotReceived { snapshot: Box<Snapshot>, clock: u64, length: FileLength },
}

/// A batch of messages from one peer, with the sender's Lamport clock.
#[derive(Debug, Default)]
pub(crate) struct LamportStampedMessages {
    pub(crate) messages: Vec<Message>,
    pub(crate) clock: u64,
    pub(crate) backup: Option<LastBackup>,
    pub(crate) pulse: Option<Pulse>,
    /// Only a few large batches may be queued for the event loop at a time. A large batch holds
    /// this permit until it is dropped; for other batches it is `None`.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
}

impl PeerInput {
    /// The size of the frames of a batch of messages; 0 for other inputs.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Messages { bytes, .. } => *bytes,
            Self::Up { .. }
            | Self::Receiving { .. }
            | Self::Knocked { .. }
            | Self::Excluded
            | Self::Down { .. }
            | Self::Newcomer { .. }
            | Self::Receptions(_)
            | Self::Forming(_)
            | Self::Removed { .. }
            | Self::Queried(_)
            | Self::Surveyed(_)
            | Self::Inspected(..)
            | Self::OwnAddress(_)
            | Self::KeyMade(_)
            | Self::Enrol(_)
            | Self::AgentLink { .. }
            | Self::PortClosed(_)
            | Self::Verified { .. }
            | Self::SnapshotBytes(..)
            | Self::SnapshotSent { .. }
            | Self::SnapshotReceived { .. } => 0,
        }
    }
}

/// A copy of the node's state for the tasks that connect to peers. The driver publishes a new copy
/// after each change. Each connection attempt clones it, so the maps are behind an `Arc`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct PeerLinkClusterView {
    /// The hello with which this node introduces itself to peers.
    pub(crate) hello: Hello,
    /// The other members, with which this node should have links.
    pub(crate) members: Arc<BTreeMap<NodeId, PeerLinkMemberView>>,
    /// The nodes that this node knows: each current member with its public keys, and each former
    /// member, marked as removed.
    pub(crate) relations: Arc<BTreeMap<NodeId, Relation>>,
    pub(crate) leader: Option<NodeId>,
    pub(crate) generation: Option<Generation>,
    pub(crate) key: NodeTlsIdentity,
    pub(crate) invitations: Invitations,
    /// Whether this node is still joining its cluster: this is its first run, and it is not ready
    /// to serve yet.
    pub(crate) is_new: bool,
}

/// Another member of the cluster, as seen by the tasks that connect to peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerLinkMemberView {
    pub(crate) name: NodeName,
    pub(crate) address: String,
    /// The address that the member advertised when it connected; `None` if it is not connected.
    pub(crate) linked_at: Option<String>,
    /// The random id of the member's process. `None` if the member is not connected.
    process: Option<DaemonIncarnationId>,
    pub(crate) votes: bool,
}

impl PeerLinkMemberView {
    pub(crate) fn is_linked(&self) -> bool {
        self.linked_at.is_some()
    }
}

impl PeerLinkClusterView {
    /// Copies from `node` what the tasks that dial and accept peers need to know. Use this only
    /// before the node has any peer connections.
    pub(crate) fn of(node: &Node, key: &NodeTlsIdentity) -> Self {
        Self::with_links(node, key, &BTreeMap::new())
    }

    fn with_links(node: &Node, key: &NodeTlsIdentity, links: &BTreeMap<NodeId, PeerLink>) -> Self {
        let member_view = |member: &Member| PeerLinkMemberView {
            name: member.name.clone(),
            address: member.address.clone(),
            linked_at: node.address_of(member.id).map(str::to_owned),
            process: links.get(&member.id).and_then(|link| link.twin_detector.linked_process()),
            votes: node.raft().is_some_and(|raft| raft.configuration().is_voter(member.id)),
        };
        let members = node.other_members().map(|member| (member.id, member_view(member)));
        let leader = node.raft().and_then(Raft::leader);
        let hello = node.hello();
        Self {
            is_new: hello.incarnation.0 == 1 && !node.is_ready(),
            hello,
            generation: node.generation(),
            key: key.clone(),
            invitations: node.invitations().clone(),
            members: Arc::new(members.collect()),
            relations: Arc::new(node.relations()),
            leader,
        }
    }

    /// Returns a copy of this view whose handshake message announces `purpose` as the reason for
    /// connecting.
    pub(crate) fn with_purpose(&self, purpose: Purpose) -> Self {
        let hello = Hello { purpose, ..self.hello.clone() };
        Self { hello, ..self.clone() }
    }

    /// The hello that this node sends in a handshake, with the fields that the daemon adds.
    pub(crate) fn full_hello(&self) -> Hello {
        Hello {
            generation: self.generation,
            process: Some(*twin_detection::PROCESS),
            ..self.hello.clone()
        }
    }

    /// Whether `address` belongs to a connected member, or to this node if that is a member.
    pub(crate) fn is_linked_at(&self, address: &str) -> bool {
        self.hello.cluster.is_some() && self.hello.address == address
            || self.members.values().any(|member| member.is_linked() && member.address == address)
    }

    pub(crate) fn has_links(&self) -> bool {
        self.members.values().any(PeerLinkMemberView::is_linked)
    }

    /// Whether `node` is a member, and `key` is one of its keys.
    pub(crate) fn knows(&self, node: NodeId, key: PublicKey) -> bool {
        self.relations.get(&node).is_some_and(|relation| relation.has_key(key))
    }

    /// Whether the only obstacle to accepting the handshake message `theirs` is that this node does
    /// not know its sender.
    pub(crate) fn is_unheard_of(&self, theirs: &Hello) -> bool {
        !self.relations.contains_key(&theirs.node)
            && self.hello.check(theirs, Relation::Member(theirs.keys)).is_ok()
    }

    /// Checks that this node accepts a peer whose hello is `theirs`.
    pub(crate) fn check(&self, theirs: &Hello) -> Result<(), HelloError> {
        let relation = self.relations.get(&theirs.node).copied();
        self.hello.check(theirs, relation.unwrap_or(Relation::Stranger))?;
        // Refuse a clone of a connected member. A handshake counts as a clone's if it announces
        // another address than the existing link did, and does not carry the connected process's
        // id.
        let is_other = self.members.get(&theirs.node).is_some_and(|member| {
            member.linked_at.as_ref().is_some_and(|address| *address != theirs.address)
                && member.process != theirs.process
        });
        if is_other { Err(HelloError::Copy) } else { Ok(()) }
    }
}

/// Builds a `Member` from what the sender of a handshake message claims about itself. Nothing is
/// verified.
pub(crate) fn member_of(hello: &Hello) -> Member {
    let Hello { node: id, name, address, epoch, keys, .. } = hello.clone();
    Member { id, name, address, epoch, keys }
}

/// The last connection error of each member that is not connected.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerConnectErrors {
    by_member: Arc<Mutex<BTreeMap<NodeId, String>>>,
}

impl PeerConnectErrors {
    pub(crate) fn set(&self, member: NodeId, trouble: String) {
        self.lock().insert(member, trouble);
    }

    pub(crate) fn clear(&self, member: NodeId) {
        self.lock().remove(&member);
    }

    pub(crate) fn retain(&self, is_member: impl Fn(&NodeId) -> bool) {
        self.lock().retain(|node, _| is_member(node));
    }

    pub(crate) fn of(&self, member: NodeId) -> Option<String> {
        self.lock().get(&member).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        self.by_member.lock().expect("no holder panics")
    }
}

/// The state that is shared by all async tasks which serve connections to peers.
#[derive(Debug, Clone)]
pub(crate) struct SharedPeerState {
    pub(crate) view: watch::Receiver<PeerLinkClusterView>,
    /// The node's Lamport clock, as last set by the driver.
    clock: Arc<AtomicU64>,
    pub(crate) inputs: mpsc::Sender<PeerInput>,
    pub(crate) dial: mpsc::UnboundedSender<DialEvent>,
    pub(crate) faults: FaultInjector,
    pub(crate) link_errors: PeerConnectErrors,
    pub(crate) addresses: AddressFindings,
    pub(crate) formation: ClusterFormationState,
    pub(crate) strangers: RecentUnknownDiallers,
    /// Former members that `distdbd recover` has dropped from the cluster, and that still dial this
    /// node.
    pub(crate) left_behind: RecentUnknownDiallers,
    /// Processes that this node has refused because they duplicate another running member's
    /// identity, and that still dial it.
    pub(crate) twins: RecentUnknownDiallers,
    pub(crate) files: SnapshotDir,
    /// Cancelled once a member has proven that a second process runs with this node's identity.
    /// This node then stops connecting to peers.
    pub(crate) excluded: CancellationToken,
    /// Locked while this node asks a member to let it join.
    pub(crate) joining: Arc<tokio::sync::Mutex<()>>,
    /// Has one permit, so that only one snapshot is received at a time.
    pub(crate) receiving: Arc<Semaphore>,
    /// Whether the last snapshot received from a peer did not fit on the disk.
    pub(crate) lacks_space: Arc<AtomicBool>,
    /// Limits how many addresses of other nodes are checked at the same time.
    pub(crate) probes: Arc<Semaphore>,
    /// Limits how many large batches of received peer messages are queued for the event loop.
    pub(crate) long_frames: Arc<Semaphore>,
    /// Notified when the send queue of a peer link has shrunk, so that the event loop can retry
    /// client writes that backpressure has delayed.
    pub(crate) drained: Arc<Notify>,
    pub(crate) writers: TaskTracker,
}

impl SharedPeerState {
    pub(crate) fn new(
        view: watch::Receiver<PeerLinkClusterView>,
        faults: FaultInjector,
        files: SnapshotDir,
        probes_max: usize,
        formation: ClusterFormationState,
    ) -> (Self, mpsc::Receiver<PeerInput>, mpsc::UnboundedReceiver<DialEvent>) {
        let (inputs, inputs_receiver) = mpsc::channel(INPUTS_MAX);
        let (dial, dial_receiver) = mpsc::unbounded_channel();
        let excluded = CancellationToken::new();
        if twin_mark::exists(&files.path) {
            excluded.cancel();
        }
        let shared = Self {
            view,
            clock: Arc::default(),
            inputs,
            dial,
            faults,
            link_errors: PeerConnectErrors::default(),
            addresses: AddressFindings::default(),
            formation,
            strangers: RecentUnknownDiallers::default(),
            left_behind: RecentUnknownDiallers::default(),
            twins: RecentUnknownDiallers::default(),
            files,
            excluded,
            joining: Arc::default(),
            receiving: snapshot_transfer::receiving(),
            lacks_space: Arc::default(),
            probes: Arc::new(Semaphore::new(probes_max)),
            long_frames: Arc::new(Semaphore::new(LONG_FRAMES_MAX)),
            drained: Arc::default(),
            writers: TaskTracker::new(),
        };
        (shared, inputs_receiver, dial_receiver)
    }

    /// Returns the node's state as the driver last published it, updated with the current Lamport
    /// clock.
    pub(crate) fn view(&self) -> PeerLinkClusterView {
        let mut view = self.view.borrow().clone();
        view.hello.clock = self.clock.load(Ordering::Relaxed);
        view
    }

    pub(crate) fn key(&self) -> NodeTlsIdentity {
        self.view.borrow().key.clone()
    }

    /// Returns a receiver that is notified whenever the event loop publishes a change of the node's
    /// state, such as its membership or its leader.
    pub(crate) fn views(&self) -> watch::Receiver<PeerLinkClusterView> {
        self.view.clone()
    }
}

/// The driver's links to its peers, through which it sends messages.
#[derive(Debug)]
pub(crate) struct PeerLinks {
    links: BTreeMap<NodeId, PeerLink>,
    shared: SharedPeerState,
    /// A reused buffer for the encoded message that is being sent.
    frame: Vec<u8>,
    /// A reused buffer for the frame with the node's Lamport clock.
    stamp: Vec<u8>,
    /// The peers whose send queues were not empty after the last call to `send`.
    busy: Vec<NodeId>,
}

impl PeerLinks {
    pub(crate) fn new(shared: SharedPeerState) -> Self {
        Self {
            links: BTreeMap::new(),
            shared,
            frame: Vec::new(),
            stamp: Vec::new(),
            busy: Vec::new(),
        }
    }

    pub(crate) fn shared(&self) -> &SharedPeerState {
        &self.shared
    }

    /// Builds the copy of the state of `node` that the driver publishes to the tasks that connect
    /// to peers.
    pub(crate) fn view_of(&self, node: &Node, key: &NodeTlsIdentity) -> PeerLinkClusterView {
        PeerLinkClusterView::with_links(node, key, &self.links)
    }

    /// Whether any link uses a local IP address other than `own`.
    pub(crate) fn any_link_uses_other_ip(&self, own: IpAddr) -> bool {
        self.links.values().any(|link| link.local_ip.is_some_and(|ip| ip != own))
    }

    /// Adds a link to a peer that has none.
    pub(crate) fn connect(&mut self, hello: &Hello, link: PeerLink) {
        self.notify_dialler(DialEvent::Linked(hello.node, hello.incarnation));
        self.links.insert(hello.node, link);
    }

    /// Closes the link to `peer`, if there is one.
    pub(crate) fn disconnect(&mut self, peer: NodeId) {
        if self.links.remove(&peer).is_some() {
            self.notify_dialler(DialEvent::Unlinked(peer));
        }
    }

    /// Whether `serial` is the serial number of the current connection to `peer`, and not of an
    /// earlier one. The wildcard `ANY_LINK` matches any current connection.
    pub(crate) fn is_current(&self, peer: NodeId, serial: u64) -> bool {
        self.links.get(&peer).is_some_and(|link| [link.serial, ANY_LINK].contains(&serial))
    }

    fn notify_dialler(&self, event: DialEvent) {
        // Sending fails only while the process is exiting.
        let _ = self.shared.dial.send(event);
    }

    /// Sends `messages` to their peers, together with the node's Lamport clock. A message for
    /// several peers is encoded only once. If a peer's send queue is empty, short messages to it
    /// are combined into few socket writes.
    pub(crate) fn send(&mut self, node: &Node, now: Time, messages: Vec<Envelope<Message>>) {
        let clock = node.clock();
        let backup = node.last_backup(now);
        let sync = node.sync_time(now);
        let Self { links, shared, frame, stamp, busy } = self;
        shared.clock.store(clock, Ordering::Relaxed);
        if messages.is_empty() {
            return;
        }
        let faults = Some(&shared.faults).filter(|faults| faults.are_active());
        stamp.clear();
        frame::encode_stamp(clock, backup, stamp);
        for Envelope { to, message } in &messages {
            frame::encode(message, frame);
            let is_streamed = matches!((to.as_slice(), node.raft()), ([peer], Some(raft))
                if raft.is_streaming_to(*peer));
            let mut encoded =
                EncodedPeerMessage { message, frame, stamp, is_streamed, queued_frame: None };
            let is_heartbeat = message.is_heartbeat();
            for peer in to.as_slice() {
                match links.get_mut(peer) {
                    Some(link) if is_heartbeat => link.send_heartbeat(&mut encoded, sync, faults),
                    Some(link) => link.send(&mut encoded, faults),
                    None => {}
                }
            }
            frame.clear();
        }
        // Flush only the links that have got messages or had a backlog, so that idle links cost no
        // time.
        busy.extend(messages.iter().flat_map(|envelope| envelope.to.as_slice()));
        busy.sort_unstable();
        busy.dedup();
        busy.retain(|peer| {
            links.get_mut(peer).is_some_and(|link| {
                link.flush();
                !link.is_idle()
            })
        });
        frame.shrink_to(FRAME_KEPT_BYTES);
    }

    /// Records a pulse (a timestamp for measuring round trips) that has arrived from `peer`.
    pub(crate) fn hear_pulse(&mut self, peer: NodeId, pulse: Pulse) {
        self.links.entry(peer).and_modify(|link| link.pulses.hear(Instant::now(), pulse));
    }

    /// Decides whether two processes run with the identity of `peer`: the one that is connected,
    /// and `caller`, which has just dialled this node.
    pub(crate) fn judge(
        &mut self,
        peer: NodeId,
        caller: Option<DaemonIncarnationId>,
    ) -> DuplicateNodeVerdict {
        self.links
            .get_mut(&peer)
            .zip(caller)
            .map_or(DuplicateNodeVerdict::Alone, |(link, caller)| {
                link.twin_detector.judge(Instant::now(), caller, &mut link.pulses)
            })
    }

    /// The timings of the link to `peer`; all empty if it is not connected.
    pub(crate) fn timing(&self, peer: NodeId) -> PeerLinkTimings {
        self.links.get(&peer).map(PeerLink::timing).unwrap_or_default()
    }

    /// Whether the send queue of any peer was not empty after the last call to `send`. Only `send`
    /// fills the queues, so `false` means that all are still empty.
    pub(crate) fn have_backlog(&self) -> bool {
        !self.busy.is_empty()
    }

    /// The bytes that are queued for sending to `peer` in `lane` (a class of messages with its own
    /// queue). 0 if `peer` is not connected.
    pub(crate) fn bytes_for(&self, peer: NodeId, lane: MessageLane) -> usize {
        self.links.get(&peer).map_or(0, |link| link.bytes_in(lane))
    }

    /// The largest backlog that any link has in `lane`, in bytes.
    pub(crate) fn most_bytes_in(&self, lane: MessageLane) -> usize {
        self.links.values().map(|link| link.bytes_in(lane)).max().unwrap_or(0)
    }

    /// Closes all links, and waits until their queued messages are sent.
    pub(crate) async fn finish(mut self) {
        for link in self.links.values_mut() {
            link.finish();
        }
        self.links.clear();
        self.shared.writers.close();
        self.shared.writers.wait().await;
    }
}

/// The capacity to which the buffer for encoding shrinks after a large message.
const FRAME_KEPT_BYTES: usize = 256 * 1024;

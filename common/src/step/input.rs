//! The inputs of a protocol.

use distdb_protocol::identity::{NodeId, PublicKey};
use distdb_protocol::invitation::Ticket;
use distdb_protocol::ops::backup::LastBackup;
use distdb_protocol::ops::request::Call;
use distdb_store::kv::agents::AgentEnrolRequest;

use crate::cluster::forming::Step;
use crate::cluster::hello::Hello;
use crate::cluster::joining::Reception;
use crate::step::{Group, RequestId};
use crate::storage::FreeSpace;
use crate::storage::snapshot::Kind;

/// An event that the driver (the daemon or the simulator) passes to a protocol's `step`. `M` is the
/// protocol's message type, and `S` its snapshot type.
#[derive(Debug, Clone)]
pub enum Input<M, S> {
    /// The node has started. This is always the first input.
    Start,
    /// The time that `Protocol::deadline` returned has been reached.
    Tick,
    /// A peer is connected and has passed the handshake.
    PeerUp(Box<Hello>),
    /// A peer is no longer connected.
    PeerDown(NodeId),
    /// A connected peer has sent a message.
    Message { from: NodeId, message: M },
    /// A long message is still arriving from a connected peer, so the peer is alive. Its other
    /// messages may be queued behind the long one.
    Receiving(NodeId),
    /// A client has sent a request. The node's answers to it carry the same `id`. The call is
    /// boxed, because it is large, and passes through many layers.
    Request { id: RequestId, call: Box<Call> },
    /// The client of this request has given up or disconnected, so nobody reads its answers.
    Abandoned(RequestId),
    /// A background disk sync has completed: the batch of write-ahead log records with this id is
    /// durable.
    Durable(Group),
    /// The free space on the disk has changed, or was measured again.
    Disk(FreeSpace),
    /// A Raft snapshot up to this log index has been written to the disk.
    SnapshotWritten(u64),
    /// A snapshot of causal mode's state has been written to the disk. The value is the last
    /// write-ahead log position that it covers.
    CausalWritten(u64),
    /// Writing a snapshot has failed for lack of disk space. `Kind` says whether it was Raft's or
    /// causal mode's.
    SnapshotLacking(Kind),
    /// A client's connection has become writable again, so its watches can send more events.
    Writable { connection: u64 },
    /// A reading of the wall clock, in milliseconds since the Unix epoch.
    Wall(u64),
    /// A peer's snapshot has arrived, and is on the disk.
    SnapshotReceived(S),
    /// The transfer of a snapshot to a peer has ended.
    SnapshotSent {
        to: NodeId,
        /// The last log index in the snapshot; `None` if the transfer failed.
        index: Option<u64>,
    },
    /// A node that may not be a member yet asks to join.
    Newcomer(Box<Hello>, Option<Ticket>),
    /// A new key pair of this node has been generated and stored. This is its public key.
    KeyMade(PublicKey),
    /// The answer to this node's request to join a cluster. Unless it is a refusal, the daemon must
    /// first have verified that it came from a member of that cluster.
    Reception(Reception),
    /// A member reports that this node was removed from the cluster.
    Removed,
    /// The result of checking that `node` answers at the address that it gave.
    Verified { node: NodeId, outcome: Result<(), String> },
    /// The node is about to stop, so it should transfer its leadership and take no more requests.
    Retire,
    /// The node stops now, so it must answer all waiting requests.
    Stop,
    /// A peer is opening a new connection, although this node still has one to it. The old
    /// connection may be dead, so the node probes it.
    Knocked(NodeId),
    /// The next step for a node that was started with a shared cluster secret: create the cluster,
    /// keep waiting, or register the secret with the cluster.
    Forming(Step),
    /// The node will stop soon, but still serves. It notifies its peers, and answers the clients
    /// that wait for the condition `stopping`.
    AnnounceStop,
    /// The node advertises this address from now on. Its existing links stay open.
    OwnAddress(String),
    /// A running snapshot transfer to `to` has sent this many bytes so far.
    SnapshotProgress { to: NodeId, bytes: u64 },
    /// An agent (a daemon that holds no keys) asks to be registered with the cluster, or to renew
    /// its registration. This input gets no reply: the daemon reads the outcome from the node's
    /// state.
    Enrol(Box<AgentEnrolRequest>),
    /// An agent (a daemon that holds no keys) has connected to this node, or disconnected. The
    /// agent is identified by `index`, the Raft log index of its registration.
    AgentLink { index: u64, is_up: bool },
    /// Nothing listens at this member's address, so its process is not running. It follows that any
    /// agents (daemons that hold no keys) have lost their connections to that member.
    PortClosed(NodeId),
    /// Keep the history of changes after this revision, because a continuous backup has not fetched
    /// them yet. `None` if no such backup is connected.
    KeepChangesAfter(Option<u64>),
    /// A peer has reported the last backup that it knows of.
    LastBackup(LastBackup),
}

impl<M, S> Input<M, S> {
    /// Converts this input to the input type of a nested protocol, such as the Raft instance within
    /// a node. Returns `None` for messages and received snapshots, whose types differ between
    /// protocols.
    pub fn inward<N, T>(self) -> Option<Input<N, T>> {
        Some(match self {
            Self::Message { .. } | Self::SnapshotReceived(_) => return None,
            Self::Start => Input::Start,
            Self::Tick => Input::Tick,
            Self::PeerUp(hello) => Input::PeerUp(hello),
            Self::PeerDown(peer) => Input::PeerDown(peer),
            Self::Receiving(peer) => Input::Receiving(peer),
            Self::Request { id, call } => Input::Request { id, call },
            Self::Abandoned(request) => Input::Abandoned(request),
            Self::Durable(group) => Input::Durable(group),
            Self::Disk(free_space) => Input::Disk(free_space),
            Self::SnapshotWritten(index) => Input::SnapshotWritten(index),
            Self::CausalWritten(position) => Input::CausalWritten(position),
            Self::SnapshotLacking(kind) => Input::SnapshotLacking(kind),
            Self::Writable { connection } => Input::Writable { connection },
            Self::Wall(unix_ms) => Input::Wall(unix_ms),
            Self::SnapshotSent { to, index } => Input::SnapshotSent { to, index },
            Self::Newcomer(hello, ticket) => Input::Newcomer(hello, ticket),
            Self::KeyMade(key) => Input::KeyMade(key),
            Self::Reception(reception) => Input::Reception(reception),
            Self::Removed => Input::Removed,
            Self::Forming(step) => Input::Forming(step),
            Self::Verified { node, outcome } => Input::Verified { node, outcome },
            Self::Retire => Input::Retire,
            Self::Stop => Input::Stop,
            Self::Knocked(peer) => Input::Knocked(peer),
            Self::AnnounceStop => Input::AnnounceStop,
            Self::OwnAddress(address) => Input::OwnAddress(address),
            Self::SnapshotProgress { to, bytes } => Input::SnapshotProgress { to, bytes },
            Self::Enrol(request) => Input::Enrol(request),
            Self::AgentLink { index, is_up } => Input::AgentLink { index, is_up },
            Self::PortClosed(member) => Input::PortClosed(member),
            Self::KeepChangesAfter(revision) => Input::KeepChangesAfter(revision),
            Self::LastBackup(last) => Input::LastBackup(last),
        })
    }

    /// Builds the input that reports the result of writing a snapshot. `mark` is the last log
    /// position that the snapshot covers; `None` if there was no disk space.
    pub fn written(kind: Kind, mark: Option<u64>) -> Self {
        match (kind, mark) {
            (Kind::Raft, Some(mark)) => Self::SnapshotWritten(mark),
            (Kind::Causal, Some(mark)) => Self::CausalWritten(mark),
            (kind, None) => Self::SnapshotLacking(kind),
        }
    }
}

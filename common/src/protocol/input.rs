//! The inputs of a protocol.

use crate::cluster::enrolment::AgentEnrolRequest;
use crate::cluster::forming::Step;
use crate::cluster::hello::Hello;
use crate::cluster::joining::Reception;
use crate::identity::{NodeId, PublicKey};
use crate::invitation::Ticket;
use crate::ops::backup::LastBackup;
use crate::ops::request::Call;
use crate::protocol::{Group, RequestId};
use crate::storage::FreeSpace;
use crate::storage::snapshot::Kind;

/// An input of a protocol.
#[expect(clippy::large_enum_variant, reason = "requests and messages are what most inputs are")]
#[derive(Debug, Clone)]
pub enum Input<M, S> {
    /// Always the first input.
    Start,
    /// The deadline was reached.
    Tick,
    /// A peer is connected and has passed the handshake.
    PeerUp(Box<Hello>),
    /// A peer is no longer connected.
    PeerDown(NodeId),
    /// A connected peer has sent a message.
    Message { from: NodeId, message: M },
    /// A long message is still arriving from a connected peer. Its other messages may wait behind
    /// that one.
    Receiving(NodeId),
    /// A client has sent a request.
    Request { id: RequestId, call: Call },
    /// Nobody reads the answers to this request any more: its client has given up, or is gone.
    Abandoned(RequestId),
    /// This group of records is on the disk.
    Durable(Group),
    /// The free space on the disk has changed, or was measured again.
    Disk(FreeSpace),
    /// A snapshot up to this log index is on the disk.
    SnapshotWritten(u64),
    /// A snapshot of causal mode up to this position is on the disk.
    CausalWritten(u64),
    /// There was not enough space for this kind of snapshot.
    SnapshotLacking(Kind),
    /// A client's connection is writable again, so its watches can continue. The name is released,
    /// and a variant can't have an alias.
    Room { connection: u64 },
    /// The operating system's clock, in milliseconds since 1970.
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
    /// A new key of this node is on the disk.
    KeyMade(PublicKey),
    /// The answer to this node's request to join. Only a refusal may come from a non-member.
    Reception(Reception),
    /// A member says that this node was removed.
    Removed,
    /// Whether a node answers at the address that it gave; if not, why.
    Verified { node: NodeId, outcome: Result<(), String> },
    /// The node is about to stop: it hands over its leadership, and takes no more requests.
    Retire,
    /// The node stops: all waiting clients are notified.
    Stop,
    /// A peer that counts as connected has dialled again, so its link may have ended unnoticed.
    Knocked(NodeId),
    /// A step of a node that has a cluster secret.
    #[doc(hidden)]
    Forming(Step),
    /// The node will soon stop, and still serves: it notifies its peers, and answers the waits for
    /// `stopping`.
    #[doc(hidden)]
    AnnounceStop,
    /// The node advertises this address from now on. Its links stay.
    #[doc(hidden)]
    OwnAddress(String),
    /// So many bytes of a snapshot were sent to a member so far.
    #[doc(hidden)]
    SnapshotProgress { to: NodeId, bytes: u64 },
    /// An agent asks to be enrolled, or to stay so. Only the state shows the outcome.
    #[doc(hidden)]
    Enrol(Box<AgentEnrolRequest>),
    /// A link to the agent that the entry at `index` has enrolled has begun or ended.
    #[doc(hidden)]
    AgentLink { index: u64, is_up: bool },
    /// Nothing listens at the address of a member, so it has no agents.
    #[doc(hidden)]
    PortClosed(NodeId),
    /// The connected backups need the changes after this revision; `None` if there are none.
    #[doc(hidden)]
    KeepChangesAfter(Option<u64>),
    /// What a peer has sent about the last backup.
    #[doc(hidden)]
    LastBackup(LastBackup),
}

impl<M, S> Input<M, S> {
    /// Converts the input for a protocol inside this one. `None` for messages and snapshots, which
    /// have other types there.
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
            Self::Room { connection } => Input::Room { connection },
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

    /// The result of writing a snapshot: `mark` is how far it goes; `None` if there was no space.
    pub fn written(kind: Kind, mark: Option<u64>) -> Self {
        match (kind, mark) {
            (Kind::Raft, Some(mark)) => Self::SnapshotWritten(mark),
            (Kind::Causal, Some(mark)) => Self::CausalWritten(mark),
            (kind, None) => Self::SnapshotLacking(kind),
        }
    }
}

//! The events that a node's core emits, for logs, traces and checkers. Each action of the
//! specification (`spec/DistributedDb.tla`) has a variant with the same name. The other variants
//! are for operators, or wrap the events of a mode.

mod broadcast;
mod causal;
mod classification;
mod raft;
mod readiness;
mod trace_line;

pub use broadcast::BroadcastEvent;
pub use causal::{Arrival, Basis, CausalDetail, CausalEvent, KeyDots, Made, Redone};
pub use raft::{Held, RaftEvent};
pub use readiness::Readiness;
pub use trace_line::{Line, Observed};

use distdb_protocol::clock::version::Version;
use distdb_protocol::identity::{Incarnation, NodeId, NodeName};
use distdb_protocol::key::Key;
use distdb_protocol::term::{Ballot, EntryId, Match};
use serde::Serialize;

/// An event that a node reports during a step, for logs, traces and checkers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "ev")]
pub enum Event {
    /// The node has started, but does not serve clients yet.
    Start { incarnation: Incarnation },
    /// A peer has connected.
    Link { peer: NodeId, name: NodeName, incarnation: Incarnation },
    /// A peer has disconnected.
    Unlink { peer: NodeId, reason: &'static str },
    /// In broadcast mode, this node has applied a write from one of its clients.
    Write {
        /// The write's sequence number among this node's writes.
        number: u64,
        key: Key,
        /// The write's logical timestamp. Of two writes to a key, the later version wins.
        version: Version,
        deleted: bool,
    },
    /// In broadcast mode, this node has received a write from the peer `from`.
    Deliver {
        from: NodeId,
        /// The write's sequence number among the writes of `from`.
        number: u64,
        key: Key,
        /// The write's logical timestamp. Of two writes to a key, the later version wins.
        version: Version,
        /// Whether the write was applied. If not, the key already had a later version.
        won: bool,
    },
    /// In broadcast mode, a gap in the sequence numbers of the peer `from` shows that some of its
    /// writes were lost.
    Miss { from: NodeId, writes: u64 },
    /// In broadcast mode, this node is copying the keys of the peer `donor`, and requests the next
    /// chunk.
    RequestSync { donor: NodeId, session: u64, chunk: u64 },
    /// In broadcast mode, this node has sent a chunk of its keys to the peer `to`, which is copying
    /// them.
    ServeSync {
        to: NodeId,
        session: u64,
        chunk: u64,
        /// The number of keys in the chunk.
        entries: usize,
        done: bool,
    },
    /// In broadcast mode, this node has merged a chunk of keys from the peer `donor` into its own
    /// keys.
    MergeChunk {
        donor: NodeId,
        session: u64,
        /// The number of keys in the chunk.
        entries: usize,
        /// How many of the received keys changed the state of this node.
        won: usize,
        done: bool,
    },
    /// In broadcast mode, this node asked a peer for a copy of its keys, but the peer was behind.
    /// This node will ask again.
    ///
    /// The copy must include the writes that were broadcast before this node connected, because
    /// nobody sends those to it directly.
    DonorBehind {
        /// The peer that was asked for the copy.
        donor: NodeId,
    },
    /// In broadcast mode, the node has become ready to serve clients.
    BecomeReady {
        how: Readiness,
        /// The number of keys that the node holds.
        keys: u64,
    },
    /// In broadcast mode, a repair has ended: this node has merged the keys of some connected peers
    /// into its own.
    Repair {
        /// The number of this node's keys that the repair has changed.
        changed: u64,
    },
    /// This node has learned of a new cluster member, or of a change to a member's details, such as
    /// a new address.
    Member { id: NodeId, name: NodeName, address: String },
    /// Raft: the node starts a pre-vote, to ask whether it could win an election.
    BecomePreCandidate { term: u64 },
    /// Raft: the node starts an election.
    BecomeCandidate {
        term: u64,
        /// The candidate's last log entry.
        last: EntryId,
    },
    /// Raft: the node has decided on a candidate's request for a vote or a pre-vote.
    HandleRequestVote {
        from: NodeId,
        /// The term of this node, the voter.
        term: u64,
        /// The term in the candidate's request.
        asked: u64,
        ballot: Ballot,
        /// Whether this node granted its vote.
        granted: bool,
    },
    /// Raft: the node has won an election.
    BecomeLeader { term: u64 },
    /// Raft: the node has stopped being the leader or a candidate.
    StepDown { term: u64 },
    /// Raft: the leader has not heard from a majority for an election timeout.
    LoseQuorum { term: u64 },
    /// Raft: the node follows another node as the leader of `term`.
    Follow { term: u64, leader: NodeId },
    /// Raft: the leader has appended a command to its log.
    Propose {
        /// The command's position in the log.
        entry: EntryId,
    },
    /// Raft: the leader has appended a new membership configuration to its log.
    ProposeConfiguration {
        /// The configuration's position in the log.
        index: u64,
        voters: Vec<NodeId>,
        /// All members, voting or not.
        members: Vec<NodeId>,
        /// The node that this membership change removes from the cluster and bans from rejoining,
        /// if any. A node can be banned without having been a member.
        removed: Option<NodeId>,
    },
    /// Raft: the node has handled a leader's entries or heartbeat (AppendEntries).
    HandleAppend {
        from: NodeId,
        term: u64,
        /// The entry that precedes the received entries.
        prev: EntryId,
        /// How many log entries the message carried; 0 for a heartbeat.
        entries: usize,
        /// The leader's commit index.
        commit: u64,
        /// The number of the leader's latest round of heartbeats. Followers echo it, so that the
        /// leader can confirm its leadership before it serves a read (ReadIndex).
        round: u64,
        outcome: Match,
    },
    /// Raft: a leader sent entries that contradict committed ones. The log was not changed.
    Contradiction {
        from: NodeId,
        /// The index of the log entry that directly precedes the entries which the leader sent.
        index: u64,
    },
    /// Raft: a follower has reported how much of the log it has.
    HandleAppended {
        from: NodeId,
        term: u64,
        /// The number of the heartbeat round that the follower acknowledges. The leader needs these
        /// acknowledgements to confirm its leadership before it serves reads.
        round: u64,
        /// Whether the follower accepted the leader's entries. Events with `false` are emitted only
        /// while tracing is on.
        ok: bool,
        /// If `ok`, the last index at which the follower's log matches the leader's. Otherwise, the
        /// index after which the rejected entries were to be appended.
        index: u64,
    },
    /// Raft: the commit index has grown.
    AdvanceCommit { index: u64 },
    /// Raft: the node has applied the entries up to `index`.
    Apply {
        index: u64,
        /// The hash of the state at `index`.
        hash: u64,
    },
    /// Raft: the leader starts a round of heartbeats to confirm that it still leads, before it
    /// serves the waiting reads (ReadIndex).
    BeginRead {
        /// The round's number, counted from 1 in each term.
        round: u64,
        /// The read index: the reads must see at least this entry.
        index: u64,
    },
    /// Raft: a majority has confirmed the leadership for a round of reads, which can be served.
    ServeRead {
        /// The round's number, counted from 1 in each term.
        round: u64,
        /// The read index: the reads see at least this entry.
        index: u64,
    },
    /// Raft: a snapshot is about to be written.
    TakeSnapshot {
        /// The last entry that the snapshot covers.
        index: u64,
    },
    /// Raft: a snapshot is about to be sent.
    SendSnapshot { to: NodeId },
    /// Raft: a received snapshot has replaced this node's log and state.
    InstallSnapshot { last: EntryId },
    /// Raft: a membership configuration is committed.
    Members {
        /// The configuration's position in the log.
        index: u64,
        /// The number of voters.
        voters: usize,
    },
    /// Raft: this node's request to join the cluster was refused.
    JoinRefused { reason: String },
    /// Raft: this node is no longer a member.
    Removed,
    /// Raft: the leader starts to transfer leadership to `to`.
    Transfer { to: NodeId },
    /// Raft: this node's state differs from that of the other members.
    Diverged {
        /// The log index at which this node's state was found to differ from the other members'
        /// state.
        index: u64,
    },
    /// Raft: the leader transfers leadership because its disk is slow. It takes `ms` to store an
    /// entry, while a majority needs only `majority_ms`.
    SlowDisk { ms: u64, majority_ms: u64 },
    /// Raft: a member has lost entries that it had acknowledged in this term.
    FellBack { member: NodeId, acknowledged: u64 },
    /// Raft: the leader proposes to remove a non-voter that has been down for too long.
    Forget { name: NodeName, down_ms: u64 },
    /// The node's disk has become full, or has free space again.
    DiskFull { is_full: bool },
    /// The cluster's old version is not raised until the operator has acted.
    RaiseHeld { reason: String },
    /// A node was refused because a connected member has the same name.
    NameTaken { id: NodeId, name: NodeName },
    /// Broadcast mode: the wall clock shows an implausible year, so this restarted node has not
    /// advanced its Lamport clock to the wall-clock time.
    ///
    /// That advance is needed if a member is absent at the restart. The member may hold this node's
    /// older writes, which must not override its new ones.
    ImplausibleWallClock { unix_us: u64 },
    /// A detailed event of broadcast mode (Lab 1), only for traces.
    #[serde(untagged)]
    Broadcast(BroadcastEvent),
    /// An event of causal mode (Lab 2).
    #[serde(untagged)]
    Causal(CausalEvent),
    /// A detailed event of raft mode (Lab 3), only for traces.
    #[serde(untagged)]
    Raft(RaftEvent),
}

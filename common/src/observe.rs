//! The events of the core, for logs, traces and checkers. Each action of the specification
//! (`spec/DistributedDb.tla`) has a variant with the same name. The other variants are for
//! operators, or wrap the events of a mode.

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

use serde::Serialize;

use crate::clock::version::Version;
use crate::identity::{Incarnation, NodeId, NodeName};
use crate::key::Key;
use crate::term::EntryId;
use crate::term::{Ballot, Match};

/// Something that a step did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "ev")]
pub enum Event {
    /// The node has started; it serves nothing yet.
    Start { incarnation: Incarnation },
    /// A peer is connected.
    Link { peer: NodeId, name: NodeName, incarnation: Incarnation },
    /// A peer is no longer connected.
    Unlink { peer: NodeId, reason: &'static str },
    /// A client's write took effect here.
    Write {
        /// Numbers this node's writes.
        number: u64,
        key: Key,
        /// The write's position in logical time.
        version: Version,
        deleted: bool,
    },
    /// A peer's write arrived.
    Deliver {
        from: NodeId,
        /// Numbers the writes of `from`.
        number: u64,
        key: Key,
        /// The write's position in logical time.
        version: Version,
        /// Whether the key now holds it. If not, it holds a later one.
        won: bool,
    },
    /// Writes of a peer will not arrive: a gap in its count.
    Miss { from: NodeId, writes: u64 },
    /// The next chunk of a donor's state is asked for.
    RequestSync { donor: NodeId, session: u64, chunk: u64 },
    /// A chunk of this node's state was sent.
    ServeSync {
        to: NodeId,
        session: u64,
        chunk: u64,
        /// The number of keys in the chunk.
        entries: usize,
        done: bool,
    },
    /// A donor's chunk was merged.
    MergeChunk {
        donor: NodeId,
        session: u64,
        /// The number of keys in the chunk.
        entries: usize,
        /// How many of them changed something here.
        won: usize,
        done: bool,
    },
    /// A donor still lacks writes that were sent before this node was connected; it is asked again.
    DonorBehind {
        /// The donor, whose state would have left a gap.
        donor: NodeId,
    },
    /// The node serves from here on.
    BecomeReady {
        how: Readiness,
        /// The number of keys it holds.
        keys: u64,
    },
    /// The states of some connected peers were merged once more.
    Repair {
        /// The number of keys that changed.
        changed: u64,
    },
    /// A member has come, or has another address.
    Member { id: NodeId, name: NodeName, address: String },
    /// Raft: the node asks whether it could win an election.
    BecomePreCandidate { term: u64 },
    /// Raft: an election begins.
    BecomeCandidate {
        term: u64,
        /// The candidate's last log entry.
        last: EntryId,
    },
    /// Raft: a vote was asked for.
    HandleRequestVote {
        from: NodeId,
        /// The voter's.
        term: u64,
        /// The candidate's.
        asked: u64,
        ballot: Ballot,
        /// Whether it was granted.
        granted: bool,
    },
    /// Raft: an election was won.
    BecomeLeader { term: u64 },
    /// Raft: leadership or a candidacy has ended.
    StepDown { term: u64 },
    /// Raft: the leader has not heard from a majority for an election timeout.
    LoseQuorum { term: u64 },
    /// Raft: another node leads.
    Follow { term: u64, leader: NodeId },
    /// Raft: a command is in the leader's log.
    Propose {
        /// The command's position in the log.
        entry: EntryId,
    },
    /// Raft: a configuration is in the leader's log.
    ProposeConfiguration {
        /// The configuration's position in the log.
        index: u64,
        voters: Vec<NodeId>,
        /// Voters and learners.
        members: Vec<NodeId>,
        /// Barred for good; it need not have been a member.
        removed: Option<NodeId>,
    },
    /// Raft: entries of a leader have arrived.
    HandleAppend {
        from: NodeId,
        term: u64,
        /// The entry before the first one.
        prev: EntryId,
        /// The number of entries.
        entries: usize,
        /// The leader's commit index.
        commit: u64,
        /// Numbers the rounds of reads.
        round: u64,
        outcome: Match,
    },
    /// Raft: a leader contradicts what is committed. Nothing was changed.
    Contradiction {
        from: NodeId,
        /// The entry before those that contradict.
        index: u64,
    },
    /// Raft: a follower has reported how much of the log it has.
    HandleAppended {
        from: NodeId,
        term: u64,
        /// Numbers the rounds of reads.
        round: u64,
        /// Whether it has the entries that were sent. If not, only traces get the event.
        ok: bool,
        /// The follower's last matching entry; if not `ok`, the entry after which it lacks some.
        index: u64,
    },
    /// Raft: the commit index has grown.
    AdvanceCommit { index: u64 },
    /// Raft: more is applied.
    Apply {
        index: u64,
        /// The hash of the state at `index`.
        hash: u64,
    },
    /// Raft: a round of reads begins.
    BeginRead {
        /// Counted from 1 in each term.
        round: u64,
        /// The reads must see at least this entry.
        index: u64,
    },
    /// Raft: a round of reads was acknowledged by a majority.
    ServeRead {
        /// Counted from 1 in each term.
        round: u64,
        /// The reads see at least this entry.
        index: u64,
    },
    /// Raft: a snapshot is about to be written.
    TakeSnapshot {
        /// The last entry that the snapshot covers.
        index: u64,
    },
    /// Raft: a snapshot is about to be sent.
    SendSnapshot { to: NodeId },
    /// Raft: a snapshot has replaced log and state.
    InstallSnapshot { last: EntryId },
    /// Raft: a configuration is committed.
    Members {
        /// The configuration's position in the log.
        index: u64,
        /// The number of voters.
        voters: usize,
    },
    /// Raft: the leader does not take this node into the cluster.
    JoinRefused { reason: String },
    /// Raft: this node is no longer a member.
    Removed,
    /// Raft: leadership is handed over.
    Transfer { to: NodeId },
    /// Raft: this node's state is not that of the others.
    Diverged {
        /// The entry at which it was noticed.
        index: u64,
    },
    /// Raft: the leader hands over, because its disk takes so long to store an entry.
    SlowDisk { ms: u64, majority_ms: u64 },
    /// Raft: a member lacks entries that it has acknowledged in this term.
    FellBack { member: NodeId, acknowledged: u64 },
    /// Raft: the leader proposes to remove a non-voter that has been down for too long.
    Forget { name: NodeName, down_ms: u64 },
    /// The disk is full, or has free space again.
    DiskFull { is_full: bool },
    /// A node was refused because a connected member has the same name.
    NameTaken { id: NodeId, name: NodeName },
    /// A restarted node in broadcast mode can't raise its Lamport clock, because the wall clock
    /// shows an implausible year.
    ImplausibleWallClock { unix_us: u64 },
    /// Lab 1's details, only for traces.
    #[serde(untagged)]
    Broadcast(BroadcastEvent),
    /// Lab 2's events.
    #[serde(untagged)]
    Causal(CausalEvent),
    /// Lab 3's details, only for traces.
    #[serde(untagged)]
    Raft(RaftEvent),
}

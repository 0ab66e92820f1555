//! The messages of raft mode.

use std::collections::BTreeSet;

use bytes::Bytes;
use distdb_protocol::identity::{LeaseId, NodeId, NodeName, PublicKey};
use distdb_protocol::invitation::Ticket;
use distdb_protocol::key::Key;
use distdb_protocol::ops::cluster::{MemberChanged, Settings};
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure, Reason};
use distdb_protocol::ops::placement::{PreferredZone, Pruned};
use distdb_protocol::ops::request::Request;
use distdb_protocol::term::{Index, NUMBER_MAX, Term};
use distdb_store::kv::agents::AgentEnrolRequest;
use distdb_store::kv::outcome::Outcome;
use serde::{Deserialize, Serialize};

use crate::cluster::hello::is_address;
use crate::cluster::joining::Refusal;
use crate::consensus;

/// The maximum length of the reason in a `JoinRefused` message.
const REASON_BYTES_MAX: usize = 1_024;

/// The most leases in one `LeasePoll` message, so that the message fits into a short network frame,
/// and a voter handles it in about 1 ms.
pub(super) const POLLED_LEASES_MAX: usize = 2_048;

/// A message between two nodes in raft mode. Variants are encoded by position, so add new ones only
/// at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// A message of the Raft algorithm itself.
    Raft(consensus::message::Message),
    /// Forwards a client's request to the leader.
    Ask {
        /// The sender's number for this request, which the answer repeats.
        ask: u64,
        /// The term in which the sender believes the receiver to be the leader. If that is wrong,
        /// the receiver answers `NotLeader`.
        ///
        /// For an [`Ask::Read`], the term also shows that the sender still follows this leader. So
        /// the sender counts toward the majority that must confirm a linearizable read.
        term: Term,
        what: Ask,
    },
    /// The leader's answer to a forwarded request ([`Message::Ask`]).
    Answer {
        /// The number of the request that this answers.
        ask: u64,
        outcome: Answered,
    },
    /// Forwards a new node's request to join the cluster to the leader.
    Join(Newcomer),
    /// The leader refuses a join request that the receiver has forwarded.
    JoinRefused(Box<Newcomer>, Refusal),
    /// Asks the leader whether the waiting request for the lock `name` with the fencing token
    /// `token` was granted or has ended. A node sends this when it lags, and so would learn that
    /// late from the log.
    AskClaim { name: Key, token: u64 },
    /// The leader tells a lagging node, in answer to `AskClaim`, that the lock request with the
    /// fencing token `token` no longer waits. As of `revision`, it has either got the lock
    /// (`is_granted`) or ended without it. A request that still waits gets no answer.
    ClaimDecided { token: u64, is_granted: bool, revision: u64 },
    /// A leader's message to a voter about lease renewals, which bypass the Raft log. Voters keep
    /// the renewals in memory, so that the next leader can collect them. This message either
    /// delivers renewals or collects them.
    LeasePoll(LeasePoll),
    /// A voter's answer to a `LeasePoll`. If the leader asked for renewal times, `ages_ms` has the
    /// time since each lease was last renewed; otherwise it is empty.
    LeasePolled { term: Term, number: u64, ages_ms: Vec<u64> },
    /// Lists the agents (enrolled nodes that are not members) that are connected to the sender.
    /// Each is identified by the index of the log entry that enrolled it.
    ConnectedAgents(BTreeSet<u64>),
    /// Asks the leader to enrol an agent under a name that another agent has. The old agent is
    /// replaced only if it has been away for the given milliseconds.
    ReplaceAgent(Box<AgentEnrolRequest>, u64),
    /// A `Join` of a node that runs with `--observer`.
    JoinAsObserver(Newcomer),
}

/// A leader's request that the voters record the renewal of `leases`, or report when they were last
/// renewed. These renewals are kept only in memory, not in the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasePoll {
    pub term: Term,
    /// The sequence number of this request, which the voters' answers repeat. It starts at 1 in
    /// each term.
    pub number: u64,
    pub question: LeaseQuestion,
    pub leases: Vec<LeaseId>,
}

/// What a [`LeasePoll`] asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseQuestion {
    /// The receiver should record that the leases in `LeasePoll::leases` were just renewed.
    Remember,
    /// The receiver should report how long ago each lease in `LeasePoll::leases` was renewed.
    ///
    /// `applied` is the leader's applied index. A receiver that is behind it may not know all the
    /// leases yet. It then stays silent, because guessing would prolong them.
    Recall { applied: Index },
}

/// A page of leases in the order of their ids: up to `count`, from `start` or from the first lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRange {
    pub start: Option<LeaseId>,
    pub count: usize,
}

/// A node that asks to join the cluster, with the ticket that shows its invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newcomer {
    pub node: NodeId,
    pub name: NodeName,
    pub key: PublicKey,
    /// The address at which peers can reach the node, as `host:port`.
    pub address: String,
    pub ticket: Ticket,
    /// Whether the node runs with `--observer`. Between members, the kind of message says so.
    #[serde(skip)]
    pub is_observer: bool,
}

/// A request that a node forwards, because only the leader can execute it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Append this encoded [`distdb_store::kv::command::Proposal`] to the log.
    Propose(Bytes),
    /// Report the commit index, as the read index of a linearizable read (Raft thesis §6.4).
    Read,
    /// Execute an administrative request, such as a membership change.
    Lead(Box<Request>),
    /// Append `command` to the log, but only if the leader's access rules have the hash `rules`.
    /// The sender authorized the write under the rules with that hash, which may be outdated.
    ProposeUnder { rules: u64, command: Bytes },
    /// Report the read index for a linearizable read, and the remaining TTLs of these leases.
    LeaseTimes(LeaseRange),
}

/// The leader's answer to an [`Ask`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answered {
    /// The command was applied.
    Applied {
        /// The effect of the command.
        outcome: Outcome,
        /// Whether the command repeated an earlier request, and so was not executed again.
        duplicate: bool,
        /// The revision after the command.
        revision: u64,
    },
    /// The read index: everything that was committed before the request is at or before it.
    ReadAt(Index),
    /// The result of a membership change, or of its dry run.
    Member(MemberChanged),
    /// The leadership transfer is complete, and the named node leads.
    Transferred(NodeName),
    /// Nothing was done; the request may be sent to another leader.
    NotLeader,
    /// The request failed, and the forwarding node passes the failure on to its client.
    Refused {
        code: ErrorCode,
        applied: Applied,
        /// A human-readable reason.
        message: String,
        /// What the user can do about the failure.
        hint: Option<Box<str>>,
        retry_after_ms: Option<u64>,
    },
    /// The answer to a change of the cluster's settings: the resulting target number of voters, and
    /// the cluster version.
    Settings(Settings),
    /// The read index for a linearizable read, and the remaining milliseconds of each requested
    /// lease, ordered by lease id.
    LeaseTimes(Index, Vec<(LeaseId, u64)>),
    /// The result of a `member_prune` request, which removes absent members.
    Pruned(Pruned),
    /// The result of a `leader_zone` request: the zone in which the leader should preferably run.
    LeaderZone(PreferredZone),
    /// A promotion is refused, with this message, because the member is a voter.
    AlreadyVoter(String),
}

/// The cluster version from which all members can read [`Answered::AlreadyVoter`].
const ALREADY_VOTER_VERSION: u32 = 7;

impl Answered {
    /// Converts a failure to the form in which the leader sends it to the client's node.
    pub(super) fn refused(failure: Failure) -> Self {
        let Failure { code, applied, reason, message, hint, retry_after_ms, .. } = failure;
        if reason == Some(Reason::AlreadyVoter) {
            return Self::AlreadyVoter(message);
        }
        Self::Refused {
            code,
            applied: applied.unwrap_or(Applied::No),
            message,
            hint,
            retry_after_ms,
        }
    }

    /// Returns this answer in a form that every member of a cluster at `version` can read.
    pub(super) fn for_version(self, version: u32) -> Self {
        if version < ALREADY_VOTER_VERSION
            && let Self::AlreadyVoter(message) = self
        {
            return Self::refused(Failure::bad_request(message));
        }
        self
    }
}

impl From<consensus::message::Message> for Message {
    fn from(message: consensus::message::Message) -> Self {
        Self::Raft(message)
    }
}

impl Message {
    /// Returns false if the message's term is so far ahead of the receiver's `term` that only a
    /// faulty peer can have sent it.
    pub fn is_believable(&self, term: Term) -> bool {
        match self {
            Self::Raft(message) => message.is_believable(term),
            Self::Ask { term: theirs, .. }
            | Self::LeasePoll(LeasePoll { term: theirs, .. })
            | Self::LeasePolled { term: theirs, .. } => theirs.is_believable(term),
            Self::Answer { .. }
            | Self::Join(_)
            | Self::JoinAsObserver(_)
            | Self::JoinRefused(..) => true,
            Self::AskClaim { .. } | Self::ClaimDecided { .. } => true,
            Self::ConnectedAgents(_) | Self::ReplaceAgent(..) => true,
        }
    }

    /// Whether the message's numbers, lengths and addresses are within what a correct node sends.
    pub fn is_plausible(&self) -> bool {
        match self {
            Self::Raft(message) => message.is_plausible(),
            Self::Ask { term, .. } => term.0 < NUMBER_MAX,
            Self::Answer {
                outcome: Answered::ReadAt(index) | Answered::LeaseTimes(index, _),
                ..
            } => index.0 < NUMBER_MAX,
            Self::Answer { .. } | Self::AskClaim { .. } => true,
            Self::ConnectedAgents(_) | Self::ReplaceAgent(..) => true,
            Self::ClaimDecided { revision, .. } => *revision < NUMBER_MAX,
            Self::LeasePoll(poll) => poll.leases.len() <= POLLED_LEASES_MAX,
            Self::LeasePolled { ages_ms, .. } => ages_ms.len() <= POLLED_LEASES_MAX,
            Self::Join(who) | Self::JoinAsObserver(who) => is_address(&who.address),
            Self::JoinRefused(who, why) => {
                is_address(&who.address) && why.reason.len() <= REASON_BYTES_MAX
            }
        }
    }
}

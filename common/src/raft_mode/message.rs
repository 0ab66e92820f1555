//! The messages of raft mode.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cluster::hello::is_address;
use crate::cluster::joining::Refusal;
use crate::identity::{LeaseId, NodeId, NodeName, PublicKey};
use crate::invitation::Ticket;
use crate::key::Key;
use crate::kv::agents::AgentEnrolRequest;
use crate::kv::outcome::Outcome;
use crate::ops::cluster::{MemberChanged, Settings};
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::ops::placement::{PreferredZone, Pruned};
use crate::ops::request::Request;
use crate::raft;
use crate::raft::message::NUMBER_MAX;
use crate::term::{Index, Term};

/// The longest reason that is sent.
const REASON_BYTES_MAX: usize = 1_024;

/// The most leases in a poll: it fits into a short frame, and takes a step about a millisecond.
pub(super) const POLLED_LEASES_MAX: usize = 2_048;

/// A message. Add variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// For consensus.
    Raft(raft::message::Message),
    /// Forwards a client's request that only the leader can do.
    Ask {
        /// Numbers the sender's requests; echoed in the answer.
        ask: u64,
        /// The sender's current term, in which the receiver leads. In any other term, the request
        /// is too late. For an [`Ask::Read`], it also counts towards the majority.
        term: Term,
        what: Ask,
    },
    /// The answer to `Ask`.
    Answer {
        /// Copied from the request.
        ask: u64,
        outcome: Answered,
    },
    /// A node has asked the sender to join the cluster.
    Join(Newcomer),
    /// The leader refuses a node that has asked the receiver to join.
    JoinRefused(Box<Newcomer>, Refusal),
    /// The sender lags, and asks whether a claim to a lock was decided. From version 3 on.
    AskClaim { name: Key, token: u64 },
    /// The answer to `AskClaim` if the claim was granted or has ended by this revision.
    ClaimDecided { token: u64, is_granted: bool, revision: u64 },
    /// From version 3 on.
    LeasePoll(LeasePoll),
    /// The answer to a `LeasePoll`; to a recall, with the time since each lease was renewed.
    LeasePolled { term: Term, number: u64, ages_ms: Vec<u64> },
    /// The entries that have enrolled the agents which are connected to the sender. It goes to any
    /// peer whose hello announces version 4.
    #[doc(hidden)]
    ConnectedAgents(BTreeSet<u64>),
    /// Asks the leader to enrol an agent, if its namesake has been away for so many milliseconds.
    /// From version 4 on.
    #[doc(hidden)]
    ReplaceAgent(Box<AgentEnrolRequest>, u64),
}

/// A leader's question to the voters about unlogged leases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasePoll {
    pub term: Term,
    /// Counted from 1 in each term.
    pub number: u64,
    pub question: LeaseQuestion,
    pub leases: Vec<LeaseId>,
}

/// What a [`LeasePoll`] asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseQuestion {
    /// Count the leases as just renewed.
    Remember,
    /// Report when they were renewed. They exist after the entry `applied`.
    Recall { applied: Index },
}

/// The first `count` leases from an id on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRange {
    pub start: Option<LeaseId>,
    pub count: usize,
}

/// A node that wants to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newcomer {
    pub node: NodeId,
    pub name: NodeName,
    pub key: PublicKey,
    /// Where its peers reach it, `host:port`.
    pub address: String,
    pub ticket: Ticket,
}

/// A request that only the leader can do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Append a [`crate::kv::command::Proposal`].
    Propose(Bytes),
    /// Report the current commit index of the cluster (thesis §6.4).
    Read,
    /// Do an operation that only the leader does.
    Lead(Box<Request>),
    /// As `Propose`, but only if the access rules still have this digest. From version 3 on.
    ProposeUnder { rules: u64, command: Bytes },
    /// As `Read`, and report how long these leases still last. From version 3 on.
    LeaseTimes(LeaseRange),
}

/// The leader's answer to an [`Ask`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answered {
    /// The command was applied.
    Applied {
        /// The effect of the command.
        outcome: Outcome,
        /// Whether an earlier request had already done it.
        duplicate: bool,
        /// The revision after the command.
        revision: u64,
    },
    /// Everything committed before the request is at or before this index.
    ReadAt(Index),
    /// The members were changed, or would be in a dry run.
    Member(MemberChanged),
    /// This node leads now.
    Transferred(NodeName),
    /// Nothing was done; the request may be sent to another leader.
    NotLeader,
    /// The request failed for good.
    Refused {
        code: ErrorCode,
        applied: Applied,
        /// The reason, for people.
        message: String,
        /// What the user can do about it.
        hint: Option<Box<str>>,
        retry_after_ms: Option<u64>,
    },
    /// The settings after the request.
    Settings(Settings),
    /// As `ReadAt`, with the remaining milliseconds of leases, in the order of their ids.
    LeaseTimes(Index, Vec<(LeaseId, u64)>),
    /// From version 3 on.
    Pruned(Pruned),
    /// From version 3 on.
    LeaderZone(PreferredZone),
}

impl Answered {
    /// A failure, in the form in which it is sent to the client's node.
    pub(super) fn refused(failure: Failure) -> Self {
        let Failure { code, applied, message, hint, retry_after_ms, .. } = failure;
        Self::Refused {
            code,
            applied: applied.unwrap_or(Applied::No),
            message,
            hint,
            retry_after_ms,
        }
    }
}

impl From<raft::message::Message> for Message {
    fn from(message: raft::message::Message) -> Self {
        Self::Raft(message)
    }
}

impl Message {
    /// Whether its term is credible for a node in `term`.
    pub fn is_believable(&self, term: Term) -> bool {
        match self {
            Self::Raft(message) => message.is_believable(term),
            Self::Ask { term: theirs, .. }
            | Self::LeasePoll(LeasePoll { term: theirs, .. })
            | Self::LeasePolled { term: theirs, .. } => theirs.is_believable(term),
            Self::Answer { .. } | Self::Join(_) | Self::JoinRefused(..) => true,
            Self::AskClaim { .. } | Self::ClaimDecided { .. } => true,
            Self::ConnectedAgents(_) | Self::ReplaceAgent(..) => true,
        }
    }

    /// Whether a correct node could have sent it.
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
            Self::Join(who) => is_address(&who.address),
            Self::JoinRefused(who, why) => {
                is_address(&who.address) && why.reason.len() <= REASON_BYTES_MAX
            }
        }
    }
}

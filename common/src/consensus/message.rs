//! The messages of consensus.

use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::placement::read_zone;
use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::sizes::ENTRY_BYTES_MAX;
use distdb_protocol::term::{Ballot, EntryId, Index, Match, NUMBER_MAX, Term};
use serde::{Deserialize, Serialize};

use crate::config::{Profile, VotingSettings};
use crate::consensus::log::Entry;
use crate::storage::FreeSpace;

/// The most members that a message may list. No cluster has that many.
const LISTED_MAX: usize = 1_024;

/// A Raft message between two members. Add variants only at the end, because their position is part
/// of the encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// RequestVote (§5.2), or in a pre-vote the question whether one would be granted (thesis
    /// §9.6).
    RequestVote {
        /// The candidate's term; in a pre-vote, the term of the election that it would begin.
        term: Term,
        /// The candidate's last entry.
        last: EntryId,
        /// Whether this is a pre-vote, a regular election, or an election for a leadership
        /// transfer.
        ballot: Ballot,
    },
    /// The answer to `RequestVote`.
    Vote {
        /// The voter's term; in a granted pre-vote, the term of the request.
        term: Term,
        /// The kind of vote that was requested: a pre-vote, a regular election, or an election for
        /// a leadership transfer.
        ballot: Ballot,
        granted: bool,
    },
    /// AppendEntries (§5.3). Without entries it is a heartbeat.
    Append(Append),
    /// The answer to `Append`.
    Appended(Appended),
    /// The leader asks this node to start an election at once (thesis §3.10).
    TimeoutNow {
        /// The leader's term.
        term: Term,
    },
    /// The receiver was removed from the cluster.
    Removed,
    /// Tells the receiver that its replicated state has diverged: after applying the entry `index`,
    /// its hash differs from that of a majority.
    Diverged {
        /// The log index at which the state hashes differ.
        index: Index,
    },
    /// All members have the committed entries up to this index, so the receiver may drop them from
    /// memory.
    Everywhere(Index),
    /// The leader tells an observer which member will relay the log to it. If the leader names
    /// itself, it sends the entries directly.
    FeedFrom(NodeId),
    /// An observer asks its feeder (the member that relays the log to it) for the committed entries
    /// after this index. The feeder answers as soon as it has any.
    Hungry(Index),
    /// Committed entries that a member relays to an observer, in answer to the observer's request
    /// (`Hungry`). The term is the sender's.
    ///
    /// Has no entries if the sender no longer has them in memory. It also has none if they were
    /// already sent.
    Fed(Append),
    /// A heartbeat of the leader that reaches observers indirectly: each member passes it on to the
    /// observers to which it relays the log.
    Relayed(Relayed),
    /// An observer cancels its request for relayed log entries. The receiver stops sending, and
    /// forgets what it has sent, so a new request starts afresh.
    Sated,
    /// An observer complains to the leader that the given member fails to relay the log to it.
    /// `None` means that the observer hears from nobody.
    Unfed(Option<NodeId>),
    /// The sender's health report.
    Health(HealthReport),
    /// The sender offers to take over the leadership, and can reach a majority that can store
    /// writes. It offers this if the leader can't reach such a majority, or if the sender is in the
    /// zone preferred for leaders and the leader is not.
    Volunteer,
    /// An observer tells the leader which members it is connected to. The leader then picks one of
    /// these to relay the log to it.
    Reaches(Vec<NodeId>),
    /// The sender is about to stop.
    Stopping,
    /// How long each listed member has been down or behind. The leader sends this to the voters,
    /// and they pass it on to the next leader, so the times survive a leader change.
    Absent(Vec<(NodeId, MemberAbsence)>),
    /// The sender asks the leader to record the sender's settings, such as its zone, in the
    /// cluster's configuration.
    Profile(Profile),
    /// The sender asks the leader to record the sender's settings in the cluster's configuration.
    /// Unlike `Profile`, it includes the voting settings, such as `--observer`.
    VotingProfile(Profile, VotingSettings),
    /// The answer to `Stopping`.
    StopConfirmed,
    /// Never sent. It keeps the positions of the later variants on the wire.
    Failures(Vec<(NodeId, u32)>),
    /// The recent failures of members, as known to the sender. `counts` holds
    /// `(member, number of failures, time since the last one)`. `uptime` is how long the sender has
    /// been running.
    AgedFailures { uptime: Duration, counts: Vec<(NodeId, u32, Duration)> },
    /// The health report of a member with a slow disk or missing links.
    ImpairedHealth(HealthReport, Impairments),
}

/// For how long a member has been absent, by the leader's clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberAbsence {
    /// How long the member has been down, silent, behind or unreliable.
    pub(super) idle: Duration,
    /// How long the member has been disconnected.
    pub(super) down: Duration,
    /// Whether the member had announced its stop.
    pub(super) has_stopped: bool,
}

/// A member's report of its own health.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    pub(super) progress: MemberProgress,
    pub(super) is_disk_full: bool,
    /// Why the sender can't commit writes. Only a leader sets this.
    pub(super) obstacle: Option<WriteStallCause>,
}

impl HealthReport {
    /// The report of a member which has caught up, and has free space.
    pub const SOUND: Self =
        Self { progress: MemberProgress::CaughtUp, is_disk_full: false, obstacle: None };
}

/// The faults that a member can have even while it keeps up with the log: a slow disk, and missing
/// links to other members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Impairments {
    /// Whether the member's syncs take longer than a second.
    pub(super) is_disk_slow: bool,
    /// The members to which the sender of this report has no connection. The leader uses this to
    /// choose well-connected voters. So the list covers only current and possible future voters.
    ///
    /// Only a voter that is not the leader fills in the list.
    pub(super) unreached: Vec<NodeId>,
}

/// What keeps a leader from committing writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WriteStallCause {
    /// The leader reaches no majority that can store writes.
    NoMajority,
    /// The leader can't commit writes until a voter has caught up, because no majority can store
    /// them without that voter.
    CatchUp,
    /// The leader's quota is used up.
    Quota,
}

/// A heartbeat of the leader that reaches observers indirectly: each member passes it on to the
/// observers to which it relays the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relayed {
    /// The leader's term.
    pub term: Term,
    /// The sequence number of the leader's latest heartbeat. Receivers use it only to recognize
    /// duplicates, and don't acknowledge it.
    pub round: u64,
    /// The leader's commit index.
    pub commit: Index,
    /// The last committed entry that all members have; see [`Message::Everywhere`].
    pub everywhere: Index,
    /// Whether the cluster has disk space for writes; see [`Append::has_space`].
    pub has_space: bool,
    /// The time until the leader next sends a heartbeat for members to relay to observers.
    pub interval_ms: u32,
    /// How many members have passed this heartbeat on.
    pub hops: u8,
}

/// The content of AppendEntries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    /// The sender's term.
    pub term: Term,
    /// The id of the entry that precedes `entries`.
    pub prev: EntryId,
    /// The entries to append, in the order of the log.
    pub entries: Vec<Entry>,
    /// The sender's commit index.
    pub commit: Index,
    /// The sequence number of the leader's latest heartbeat; it only grows within a term. The
    /// follower echoes it, so that the leader can confirm its leadership for linearizable reads
    /// (thesis §6.4).
    pub round: u64,
    /// Whether the leader and a majority have disk space for writes.
    ///
    /// It tells a receiver with a full disk what to do with `entries`. If true, it rejects them,
    /// because a majority exists without it. If false, the commit may depend on this receiver, so
    /// it stores those that fit into its emergency disk reserve.
    pub has_space: bool,
}

/// The answer to AppendEntries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Appended {
    /// The follower's term.
    pub term: Term,
    /// The latest heartbeat round that the follower has received.
    pub round: u64,
    /// How far the follower's durable log matches the leader's, or where the logs conflict.
    pub outcome: Match,
    /// A log index and the hash of the follower's state at that index, for the leader to compare
    /// with its own.
    pub checkpoint: Option<(Index, u64)>,
    /// The free space on the follower's disk.
    pub free_space: FreeSpace,
}

impl Message {
    /// Whether this message's term is at most 2^32 ahead of the receiver's own `term`. A larger
    /// jump can only come from a faulty peer, and could make the term overflow. True for messages
    /// without a term.
    pub fn is_believable(&self, term: Term) -> bool {
        let theirs = match self {
            Self::RequestVote { term, .. } | Self::Vote { term, .. } => *term,
            Self::Append(append) | Self::Fed(append) => append.term,
            Self::Appended(appended) => appended.term,
            Self::TimeoutNow { term } => *term,
            Self::Relayed(relayed) => relayed.term,
            Self::Removed
            | Self::Sated
            | Self::Unfed(_)
            | Self::Health(_)
            | Self::Volunteer
            | Self::Stopping
            | Self::Absent(_)
            | Self::Profile(_)
            | Self::VotingProfile(..)
            | Self::StopConfirmed
            | Self::Failures(_)
            | Self::AgedFailures { .. }
            | Self::ImpairedHealth(..)
            | Self::Reaches(_)
            | Self::Diverged { .. }
            | Self::Everywhere(_)
            | Self::FeedFrom(_)
            | Self::Hungry(_) => {
                return true;
            }
        };
        theirs.is_believable(term)
    }

    /// Whether this message passes basic sanity checks: its numbers are within bounds, and the
    /// terms of its entries are in order. Only a faulty node sends a message that fails them.
    pub fn is_plausible(&self) -> bool {
        let id_is_plausible = |id: &EntryId| id.term.0 < NUMBER_MAX && id.index.0 < NUMBER_MAX;
        match self {
            Self::RequestVote { term, last, .. } => {
                term.0 < NUMBER_MAX && id_is_plausible(last) && last.term <= *term
            }
            Self::Vote { term, .. } | Self::TimeoutNow { term } => term.0 < NUMBER_MAX,
            Self::Append(append) | Self::Fed(append) => {
                let terms = append.entries.iter().map(|entry| entry.term);
                let last = terms.clone().next_back().unwrap_or(append.prev.term);
                append.term.0 < NUMBER_MAX
                    && append.commit.0 < NUMBER_MAX
                    && id_is_plausible(&append.prev)
                    && std::iter::once(append.prev.term).chain(terms).is_sorted()
                    && last <= append.term
                    && append.entries.iter().all(|entry| entry.bytes() <= ENTRY_BYTES_MAX)
            }
            Self::Appended(appended) => {
                let outcome = match &appended.outcome {
                    Match::Up(index) => index.0 < NUMBER_MAX,
                    Match::Conflict { prev, hint } => prev.0 < NUMBER_MAX && id_is_plausible(hint),
                };
                appended.term.0 < NUMBER_MAX && outcome
            }
            Self::Diverged { index } | Self::Everywhere(index) | Self::Hungry(index) => {
                index.0 < NUMBER_MAX
            }
            Self::Relayed(Relayed { term, commit, everywhere, interval_ms, .. }) => {
                term.0 < NUMBER_MAX
                    && commit.0 < NUMBER_MAX
                    && everywhere <= commit
                    && *interval_ms > 0
            }
            Self::Health(report) => report.progress != MemberProgress::Down,
            Self::Reaches(members) => members.len() <= LISTED_MAX,
            Self::Absent(members) => {
                members.len() <= LISTED_MAX
                    && members
                        .iter()
                        .all(|(_, absence)| absence.idle.max(absence.down).as_secs() < NUMBER_MAX)
            }
            Self::Failures(members) => members.len() <= LISTED_MAX,
            Self::AgedFailures { counts, .. } => counts.len() <= LISTED_MAX,
            Self::ImpairedHealth(report, impairments) => {
                report.progress != MemberProgress::Down && impairments.unreached.len() <= LISTED_MAX
            }
            Self::Profile(profile) | Self::VotingProfile(profile, _) => {
                profile.zone.as_ref().is_none_or(|zone| read_zone(zone).is_ok())
            }
            Self::Stopping
            | Self::StopConfirmed
            | Self::Removed
            | Self::FeedFrom(_)
            | Self::Sated
            | Self::Unfed(_)
            | Self::Volunteer => true,
        }
    }
}

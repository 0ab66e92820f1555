//! The messages of consensus.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::{Profile, VotingSettings};
use crate::identity::NodeId;
use crate::ops::placement::read_zone;
use crate::ops::status::MemberProgress;
use crate::raft::log::Entry;
use crate::sizes::ENTRY_BYTES_MAX;
use crate::storage::FreeSpace;
use crate::term::{Ballot, EntryId, Index, Match, Term};

/// Higher numbers come only from faulty peers: no cluster gets this far (R25).
pub const NUMBER_MAX: u64 = 1 << 53;

/// The most members in a message: more than a cluster has.
const LISTED_MAX: usize = 1_024;

/// A message. Add variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// RequestVote (§5.2), or in a pre-vote the question whether one would be granted (thesis
    /// §9.6).
    RequestVote {
        /// The candidate's; in a pre-vote, the term of the election that it would begin.
        term: Term,
        /// The candidate's last entry.
        last: EntryId,
        /// Why the election is held.
        ballot: Ballot,
    },
    /// The answer to `RequestVote`.
    Vote {
        /// The voter's; in a granted pre-vote, that of the request.
        term: Term,
        /// Copied from the request.
        ballot: Ballot,
        granted: bool,
    },
    /// AppendEntries (§5.3). Without entries it is a heartbeat.
    Append(Append),
    /// The answer to `Append`.
    Appended(Appended),
    /// The leader asks this node to start an election at once (thesis §3.10).
    TimeoutNow {
        /// The leader's.
        term: Term,
    },
    /// The receiver was removed from the cluster.
    Removed,
    /// The receiver's state at `index` differs from that of the others.
    Diverged {
        /// The index at which the hashes differ.
        index: Index,
    },
    /// All members have the committed entries up to here, so nobody needs them in memory.
    Everywhere(Index),
    /// The leader directs an observer to get its entries from this member, or from the leader
    /// itself.
    FeedFrom(NodeId),
    /// An observer asks for the committed entries after this one, as soon as there are any.
    Hungry(Index),
    /// The answer to `Hungry`. All its entries are committed; the term is the sender's. It has none
    /// if they were dropped, and from version 2 on if they were sent before.
    Fed(Append),
    /// The leader's heartbeat on its way down the tree of observers. From version 2 on.
    Relayed(Relayed),
    /// The receiver stops feeding the sender, and forgets what it has sent. From version 2 on.
    Sated,
    /// An observer reports to the leader that it gets nothing from this feeder, or from anybody.
    /// From version 2 on.
    Unfed(Option<NodeId>),
    /// The sender's progress. This and the next two go only to peers that support version 3.
    Health(HealthReport),
    /// The sender reaches a majority that can store writes. Its leader does not, or is outside the
    /// preferred zone.
    Volunteer,
    /// An observer reports to the leader that only these members can feed it: it has no other
    /// links.
    Reaches(Vec<NodeId>),
    /// The sender is about to stop. This and the next two are sent from version 3 on.
    Stopping,
    /// The absent members: from the leader to the voters, or from one to a new leader.
    Absent(Vec<(NodeId, MemberAbsence)>),
    /// The sender asks the leader to record its settings.
    Profile(Profile),
    /// `Profile` with the settings that it does not encode. From version 4 on.
    VotingProfile(Profile, VotingSettings),
    /// The answer to `Stopping`. This and the next go only to peers that support version 4.
    StopConfirmed,
    /// How often these members have failed lately.
    Failures(Vec<(NodeId, u32)>),
    /// `Failures` with the time since each member's last one, and since the sender's start. This
    /// and the next go only to peers that support version 5.
    AgedFailures { uptime: Duration, counts: Vec<(NodeId, u32, Duration)> },
    /// `Health` of a member that has impairments.
    ImpairedHealth(HealthReport, Impairments),
}

/// For how long a member has been absent, by the leader's clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct MemberAbsence {
    /// How long it has been down, silent, behind or unreliable.
    pub(super) idle: Duration,
    /// How long it has not been connected.
    pub(super) down: Duration,
    /// Whether it had announced its stop.
    pub(super) has_stopped: bool,
}

#[doc(hidden)]
pub use MemberAbsence as Absence;

/// What a member reports of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct HealthReport {
    pub(super) progress: MemberProgress,
    pub(super) is_disk_full: bool,
    /// Only from a leader.
    pub(super) obstacle: Option<WriteStallCause>,
}

impl HealthReport {
    /// The report of a member which has caught up, and has free space.
    pub const SOUND: Self =
        Self { progress: MemberProgress::CaughtUp, is_disk_full: false, obstacle: None };
}

/// The faults of a member that its progress does not show.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Impairments {
    /// Whether its syncs take longer than a second.
    pub(super) is_disk_slow: bool,
    /// Only from a voter that does not lead: the members that it has no link to, and that may vote.
    pub(super) unreached: Vec<NodeId>,
}

/// What keeps a leader from committing writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WriteStallCause {
    /// The leader reaches no majority that can store them.
    NoMajority,
    /// The majority that can store writes includes a voter which is catching up.
    CatchUp,
    /// The leader's quota is used up.
    Quota,
}

/// A heartbeat that feeders pass on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relayed {
    /// The leader's.
    pub term: Term,
    /// The leader's latest round. It tells heartbeats apart, and is not acknowledged.
    pub round: u64,
    /// The leader's commit index.
    pub commit: Index,
    /// As in [`Message::Everywhere`].
    pub everywhere: Index,
    /// As [`Append::has_room`].
    pub has_space: bool,
    /// The time until the next one.
    pub interval_ms: u32,
    /// How many members have passed it on.
    pub hops: u8,
}

/// The content of AppendEntries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    /// The leader's.
    pub term: Term,
    /// The entry before the first one.
    pub prev: EntryId,
    /// In the order of the log.
    pub entries: Vec<Entry>,
    /// The leader's commit index.
    pub commit: Index,
    /// The latest round of reads (thesis §6.4). Never used twice in a term.
    pub round: u64,
    /// Whether the cluster accepts writes. If it has no space for them, a member whose disk is full
    /// still stores these entries: without it there is no majority. This name and
    /// [`Appended::room`] are released, and a field can't have an alias.
    pub has_room: bool,
}

/// The answer to AppendEntries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Appended {
    /// The follower's.
    pub term: Term,
    /// Copied from the request.
    pub round: u64,
    /// Whether the entries are in its log, durably.
    pub outcome: Match,
    /// The follower's last checkpoint: an index, and the hash of its state there.
    pub checkpoint: Option<(Index, u64)>,
    /// The free space on the follower's disk.
    pub room: FreeSpace,
}

impl Message {
    /// Whether its term is credible for a node in `term`.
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

    /// Whether a correct node could have sent it: its numbers are within bounds, its entries in
    /// order.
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
                    && members.iter().all(|(_, it)| it.idle.max(it.down).as_secs() < NUMBER_MAX)
            }
            Self::Failures(members) => members.len() <= LISTED_MAX,
            Self::AgedFailures { counts, .. } => counts.len() <= LISTED_MAX,
            Self::ImpairedHealth(report, impairments) => {
                report.progress != MemberProgress::Down && impairments.unreached.len() <= LISTED_MAX
            }
            Self::Profile(it) | Self::VotingProfile(it, _) => {
                it.zone.as_ref().is_none_or(|zone| read_zone(zone).is_ok())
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

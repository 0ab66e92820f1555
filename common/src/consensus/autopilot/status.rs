//! The input of the autopilot's decisions: one node's view of the cluster and of each member.

use std::time::Duration;

use distdb_protocol::identity::{NodeId, NodeName};

/// One member, as this node sees it.
#[derive(Debug, Clone, Copy)]
pub(in crate::consensus) struct MemberStatus<'a> {
    pub(in crate::consensus) node: NodeId,
    pub(in crate::consensus) name: &'a NodeName,
    /// The member's zone (failure domain). All members without a zone count as being in the same
    /// one, because they might fail together.
    pub(in crate::consensus) zone: Option<&'a str>,
    pub(in crate::consensus) seat: Seat,
    pub(in crate::consensus) condition: Condition,
    pub(in crate::consensus) reliability: Reliability,
    pub(in crate::consensus) grace: Grace,
    /// Whether the member has proved that its disk works, by storing the log entry that the leader
    /// uses as a test before it changes the voters. Always false on nodes other than the leader.
    pub(in crate::consensus) has_passed_trial: bool,
}

/// A member's current role: leader, voter, or a non-voter that may or may not be promoted. The
/// order of the variants breaks ties when voters are chosen, so a current voter is preferred to an
/// equally good non-voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::consensus) enum Seat {
    Leader,
    Voter,
    /// A non-voter that may be promoted.
    Spare,
    /// A non-voter that is never promoted, because it runs with `--observer`.
    Barred,
}

/// A member's present ability to work, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::consensus) enum Condition {
    Sound,
    /// The member has caught up with the log, but it is not connected to some voter, or it is a
    /// non-voter with a slow disk.
    Impaired,
    CatchingUp,
    /// The member's disk has no space for more keys.
    Full,
    Stopping,
    /// The member is disconnected, silent or stalled.
    Down,
}

/// How reliable a member is, judged by its recent failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::consensus) enum Reliability {
    Steady,
    /// The member has been healthy and caught up for only a short time, for example after a clean
    /// restart.
    New,
    /// The member has failed recently, and counts as unreliable for the remaining time `left`.
    /// `flaps` is true if it has failed repeatedly.
    Unreliable {
        left: Duration,
        flaps: bool,
    },
}

/// The state of a member's grace period: the time for which it may be absent before it loses its
/// vote or is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::consensus) enum Grace {
    /// The grace period has not run out. The member is either present, or has been absent only
    /// briefly.
    Running,
    /// A voter has stopped cleanly, and has been down for longer than a restart of its daemon
    /// takes. Its machine may be rebooting.
    Stopped,
    /// The voter keeps failing, or has lagged behind the leader's log for too long. A better
    /// non-voter may now replace it.
    Overdue,
    /// The member has been down or stalled for its whole grace period: `--seat-after` for a voter,
    /// `--forget-after` for a non-voter.
    Over,
}

/// A voter's place that is empty for now, because the voter was demoted and its successor has not
/// been promoted yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::consensus) struct Vacancy {
    pub(in crate::consensus) demoted: NodeId,
    /// The non-voter that was chosen to take over the vote of `demoted`, and whose disk was tested.
    /// `None` if that non-voter has failed since. Also `None` if another leader made the choice.
    pub(in crate::consensus) successor: Option<NodeId>,
}

/// This node's view of the cluster, from which the autopilot decides whom to promote, demote or
/// remove.
///
/// Invariants:
///
/// - `members` is sorted by id, and at most one member is the leader.
/// - Only a voter can be in `unwilling`, or have [`Grace::Stopped`] or [`Grace::Overdue`].
/// - `vacancy` is set only while there are fewer voters than the configured number, `seats`.
#[derive(Debug, Clone, Default)]
pub(in crate::consensus) struct Facts<'a> {
    pub(in crate::consensus) members: Vec<MemberStatus<'a>>,
    /// How many members should vote.
    pub(in crate::consensus) seats: usize,
    pub(in crate::consensus) leader_zone: Option<&'a str>,
    /// Whether the log has a change of the voters that is not committed yet.
    pub(in crate::consensus) is_changing: bool,
    pub(in crate::consensus) vacancy: Option<Vacancy>,
    /// The members that may exit at any moment: they have announced their shutdown, and this node
    /// has confirmed it.
    pub(in crate::consensus) free_to_exit: Vec<NodeId>,
    /// The voters that run with `--observer`, and so should give up their vote.
    pub(in crate::consensus) unwilling: Vec<NodeId>,
    /// The voter that should give up its vote, because an operator has swapped in another member.
    pub(in crate::consensus) swapped: Option<NodeId>,
    /// The names of the removed voters that are being replaced by new nodes with the same names. A
    /// voter position is kept unfilled for each.
    pub(in crate::consensus) reserved: Vec<&'a NodeName>,
    /// A member that has just offered to become the leader. If it is in the preferred zone for
    /// leaders and the current leader is not, the leadership may be transferred to it.
    pub(in crate::consensus) volunteer: Option<NodeId>,
}

impl MemberStatus<'_> {
    pub(super) fn votes(&self) -> bool {
        matches!(self.seat, Seat::Leader | Seat::Voter)
    }

    /// Whether the member is not down. It may still be behind, full or stopping.
    pub(super) fn works(&self) -> bool {
        self.condition < Condition::Down
    }
}

impl<'a> Facts<'a> {
    pub(super) fn assert_invariants(&self) {
        let ids = self.members.iter().map(|member| member.node);
        assert!(ids.is_sorted_by(|one, next| one < next), "each member has one status");
        assert!(self.voters().filter(|voter| voter.seat == Seat::Leader).count() <= 1, "one leads");
        for member in self.members.iter().filter(|member| !member.votes()) {
            assert!(!self.unwilling.contains(&member.node), "only a voter is unwilling");
            assert_ne!(member.grace, Grace::Overdue, "only a voter is overdue");
            assert_ne!(member.grace, Grace::Stopped, "only a voter has a time for a restart");
        }
        let has_free_seat = self.voters().count() < self.seats;
        assert!(self.vacancy.is_none() || has_free_seat, "a vacancy is a free seat");
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &MemberStatus<'a>> + Clone {
        self.members.iter().filter(|member| member.votes())
    }

    pub(super) fn leader(&self) -> Option<&MemberStatus<'a>> {
        self.members.iter().find(|member| member.seat == Seat::Leader)
    }

    pub(super) fn spares(&self) -> impl Iterator<Item = &MemberStatus<'a>> {
        self.members.iter().filter(|member| member.seat == Seat::Spare)
    }
}

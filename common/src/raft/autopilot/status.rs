//! All that the autopilot knows when it decides.

use std::time::Duration;

use crate::identity::{NodeId, NodeName};

/// One member, as this node sees it.
#[derive(Debug, Clone, Copy)]
pub(in crate::raft) struct MemberStatus<'a> {
    pub(in crate::raft) node: NodeId,
    pub(in crate::raft) name: &'a NodeName,
    /// Members without a zone may all be in the same, so they count as one.
    pub(in crate::raft) zone: Option<&'a str>,
    pub(in crate::raft) seat: Seat,
    pub(in crate::raft) condition: Condition,
    pub(in crate::raft) reliability: Reliability,
    pub(in crate::raft) grace: Grace,
    /// Whether it has stored the leader's trial entry. Only the leader knows that.
    pub(in crate::raft) has_passed_trial: bool,
}

/// Whether a member votes, or may. Among equal claims, less is preferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::raft) enum Seat {
    Leader,
    Voter,
    /// A non-voter that may be promoted.
    Spare,
    /// A non-voter with `--observer`.
    Barred,
}

/// What a member can do at the moment. Better is less.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::raft) enum Condition {
    Sound,
    /// It has caught up, but lacks a link to a voter, or is a non-voter with a slow disk.
    Impaired,
    CatchingUp,
    /// Its disk has no space for more keys.
    Full,
    Stopping,
    /// It is disconnected, silent or stalled.
    Down,
}

/// What a member's recent past suggests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::raft) enum Reliability {
    Steady,
    /// It has not been fit for long, as after a clean restart.
    New,
    /// It has failed, and is on probation for so much longer.
    Unreliable {
        left: Duration,
        flaps: bool,
    },
}

/// How much is left of the time that an absent member gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::raft) enum Grace {
    Running,
    /// A voter has stopped cleanly, and has been down for longer than a restart of its daemon
    /// takes. Its machine may be rebooting.
    Stopped,
    /// A voter has used it up by flapping, or by staying behind.
    Overdue,
    /// It has been down or stalled for all of it: `--seat-after`, or for a non-voter
    /// `--forget-after`.
    Over,
}

/// A seat that is empty because a voter was demoted before its successor was promoted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::raft) struct Vacancy {
    pub(in crate::raft) demoted: NodeId,
    /// The observer that passed the trial for the seat, unless it has failed since. Only the leader
    /// that began the move knows it.
    pub(in crate::raft) successor: Option<NodeId>,
}

/// The cluster, as this node sees it.
///
/// Invariants: the members are in the order of their ids, and at most one leads. Only voters are
/// `unwilling`, stopped or overdue. There is a `vacancy` only while a seat is free.
#[derive(Debug, Clone, Default)]
pub(in crate::raft) struct Facts<'a> {
    pub(in crate::raft) members: Vec<MemberStatus<'a>>,
    /// How many members should vote.
    pub(in crate::raft) seats: usize,
    pub(in crate::raft) leader_zone: Option<&'a str>,
    /// Whether a change of the voters is not committed yet.
    pub(in crate::raft) is_changing: bool,
    pub(in crate::raft) vacancy: Option<Vacancy>,
    /// The members whose stop this node has confirmed, so that they may exit at any moment.
    pub(in crate::raft) free_to_exit: Vec<NodeId>,
    /// The voters that have `--observer`.
    pub(in crate::raft) unwilling: Vec<NodeId>,
    /// The voter that an operator has swapped for another.
    pub(in crate::raft) swapped: Option<NodeId>,
    /// The names for which a seat is kept.
    pub(in crate::raft) reserved: Vec<&'a NodeName>,
    /// A member that has just offered to lead.
    pub(in crate::raft) volunteer: Option<NodeId>,
}

impl MemberStatus<'_> {
    pub(super) fn votes(&self) -> bool {
        matches!(self.seat, Seat::Leader | Seat::Voter)
    }

    pub(super) fn works(&self) -> bool {
        self.condition < Condition::Down
    }
}

impl<'a> Facts<'a> {
    pub(super) fn assert_invariants(&self) {
        let ids = self.members.iter().map(|member| member.node);
        assert!(ids.is_sorted_by(|one, next| one < next), "each member has one status");
        assert!(self.voters().filter(|it| it.seat == Seat::Leader).count() <= 1, "one leads");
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

//! Rule 1: the members' claims, and who gets the seats.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::raft::autopilot::status::{Condition, Facts, Grace, MemberStatus, Reliability, Seat};

/// How much a member should vote. It matters more than zones. Better is less.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claim {
    Firm,
    Outgoing,
    New,
    /// A voter that may be rebooting. It gives way only to a sound observer.
    Stopped,
    Impaired,
    Overdue,
    /// With the rest of its probation.
    Unreliable(Duration),
    /// It runs, but a majority can't count on it. An observer has no claim then.
    Unfit,
    Gone,
}

/// What the claims are based on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Basis {
    /// A voter keeps its claim until its time is over, so that a restart moves no vote.
    Incumbency,
    /// Only the present counts, for voters too.
    Present,
    /// As `Incumbency`, once the observers have caught up and served their probations.
    Future,
}

pub(super) fn claim(facts: &Facts<'_>, member: &MemberStatus<'_>, basis: Basis) -> Claim {
    if !member.votes() {
        return if basis == Basis::Future { future_claim(member) } else { present_claim(member) };
    }
    let is_outgoing = facts.swapped == Some(member.node) || facts.unwilling.contains(&member.node);
    let by_time = match member.grace {
        Grace::Over => Claim::Gone,
        Grace::Overdue => Claim::Overdue,
        Grace::Stopped => Claim::Stopped,
        Grace::Running if is_outgoing => Claim::Outgoing,
        Grace::Running => Claim::Firm,
    };
    if basis == Basis::Present { by_time.max(present_claim(member)) } else { by_time }
}

fn present_claim(member: &MemberStatus<'_>) -> Claim {
    match (member.condition, member.reliability) {
        // A leader goes last: that needs an election, for which a stop may leave no time.
        (Condition::Stopping, _) if member.seat == Seat::Leader => Claim::Unfit,
        (Condition::Down | Condition::Stopping, _) => Claim::Gone,
        (Condition::CatchingUp | Condition::Full, _) => Claim::Unfit,
        (_, Reliability::Unreliable { left, .. }) => Claim::Unreliable(left),
        (Condition::Impaired, _) => Claim::Impaired,
        (Condition::Sound, Reliability::New) if !member.votes() => Claim::New,
        (Condition::Sound, Reliability::New | Reliability::Steady) => Claim::Firm,
    }
}

fn future_claim(spare: &MemberStatus<'_>) -> Claim {
    match spare.condition {
        Condition::Sound | Condition::CatchingUp => Claim::Firm,
        Condition::Impaired => Claim::Impaired,
        Condition::Full | Condition::Stopping | Condition::Down => Claim::Gone,
    }
}

/// The observers that have a claim.
pub(super) fn candidates<'f, 'a>(
    facts: &'f Facts<'a>,
    basis: Basis,
) -> impl Iterator<Item = &'f MemberStatus<'a>> {
    facts.spares().filter(move |spare| claim(facts, spare, basis) < Claim::Unfit)
}

/// The voters and candidates that should have so many seats, the best first.
pub(super) fn wanted_voters<'f, 'a>(
    facts: &'f Facts<'a>,
    seats: usize,
    basis: Basis,
) -> Vec<&'f MemberStatus<'a>> {
    let mut all = rank(facts, facts.voters().chain(candidates(facts, basis)), basis);
    all.truncate(seats);
    all
}

/// Orders members by their claims, and equal ones so that each is from a zone that has the fewest
/// so far. So in any first part, the largest zone has as few as possible. Among equal zones, the
/// leader's comes first, and then those with present voters.
pub(super) fn rank<'f, 'a>(
    facts: &Facts<'_>,
    members: impl Iterator<Item = &'f MemberStatus<'a>>,
    basis: Basis,
) -> Vec<&'f MemberStatus<'a>> {
    let mut members: Vec<_> = members.map(|it| (claim(facts, it, basis), it)).collect();
    members.sort_by_key(|(claim, it)| {
        let has_failed = matches!(it.reliability, Reliability::Unreliable { .. });
        (*claim, it.seat, it.condition, has_failed, Reverse((it.has_passed_trial, it.node)))
    });
    let mut counts: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let mut keyed = Vec::with_capacity(members.len());
    for (claim, member) in members {
        let position_in_zone = counts.entry(member.zone).or_default();
        *position_in_zone += 1;
        let is_elsewhere = facts.leader_zone.is_some() && member.zone != facts.leader_zone;
        keyed.push(((claim, *position_in_zone, is_elsewhere), member));
    }
    // The sort is stable, so the first order breaks ties.
    keyed.sort_by_key(|(key, _)| *key);
    keyed.into_iter().map(|(_, member)| member).collect()
}

//! Ranks the members by their claims to a vote, and selects the voters. This is rule 1 of the
//! [autopilot](super).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::raft::autopilot::status::{Condition, Facts, Grace, MemberStatus, Reliability, Seat};

/// A member's rank in the choice of voters, from best to worst. It takes precedence over the spread
/// across zones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claim {
    Firm,
    Outgoing,
    New,
    /// A voter that has stopped cleanly, and may be rebooting. Only a healthy observer replaces it.
    Stopped,
    Impaired,
    Overdue,
    /// A member on probation after a failure, with the time that is left of the probation.
    Unreliable(Duration),
    /// The member runs, but a majority can't count on it. An unfit observer is no candidate.
    Unfit,
    Gone,
}

/// The point of view from which the members' claims to a vote are computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Basis {
    /// A voter keeps its claim until its grace period ends, so that a restart moves no vote.
    Incumbency,
    /// Voters get no grace period: they are ranked by their present state, as observers are.
    Present,
    /// Like `Incumbency`, but as if the observers had caught up and finished their probations.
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
        // Rank a stopping leader above other stopping voters. Replacing it needs an election, for
        // which a stop may leave no time.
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

/// The observers that are fit to be promoted.
pub(super) fn candidates<'f, 'a>(
    facts: &'f Facts<'a>,
    basis: Basis,
) -> impl Iterator<Item = &'f MemberStatus<'a>> {
    facts.spares().filter(move |spare| claim(facts, spare, basis) < Claim::Unfit)
}

/// Returns the members that should vote if there are `seats` votes, the best first.
pub(super) fn wanted_voters<'f, 'a>(
    facts: &'f Facts<'a>,
    seats: usize,
    basis: Basis,
) -> Vec<&'f MemberStatus<'a>> {
    let mut all = rank(facts, facts.voters().chain(candidates(facts, basis)), basis);
    all.truncate(seats);
    all
}

/// Orders members by their claims, the best first.
///
/// Among equal claims, the next member comes from the zone that has the fewest members so far. So
/// in any prefix of the result, the largest zone is as small as the claims allow. Among equal
/// zones, the zone that is configured for leaders comes first, and then those with current voters.
pub(super) fn rank<'f, 'a>(
    facts: &Facts<'_>,
    members: impl Iterator<Item = &'f MemberStatus<'a>>,
    basis: Basis,
) -> Vec<&'f MemberStatus<'a>> {
    let mut members: Vec<_> = members.map(|member| (claim(facts, member, basis), member)).collect();
    members.sort_by_key(|(claim, member)| {
        let has_failed = matches!(member.reliability, Reliability::Unreliable { .. });
        (
            *claim,
            member.seat,
            member.condition,
            has_failed,
            Reverse((member.has_passed_trial, member.node)),
        )
    });
    let mut counts: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let mut keyed = Vec::with_capacity(members.len());
    for (claim, member) in members {
        let position_in_zone = counts.entry(member.zone).or_default();
        *position_in_zone += 1;
        let is_elsewhere = facts.leader_zone.is_some() && member.zone != facts.leader_zone;
        keyed.push(((claim, *position_in_zone, is_elsewhere), member));
    }
    // This sort is stable, so the previous sort breaks its ties.
    keyed.sort_by_key(|(key, _)| *key);
    keyed.into_iter().map(|(_, member)| member).collect()
}

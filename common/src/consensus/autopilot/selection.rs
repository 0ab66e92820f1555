//! Ranks the members by their claims to a vote, and selects the voters. This is rule 1 of the
//! [autopilot](super).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::consensus::autopilot::status::{
    Condition, Facts, Grace, MemberStatus, Reliability, Seat,
};

/// How good a choice a member is as a voter, from best to worst. When voters are chosen, this rank
/// matters more than spreading them across zones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claim {
    Firm,
    Outgoing,
    New,
    /// A voter that has shut down cleanly, and may just be rebooting. It loses its vote only to a
    /// healthy non-voter, not to an impaired or unreliable one.
    Stopped,
    Impaired,
    Overdue,
    /// The rank of a member that has failed recently. It holds the time until the member counts as
    /// reliable again.
    Unreliable(Duration),
    /// The member runs, but can't be relied on as a voter, for example because it is behind or its
    /// disk is full. An observer with this rank is not a candidate for promotion.
    Unfit,
    Gone,
}

/// How to judge the members' health when choosing voters: with a grace period for absent voters,
/// strictly as it is now, or as it is expected to become.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Basis {
    /// Rank an absent voter as if it were healthy until its grace period ends, so that a mere
    /// restart does not change the voters.
    Incumbency,
    /// When choosing voters, judge every member by its health right now. A voter that is down gets
    /// no grace period in which to return.
    Present,
    /// Predict which non-voters will be promoted later, by assuming that they have caught up and
    /// had no recent failures. Voters are judged as with `Incumbency`.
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
        // A stopping leader gets `Unfit`, which ranks above the `Gone` of other stopping voters, so
        // it is replaced last. Replacing it needs an election, and there may be no time for one
        // before it exits.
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

/// Returns the up to `seats` members that should be the voters, the best first.
pub(super) fn wanted_voters<'f, 'a>(
    facts: &'f Facts<'a>,
    seats: usize,
    basis: Basis,
) -> Vec<&'f MemberStatus<'a>> {
    let mut all = rank(facts, facts.voters().chain(candidates(facts, basis)), basis);
    all.truncate(seats);
    all
}

/// Orders members by how good a choice they are as voters (their [`Claim`]), the best first.
///
/// Members with equal claims are spread over the zones: the next one comes from the zone that has
/// the fewest members so far. So however many are taken from the front, the largest zone is as
/// small as the claims allow. On a tie between zones, the zone that is configured for leaders comes
/// first, and then zones with current voters.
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
    // This sort is stable, so members with equal keys keep the order from the first sort above.
    keyed.sort_by_key(|(key, _)| *key);
    keyed.into_iter().map(|(_, member)| member).collect()
}

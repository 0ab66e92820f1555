//! The pure function that chooses the voters. Promotion, demotion, swaps and `health` all call it,
//! so none of them contradicts another.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::NodeId;

/// A voter, or a member that could become one.
#[derive(Debug, Clone, Copy)]
pub(super) struct VoterCandidate<'a> {
    pub(super) node: NodeId,
    /// Members without a zone may all be in the same, so they count as one.
    pub(super) zone: Option<&'a str>,
    pub(super) fitness: VoterFitness,
    pub(super) rank: VoterTieBreakRank,
    /// How long it has not worked.
    pub(super) idle: Duration,
}

/// What matters more than zones. Better is less.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum VoterFitness {
    Fit,
    /// The member does not work at the moment, or is unreliable.
    Failing,
    /// An operator has swapped the member for another, or has declared it an observer.
    Outgoing,
    /// The member is to be replaced: it has been absent for long, or its stop would end the majority.
    Away,
}

/// What matters less than zones. Better is less.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum VoterTieBreakRank {
    Leader,
    Voter,
    LaggingVoter,
    /// The non-voter whose promotion is being considered.
    Applicant,
    Observer,
}

/// Chooses up to `seats` voters, each from a zone that has the fewest so far. So the largest zone
/// has as few as possible, and holds a majority only if it must. Among equal zones, `leader_zone`
/// comes first, and then those with present voters.
pub(super) fn choose_voters(
    seats: usize,
    leader_zone: Option<&str>,
    mut candidates: Vec<VoterCandidate<'_>>,
) -> BTreeSet<NodeId> {
    candidates.sort_by_key(|it| (it.fitness, it.rank, it.idle, Reverse(it.node)));
    let mut counts: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let keyed = candidates.iter().map(|it| {
        let position_in_zone = counts.entry(it.zone).or_default();
        *position_in_zone += 1;
        let is_elsewhere = leader_zone.is_some() && it.zone != leader_zone;
        ((it.fitness, *position_in_zone, is_elsewhere), it.node)
    });
    let mut keyed: Vec<_> = keyed.collect();
    // The sort is stable, so the ranks break ties.
    keyed.sort_by_key(|(key, _)| *key);
    keyed.into_iter().take(seats).map(|(_, node)| node).collect()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const ZONES: &[&str] = &["a", "b", "c", "d"];

    proptest! {
        #[test]
        fn no_other_choice_has_a_smaller_largest_zone(
            zones in vec(select(ZONES), 1..12),
            seats in 1_usize..8,
            preferred in option::of(select(ZONES)),
        ) {
            let all = candidates(&zones, &(0..3).map(NodeId).collect());
            let chosen = choose_voters(seats, preferred, all.clone());
            let members = |zone: &'static str| all.iter().filter(move |it| it.zone == Some(zone));
            let voters = |zone| members(zone).filter(|it| chosen.contains(&it.node)).count();
            let largest = ZONES.iter().copied().map(voters).max().expect("there are zones");
            let with_fewer: usize = ZONES.iter().map(|it| members(it).count().min(largest - 1)).sum();
            prop_assert_eq!(chosen.len(), seats.min(zones.len()));
            prop_assert!(with_fewer < chosen.len());
        }

        /// go-dqlite#268: a demotion that ignored zones undid each promotion.
        #[test]
        fn promotions_and_demotions_come_to_an_end(
            zones in vec(select(ZONES), 7..12),
            seats in 1_usize..8,
            preferred in option::of(select(ZONES)),
        ) {
            let mut voters: BTreeSet<_> = (0..).take(seats).map(NodeId).collect();
            for _ in 0..seats {
                let wanted = choose_voters(seats, preferred, candidates(&zones, &voters));
                voters.extend(wanted.difference(&voters).next().copied());
                let mut crowd = candidates(&zones, &voters);
                crowd.retain(|it| it.rank == VoterTieBreakRank::Voter);
                voters = choose_voters(seats, preferred, crowd);
            }
            prop_assert_eq!(choose_voters(seats, preferred, candidates(&zones, &voters)), voters);
        }
    }

    fn candidates(
        zones: &[&'static str],
        voters: &BTreeSet<NodeId>,
    ) -> Vec<VoterCandidate<'static>> {
        let all = (0..).map(NodeId).zip(zones).map(|(node, zone)| VoterCandidate {
            node,
            zone: Some(*zone),
            fitness: VoterFitness::Fit,
            rank: if voters.contains(&node) {
                VoterTieBreakRank::Voter
            } else {
                VoterTieBreakRank::Observer
            },
            idle: Duration::ZERO,
        });
        all.collect()
    }
}

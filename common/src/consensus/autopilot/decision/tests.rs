//! Tests `decide` by itself, on arbitrary facts.

use std::sync::LazyLock;
use std::time::Duration;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::consensus::autopilot::status::Vacancy;

const ZONES: &[&str] = &["a", "b", "c", "d"];

static NAMES: LazyLock<Vec<NodeName>> =
    LazyLock::new(|| (0..12).map(|n| format!("n{n}").parse().expect("a name")).collect());

proptest! {
    #[test]
    fn no_other_choice_has_a_smaller_largest_zone(
        zones in vec(select(ZONES), 3..12),
        seats in 1_usize..8,
        leader_zone in option::of(select(ZONES)),
    ) {
        let mut facts = Facts { seats, leader_zone, ..sound(&zones, 3) };
        settle(&mut facts);
        let members = |zone: &'static str| {
            facts.members.iter().filter(move |member| member.zone == Some(zone))
        };
        let voters = |zone| members(zone).filter(|member| member.votes()).count();
        let largest = ZONES.iter().copied().map(voters).max().expect("there are zones");
        let with_fewer: usize =
            ZONES.iter().map(|zone| members(zone).count().min(largest - 1)).sum();
        prop_assert_eq!(facts.voters().count(), seats.min(zones.len()));
        prop_assert!(with_fewer < facts.voters().count());
        prop_assert_eq!(decide(&facts).pending, None);
    }

    /// go-dqlite#268: a demotion that ignored zones undid each promotion.
    #[test]
    fn the_steps_end_and_keep_a_working_majority(
        members in vec((select(ZONES), condition(), reliability(), any::<bool>()), 3..12),
        voters in 1_usize..8,
        seats in 1_usize..8,
        leader_zone in option::of(select(ZONES)),
    ) {
        let zones: Vec<_> = members.iter().map(|member| member.0).collect();
        let mut facts = Facts { seats, leader_zone, ..sound(&zones, voters) };
        for (status, (_, condition, reliability, is_late)) in facts.members.iter_mut().zip(members).skip(1) {
            status.condition = condition;
            status.reliability = reliability;
            if is_late && status.votes() && condition == Condition::Down {
                status.grace = Grace::Over;
            }
        }
        prop_assume!(is_majority(facts.voters(), MemberStatus::works));
        settle(&mut facts);
        let has_dead_voter = facts.voters().any(|voter| voter.grace == Grace::Over);
        prop_assert!(!has_dead_voter || candidates(&facts, Basis::Incumbency).next().is_none());
    }
}

#[test]
fn a_dead_voter_is_demoted_first_but_only_for_a_successor_that_has_passed_the_trial() {
    let mut facts = sound(&["a"; 4], 3);
    facts.members[2].condition = Condition::Down;
    facts.members[2].grace = Grace::Over;
    facts.members[3].has_passed_trial = false;
    assert_eq!(decide(&facts).step, Some(Step::Trial));
    facts.members[3].has_passed_trial = true;
    assert_eq!(settle(&mut facts), [Step::Demote(NodeId(2)), Step::Promote(NodeId(3))]);
}

#[test]
fn a_voter_that_flaps_is_demoted_last_and_only_for_a_reliable_observer() {
    let unreliable = Reliability::Unreliable { left: Duration::from_secs(9), flaps: true };
    let mut facts = sound(&["a"; 4], 3);
    facts.members[2].reliability = unreliable;
    facts.members[2].grace = Grace::Overdue;
    facts.members[3].reliability = Reliability::Unreliable { left: Duration::ZERO, flaps: false };
    assert_eq!(decide(&facts).step, None);
    facts.members[3].reliability = Reliability::New;
    assert_eq!(settle(&mut facts), [Step::Promote(NodeId(3)), Step::Demote(NodeId(2))]);
}

#[test]
fn a_reserved_seat_waits_for_its_name_and_holds_up_no_other_replacement() {
    let mut facts = Facts { seats: 5, reserved: vec![&NAMES[6]], ..sound(&["a"; 7], 4) };
    facts.members[6].condition = Condition::CatchingUp;
    assert_eq!(settle(&mut facts), []);
    facts.members[3].condition = Condition::Down;
    facts.members[3].grace = Grace::Over;
    assert_eq!(settle(&mut facts), [Step::Demote(NodeId(3)), Step::Promote(NodeId(5))]);
    facts.members[6].condition = Condition::Sound;
    assert_eq!(decide(&facts).step, Some(Step::Promote(NodeId(6))));
}

#[test]
fn no_removal_comes_between_a_demotion_and_its_promotion() {
    let mut facts = sound(&["a"; 4], 2);
    facts.members[2].condition = Condition::Down;
    facts.members[2].grace = Grace::Over;
    facts.members[3].has_passed_trial = false;
    assert_eq!(decide(&facts).step, Some(Step::Trial));
}

#[test]
fn a_move_for_a_zone_demotes_a_voter_of_the_largest_zone_however_the_others_are() {
    for condition in [Condition::Impaired, Condition::CatchingUp] {
        let mut facts = sound(&["a", "a", "b", "c"], 3);
        facts.members[2].condition = condition;
        assert_eq!(settle(&mut facts), [Step::Promote(NodeId(3)), Step::Demote(NodeId(1))]);
    }
}

#[test]
fn among_equal_observers_the_first_to_pass_the_trial_is_promoted() {
    for first in [2, 3] {
        let mut facts = sound(&["a"; 4], 2);
        facts.members[5 - first].has_passed_trial = false;
        assert_eq!(decide(&facts).step, Some(Step::Promote(NodeId(first as u64))));
    }
}

#[test]
fn a_surplus_voter_is_one_that_has_failed_recently() {
    for failed in 1..4 {
        let mut facts = sound(&["a"; 4], 4);
        facts.members[failed].reliability =
            Reliability::Unreliable { left: Duration::from_secs(9), flaps: false };
        assert_eq!(settle(&mut facts), [Step::Demote(NodeId(failed as u64))]);
    }
}

#[test]
fn a_voter_that_may_be_rebooting_gives_way_only_to_a_sound_observer() {
    let mut facts = sound(&["a"; 4], 3);
    facts.members[2].condition = Condition::Down;
    facts.members[2].grace = Grace::Stopped;
    facts.members[3].condition = Condition::Impaired;
    assert_eq!(decide(&facts).step, None);
    facts.members[3].reliability = Reliability::Unreliable { left: Duration::ZERO, flaps: false };
    assert_eq!(decide(&facts).step, None);
    facts.members[3].condition = Condition::Sound;
    facts.members[3].reliability = Reliability::New;
    assert_eq!(settle(&mut facts), [Step::Demote(NodeId(2)), Step::Promote(NodeId(3))]);
}

#[test]
fn no_vote_moves_if_the_majority_needs_a_voter_that_is_free_to_exit() {
    let mut facts = sound(&["a"; 4], 3);
    facts.members[1].condition = Condition::Stopping;
    facts.members[2].condition = Condition::Down;
    assert_eq!(decide(&facts).step, Some(Step::Demote(NodeId(2))));
    facts.free_to_exit = vec![NodeId(1)];
    assert_eq!(decide(&facts).step, None);
}

#[test]
fn a_vacancy_goes_to_a_sound_observer_or_the_successor_or_back_to_the_demoted_voter() {
    let mut facts = sound(&["a"; 5], 2);
    facts.vacancy = Some(Vacancy { demoted: NodeId(2), successor: Some(NodeId(3)) });
    facts.members[2].condition = Condition::Down;
    facts.members[3].condition = Condition::Stopping;
    assert!(decide(&facts).delays_stops);
    assert_eq!(decide(&facts).step, Some(Step::Promote(NodeId(4))));
    facts.members[4].condition = Condition::Impaired;
    assert_eq!(decide(&facts).step, Some(Step::Promote(NodeId(3))));
    facts.vacancy = Some(Vacancy { demoted: NodeId(2), successor: None });
    assert_eq!(decide(&facts).step, Some(Step::Promote(NodeId(2))));
}

#[test]
fn during_a_stop_a_vacancy_goes_to_an_observer_that_has_stored_the_demotion() {
    let mut facts = sound(&["a", "b", "c", "c", "a"], 2);
    facts.vacancy = Some(Vacancy { demoted: NodeId(2), successor: Some(NodeId(3)) });
    facts.members[2].condition = Condition::Down;
    facts.members[3].condition = Condition::Impaired;
    facts.members[3].has_passed_trial = false;
    facts.members[4].condition = Condition::Impaired;
    assert_eq!(decide(&facts).step, Some(Step::Promote(NodeId(3))));
    facts.members[1].condition = Condition::Stopping;
    assert_eq!(decide(&facts).step, Some(Step::Promote(NodeId(4))));
    // A node reports this condition to refuse a vote until its `--observer` is recorded.
    facts.members[4].condition = Condition::CatchingUp;
    assert_eq!(decide(&facts).step, Some(Step::Promote(NodeId(3))));
}

/// Four voters need a larger majority than three.
#[test]
fn a_vacancy_stays_if_filling_it_would_end_the_majority() {
    let mut facts = Facts { seats: 4, ..sound(&["a"; 4], 3) };
    facts.vacancy = Some(Vacancy { demoted: NodeId(3), successor: None });
    facts.members[2].condition = Condition::Down;
    facts.members[3].condition = Condition::Down;
    let decision = decide(&facts);
    assert_eq!((decision.step, decision.delays_stops), (None, false));
}

/// Returns the facts of a healthy cluster with three seats, and one member for each of `zones`. The
/// first `voters` members vote, and the first of these leads.
fn sound(zones: &[&'static str], voters: usize) -> Facts<'static> {
    let members = zones.iter().enumerate().map(|(number, zone)| MemberStatus {
        node: NodeId(number as u64),
        name: &NAMES[number],
        zone: Some(zone),
        seat: match number {
            0 => Seat::Leader,
            _ if number < voters => Seat::Voter,
            _ => Seat::Spare,
        },
        condition: Condition::Sound,
        reliability: Reliability::Steady,
        grace: Grace::Running,
        has_passed_trial: true,
    });
    Facts { members: members.collect(), seats: 3, ..Facts::default() }
}

/// Applies the autopilot's steps to `facts` until it has no more, and returns the steps.
fn settle(facts: &mut Facts<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    while let Some(step) = decide(facts).step {
        let changes = match step {
            Step::Promote(node) => vec![(node, Seat::Voter)],
            Step::Demote(node) => vec![(node, Seat::Spare)],
            Step::Transfer(None) => {
                let ranked = rank(facts, facts.voters(), Basis::Present);
                let old =
                    ranked.iter().find(|voter| voter.seat == Seat::Leader).expect("one leads");
                let new =
                    ranked.iter().find(|voter| voter.seat == Seat::Voter).expect("a successor");
                vec![(old.node, Seat::Voter), (new.node, Seat::Leader)]
            }
            Step::Trial | Step::Remove(_) | Step::Transfer(Some(_)) => panic!("{step:?}"),
        };
        for (node, seat) in changes {
            let member =
                facts.members.iter_mut().find(|member| member.node == node).expect("a member");
            member.seat = seat;
            member.grace = Grace::Running;
        }
        steps.push(step);
        assert!(is_majority(facts.voters(), MemberStatus::works), "{steps:?}");
        assert!(steps.len() <= 4 * facts.members.len(), "the votes don't rest: {steps:?}");
    }
    steps
}

fn condition() -> impl Strategy<Value = Condition> {
    use Condition::{CatchingUp, Down, Full, Impaired, Sound, Stopping};
    select(vec![Sound, Sound, Sound, Sound, Impaired, CatchingUp, Full, Stopping, Down])
}

fn reliability() -> impl Strategy<Value = Reliability> {
    let left =
        |seconds| Reliability::Unreliable { left: Duration::from_secs(seconds), flaps: false };
    select(vec![Reliability::Steady, Reliability::Steady, Reliability::New, left(1), left(2)])
}

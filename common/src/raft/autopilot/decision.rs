//! Rules 2 to 8: the next step, and the reason for waiting.

use std::fmt;

use crate::identity::{NodeId, NodeName};
use crate::raft::autopilot::selection::{Basis, Claim, candidates, claim, rank, wanted_voters};
use crate::raft::autopilot::status::{Condition, Facts, Grace, MemberStatus, Reliability, Seat};

/// What follows from the facts.
#[derive(Debug)]
pub(in crate::raft) struct Decision<'a> {
    /// What a leader does next.
    pub(in crate::raft) step: Option<Step>,
    /// The observers that are to be promoted, the next one first.
    pub(in crate::raft) successors: Vec<NodeId>,
    /// Whether the voters that are stopping have to wait for these moves.
    pub(in crate::raft) delays_stops: bool,
    /// Why the next planned stop should wait, if that is so.
    pub(in crate::raft) pending: Option<Pending<'a>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::raft) enum Step {
    /// A vote is to move once the members have stored a recent entry.
    Trial,
    Promote(NodeId),
    Demote(NodeId),
    Remove(Vec<NodeId>),
    /// The leader hands over to this member, or to any.
    Transfer(Option<NodeId>),
}

/// Why the voters are not yet the best that the members allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::raft) enum Pending<'a> {
    Moving,
    Reserved(&'a NodeName),
    ToMove(&'a NodeName),
    FailedRecently { voter: &'a NodeName, spare: &'a NodeName },
    Flaps(&'a NodeName),
}

pub(in crate::raft) fn decide<'a>(facts: &Facts<'a>) -> Decision<'a> {
    facts.assert_invariants();
    let is_urgent = must_replace_stopping(facts);
    let heir = heir_to_vacancy(facts);
    let delays_stops = is_urgent || heir.is_some();
    let (basis, reserved) =
        if is_urgent { (Basis::Present, 0) } else { (Basis::Incumbency, reserved_seats(facts)) };
    let mut successors = wanted_voters(facts, facts.seats - reserved, basis);
    successors.retain(|member| !member.votes());
    let namesake = candidates(facts, basis).find(|it| facts.reserved.contains(&it.name));
    let vote = if let Some(heir) = heir {
        Some(fill_vacancy(facts, heir, successors.first().copied()))
    } else if let Some(namesake) = namesake.filter(|_| reserved > 0) {
        successors = vec![namesake];
        promote(facts, namesake)
    } else {
        move_vote(facts, basis, successors.first().copied(), reserved)
    };
    let step = vote.or_else(|| remove_absent(facts)).or_else(|| yield_to_zone(facts));
    let successors = successors.iter().map(|member| member.node).collect();
    Decision { step, successors, delays_stops, pending: pending(facts) }
}

/// The observers that will be promoted once they have caught up and served their probations.
pub(in crate::raft) fn successors_in_time<'f, 'a>(
    facts: &'f Facts<'a>,
) -> impl Iterator<Item = &'f MemberStatus<'a>> {
    wanted_voters(facts, facts.seats, Basis::Future).into_iter().filter(|member| !member.votes())
}

/// Rule 2.
fn must_replace_stopping(facts: &Facts<'_>) -> bool {
    let is_sound = |it: &MemberStatus<'_>| claim(facts, it, Basis::Present) <= Claim::Outgoing;
    let is_at_risk = facts.voters().any(|voter| voter.condition == Condition::Stopping)
        && is_majority(facts.voters(), MemberStatus::works)
        && !is_majority(facts.voters(), is_sound);
    if !is_at_risk {
        return false;
    }
    let wanted = wanted_voters(facts, facts.seats, Basis::Present);
    let is_move = wanted.len() != facts.voters().count() || wanted.iter().any(|it| !it.votes());
    is_move && is_majority(wanted.into_iter(), |it| it.condition < Condition::Stopping)
}

/// Rule 5: the member that gets a vacated seat, whatever its condition, unless a sound observer can.
fn heir_to_vacancy<'f, 'a>(facts: &'f Facts<'a>) -> Option<&'f MemberStatus<'a>> {
    let vacancy = facts.vacancy?;
    let heir = facts.spares().min_by_key(|spare| {
        (Some(spare.node) != vacancy.successor, spare.node != vacancy.demoted, spare.condition)
    })?;
    is_majority(facts.voters().chain([heir]), MemberStatus::works).then_some(heir)
}

/// Rule 5. `best` is the observer with the best claim.
fn fill_vacancy(
    facts: &Facts<'_>,
    heir: &MemberStatus<'_>,
    best: Option<&MemberStatus<'_>>,
) -> Step {
    let sound = best.filter(|best| claim(facts, best, Basis::Present) <= Claim::New);
    sound.and_then(|sound| promote(facts, sound)).unwrap_or(Step::Promote(heir.node))
}

/// Rule 6: how many of the free seats are kept.
fn reserved_seats(facts: &Facts<'_>) -> usize {
    facts.reserved.len().min(facts.seats.saturating_sub(facts.voters().count()))
}

/// Rule 3.
fn move_vote(
    facts: &Facts<'_>,
    basis: Basis,
    successor: Option<&MemberStatus<'_>>,
    reserved: usize,
) -> Option<Step> {
    let voters = facts.voters().count();
    if voters > facts.seats {
        return demote(facts, least_missed(facts, basis)?, None);
    }
    let successor = successor?;
    if voters + reserved < facts.seats {
        return promote(facts, successor);
    }
    if let Some(down) = last_voter(facts, basis).filter(|voter| !voter.works()) {
        // Promoting first is no way out: if the successor stopped, two of the voters would be down.
        let stays =
            |voter: &MemberStatus<'_>| voter.works() && !facts.free_to_exit.contains(&voter.node);
        let can_commit = is_majority(without(facts, down), stays);
        return demote(facts, down, Some(successor)).filter(|_| can_commit);
    }
    // With one voter more, the seat that is kept would look taken.
    if reserved > 0 { None } else { promote(facts, successor) }
}

/// The voter with the worst claim; but before it one that is down, and then one that is stopping.
fn last_voter<'f, 'a>(facts: &'f Facts<'a>, basis: Basis) -> Option<&'f MemberStatus<'a>> {
    let ranked = rank(facts, facts.voters(), basis).into_iter();
    ranked.max_by_key(|voter| (!voter.works(), voter.condition == Condition::Stopping))
}

fn least_missed<'f, 'a>(facts: &'f Facts<'a>, basis: Basis) -> Option<&'f MemberStatus<'a>> {
    let swapped = facts.voters().find(|voter| Some(voter.node) == facts.swapped);
    let swapped = swapped.filter(|it| is_majority(without(facts, it), MemberStatus::works));
    swapped.or_else(|| last_voter(facts, basis))
}

fn promote(facts: &Facts<'_>, successor: &MemberStatus<'_>) -> Option<Step> {
    assert_eq!(successor.seat, Seat::Spare, "only an observer that may vote is promoted");
    let next = facts.voters().chain([successor]);
    after_trial(facts, next, Some(successor), Step::Promote(successor.node))
}

fn demote(
    facts: &Facts<'_>,
    voter: &MemberStatus<'_>,
    successor: Option<&MemberStatus<'_>>,
) -> Option<Step> {
    assert!(voter.votes(), "only a voter is demoted");
    if voter.seat == Seat::Leader {
        return Some(Step::Transfer(None));
    }
    after_trial(facts, without(facts, voter), successor, Step::Demote(voter.node))
}

/// Rule 4: `step`, if the `next` voters can commit it.
fn after_trial<'f, 'a: 'f>(
    facts: &Facts<'_>,
    next: impl Iterator<Item = &'f MemberStatus<'a>> + Clone,
    successor: Option<&MemberStatus<'_>>,
    step: Step,
) -> Option<Step> {
    // The reserve of a full disk is enough to end a move, but not to begin one.
    let is_leader_full = facts.leader().is_some_and(|it| it.condition == Condition::Full);
    if is_leader_full && successor.is_some() {
        return None;
    }
    let has_passed = |it: &MemberStatus<'_>| it.works() && it.has_passed_trial;
    if successor.is_none_or(has_passed) && is_majority(next.clone(), has_passed) {
        return Some(step);
    }
    is_majority(next, MemberStatus::works).then_some(Step::Trial)
}

/// Rule 7.
fn remove_absent(facts: &Facts<'_>) -> Option<Step> {
    let due = facts.members.iter().filter(|it| !it.votes() && it.grace == Grace::Over);
    let due: Vec<_> = due.map(|member| member.node).collect();
    (!due.is_empty()).then_some(Step::Remove(due))
}

/// Rule 8.
fn yield_to_zone(facts: &Facts<'_>) -> Option<Step> {
    let zone = Some(facts.leader_zone?);
    let leader = facts.leader()?;
    let volunteer = facts.voters().find(|it| Some(it.node) == facts.volunteer)?;
    let is_firm =
        volunteer.condition == Condition::Sound && volunteer.reliability == Reliability::Steady;
    let is_due = is_firm && volunteer.zone == zone && leader.zone != zone;
    is_due.then_some(Step::Transfer(Some(volunteer.node)))
}

fn pending<'a>(facts: &Facts<'a>) -> Option<Pending<'a>> {
    if facts.is_changing || facts.voters().count() > facts.seats {
        return Some(Pending::Moving);
    }
    if reserved_seats(facts) > 0 {
        return Some(Pending::Reserved(facts.reserved[0]));
    }
    if let Some(successor) = successors_in_time(facts).next() {
        return Some(Pending::ToMove(successor.name));
    }
    let failed = facts.voters().find(|it| matches!(it.reliability, Reliability::Unreliable { .. }));
    if let Some((voter, spare)) = failed.zip(candidates(facts, Basis::Future).next()) {
        return Some(Pending::FailedRecently { voter: voter.name, spare: spare.name });
    }
    let mut voters = facts.voters();
    let flapping =
        voters.find(|it| matches!(it.reliability, Reliability::Unreliable { flaps: true, .. }));
    flapping.map(|voter| Pending::Flaps(voter.name))
}

fn without<'f, 'a>(
    facts: &'f Facts<'a>,
    voter: &MemberStatus<'_>,
) -> impl Iterator<Item = &'f MemberStatus<'a>> + Clone + use<'f, 'a> {
    let node = voter.node;
    facts.members.iter().filter(move |other| other.votes() && other.node != node)
}

fn is_majority<'f, 'a: 'f>(
    voters: impl Iterator<Item = &'f MemberStatus<'a>> + Clone,
    is_so: impl Fn(&MemberStatus<'a>) -> bool,
) -> bool {
    voters.clone().filter(|voter| is_so(voter)).count() > voters.count() / 2
}

impl fmt::Display for Pending<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Moving => write!(f, "a vote is moving"),
            Self::Reserved(name) => {
                write!(f, "a vote is reserved for {name}, which is being replaced")
            }
            Self::ToMove(name) => write!(f, "a vote is still to move to {name}"),
            Self::FailedRecently { voter, spare } => {
                write!(f, "{voter} has failed recently, and {spare} may get its vote")
            }
            Self::Flaps(name) => write!(f, "{name} keeps failing, and is on probation"),
        }
    }
}

#[cfg(test)]
mod tests;

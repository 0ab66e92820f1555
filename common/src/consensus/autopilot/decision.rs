//! Chooses the leader's next step, and explains why a planned stop should wait. These are rules 2
//! to 8 of the [autopilot](super).

use std::fmt;

use distdb_protocol::identity::{NodeId, NodeName};

use crate::consensus::autopilot::selection::{
    Basis, Claim, candidates, claim, rank, wanted_voters,
};
use crate::consensus::autopilot::status::{
    Condition, Facts, Grace, MemberStatus, Reliability, Seat,
};

/// The autopilot's conclusions from one node's view of the cluster.
#[derive(Debug)]
pub(in crate::consensus) struct Decision<'a> {
    /// The change of voters, members or leader that the leader should make next; `None` if it can
    /// do nothing now.
    pub(in crate::consensus) step: Option<Step>,
    /// The observers that should be promoted to voters, in the order of their promotion.
    pub(in crate::consensus) successors: Vec<NodeId>,
    /// Whether voters that want to shut down must keep running until other members have replaced
    /// them as voters.
    pub(in crate::consensus) delays_stops: bool,
    /// Why an operator should wait before stopping another member; `None` if no change of the
    /// voters is pending.
    pub(in crate::consensus) pending: Option<Pending<'a>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::consensus) enum Step {
    /// Test the members' disks before changing the voters, by having them store a recent log entry.
    /// A disk can hang unnoticed while nothing is written to it.
    Trial,
    Promote(NodeId),
    Demote(NodeId),
    Remove(Vec<NodeId>),
    /// Transfer the leadership to this member; with `None`, to any voter.
    Transfer(Option<NodeId>),
}

/// A reason why the set of voters may still change. While there is one, an operator should not stop
/// a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::consensus) enum Pending<'a> {
    /// A change of the voters is in progress: it is not committed yet, or a surplus voter has yet
    /// to be demoted.
    Moving,
    /// The voter with this name was removed so that a new node can replace it. The cluster stays
    /// one voter short until that node is promoted.
    Reserved(&'a NodeName),
    /// This observer should become a voter, but has not been promoted yet.
    ToMove(&'a NodeName),
    FailedRecently {
        voter: &'a NodeName,
        spare: &'a NodeName,
    },
    /// The voter with this name has failed several times recently.
    Flaps(&'a NodeName),
}

pub(in crate::consensus) fn decide<'a>(facts: &Facts<'a>) -> Decision<'a> {
    facts.assert_invariants();
    let is_urgent = must_replace_stopping(facts);
    let fallback = fallback_for_vacancy(facts, is_urgent);
    let delays_stops = is_urgent || fallback.is_some();
    let (basis, reserved) =
        if is_urgent { (Basis::Present, 0) } else { (Basis::Incumbency, reserved_seats(facts)) };
    let mut successors = wanted_voters(facts, facts.seats - reserved, basis);
    successors.retain(|member| !member.votes());
    let replacement = candidates(facts, basis).find(|spare| facts.reserved.contains(&spare.name));
    let vote = if let Some(fallback) = fallback {
        Some(fill_vacancy(facts, fallback, successors.first().copied()))
    } else if let Some(replacement) = replacement.filter(|_| reserved > 0) {
        successors = vec![replacement];
        promote(facts, replacement)
    } else {
        move_vote(facts, basis, successors.first().copied(), reserved)
    };
    let step = vote.or_else(|| remove_absent(facts)).or_else(|| transfer_to_leader_zone(facts));
    let successors = successors.iter().map(|member| member.node).collect();
    Decision { step, successors, delays_stops, pending: pending(facts) }
}

/// Returns the observers that will become voters once they have caught up with the log, and any
/// probation (a waiting time after a failure) has ended.
pub(in crate::consensus) fn successors_in_time<'f, 'a>(
    facts: &'f Facts<'a>,
) -> impl Iterator<Item = &'f MemberStatus<'a>> {
    wanted_voters(facts, facts.seats, Basis::Future).into_iter().filter(|member| !member.votes())
}

/// Returns whether voters that are shutting down must be replaced before they may exit.
///
/// That is the case if a majority of the voters is up now, but no healthy majority would be left
/// without them. It also requires that changing the voters can save the majority. See rule 2 in
/// `autopilot.rs`.
fn must_replace_stopping(facts: &Facts<'_>) -> bool {
    let is_sound =
        |voter: &MemberStatus<'_>| claim(facts, voter, Basis::Present) <= Claim::Outgoing;
    let is_at_risk = facts.voters().any(|voter| voter.condition == Condition::Stopping)
        && is_majority(facts.voters(), MemberStatus::works)
        && !is_majority(facts.voters(), is_sound);
    if !is_at_risk {
        return false;
    }
    let wanted = wanted_voters(facts, facts.seats, Basis::Present);
    let is_move =
        wanted.len() != facts.voters().count() || wanted.iter().any(|member| !member.votes());
    is_move && is_majority(wanted.into_iter(), |member| member.condition < Condition::Stopping)
}

/// Picks the non-voter to promote as a last resort, when a voter was demoted and no healthy
/// replacement is available (autopilot rule 5). In order of preference:
///
/// 1. If `is_urgent`, a candidate that has stored the demotion's log entry, which proves that its
///    disk does not hang. `is_urgent` means that a voter is shutting down, so the majority will
///    depend on the new one ([`must_replace_stopping`]).
/// 2. The successor that was planned at the demotion, even if it is unhealthy.
/// 3. The demoted voter itself, even if it is unhealthy.
/// 4. Any other non-voter that may be promoted.
///
/// Returns `None` if no voter is missing, if nobody can be promoted, or if no majority would be up
/// after the promotion.
fn fallback_for_vacancy<'f, 'a>(
    facts: &'f Facts<'a>,
    is_urgent: bool,
) -> Option<&'f MemberStatus<'a>> {
    let vacancy = facts.vacancy?;
    let tested = candidates(facts, Basis::Present).filter(|spare| spare.has_passed_trial);
    let best_tested = tested.min_by_key(|spare| {
        (claim(facts, spare, Basis::Present), Some(spare.node) != vacancy.successor)
    });
    let planned = facts.spares().min_by_key(|spare| {
        (Some(spare.node) != vacancy.successor, spare.node != vacancy.demoted, spare.condition)
    });
    let fallback = best_tested.filter(|_| is_urgent).or(planned)?;
    is_majority(facts.voters().chain([fallback]), MemberStatus::works).then_some(fallback)
}

/// Returns the next step to fill the place of a voter that was demoted (rule 5 in `autopilot.rs`).
///
/// The first choice is `best`, the top-ranked non-voter. It must be healthy, and a majority must be
/// up once it votes. The step promotes it, or first checks that the members' disks can store an
/// entry. If `best` does not qualify, the step promotes `fallback`, which may be unhealthy.
fn fill_vacancy(
    facts: &Facts<'_>,
    fallback: &MemberStatus<'_>,
    best: Option<&MemberStatus<'_>>,
) -> Step {
    let sound = best.filter(|best| claim(facts, best, Basis::Present) <= Claim::New);
    sound.and_then(|sound| promote(facts, sound)).unwrap_or(Step::Promote(fallback.node))
}

/// Returns how many voter positions must stay unfilled for now. When a voter is removed so that a
/// new node with the same name can replace it, its position is reserved for that node (autopilot
/// rule 6).
fn reserved_seats(facts: &Facts<'_>) -> usize {
    facts.reserved.len().min(facts.seats.saturating_sub(facts.voters().count()))
}

/// Returns the next promotion or demotion on the way to the wanted set of voters, or a step that
/// prepares it. Rule 3 in `autopilot.rs` explains the order.
///
/// - `successor`: the non-voter that should become a voter next.
/// - `reserved`: how many voter positions to leave empty for nodes that will replace removed
///   voters.
fn move_vote(
    facts: &Facts<'_>,
    basis: Basis,
    successor: Option<&MemberStatus<'_>>,
    reserved: usize,
) -> Option<Step> {
    let voters = facts.voters().count();
    if voters > facts.seats {
        return demote(facts, surplus_voter(facts, basis)?, None);
    }
    let successor = successor?;
    if voters + reserved < facts.seats {
        return promote(facts, successor);
    }
    if let Some(down) = worst_voter(facts, basis).filter(|voter| !voter.works()) {
        // Demote the voter that is down first, and promote its successor afterwards. If the
        // successor were promoted first and then failed, two voters would be down at once. Wait
        // unless a majority of the other voters will stay up to commit the demotion.
        let stays =
            |voter: &MemberStatus<'_>| voter.works() && !facts.free_to_exit.contains(&voter.node);
        let can_commit = is_majority(without(facts, down), stays);
        return demote(facts, down, Some(successor)).filter(|_| can_commit);
    }
    // To replace a working voter, promote its successor first and demote it afterwards. But wait
    // while a voter position is kept empty for a node that will replace a removed voter. Empty
    // positions are found by counting the voters, so the extra voter would take that one.
    if reserved > 0 { None } else { promote(facts, successor) }
}

/// Returns the voter to demote first: one that is down, else one that is stopping, else the one
/// that ranks lowest in the choice of voters.
fn worst_voter<'f, 'a>(facts: &'f Facts<'a>, basis: Basis) -> Option<&'f MemberStatus<'a>> {
    let ranked = rank(facts, facts.voters(), basis).into_iter();
    ranked.max_by_key(|voter| (!voter.works(), voter.condition == Condition::Stopping))
}

/// Returns the voter to demote when there are more voters than configured. If an operator has asked
/// to swap out a voter, that one is chosen, provided that a majority works without it.
fn surplus_voter<'f, 'a>(facts: &'f Facts<'a>, basis: Basis) -> Option<&'f MemberStatus<'a>> {
    let swapped = facts.voters().find(|voter| Some(voter.node) == facts.swapped);
    let swapped = swapped.filter(|voter| is_majority(without(facts, voter), MemberStatus::works));
    swapped.or_else(|| worst_voter(facts, basis))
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

/// Lets `step`, a promotion or demotion, proceed only once the disks involved are known to work
/// (rule 4 in `autopilot.rs`). An idle disk can hang unnoticed, so members must prove that theirs
/// works by storing a recent log entry.
///
/// The proof is needed from a majority of `next`, the voters after the step. It is also needed from
/// `successor`, the non-voter that is to gain a vote.
///
/// Returns `step` if they have given it, and otherwise [`Step::Trial`], which asks for it. Returns
/// `None` if the change can't succeed now.
fn after_trial<'f, 'a: 'f>(
    facts: &Facts<'_>,
    next: impl Iterator<Item = &'f MemberStatus<'a>> + Clone,
    successor: Option<&MemberStatus<'_>>,
    step: Step,
) -> Option<Step> {
    // Don't begin to bring in a new voter while the leader's disk is full. The disk's emergency
    // reserve is only enough to finish a change of the voters that is already under way.
    let is_leader_full = facts.leader().is_some_and(|leader| leader.condition == Condition::Full);
    if is_leader_full && successor.is_some() {
        return None;
    }
    let has_passed = |member: &MemberStatus<'_>| member.works() && member.has_passed_trial;
    if successor.is_none_or(has_passed) && is_majority(next.clone(), has_passed) {
        return Some(step);
    }
    is_majority(next, MemberStatus::works).then_some(Step::Trial)
}

/// Returns a step that removes from the cluster the non-voters that have been down for longer than
/// their `--forget-after` setting (autopilot rule 7). `None` if there are none.
fn remove_absent(facts: &Facts<'_>) -> Option<Step> {
    let due = facts.members.iter().filter(|member| !member.votes() && member.grace == Grace::Over);
    let due: Vec<_> = due.map(|member| member.node).collect();
    (!due.is_empty()).then_some(Step::Remove(due))
}

/// If the leader is outside the zone that is configured for leaders, returns a transfer of the
/// leadership to a voter in that zone which has offered to lead (autopilot rule 8).
fn transfer_to_leader_zone(facts: &Facts<'_>) -> Option<Step> {
    let zone = Some(facts.leader_zone?);
    let leader = facts.leader()?;
    let volunteer = facts.voters().find(|voter| Some(voter.node) == facts.volunteer)?;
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
    let failed =
        facts.voters().find(|voter| matches!(voter.reliability, Reliability::Unreliable { .. }));
    if let Some((voter, spare)) = failed.zip(candidates(facts, Basis::Future).next()) {
        return Some(Pending::FailedRecently { voter: voter.name, spare: spare.name });
    }
    let mut voters = facts.voters();
    let flapping = voters
        .find(|voter| matches!(voter.reliability, Reliability::Unreliable { flaps: true, .. }));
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
    predicate: impl Fn(&MemberStatus<'a>) -> bool,
) -> bool {
    voters.clone().filter(|voter| predicate(voter)).count() > voters.count() / 2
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

//! The rules of a recovery, one by one. `tests/tests/recovery.rs` tries them on random histories.

use distdb_protocol::clock::Dot;
use distdb_protocol::identity::{Keys, PublicKey};

use super::*;
use crate::consensus::configuration::{Change, Configuration};

#[test]
fn a_majority_of_the_newest_configuration_counts_though_this_node_knows_none_of_it() {
    let own = knowledge(3, (1, 5), &[1, 2, 3], &[1, 2, 3, 4]);
    let newer = |node| knowledge(node, (2, 9), &[1, 5, 6], &[1, 3, 4, 5, 6]);
    let plan = plan(&own, &[newer(4), newer(5), newer(6)], &[]);
    let left = names(&[5, 6]);
    assert_eq!(plan.objection(), Some(&Objection::MajorityLeft { left, newer: None }));
    let text = plan.to_string();
    assert!(text.starts_with("waiting is better") && !text.contains("--apply"), "{text}");
}

#[test]
fn a_majority_of_an_outdated_configuration_does_not_count() {
    let own = knowledge(3, (1, 5), &[1, 2, 3], &ALL);
    let plan = plan(&own, &[knowledge(2, (2, 9), &[1, 4, 5], &ALL)], &[]);
    assert_eq!(
        plan.objection(),
        Some(&Objection::OtherSurvivor { name: name(2), is_running: true })
    );
}

#[test]
fn a_majority_by_summaries_points_to_the_newer_log() {
    let plan = plan(&knowledge(3, (1, 5), &[1, 2, 3], &ALL), &[], &["n2:2:9:7"]);
    let left = names(&[2, 3]);
    let newer = Some(name(2));
    assert_eq!(plan.objection(), Some(&Objection::MajorityLeft { left, newer }));
    assert!(!plan.to_string().contains("majority is left"), "{plan}");
}

#[test]
fn a_voter_that_has_missed_a_join_needs_an_introduction_or_a_common_acquaintance() {
    let changes = [add(4, 4), add(5, 5), Change::Promote(NodeId(5)), Change::Demote(NodeId(2))];
    let left = names(&[3, 5]);
    let behind = names(&[3]);
    let outdated = Some(Objection::Outdated { left: left.clone(), behind, survivor: name(5) });
    let elects = Some(Objection::MajorityLeft { left, newer: None });
    assert_eq!(objection_after(&changes, 5, &["n3:1:11:7"]), outdated);
    assert_eq!(objection_after(&changes, 5, &["n3:1:9:7"]), outdated, "before the snapshot");
    assert_eq!(objection_after(&changes, 5, &["n3:1:12:7"]), elects);
    assert_eq!(objection_after(&changes, 5, &["n3:1:11:7", "n4:1:12:7"]), elects);
}

/// The voters still need three of four votes, and the node that knows better refuses its own.
#[test]
fn voters_that_have_all_missed_a_demotion_are_no_majority() {
    let changes = [add(4, 4), Change::Promote(NodeId(4)), Change::Demote(NodeId(4))];
    assert_eq!(objection_after(&changes, 4, &["n2:1:12:7", "n3:1:12:7"]), None);
    let one_knows = objection_after(&changes, 4, &["n2:1:12:7", "n3:1:13:7"]);
    assert!(one_knows.is_some_and(|objection| objection.is_majority_left()));
}

#[test]
fn the_summary_of_a_replaced_voter_does_not_count_for_its_successor() {
    let changes = [Change::Remove(NodeId(3)), add(9, 3), Change::Promote(NodeId(9))];
    assert_eq!(objection_after(&changes, 2, &["n3:1:10:7"]), None);
    assert!(
        objection_after(&changes, 2, &["n3:1:12:7"])
            .is_some_and(|objection| objection.is_majority_left())
    );
}

#[test]
fn a_running_observer_is_the_survivor_only_with_a_newer_log() {
    let objection = |last| {
        let own = knowledge(4, (2, 5), &[2, 3, 4], &ALL);
        plan(&own, &[knowledge(1, last, &[2, 3, 4], &ALL)], &[]).objection().cloned()
    };
    assert_eq!([objection((1, 9)), objection((2, 5))], [None, None]);
    assert_eq!(
        objection((2, 6)),
        Some(Objection::OtherSurvivor { name: name(1), is_running: true })
    );
}

#[test]
fn a_running_member_without_an_exact_log_summary_must_be_stopped() {
    let own = knowledge(3, (1, 5), &[1, 2, 3], &ALL);
    for response in [Response::Silent, Response::Unacquainted] {
        let mut survey = Survey::new(&own);
        survey.record(member(4), response);
        let objection =
            |summaries: &[_]| Plan::new(&own, None, &survey, summaries).objection().cloned();
        assert_eq!(objection(&[]), Some(Objection::Running(names(&[4]))));
        assert_eq!(objection(&["n4:1:5:7".parse().expect("a summary")]), None);
    }
}

#[test]
fn a_member_that_only_another_one_reaches_is_running() {
    let own = knowledge(3, (1, 5), &[1, 2, 3], &ALL);
    let connected = BTreeSet::from([NodeId(5)]);
    let observer = Knowledge { connected, ..knowledge(4, (1, 5), &[1, 2, 3], &ALL) };
    assert_eq!(plan(&own, &[observer], &[]).objection(), Some(&Objection::Running(names(&[5]))));
}

#[test]
fn a_stranger_holds_a_recovery_back_but_is_not_dialled() {
    let own = knowledge(3, (1, 5), &[1, 2, 3], &[3]);
    let mut survey = Survey::new(&own);
    survey.set_strangers(vec![member(4)]);
    assert_eq!(survey.take_unasked(), []);
    let plan = Plan::new(&own, None, &survey, &[]);
    assert_eq!(plan.objection(), Some(&Objection::Strangers(names(&[4]))));
}

#[test]
fn the_plan_names_the_members_with_causal_writes_that_the_survivor_lacks() {
    let with = |node, counter| Knowledge {
        causal: [Dot { node: NodeId(4), counter }].into_iter().collect(),
        ..knowledge(node, (1, 5), &[1, 2, 3], &ALL)
    };
    let text = plan(&with(3, 2), &[with(4, 5), with(5, 1)], &[]).to_string();
    let line = "\ncausal writes lost: 3 on n4; unknown on n1, n2 (not compared)\n";
    assert!(text.contains(line), "{text}");
}

#[test]
fn no_causal_write_is_lost_if_the_newest_log_has_no_causal_prefix() {
    let own = Knowledge { lacks_causal_mode: true, ..knowledge(3, (1, 5), &ALL, &ALL) };
    let losses = |summary| plan(&own, &[], &[summary]).causal_losses(&name(2));
    assert_eq!(losses("n2:1:5:7"), "none; no prefix is in causal mode");
    assert!(losses("n2:1:6:7").starts_with("unknown"));
}

#[test]
fn a_member_that_accepts_connections_but_does_not_answer_holds_a_recovery_back() {
    let own = knowledge(3, (1, 5), &[1, 2, 3], &ALL);
    let mut survey = Survey::new(&own);
    survey.record(member(4), Response::Unresponsive);
    let objection =
        |summaries: &[_]| Plan::new(&own, None, &survey, summaries).objection().cloned();
    assert_eq!(objection(&[]), Some(Objection::Unresponsive(names(&[4]))));
    assert_eq!(objection(&["n4:1:5:7".parse().expect("a summary")]), None);
}

#[test]
fn the_next_step_is_to_collect_summaries_and_then_to_apply_on_one_node() {
    let own = knowledge(3, (1, 5), &ALL, &ALL);
    let first = plan(&own, &[], &[]).to_string();
    assert!(first.contains("next: run distdbd recover --plan on each other"), "{first}");
    let second = plan(&own, &[], &["n2:1:5:7"]);
    assert!(second.to_string().ends_with("--apply on the machine of n2"), "{second}");
    let refusal = second.objection().map(Objection::to_string).unwrap_or_default();
    assert!(refusal.starts_with("the survivor is n2; run this there"), "{refusal}");
}

#[test]
fn the_survivor_of_an_earlier_recovery_is_no_part_of_a_majority() {
    let own = knowledge(4, (2, 9), &[1, 3, 4], &ALL);
    let mut survey = Survey::new(&own);
    survey.record(member(3), Response::Recovered);
    assert_eq!(
        Plan::new(&own, None, &survey, &[]).objection(),
        Some(&Objection::Split(names(&[3])))
    );
}

const ALL: [u64; 5] = [1, 2, 3, 4, 5];

/// The plan of `own`, while `running` answer if they are asked.
fn plan(own: &Knowledge, running: &[Knowledge], summaries: &[&str]) -> Plan {
    let mut survey = Survey::new(own);
    while let unasked @ [_, ..] = survey.take_unasked().as_slice() {
        for member in unasked {
            if let Some(knowledge) = running.iter().find(|known| known.node == member.id) {
                survey.record(member.clone(), Response::Knows(Box::new(knowledge.clone())));
            }
        }
    }
    let summaries: Vec<_> = summaries.iter().map(|text| text.parse().expect("a summary")).collect();
    Plan::new(own, None, &survey, &summaries)
}

/// The objection on a node whose snapshot has three voters at entry 10, and whose log has
/// `changes`.
fn objection_after(changes: &[Change], node: u64, summaries: &[&str]) -> Option<Objection> {
    let first = [add(2, 2), add(3, 3), Change::Promote(NodeId(2)), Change::Promote(NodeId(3))];
    let mut latest = Configuration::alone(NodeId(1), name(1), PublicKey::default());
    let mut history = History::default();
    for (index, change) in (7..).zip(first.iter().chain(changes)) {
        latest = latest.after(change).expect("it is a change");
        history.last = EntryId { term: Term(1), index: Index(index) };
        history.configurations.extend((index >= 10).then(|| (history.last, (&latest).into())));
    }
    let members = latest.members().map(|(id, member)| (id, member.name.clone()));
    let (voters, non_voters) = members.partition(|(id, _)| latest.is_voter(*id));
    let own =
        Knowledge { last: history.last, voters, non_voters, ..knowledge(node, (0, 0), &[], &[]) };
    let summaries: Vec<_> = summaries.iter().map(|text| text.parse().expect("a summary")).collect();
    Plan::new(&own, Some(&history), &Survey::new(&own), &summaries).objection().cloned()
}

fn add(node: u64, named: u64) -> Change {
    Change::Add {
        node: NodeId(node),
        name: name(named),
        key: PublicKey::default(),
        is_observer: false,
    }
}

fn knowledge(node: u64, (term, index): (u64, u64), voters: &[u64], members: &[u64]) -> Knowledge {
    Knowledge {
        node: NodeId(node),
        name: name(node),
        last: EntryId { term: Term(term), index: Index(index) },
        leader: None,
        voters: voters.iter().map(|voter| (NodeId(*voter), name(*voter))).collect(),
        non_voters: BTreeMap::new(),
        members: members.iter().copied().map(member).collect(),
        connected: BTreeSet::new(),
        causal: Default::default(),
        lacks_causal_mode: false,
        outpaced: Default::default(),
    }
}

fn member(node: u64) -> Member {
    let address = format!("n{node}:7101");
    Member { id: NodeId(node), name: name(node), address, epoch: 1, keys: Keys::default() }
}

fn name(node: u64) -> NodeName {
    format!("n{node}").parse().expect("a name")
}

fn names(nodes: &[u64]) -> Vec<NodeName> {
    nodes.iter().copied().map(name).collect()
}

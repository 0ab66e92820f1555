//! The number of voters, observers, and the cluster's version.

use super::*;

fn change(cluster: &mut TestCluster<Raft>, change: &Change) {
    let now = cluster.now;
    let mut effects = Effects::default();
    let leader = cluster.nodes.get_mut(&1).expect("it runs");
    let next = leader.configuration().after(change).expect("it is a change");
    leader.propose_configuration(now, next, &mut effects);
    cluster.step_all(1, Vec::new());
}

/// Five members with three seats; node 1 leads. Returns a follower and the observers.
fn seated() -> (TestCluster<Raft>, u64, Vec<u64>) {
    let mut cluster = TestCluster::<Raft>::led(5);
    change(&mut cluster, &Change::Seats(3));
    for _ in 0..8 {
        cluster.beat(1);
    }
    let (voters, observers): (Vec<u64>, Vec<u64>) =
        (2..=5).partition(|node| cluster.raft(1).configuration().is_voter(NodeId(*node)));
    assert_eq!(observers.len(), 2);
    (cluster, voters[0], observers)
}

fn has_entries(messages: &[Message]) -> bool {
    messages
        .iter()
        .any(|message| matches!(message, Message::Append(append) if !append.entries.is_empty()))
}

#[test]
fn each_observer_is_fed_by_another_follower_and_not_by_the_leader() {
    let (mut cluster, _, observers) = seated();
    cluster.propose(1);
    assert!(observers.iter().all(|node| !has_entries(&cluster.take(1, *node))));
    for _ in 0..3 {
        cluster.beat(1);
    }
    let feeders: Vec<_> =
        observers.iter().map(|observer| cluster.raft(*observer).feeder()).collect();
    assert!(
        feeders[0] != feeders[1] && feeders.iter().all(|feeder| feeder.is_some_and(|id| id.0 != 1))
    );
    for node in observers {
        assert_eq!(cluster.raft(node).commit_index(), cluster.raft(1).log().last().index.0);
        assert_eq!(cluster.raft(1).lag_of(NodeId(node)), Some(0));
    }
}

#[test]
fn an_observer_that_no_follower_reaches_is_fed_by_the_leader() {
    let (mut cluster, _, observers) = seated();
    for peer in 2..=5 {
        cluster.step(observers[0], Input::PeerDown(NodeId(peer)));
    }
    cluster.propose(1);
    for _ in 0..20 {
        cluster.beat(1);
    }
    assert_eq!(cluster.log(observers[0]), cluster.log(1));
}

/// Thesis §4.1: never two voters in one entry.
#[test]
fn an_absent_voter_is_demoted_and_then_an_observer_is_promoted() {
    let (mut cluster, absent, _) = seated();
    cluster.nodes.get_mut(&1).expect("it runs").config.seating.seat_after = ELECTION * 2;
    let present: Vec<u64> = (1..=5).filter(|node| *node != absent).collect();
    cluster.events.clear();
    for _ in 0..40 {
        cluster.beat_among(1, &present);
    }
    let proposed = cluster.events.iter().filter_map(|(_, event)| {
        let Event::ProposeConfiguration { voters, .. } = event else { return None };
        Some((voters.len(), voters.contains(&NodeId(absent))))
    });
    assert_eq!(proposed.collect::<Vec<_>>(), [(2, false), (3, false)]);
}

/// Found by `make sim LAB=causal SEED=5574`: the seat stayed empty until the reservation ended.
#[test]
fn a_reserved_seat_goes_to_a_successor_that_has_started_over() {
    let mut cluster = TestCluster::<Raft>::led(3);
    change(&mut cluster, &Change::Seats(3));
    for _ in 0..2 {
        cluster.beat(1);
    }
    let lost = cluster.raft(1).configuration().get(NodeId(3)).expect("a member").clone();
    change(&mut cluster, &Change::Remove(NodeId(3)));
    let now = cluster.now;
    let leader = cluster.nodes.get_mut(&1).expect("it runs");
    leader.reserve_seat(now, leader.log().last().index, |_| vec![NodeId(8)]);
    for (node, name) in [(7, "other".parse().expect("a name")), (9, lost.name)] {
        for _ in 0..2 {
            cluster.beat_among(1, &[1, 2]);
        }
        let add = Change::Add { node: NodeId(node), name, key: lost.key, is_observer: false };
        change(&mut cluster, &add);
    }
    let now = cluster.now;
    let pending = cluster.raft(1).pending_vote(now);
    assert_eq!(pending.as_deref(), Some("a vote is reserved for n3, which is being replaced"));
}

/// With its demotion in its log, the voter could not lead, and would not vote for candidates that
/// lack the entry.
#[test]
fn a_voter_hears_of_its_demotion_only_when_that_is_committed() {
    let mut cluster = TestCluster::<Raft>::led(4);
    change(&mut cluster, &Change::Demote(NodeId(4)));
    assert!(!has_entries(&cluster.take(1, 4)));
    cluster.settle();
    assert!(cluster.log(4).len() >= cluster.log(2).len() - 1);
}

#[test]
fn a_member_stops_before_a_version_that_it_does_not_know() {
    let mut cluster = TestCluster::<Raft>::led(3);
    let before = cluster.raft(1).log().last().index.0;
    change(&mut cluster, &Change::Version(PROTOCOL + 1));
    cluster.propose(1);
    for _ in 0..2 {
        cluster.beat(1);
    }
    let member = cluster.nodes.get_mut(&2).expect("it runs");
    while member.next_committed().is_some() {
        member.on_applied(|| 0);
    }
    assert_eq!((member.applied_index(), member.commit_index()), (before, before + 2));
    assert!(member.is_outdated() && !member.may_lead());
}

/// A removed member can name a made-up node to one that has not heard of the removal.
#[test]
fn a_node_that_the_log_does_not_have_is_shut_out() {
    let mut cluster = TestCluster::<Raft>::led(3);
    for node in [2, 9] {
        let leader = cluster.nodes.get_mut(&1).expect("it runs");
        leader.expel(cluster.now, NodeId(node), &mut Effects::default());
        for _ in 0..2 {
            cluster.beat(1);
        }
    }
    assert_eq!(cluster.raft(3).removed(), [NodeId(9)]);
}

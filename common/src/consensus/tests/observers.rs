//! The tree of observers: its cost, and its repair.

use super::*;
use crate::consensus::FED_MAX;

#[test]
fn observers_that_reach_only_the_voters_keep_to_them_until_they_have_links() {
    let mut tree = ObserverCluster::of(24, 3);
    let pairs = || (4..=24).flat_map(|a| (4..=24).map(move |b| (a, b))).filter(|(a, b)| a != b);
    for (a, b) in pairs() {
        tree.cluster.step(a, Input::PeerDown(NodeId(b)));
    }
    tree.run(ELECTION * 4, &[]);
    // The test has run for longer than the leader remembers failed feeders.
    let sent = tree.run(ELECTION * 70, &[]);
    assert!(!sent.iter().any(|sent| matches!(sent.2, Message::FeedFrom(NodeId(4..)))));
    tree.cluster.propose(1);
    tree.run(HEARTBEAT, &[]);
    tree.assert_current(&[]);
    for (a, b) in pairs() {
        tree.cluster.connect(a, b);
    }
    tree.run(ELECTION * 4, &[]);
    assert!((4..=24).all(|node| tree.cluster.raft(node).feeder().is_some()));
}

#[test]
fn entries_reach_every_level_and_the_leader_sends_them_only_to_its_followers() {
    let mut tree = ObserverCluster::of(30, 3);
    assert_eq!(tree.all().into_iter().map(|node| tree.depth(node)).max(), Some(2));
    tree.cluster.propose(1);
    let sent = tree.run(HEARTBEAT, &[]);
    tree.assert_current(&[]);
    let has_entries =
        |sent: &Message| matches!(sent, Message::Append(append) if !append.entries.is_empty());
    assert!(sent.iter().all(|(_, to, message)| *to <= 3 || !has_entries(message)));
    tree.run(ELECTION * 4, &[]);
    assert!((2..=30).all(|node| tree.cluster.raft(1).lag_of(NodeId(node)) == Some(0)));
}

#[test]
fn the_leaders_messages_do_not_grow_with_the_observers_and_idle_observers_are_silent() {
    let counts = [5, 30].map(|members| {
        let mut tree = ObserverCluster::of(members, 3);
        let sent = tree.run(ELECTION * 10, &[]);
        tree.assert_current(&[]);
        let from = |nodes: std::ops::Range<u64>| {
            let own = sent.iter().filter(|(from, ..)| nodes.contains(from));
            own.filter(|(from, _, message)| *from == 1 || !matches!(message, Message::Relayed(_)))
                .count()
        };
        (from(1..2), from(4..99))
    });
    assert_eq!(counts, [(140, 10); 2], "heartbeats; and in each timeout, two relays and a poll");
}

#[test]
fn the_observers_of_a_feeder_that_hangs_get_another_and_keep_their_leader() {
    for is_follower in [false, true] {
        let mut tree = ObserverCluster::of(30, 3);
        let hung = if is_follower { 2 } else { tree.feeder(tree.deepest()) };
        tree.cluster.propose(1);
        for _ in 0..12 {
            tree.run(HEARTBEAT, &[hung]);
            assert!(
                (1..=30).all(|node| node == hung || tree.cluster.raft(node).leader().is_some())
            );
        }
        tree.assert_current(&[hung]);
        tree.run(ELECTION * 2, &[]);
        tree.assert_current(&[]);
    }
}

#[test]
fn a_feeder_that_disconnects_is_replaced_at_the_next_heartbeat() {
    let mut tree = ObserverCluster::of(30, 3);
    let leaf = tree.deepest();
    let feeder = tree.feeder(tree.deepest());
    tree.cluster.step(leaf, Input::PeerDown(NodeId(feeder)));
    tree.cluster.step(feeder, Input::PeerDown(NodeId(leaf)));
    tree.cluster.propose(1);
    tree.run(HEARTBEAT * 2, &[]);
    tree.assert_current(&[]);
    assert!(tree.depth(leaf) > 0, "the leader need not feed it");
}

#[test]
fn a_feeder_that_answers_but_gets_no_entries_loses_its_observers() {
    let mut tree = ObserverCluster::of(30, 3);
    let leaf = tree.deepest();
    let slow = tree.feeder(tree.deepest());
    tree.starved = Some(slow);
    tree.cluster.propose(1);
    tree.run(ELECTION * 3, &[]);
    assert_ne!(tree.feeder(leaf), slow);
    tree.run(ELECTION * 2, &[]);
    tree.assert_current(&[]);
}

#[test]
fn a_read_that_waits_for_a_hung_feeder_hastens_its_replacement() {
    let mut tree = ObserverCluster::of(30, 3);
    let leaf = tree.deepest();
    let before = tree.cluster.raft(leaf).feeder_deadline();
    let raft = tree.cluster.nodes.get_mut(&leaf).expect("it runs");
    raft.relay.restart(tree.cluster.now);
    raft.expect_commit(Index(raft.commit_index() + 1));
    tree.cluster.step_all(leaf, Vec::new());
    let expected = tree.cluster.now + ELECTION + HEARTBEAT * 2;
    assert!(before.is_some() && tree.cluster.raft(leaf).feeder_deadline() == Some(expected));
}

#[test]
fn observers_notice_that_the_leader_hangs_and_follow_the_next_at_once() {
    let mut tree = ObserverCluster::of(30, 3);
    tree.run(ELECTION * 2, &[1]);
    let leader =
        tree.cluster.raft(2).leader().filter(|leader| *leader != NodeId(1)).expect("elected");
    assert!((2..=30).all(|node| tree.cluster.raft(node).leader() == Some(leader)));
    tree.run(ELECTION * 4, &[1, 2, 3]);
    assert!((4..=30).all(|node| tree.cluster.raft(node).leader().is_none()));
}

#[test]
fn an_observer_gets_an_entry_once_however_long_it_takes_to_arrive() {
    let mut tree = ObserverCluster::of(4, 3);
    let feeder = tree.feeder(4);
    tree.starved = Some(4);
    tree.cluster.propose(1);
    let sent: Vec<_> = (0..6).flat_map(|_| tree.receive(4, feeder, &[])).collect();
    assert_eq!((tree.feeder(4), tree.cluster.raft(4).leader()), (feeder, Some(NodeId(1))));
    assert!(!sent.iter().any(|(.., message)| matches!(message, Message::Unfed(_))));
    tree.starved = None;
    tree.cluster.pool.append(&mut tree.withheld);
    let all = [sent, tree.run(ELECTION, &[])].concat();
    tree.assert_current(&[]);
    assert_eq!(entries_for(4, &all), 1);
}

#[test]
fn an_observer_that_stays_behind_gets_another_feeder_and_each_entry_once() {
    let mut tree = ObserverCluster::of(4, 3);
    let feeder = tree.feeder(4);
    let mut sent = Vec::new();
    tree.starved = Some(4);
    tree.cluster.propose(1);
    tree.run(HEARTBEAT, &[]);
    for _ in 0..2 {
        assert_eq!(tree.feeder(4), feeder, "one slow message is no reason");
        tree.cluster.propose(1);
        sent.extend(tree.receive(4, feeder, &[]));
        for (from, to, message) in std::mem::take(&mut tree.withheld) {
            sent.push((from, to, message.clone()));
            tree.cluster.receive(from, to, message);
        }
        sent.extend(tree.run(HEARTBEAT * 2, &[]));
    }
    tree.starved = None;
    tree.cluster.pool.append(&mut tree.withheld);
    sent.extend(tree.run(ELECTION, &[]));
    tree.assert_current(&[]);
    assert_ne!(tree.feeder(4), feeder);
    assert_eq!(entries_for(4, &sent), 3);
}

#[test]
fn a_slow_transfer_moves_to_another_feeder_only_if_the_feeders_link_is_the_congested_one() {
    for (is_feeder_late, is_observer_late) in [(true, false), (false, true), (true, true)] {
        // The feeder is a follower, or an observer.
        for members in [4, 30] {
            let mut tree = ObserverCluster::of(members, 3);
            let node = tree.deepest();
            let feeder = tree.feeder(node);
            let late = [(is_feeder_late, feeder), (is_observer_late, node)];
            tree.congested =
                late.into_iter().filter(|(is_late, _)| *is_late).map(|(_, node)| node).collect();
            tree.starved = Some(node);
            tree.cluster.propose(1);
            let sent = tree.receive(node, feeder, &[]);
            let is_moved = sent.contains(&(node, feeder, Message::Sated));
            assert_eq!(is_moved, is_feeder_late && !is_observer_late, "{node}, {late:?}");
        }
    }
}

#[test]
fn a_distant_feeder_does_not_count_as_congested() {
    let mut tree = ObserverCluster::of(4, 3);
    tree.congested = vec![2, 3];
    // The longer route becomes the usual one.
    tree.run(Duration::from_secs(1_000), &[]);
    let feeder = tree.feeder(4);
    tree.starved = Some(4);
    tree.cluster.propose(1);
    let sent = tree.receive(4, feeder, &[]);
    assert!(!sent.contains(&(4, feeder, Message::Sated)));
}

#[test]
fn a_transfer_moves_only_once_even_if_the_next_feeder_is_congested_too() {
    let mut tree = ObserverCluster::of(4, 3);
    tree.congested = vec![2, 3];
    tree.starved = Some(4);
    tree.cluster.propose(1);
    let mut feeders = vec![tree.feeder(4)];
    for _ in 0..50 {
        tree.cluster.step(4, Input::Receiving(NodeId(tree.feeder(4))));
        tree.run(HEARTBEAT, &[]);
        feeders.push(tree.feeder(4));
    }
    feeders.dedup();
    assert_eq!(feeders.len(), 2, "{feeders:?}");
}

#[test]
fn an_observer_is_fed_while_its_disk_syncs() {
    let mut tree = ObserverCluster::of(4, 3);
    tree.cluster.slow_down(4);
    for _ in 0..3 {
        tree.cluster.propose(1);
        tree.run(HEARTBEAT, &[]);
        tree.assert_current(&[]);
    }
    assert!(tree.cluster.raft(4).durable_index() < tree.cluster.raft(4).commit_index());
}

#[test]
fn a_late_report_of_a_gap_does_not_end_a_slow_resend() {
    let mut tree = ObserverCluster::of(4, 3);
    let feeder = tree.feeder(4);
    tree.starved = Some(4);
    tree.cluster.propose(1);
    tree.receive(4, feeder, &[]);
    // The entry is lost, and two answers to repeated questions arrive.
    let reports = std::mem::take(&mut tree.withheld).drain(1..3).collect::<Vec<_>>();
    for (from, to, message) in reports {
        tree.cluster.receive(from, to, message);
    }
    tree.receive(4, feeder, &[]);
    assert_eq!(tree.feeder(4), feeder);
}

#[test]
fn a_lost_entry_is_fed_again_while_bytes_of_another_mode_arrive() {
    let mut tree = ObserverCluster::of(4, 3);
    let feeder = tree.feeder(4);
    for _ in 0..2 {
        tree.starved = Some(4);
        tree.cluster.propose(1);
        tree.receive(4, feeder, &[]);
        tree.starved = None;
        tree.receive(4, feeder, &[]);
        tree.assert_current(&[]);
        assert_eq!(tree.feeder(4), feeder);
    }
}

#[test]
fn bytes_of_a_feeder_that_has_dropped_the_entries_do_not_starve_an_observer() {
    let mut tree = ObserverCluster::of(4, 3);
    let feeder = tree.feeder(4);
    tree.starved = Some(4);
    tree.cluster.propose(1);
    tree.receive(4, feeder, &[]);
    let raft = tree.cluster.nodes.get_mut(&feeder).expect("it runs");
    raft.last_applied = raft.log.last().index;
    raft.log = Log::behind(raft.log.last());
    tree.starved = None;
    let sent = tree.receive(4, feeder, &[]);
    tree.assert_current(&[]);
    let restarts = sent.iter().filter(|sent| **sent == (4, feeder, Message::Sated));
    assert!((2..=4).contains(&restarts.count()), "a few new starts, and one farewell");
}

#[test]
fn an_observer_that_cannot_reach_the_leader_is_fed_after_a_long_lack_of_space() {
    let mut tree = ObserverCluster::of(4, 3);
    tree.cut_off = Some(4);
    tree.cluster.step(4, Input::Disk(FreeSpace::Reserve(0)));
    tree.cluster.propose(1);
    tree.run(ELECTION * 5, &[]);
    assert!(tree.cluster.raft(4).commit_index < tree.cluster.raft(1).commit_index);
    tree.cluster.step(4, Input::Disk(FreeSpace::Free));
    tree.run(ELECTION * 3, &[]);
    assert_eq!(tree.cluster.raft(4).commit_index, tree.cluster.raft(1).commit_index);
}

#[test]
fn an_observer_that_is_receiving_forgets_a_leader_that_has_stepped_down() {
    let mut tree = ObserverCluster::of(6, 5);
    let feeder = tree.feeder(6);
    let hung: Vec<_> = (2..=5).filter(|node| *node != feeder).collect();
    tree.assert_current(&[]);
    tree.receive(6, feeder, &hung);
    assert!(!tree.cluster.raft(1).leads());
    assert_eq!((tree.feeder(6), tree.cluster.raft(6).leader()), (feeder, None));
}

#[test]
fn without_followers_the_leader_feeds_two_observers_and_they_feed_the_rest() {
    let tree = ObserverCluster::of(12, 1);
    tree.assert_current(&[]);
    assert_eq!((2..=12).filter(|node| tree.depth(*node) == 0).count(), 2);
}

/// The message that ends a feeding may be lost, and in an idle cluster no entry replaces it.
#[test]
fn an_observer_that_the_leader_feeds_drops_a_stale_feeder() {
    let mut tree = ObserverCluster::of(12, 1);
    let child = (2..=12).find(|node| tree.depth(*node) == 1).expect("a root feeds it");
    let root = tree.feeder(child);
    tree.cluster.receive(1, root, Message::FeedFrom(NodeId(child)));
    assert_eq!(tree.feeder(root), child, "they feed each other");
    tree.run(ELECTION + HEARTBEAT, &[]);
    assert_eq!(tree.cluster.raft(root).feeder(), None);
    tree.assert_current(&[]);
}

#[test]
fn an_observer_that_is_fed_its_own_promotion_drops_its_feeder() {
    let mut tree = ObserverCluster::of(4, 3);
    tree.cut_off = Some(4);
    let now = tree.cluster.now;
    let leader = tree.cluster.nodes.get_mut(&1).expect("it runs");
    let next = leader.configuration().after(&Change::Promote(NodeId(4))).expect("a change");
    leader.propose_configuration(now, next.with_seats(4), &mut Effects::default());
    tree.run(HEARTBEAT * 3, &[]);
    assert!(tree.cluster.raft(4).configuration().is_voter(NodeId(4)));
    assert_eq!(tree.cluster.raft(4).feeder(), None);
}

#[test]
fn a_free_seat_is_taken_without_the_leader_feeding_all() {
    let mut tree = ObserverCluster::of(30, 3);
    let now = tree.cluster.now;
    let leader = tree.cluster.nodes.get_mut(&1).expect("it runs");
    let next = leader.configuration().after(&Change::Seats(4)).expect("a change");
    leader.propose_configuration(now, next, &mut Effects::default());
    for _ in 0..10 {
        tree.run(HEARTBEAT, &[]);
        assert!((2..=30).filter(|node| tree.depth(*node) == 0).count() <= FED_MAX);
    }
    assert_eq!(tree.cluster.raft(30).configuration().voters().count(), 4);
}

/// A cluster whose first members vote. Node 1 leads.
struct ObserverCluster {
    cluster: Cluster,
    /// The member that gets no `Fed`.
    starved: Option<u64>,
    /// The `Fed` messages that were withheld from the `starved` member.
    withheld: Vec<(u64, u64, Message)>,
    /// The member that exchanges no messages with the leader.
    cut_off: Option<u64>,
    /// The members whose messages to the leader take two heartbeats.
    congested: Vec<u64>,
    /// The delayed messages, with the times of their arrival.
    delayed: Vec<(Time, u64, Message)>,
}

fn entries_for(node: u64, sent: &[(u64, u64, Message)]) -> usize {
    let entries = sent.iter().map(|sent| match sent {
        (_, to, Message::Fed(append) | Message::Append(append)) if *to == node => {
            append.entries.len()
        }
        _ => 0,
    });
    entries.sum()
}

impl ObserverCluster {
    fn of(members: u64, seats: u64) -> Self {
        let add = |all: Configuration, node| {
            let name = name(node);
            let add = Change::Add {
                node: NodeId(node),
                name,
                key: Default::default(),
                is_observer: false,
            };
            all.after(&add).expect("it is new")
        };
        let all = (seats + 1..=members).fold(voters_up_to(seats), add);
        let all = all.with_seats(usize::try_from(seats).expect("few"));
        let mut cluster = Cluster::of(usize::try_from(members).expect("few"));
        for disk in cluster.disks.values_mut() {
            let first = &mut disk.0[0].tail.as_mut().expect("the members").entries[0];
            first.payload = Payload::Configuration(Box::new(all.clone()));
        }
        for node in 1..=members {
            cluster.restart(node);
        }
        if seats > 1 {
            cluster.elect(1);
        }
        let mut tree = Self {
            cluster,
            starved: None,
            withheld: Vec::new(),
            cut_off: None,
            congested: Vec::new(),
            delayed: Vec::new(),
        };
        tree.run(ELECTION * 3, &[]);
        tree
    }

    fn all(&self) -> Vec<u64> {
        self.cluster.nodes.keys().copied().collect()
    }

    /// Lets time pass for all but the `hung`. Returns the messages that were delivered.
    fn run(&mut self, time: Duration, hung: &[u64]) -> Vec<(u64, u64, Message)> {
        let until = self.cluster.now + time;
        let mut sent = Vec::new();
        while self.cluster.now < until {
            self.cluster.now = self.cluster.now + HEARTBEAT / 5;
            for node in self.all().into_iter().filter(|node| !hung.contains(node)) {
                self.cluster.live(node);
            }
            let now = self.cluster.now;
            for (_, from, message) in self.delayed.extract_if(.., |(due, ..)| *due <= now) {
                self.cluster.receive(from, 1, message);
            }
            while !self.cluster.pool.is_empty() {
                let (from, to, message) = self.cluster.pool.remove(0);
                let is_cut =
                    self.cut_off.is_some_and(|node| [(1, node), (node, 1)].contains(&(from, to)));
                if self.starved == Some(to) && matches!(message, Message::Fed(_)) {
                    self.withheld.push((from, to, message));
                } else if to == 1 && self.congested.contains(&from) {
                    self.delayed.push((now + HEARTBEAT * 2, from, message));
                } else if !hung.contains(&to) && !is_cut {
                    sent.push((from, to, message.clone()));
                    self.cluster.receive(from, to, message);
                }
            }
        }
        sent
    }

    /// Runs for five election timeouts, in which `node` receives a long message from `sender`.
    fn receive(&mut self, node: u64, sender: u64, hung: &[u64]) -> Vec<(u64, u64, Message)> {
        let until = self.cluster.now + ELECTION * 5;
        let mut sent = Vec::new();
        while self.cluster.now < until {
            self.cluster.step(node, Input::Receiving(NodeId(sender)));
            sent.extend(self.run(HEARTBEAT / 2, hung));
        }
        sent
    }

    fn feeder(&self, node: u64) -> u64 {
        self.cluster.raft(node).feeder().expect("it has one").0
    }

    /// The number of members between `node` and the leader, or 99 if they form a cycle.
    fn depth(&self, node: u64) -> usize {
        let feeder = |node: &NodeId| self.cluster.raft(node.0).feeder();
        std::iter::successors(feeder(&NodeId(node)), feeder).take(99).count()
    }

    fn deepest(&self) -> u64 {
        self.all().into_iter().max_by_key(|node| self.depth(*node)).expect("there are members")
    }

    /// All but the `hung` have the whole log and know the leader, and the tree is within its
    /// limits.
    #[track_caller]
    fn assert_current(&self, hung: &[u64]) {
        let last = self.cluster.raft(1).log().last().index.0;
        let running: Vec<_> = self.all().into_iter().filter(|node| !hung.contains(node)).collect();
        for node in &running {
            let raft = self.cluster.raft(*node);
            assert_eq!((raft.commit_index(), raft.leader()), (last, Some(NodeId(1))), "{node}");
            assert!(raft.is_fresh(self.cluster.now) && self.depth(*node) <= 3, "{node}");
            let is_fed = |other: &&u64| self.cluster.raft(**other).feeder() == Some(NodeId(*node));
            assert!(running.iter().filter(is_fed).count() <= FED_MAX, "{node}");
        }
    }
}

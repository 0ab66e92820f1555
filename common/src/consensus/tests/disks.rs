//! Tests with members whose syncs finish only when the test says so.

use super::*;
use crate::step::Group;
use crate::step::held_effects::{EffectsAwaitingSync, FlushSaveMode};

/// A disk whose syncs run in the background, and finish when the test says so.
pub(crate) struct SlowDisk<P: TestMember> {
    held: EffectsAwaitingSync<P>,
    syncing: Option<Vec<Record>>,
}

impl<P: TestMember> SlowDisk<P> {
    /// Ends a round, as [`crate::node::Node::submit`] does.
    pub(super) fn submit(
        &mut self,
        now: Time,
        node: &mut P,
        mut effects: crate::step::Effects<P>,
    ) -> Outbox<P> {
        let is_busy = self.syncing.is_some();
        effects.saving = if is_busy { FlushSaveMode::Postponed } else { FlushSaveMode::Begun };
        node.flush(now, &mut effects);
        if !effects.records().is_empty() {
            self.syncing = Some(effects.records().to_vec());
            self.held.begin();
        }
        self.held.pass(effects, |_| node.consensus().wait(is_busy))
    }
}

impl<P: TestMember<Message: Clone + From<Message>>> TestCluster<P> {
    pub(crate) fn slow_down(&mut self, node: u64) {
        self.slow.insert(node, SlowDisk { held: EffectsAwaitingSync::default(), syncing: None });
    }

    /// Ends the node's running sync, if there is one. The next one begins.
    pub(crate) fn sync(&mut self, node: u64) {
        let disk = self.slow.get_mut(&node).expect("it is slow");
        let Some(records) = disk.syncing.take() else { return };
        disk.held.release();
        self.disks.entry(node).or_default().0.extend(records);
        self.step(node, Input::Durable(Group(0)));
    }

    /// Lets so many heartbeat intervals pass for all nodes.
    fn live_all(&mut self, beats: u32) {
        for _ in 0..beats {
            self.now = self.now + HEARTBEAT;
            for node in self.nodes.keys().copied().collect::<Vec<_>>() {
                self.live(node);
                self.settle();
            }
        }
    }
}

/// Three voters, led by node 1. The given nodes have slow disks.
fn led_with_slow(slow: &[u64]) -> Cluster {
    let mut cluster = Cluster::led(3);
    cluster.beat(1);
    for node in slow {
        cluster.slow_down(*node);
    }
    cluster
}

/// Thesis §10.2.1: "The leader may even commit an entry before it has been written to its own
/// disk".
#[test]
fn a_leader_commits_without_its_own_disk() {
    let mut cluster = led_with_slow(&[1]);
    cluster.propose(1);
    cluster.settle();
    assert_eq!((cluster.raft(1).commit_index(), cluster.raft(1).durable_index()), (3, 2));
}

#[test]
fn a_leader_counts_itself_only_for_what_is_durable() {
    let mut cluster = led_with_slow(&[1]);
    cluster.propose(1);
    cluster.propose(1);
    cluster.settle_among(&[1, 2]);
    for committed in [2, 3, 4] {
        assert_eq!(cluster.raft(1).commit_index(), committed);
        cluster.sync(1);
    }
}

#[test]
fn a_follower_confirms_reads_at_once_and_entries_when_they_are_durable() {
    let mut cluster = led_with_slow(&[2]);
    cluster.propose(1);
    let round = cluster.nodes.get_mut(&1).and_then(Raft::begin_read).expect("it leads");
    cluster.step_all(1, Vec::new());
    cluster.settle_among(&[1, 2]);
    assert_eq!(cluster.raft(1).confirmed_round(), Some(round.number));
    assert_eq!(cluster.raft(1).commit_index(), 2);
    cluster.sync(2);
    cluster.settle_among(&[1, 2]);
    assert_eq!(cluster.raft(1).commit_index(), 3);
}

#[test]
fn a_sync_of_entries_that_were_replaced_acknowledges_nothing() {
    let mut cluster = Cluster::with_logs(&[&[1, 3], &[1, 3], &[1, 3]]);
    cluster.slow_down(2);
    cluster.receive(1, 2, append(4, (3, 2), &[3, 3], 1));
    cluster.receive(3, 2, append(5, (3, 2), &[5], 1));
    cluster.sync(2);
    assert_eq!(cluster.raft(2).durable_index(), 2);
    assert_eq!(cluster.pool.len(), 0, "term 5 is not durable either");
    cluster.sync(2);
    assert_eq!(cluster.take(2, 3), [appended(5, Match::Up(Index(3)), 0)]);
}

#[test]
fn a_snapshot_that_overtakes_a_sync_stays_durable() {
    let mut cluster = led_with_slow(&[2]);
    cluster.propose(1);
    cluster.settle_among(&[1, 2]);
    let last = EntryId { term: Term(2), index: Index(9) };
    let now = cluster.now;
    let raft = cluster.nodes.get_mut(&2).expect("it is up");
    assert!(raft.install(now, last, voters_up_to(3), &mut Effects::default()));
    cluster.sync(2);
    assert_eq!(cluster.raft(2).durable_index(), 9);
}

/// Each sync takes more than two election timeouts.
#[test]
fn an_election_succeeds_however_long_votes_take_to_sync() {
    let mut cluster = Cluster::of(3);
    for node in 1..=3 {
        cluster.slow_down(node);
    }
    cluster.time_out(1);
    cluster.settle();
    for _ in 0..2 {
        cluster.live_all(12);
        for node in 1..=3 {
            cluster.sync(node);
        }
    }
    cluster.live_all(1);
    let leaders: Vec<_> = (1..=3).filter(|node| cluster.raft(*node).leads()).collect();
    assert_eq!(leaders.len(), 1);
    assert_eq!(cluster.raft(leaders[0]).term(), 2);
}

#[test]
fn a_leader_whose_disk_hangs_hands_over() {
    let mut cluster = led_with_slow(&[1]);
    cluster.propose(1);
    cluster.live_all(10);
    assert!(cluster.raft(1).leads(), "a stall is no reason");
    cluster.live_all(10);
    assert!(cluster.raft(2).leads() || cluster.raft(3).leads());
    assert_eq!(cluster.raft(1).leader(), cluster.raft(2).leader());
}

#[test]
fn a_leader_hands_over_only_if_a_majority_stays_much_faster() {
    for (slow, stays) in [(&[1][..], false), (&[1, 2], true), (&[1, 2, 3], true)] {
        let mut cluster = led_with_slow(slow);
        for _ in 0..20 {
            if cluster.raft(1).leads() {
                cluster.propose(1);
                cluster.settle();
            }
            cluster.live_all(7);
            for node in slow {
                cluster.sync(*node);
            }
        }
        assert_eq!(cluster.raft(1).leads(), stays, "{slow:?}");
        assert_eq!(cluster.raft(2).term(), if stays { 2 } else { 3 }, "{slow:?}");
    }
}

#[test]
fn a_follower_whose_disk_was_put_back_gets_the_log_again() {
    let mut cluster = Cluster::led(3);
    let image = cluster.disks[&2].clone();
    cluster.propose(1);
    cluster.settle();
    cluster.disks.insert(2, image);
    cluster.restart(2);
    cluster.live_all(2);
    assert!(cluster.events.contains(&(1, Event::FellBack { member: NodeId(2), acknowledged: 3 })));
    assert_eq!(cluster.log(2), cluster.log(1));
}

#[test]
fn a_leader_that_retires_passes_over_a_voter_with_a_slow_disk() {
    for (slow, fast) in [(2, 3), (3, 2)] {
        let mut cluster = led_with_slow(&[slow]);
        cluster.propose(1);
        cluster.settle();
        cluster.live_all(3);
        cluster.sync(slow);
        cluster.settle();
        cluster.step(1, Input::Retire);
        cluster.settle();
        assert!(cluster.raft(fast).leads());
    }
}

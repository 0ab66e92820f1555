//! How a leader saves messages and memory under load.

use super::*;
use crate::consensus::fastest_majority::{BUSY_MESSAGES, HOLD_TIME_MAX};

fn write(cluster: &mut Cluster, count: u32, among: &[u64]) {
    for _ in 0..count {
        cluster.propose(1);
        cluster.settle_among(among);
        for node in among {
            apply(cluster, *node);
        }
    }
}

fn apply(cluster: &mut Cluster, node: u64) {
    let raft = cluster.nodes.get_mut(&node).expect("it is up");
    while raft.next_committed().is_some() {
        raft.on_applied(|| 0);
    }
}

/// Node 3 lacks committed entries.
fn busy() -> Cluster {
    let mut cluster = Cluster::led(3);
    write(&mut cluster, 2 * BUSY_MESSAGES, &[1, 2, 3]);
    assert_eq!(cluster.raft(1).commit_index, cluster.raft(1).log.last().index);
    assert!(cluster.log(3).len() < cluster.log(1).len());
    cluster
}

/// On a thin link, a probe may be under way for many heartbeats.
#[test]
fn a_probe_is_sent_once_and_a_lost_one_is_made_up_for() {
    let mut cluster = Cluster::of(3);
    cluster.elect_silently(1);
    cluster.settle_between(&[1, 2]);
    for _ in 0..3 {
        cluster.now = cluster.now + HEARTBEAT;
        cluster.tick(1);
    }
    let has_entries =
        |sent: &&Message| matches!(sent, Message::Append(append) if !append.entries.is_empty());
    assert_eq!(cluster.take(1, 3).iter().filter(has_entries).count(), 1);
    cluster.beat(1);
    assert_eq!(cluster.log(3), cluster.log(1));
}

#[test]
fn a_follower_that_is_receiving_keeps_its_leader_and_confirms_nothing() {
    let mut cluster = Cluster::led(2);
    let committed = cluster.raft(1).commit_index;
    cluster.propose(1);
    for _ in 0..3 * ELECTION.as_millis() / HEARTBEAT.as_millis() {
        cluster.now = cluster.now + HEARTBEAT;
        cluster.step(2, Input::Receiving(NodeId(1)));
        for node in [1, 2] {
            cluster.live(node);
        }
        cluster.take(1, 2);
        cluster.settle();
    }
    assert_eq!([1, 2].map(|node| cluster.raft(node).leader()), [Some(NodeId(1)); 2]);
    assert_eq!(cluster.raft(1).commit_index, committed);
}

/// Node 1 has stepped down. Node 2 does not know that, and is receiving another mode's data from
/// node 1.
fn stepped_down() -> Cluster {
    let mut cluster = Cluster::led(2);
    while cluster.raft(1).leads() {
        cluster.now = cluster.now + HEARTBEAT;
        cluster.step(2, Input::Receiving(NodeId(1)));
        cluster.live(1);
        cluster.take(2, 1);
        cluster.take(1, 2);
    }
    assert_eq!(cluster.raft(2).leader(), Some(NodeId(1)));
    cluster.step(2, Input::Receiving(NodeId(1)));
    cluster
}

#[test]
fn a_follower_that_is_receiving_from_a_former_leader_votes_again() {
    let mut cluster = stepped_down();
    let term = cluster.raft(1).term;
    cluster.settle();
    assert_eq!(cluster.raft(2).leader(), None);
    for _ in 0..2 * ELECTION.as_millis() / HEARTBEAT.as_millis() {
        cluster.now = cluster.now + HEARTBEAT;
        cluster.step(2, Input::Receiving(NodeId(1)));
        cluster.live(1);
        cluster.settle();
    }
    assert!(cluster.raft(1).leads() && cluster.raft(1).term > term);
}

/// The former leader's notice that it no longer leads arrives only after the next election.
#[test]
fn a_late_objection_does_not_concern_a_later_term() {
    let mut cluster = stepped_down();
    for message in cluster.take(2, 1) {
        cluster.receive(2, 1, message);
    }
    let objections = cluster.take(1, 2);
    assert_eq!(objections.len(), 1);
    cluster.elect(1);
    for objection in objections {
        cluster.receive(1, 2, objection);
    }
    assert_eq!(cluster.raft(2).leader(), Some(NodeId(1)));
}

#[test]
fn another_member_soon_replaces_the_fastest_if_that_stalls() {
    let mut cluster = busy();
    write(&mut cluster, 1, &[1, 3]);
    cluster.now = cluster.now + HOLD_TIME_MAX;
    cluster.live(1);
    cluster.settle_among(&[1, 3]);
    write(&mut cluster, 1, &[1, 3]);
    assert_eq!(cluster.raft(1).commit_index, cluster.raft(1).log.last().index);
}

#[test]
fn nothing_is_held_back_from_a_member_whose_client_waits() {
    let mut cluster = busy();
    cluster.nodes.get_mut(&1).expect("it is up").tell_commit(NodeId(3));
    cluster.step_all(1, Vec::new());
    cluster.settle();
    assert_eq!(cluster.raft(3).commit_index, cluster.raft(1).commit_index);
}

/// Node 3 has missed 50 entries, of which 10 fit into memory.
fn lagging() -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.keeping.log_memory_bytes = 10 * (Entry::OVERHEAD + b"command".len());
    for node in 1..=3 {
        cluster.restart(node);
    }
    cluster.elect(1);
    write(&mut cluster, 50, &[1, 2]);
    cluster
}

/// If a follower dropped the entries that node 3 lacks, and later led with a full disk, it could
/// never bring node 3 up to date.
#[test]
fn all_keep_old_entries_in_memory_while_a_member_lacks_them() {
    let mut cluster = lagging();
    cluster.beat_among(1, &[1, 2]);
    assert_eq!([1, 2].map(|node| cluster.log(node).len()), [50, 50]);
    for _ in 0..2 {
        cluster.beat(1);
    }
    assert_eq!([1, 2].map(|node| cluster.log(node).len()), [10, 10]);
    cluster.restart(2);
    assert_eq!(cluster.log(2).len(), 52, "the disk has all");
}

/// The size of the state in [`write_without_node_3`]: as much as 400 of its entries.
const STATE_BYTES: u64 = 400 * (Entry::OVERHEAD + b"command".len()) as u64;

/// What nodes 1 and 2 did during [`write_without_node_3`].
#[derive(Default)]
struct LogUsage {
    /// The largest log that one of them had in memory.
    peak_bytes: u64,
    /// The last entry of each snapshot that they wrote.
    snapshots: Vec<Index>,
}

/// Writes 900 entries that node 3 does not get. The other nodes write each snapshot at once.
fn write_without_node_3(cluster: &mut Cluster) -> LogUsage {
    let mut usage = LogUsage::default();
    for _ in 0..900 {
        write(cluster, 1, &[1, 2]);
        cluster.beat_among(1, &[1, 2]);
        for node in [1, 2] {
            let raft = cluster.nodes.get_mut(&node).expect("it is up");
            raft.machine.bytes = STATE_BYTES;
            raft.machine.saved_bytes = STATE_BYTES;
            usage.peak_bytes = usage.peak_bytes.max(raft.log.bytes());
            if let Some((last, _)) = raft.begin_snapshot(cluster.now) {
                usage.snapshots.push(last.index);
                cluster.step(node, Input::SnapshotWritten(last.index.0));
            }
        }
    }
    usage
}

fn with_node_3_down() -> Cluster {
    let mut cluster = lagging();
    cluster.step(1, Input::PeerDown(NodeId(3)));
    cluster.step(2, Input::PeerDown(NodeId(3)));
    cluster
}

#[test]
fn the_log_for_an_absent_voter_stays_a_fraction_of_the_state() {
    let usage = write_without_node_3(&mut with_node_3_down());
    assert!(usage.peak_bytes <= STATE_BYTES / 5 * 2, "{} bytes", usage.peak_bytes);
    assert!(usage.snapshots.len() <= 2 * 8, "{:?}", usage.snapshots);
    assert_ne!(usage.snapshots[0], usage.snapshots[1], "the nodes write at different times");
}

#[test]
fn a_connected_voter_that_lags_causes_no_early_snapshot() {
    assert_eq!(write_without_node_3(&mut lagging()).snapshots, []);
}

#[test]
fn after_early_snapshots_a_new_leader_without_disk_space_still_has_one_to_send() {
    let mut cluster = with_node_3_down();
    write_without_node_3(&mut cluster);
    cluster.restart(1);
    cluster.elect_among(2, &[1, 2]);
    cluster.nodes.get_mut(&2).expect("it is up").free_space = crate::storage::FreeSpace::Tight;
    cluster.tasks.clear();
    cluster.restart(3);
    for _ in 0..3 {
        cluster.beat(2);
    }
    let is_transfer = |(node, task): &&(u64, Task<_>)| {
        *node == 2 && matches!(task, Task::SendSnapshot(NodeId(3)))
    };
    assert_eq!(cluster.tasks.iter().filter(is_transfer).count(), 1);
    let leader = cluster.raft(2);
    assert!(leader.log.base().index <= leader.snapshots.index, "the log continues the snapshot");
}

#[test]
fn voters_take_turns_if_a_large_snapshot_is_due_on_all_at_once() {
    let mut cluster = lagging();
    for _ in 0..2 {
        cluster.beat(1);
    }
    apply(&mut cluster, 3);
    let waits = cluster.nodes.values_mut().map(|raft| {
        raft.take_snapshots_often();
        raft.machine.saved_bytes = 512 * 1024 * 1024;
        (0..60).find(|seconds| raft.begin_snapshot(Time(Duration::from_secs(*seconds))).is_some())
    });
    assert_eq!(waits.collect::<Vec<_>>(), [Some(8), Some(4), Some(0)]);
}

#[test]
fn a_leader_that_has_dropped_entries_first_takes_a_snapshot_that_covers_them() {
    let mut cluster = lagging();
    // As if node 3 had joined later.
    cluster.receive(1, 2, Message::Everywhere(Index(50)));
    cluster.elect_among(2, &[2, 3]);
    let is_sent = |cluster: &Cluster| {
        cluster.tasks.iter().any(|(_, task)| matches!(task, Task::SendSnapshot(_)))
    };
    assert!(!is_sent(&cluster));
    let leader = cluster.nodes.get_mut(&2).expect("it is up");
    let (last, _) = leader.begin_snapshot(Time::default()).expect("it is wanted");
    cluster.step(2, Input::SnapshotWritten(last.index.0));
    assert!(is_sent(&cluster));
}

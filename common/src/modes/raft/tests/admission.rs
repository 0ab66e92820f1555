//! Full disks (D4).

use distdb_protocol::ops::admin::{RemoveMember, TransferLeader};
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::keys::Selection;
use distdb_store::kv::session::REMEMBERED;

use super::*;
use crate::storage::MAINTENANCE_BYTES;

const FULL: Input<Message, Box<Snapshot>> = Input::Disk(FreeSpace::Reserve(10_000));

/// The messages under way to a node, by their numbers of entries.
fn entries(cluster: &Cluster, to: u64) -> Vec<usize> {
    let to_it = cluster.pool.iter().filter(|(_, receiver, _)| *receiver == to);
    let count = |message: &Message| {
        if let Message::Raft(Consensus::Append(append)) = message {
            Some(append.entries.len())
        } else {
            None
        }
    };
    to_it.filter_map(|(_, _, message)| count(message)).collect()
}

/// Lets a heartbeat interval pass for all nodes.
fn all_live(cluster: &mut Cluster) {
    cluster.now = cluster.now + HEARTBEAT;
    for node in 1..=3 {
        cluster.live(node);
    }
    cluster.settle();
}

fn refusal(cluster: &Cluster, id: RequestId) -> (ErrorCode, Option<Applied>) {
    let Some(Answer::Reply(_, Err(failure))) = cluster.answer(id) else {
        panic!("{:?}", cluster.answer(id));
    };
    (failure.code, failure.applied)
}

/// Entries that a follower has no space for are not sent again and again: they once filled a link
/// while nobody wrote.
#[test]
fn a_follower_without_space_is_sent_heartbeats_alone() {
    let mut cluster = Cluster::led(3);
    cluster.step(3, FULL);
    for n in 0..5 {
        cluster.put(1, &format!("v{n}"), None);
        cluster.settle();
    }
    for _ in 0..3 {
        cluster.now = cluster.now + HEARTBEAT;
        cluster.tick(1);
        assert_eq!(entries(&cluster, 3), [0]);
        cluster.settle();
    }
    assert!(cluster.raft(3).falls_behind());
    assert!(
        cluster.raft(3).lacked_bytes() > 0,
        "the disk must have space for that, or it is sent in vain"
    );
    cluster.step(3, Input::Disk(FreeSpace::Free));
    cluster.beat(1);
    cluster.beat(1);
    assert_eq!(cluster.raft(3).lacked_bytes(), 0);
    assert_eq!(cluster.log(3), cluster.log(1), "it has space, and all that it lacked");
    assert!(!cluster.raft(3).falls_behind());
}

/// Reads need an entry of the leader's term (§8), so there must be space for it.
#[test]
fn a_cluster_of_full_disks_elects_a_leader_that_serves_reads() {
    let mut cluster = Cluster::led(3);
    cluster.put(1, "v", None);
    cluster.settle();
    for node in 1..=3 {
        cluster.restart(node);
        cluster.step(node, FULL);
    }
    let leads = |cluster: &Cluster| (1..=3).find(|node| cluster.raft(*node).leads());
    while leads(&cluster).is_none() {
        all_live(&mut cluster);
    }
    let leader = leads(&cluster).expect("it was just there");
    for (heartbeats, code) in [(1, ErrorCode::Overloaded), (20, ErrorCode::Quota)] {
        for _ in 0..heartbeats {
            all_live(&mut cluster);
        }
        let put = cluster.put(leader, "w", None);
        assert_eq!(refusal(&cluster, put), (code, Some(Applied::No)));
    }
    let get = cluster.get(leader);
    cluster.settle();
    assert_eq!(cluster.revision_read(get), Some(2));
}

/// If only the leader has space, writes are refused at once.
#[test]
fn writes_are_refused_where_no_majority_has_space() {
    let mut cluster = Cluster::led(3);
    cluster.step(2, FULL);
    cluster.step(3, FULL);
    cluster.beat(1);
    let put = cluster.put(1, "v", None);
    let get = cluster.get(3);
    cluster.settle();
    assert_eq!(refusal(&cluster, put), (ErrorCode::Overloaded, Some(Applied::No)));
    assert_eq!(cluster.revision_read(get), Some(0));
    cluster.beat(1);
    assert!(cluster.raft(3).has_space_for_writes(cluster.now).is_err(), "all know it");
    cluster.step(2, Input::Disk(FreeSpace::Free));
    cluster.beat(1);
    let put = cluster.put(1, "v", None);
    cluster.settle();
    assert!(matches!(cluster.answer(put), Some(Answer::Reply(_, Ok(_)))));
}

/// Writes that were under way when the disks became full are committed with the reserve.
#[test]
fn what_was_proposed_before_is_committed_without_space() {
    let mut cluster = Cluster::led(3);
    let put = cluster.put(1, "v", None);
    cluster.step(2, FULL);
    cluster.step(3, FULL);
    cluster.settle();
    assert!(matches!(cluster.answer(put), Some(Answer::Reply(_, Ok(_)))));
}

#[test]
fn a_leader_without_space_hands_over_to_a_voter_that_has_some() {
    let mut cluster = Cluster::led(3);
    cluster.step(2, FULL);
    cluster.beat(1);
    cluster.step(1, FULL);
    all_live(&mut cluster);
    assert!(cluster.raft(1).leads(), "a snapshot may be about to free space");
    for _ in 0..15 {
        all_live(&mut cluster);
    }
    assert!(cluster.raft(3).leads());
}

/// Writes that have waited for a leader go into its log in parts, as far as the disk has space.
#[test]
fn a_new_leader_proposes_no_more_than_there_is_space_for() {
    let mut cluster = Cluster::of(3);
    let value = "v".repeat(1_000);
    let puts: Vec<_> = (0..5).map(|_| cluster.put(1, &value, None)).collect();
    cluster.free_bytes = 2_500;
    cluster.elect(1);
    cluster.free_bytes = u64::MAX;
    let bytes = |record| postcard::experimental::serialized_size(record).expect("no unsized part");
    assert!(cluster.disks[&1].0.iter().all(|record| bytes(record) < 2_500));
    cluster.tick(1);
    cluster.settle();
    cluster.beat(1);
    assert!(puts.iter().all(|id| matches!(cluster.answer(*id), Some(Answer::Reply(_, Ok(_))))));
}

/// The answer to a repeated request needs no space, so the request must not be refused.
#[test]
fn a_repetition_is_answered_without_space() {
    let mut cluster = Cluster::led(3);
    let first = cluster.put(2, "v", Some(1));
    cluster.settle();
    cluster.step(2, FULL);
    cluster.step(3, FULL);
    cluster.beat(1);
    let repetitions = [1, 2].map(|node| cluster.put(node, "v", Some(1)));
    cluster.settle();
    for put in [first].into_iter().chain(repetitions) {
        let answer = cluster.answer(put);
        assert!(matches!(answer, Some(Answer::Reply(_, Ok(_)))), "{answer:?}");
    }
}

/// Deletions of keys that do not exist make no space. 50,000 of them used up the reserve, and then
/// the remembered clients could never be removed.
#[test]
fn what_ends_by_itself_has_space_whatever_clients_send() {
    let mut cluster = Cluster::of(1);
    let delete = |cluster: &mut Cluster, client: u64| {
        let tag = Some(RequestTag { client: format!("{client:032x}"), seq: 1 });
        let request = Request::delete(Selection::Key(key()));
        cluster.call(1, Call { tag, ..Call::new(request) })
    };
    let taken = delete(&mut cluster, 1);
    assert!(matches!(cluster.answer(taken), Some(Answer::Reply(_, Ok(_)))));
    cluster.step(1, Input::Disk(FreeSpace::Reserve(MAINTENANCE_BYTES)));
    let refused = delete(&mut cluster, 2);
    assert_eq!(refusal(&cluster, refused).1, Some(Applied::No));
    cluster.pass(REMEMBERED);
    for _ in 0..5 {
        cluster.beat(1);
    }
    assert!(cluster.node(1).state().sessions.is_empty());
}

/// Each term takes some of the reserve. Without any, no leader could serve reads.
#[test]
fn moving_the_leader_leaves_space_for_elections() {
    let mut cluster = Cluster::led(3);
    for node in 1..=3 {
        cluster.step(node, Input::Disk(FreeSpace::Reserve(MAINTENANCE_BYTES)));
    }
    let id = cluster.call(2, Call::new(Request::TransferLeader(TransferLeader::new())));
    cluster.settle();
    assert!(cluster.raft(1).leads());
    let Some(Answer::Reply(_, Err(failure))) = cluster.answer(id) else { panic!("it is refused") };
    assert!(failure.retry_after_ms.is_some(), "a follower passes on all of it: {failure:?}");
}

#[test]
fn a_member_whose_disk_stops_all_writes_can_be_removed() {
    let mut cluster = Cluster::led(2);
    cluster.step(2, Input::Disk(FreeSpace::Reserve(0)));
    cluster.beat(1);
    let id = cluster.call(1, Call::new(Request::MemberRemove(RemoveMember::new("n2".into()))));
    cluster.live(1); // That ends the trial.
    cluster.settle();
    assert!(
        matches!(cluster.answer(id), Some(Answer::Reply(_, Ok(_)))),
        "{:?}",
        cluster.answer(id)
    );
}

/// Such a put used to be `overloaded` for ever, since the disk had space again between two tries.
#[test]
fn a_put_that_never_fits_is_told_that_the_disk_is_full() {
    let mut cluster = Cluster::led(3);
    let mut codes = Vec::new();
    for _ in 0..20 {
        cluster.step(1, Input::Disk(FreeSpace::Tight));
        let put = cluster.put(1, "v", None);
        codes.push(refusal(&cluster, put).0);
        cluster.step(1, Input::Disk(FreeSpace::Free));
        all_live(&mut cluster);
    }
    assert_eq!((codes[0], codes[19]), (ErrorCode::Overloaded, ErrorCode::Quota));
}

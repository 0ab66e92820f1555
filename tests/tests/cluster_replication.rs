//! Real daemons in broadcast mode: how writes, crashes and partitions affect the replicas.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use distdb_protocol::invitation::token::Token;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::condition::Condition;
use distdb_protocol::ops::fault::FaultKind;
use distdb_protocol::ops::request::Request;
use tests::cluster::client::{Client, key, text};
use tests::cluster::{LocalCluster, SetOnDrop, eventually};

/// Puts `count` keys of 256 B, pipelined.
fn fill(client: &mut Client, count: usize) {
    let value = "v".repeat(256);
    for first in (0..count).step_by(500) {
        let put = |number| Request::put(key(&format!("fill/{number:06}")), text(&value));
        client.write_all((first..first + 500).map(put).collect());
    }
}

#[test]
fn a_write_is_read_on_every_node() {
    let cluster = LocalCluster::start(3, Mode::Broadcast);
    let put = cluster.client(0).put("name", "alice").expect("ready");
    assert_eq!(put.sent_to, Some(2), "S10: the reply says to how many it was sent");
    for node in 0..3 {
        cluster.wait(node, Condition::Key(key("name")));
        assert_eq!(cluster.client(node).get("name"), Ok(Some("alice".to_owned())));
    }
    assert_eq!(cluster.client(2).get("nope"), Ok(None));
    assert_eq!(cluster.client(2).delete("name"), Ok(1));
    cluster.wait_converged();
}

/// S1, S11: what is written while a node syncs is not lost.
#[test]
fn a_new_node_has_everything_although_writes_go_on() {
    let mut cluster = LocalCluster::start(3, Mode::Broadcast);
    fill(&mut cluster.client(0), 100_000);
    let mut writers = [cluster.client(0), cluster.client(1)];
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        for (number, writer) in writers.iter_mut().enumerate() {
            let is_over = &is_over;
            scope.spawn(move || {
                let mut count = 0;
                while !is_over.load(Ordering::Relaxed) {
                    writer.put(&format!("live/{number}/{count}"), "v").expect("ready");
                    count += 1;
                }
            });
        }
        let _stop = SetOnDrop(&is_over);
        let newcomer = cluster.add();
        cluster.wait(newcomer, Condition::Synced);
    });
    cluster.wait_converged();
    assert!(cluster.client(3).status().keys > 100_000);
}

/// A killed node is back with everything, and the others serve all the time.
#[test]
fn each_node_may_be_killed_and_comes_back_with_everything() {
    let mut cluster = LocalCluster::start(3, Mode::Broadcast);
    fill(&mut cluster.client(0), 10_000);
    cluster.wait_converged();
    for victim in 0..3 {
        let mut other = cluster.client((victim + 1) % 3);
        cluster.kill(victim);
        other.put(&format!("while/{victim}"), "down").expect("the others serve");
        cluster.restart(victim);
        cluster.wait(victim, Condition::Synced);
        let seen = cluster.client(victim).get(&format!("while/{victim}"));
        assert_eq!(seen, Ok(Some("down".to_owned())));
        cluster.wait_formed();
    }
    cluster.wait_converged();
}

/// S3: a donor that dies, or stops, in the middle is replaced; half a state is never served.
#[test]
fn a_donor_may_die_or_stop_in_the_middle() {
    let mut cluster = LocalCluster::start(3, Mode::Broadcast);
    fill(&mut cluster.client(0), 50_000);
    cluster.wait_converged();
    let newcomer = cluster.add();
    cluster.kill(2);
    cluster.pause(1);
    cluster.wait(newcomer, Condition::Synced);
    assert_eq!(cluster.client(newcomer).status().keys, 50_000);
    cluster.resume(1);
}

/// A member welcomes a node, and dies before it has told that node and the others of each other.
#[test]
fn a_new_node_outlives_the_member_that_welcomed_it() {
    outlive_the_welcome(None);
}

#[test]
fn it_does_so_after_a_restart_of_its_own() {
    outlive_the_welcome(Some(Also::Restarts));
}

#[test]
fn it_does_so_through_a_member_that_was_away_at_the_welcome() {
    outlive_the_welcome(Some(Also::OtherIsAway));
}

#[test]
fn it_does_so_through_a_member_that_its_token_does_not_name() {
    outlive_the_welcome(Some(Also::OtherIsUnnamed));
}

#[derive(Clone, Copy, PartialEq)]
enum Also {
    Restarts,
    OtherIsAway,
    OtherIsUnnamed,
}

fn outlive_the_welcome(also: Option<Also>) {
    let mut cluster = LocalCluster::start(2, Mode::Broadcast);
    let mut token: Token = cluster.invite(1, "node3").parse().expect("it is a token");
    if also == Some(Also::OtherIsUnnamed) {
        token.addresses.truncate(1);
    }
    // It never gives up waiting for a ready member.
    let flags = ["--join", &token.to_string(), "--election-timeout", "1m"];
    let flags = flags.map(str::to_owned).to_vec();
    // The write follows the invitation on the link.
    cluster.client(1).put("name", "alice").expect("ready");
    cluster.wait_converged();
    cluster.pause(0);
    if also == Some(Also::OtherIsAway) {
        eventually("it is missed", || cluster.logged(1).contains("peer disconnected"));
    }
    cluster.fault(1, FaultKind::Drop(1.0), &[]);
    let newcomer = cluster.add_stranger();
    cluster.launch_at(newcomer, "127.0.0.1:0".to_owned(), flags.clone());
    // It dials only after the welcome is on its disk.
    eventually("it is welcomed", || cluster.logged(newcomer).contains("peer connected"));
    cluster.kill(1);
    if also == Some(Also::Restarts) {
        cluster.kill(newcomer);
        cluster.launch_at(newcomer, "127.0.0.1:0".to_owned(), flags);
        eventually("it restarts", || cluster.logged(newcomer).contains("started incarnation=2"));
    }
    cluster.resume(0);
    cluster.wait(newcomer, Condition::Synced);
    assert_eq!(cluster.client(newcomer).get("name"), Ok(Some("alice".to_owned())));
}

/// S5: a deletion is not undone by a node that has missed it.
#[test]
fn what_is_deleted_while_a_node_is_down_stays_deleted() {
    let mut cluster = LocalCluster::start(3, Mode::Broadcast);
    cluster.client(0).put("gone", "soon").expect("ready");
    cluster.wait_converged();
    cluster.kill(2);
    assert_eq!(cluster.client(1).delete("gone"), Ok(1));
    cluster.restart(2);
    cluster.wait(2, Condition::Synced);
    cluster.client(2).put("other", "v").expect("ready");
    cluster.wait_converged();
    assert_eq!(cluster.client(0).get("gone"), Ok(None));
}

/// S2: nodes that are all new to the state don't wait for each other for ever.
#[test]
fn a_cluster_that_was_killed_as_a_whole_forms_again() {
    let mut cluster = LocalCluster::start(3, Mode::Broadcast);
    cluster.client(0).put("lost", "in memory").expect("ready");
    for node in 0..3 {
        cluster.kill(node);
    }
    for node in 0..3 {
        cluster.restart(node);
    }
    cluster.wait_formed();
    assert_eq!(cluster.client(1).get("lost"), Ok(None), "nothing claims to be durable");
    cluster.client(2).put("new", "life").expect("ready");
    cluster.wait_converged();
}

/// Both sides of a partition serve; afterwards, each fetches what it has missed.
#[test]
fn a_partition_is_repaired_without_a_request() {
    let cluster = LocalCluster::start(3, Mode::Broadcast);
    cluster.partition(0, 2);
    cluster.partition(1, 2);
    cluster.client(0).put("left", "a").expect("writable");
    cluster.client(2).put("right", "b").expect("writable");
    cluster.heal();
    cluster.wait_converged();
    assert_eq!(cluster.client(0).get("right"), Ok(Some("b".to_owned())));
    eventually("no lag is left", || cluster.client(2).status().peers.iter().all(|it| it.lag == 0));
}

/// S9: frames that come twice or late are applied once, in order.
#[test]
fn duplicates_and_delays_do_no_harm() {
    let cluster = LocalCluster::start(2, Mode::Broadcast);
    cluster.fault(0, FaultKind::Duplicate(0.5), &[1]);
    cluster.fault(0, FaultKind::Delay(Duration::from_millis(20)), &[1]);
    let mut client = cluster.client(0);
    for number in 0..200 {
        client.put("counter", &number.to_string()).expect("ready");
    }
    cluster.wait_converged();
    assert_eq!(cluster.client(1).get("counter"), Ok(Some("199".to_owned())));
    assert_eq!(cluster.client(1).status().peers[0].lag, 0);
}

/// A node that was stopped has missed writes. A `sync` succeeds even while it fetches them.
#[test]
fn a_stopped_node_comes_back_and_repairs() {
    let mut cluster = LocalCluster::start(3, Mode::Broadcast);
    cluster.pause(2);
    eventually("its peers have noticed", || {
        cluster.client(0).status().peers.iter().any(|peer| peer.state.as_str() == "down")
    });
    cluster.client(0).put("missed", "v").expect("the others serve");
    cluster.resume(2);
    cluster.wait_formed();
    assert_eq!(cluster.client(2).sync().expect("peers are ready").from.len(), 2);
    assert_eq!(cluster.client(2).get("missed"), Ok(Some("v".to_owned())));
    cluster.wait_converged();
}

/// A wiped node is another node under the same name, and leaves no ghost.
#[test]
fn a_wiped_node_joins_again_under_its_name() {
    let mut cluster = LocalCluster::start(3, Mode::Broadcast);
    cluster.client(0).put("name", "alice").expect("ready");
    let id = cluster.client(2).status().id;
    cluster.kill(2);
    cluster.wipe(2);
    cluster.restart(2);
    cluster.wait(2, Condition::Synced);
    assert_ne!(cluster.client(2).status().id, id, "an id is never used again");
    cluster.wait_formed();
    cluster.wait_converged();
    assert_eq!(cluster.client(0).status().peers.len(), 2);
}

//! Requests that need cluster version 2, before, while and after it is reached.

use distdb_protocol::ops::compare::{Compare, Relation, Target};
use distdb_protocol::ops::etcd_auth::EtcdUser;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::txn::Txn;

use super::*;

#[test]
fn a_numeric_comparison_stays_out_of_the_log_until_the_upgrade_is_finalized() {
    let mut cluster = upgraded();
    let length = cluster.log(1).len();
    for node in [1, 2] {
        let id = cluster.request(node, comparison(), Some(node));
        cluster.settle();
        let failure = outcome(&cluster, id).expect_err("too early");
        assert_eq!((failure.code, failure.applied), (ErrorCode::Version, Some(Applied::No)));
        assert!(failure.hint.is_some_and(|hint| hint.contains("distdbctl upgrade finalize")));
    }
    assert_eq!(cluster.log(1).len(), length);
}

#[test]
fn so_do_general_transactions_deleted_ranges_client_urls_and_long_values() {
    let mut cluster = upgraded();
    let length = cluster.log(1).len();
    let long = format!(r#"{{"op":"put","key":"k","value":"{}"}}"#, "v".repeat(1024 * 1024 + 1));
    for line in [
        r#"{"op":"transact","else":[{"op":"transact","then":[{"op":"incr","key":"k"}]}]}"#,
        r#"{"op":"delete_range","start":"a"}"#,
        r#"{"op":"member_urls","urls":[]}"#,
        r#"{"op":"lease_grant_unlogged","ttl_ms":1000}"#,
        r#"{"op":"put_many","puts":[{"key":"k","value":"v"}]}"#,
        &format!(r#"{{"op":"txn","else":[{long}]}}"#),
        &long,
    ] {
        let id = cluster.call(2, Call::parse(line.as_bytes()).expect("a request"));
        cluster.settle();
        assert_eq!(outcome(&cluster, id).map_err(|failure| failure.code), Err(ErrorCode::Version));
    }
    let reading = br#"{"op":"transact","then":[{"op":"scan","key":"k"}]}"#;
    let id = cluster.call(2, Call::parse(reading).expect("a request"));
    cluster.settle();
    cluster.beat(1);
    assert!(matches!(outcome(&cluster, id), Ok(Reply::Transacted(_))));
    assert_eq!(cluster.log(1).len(), length);
}

#[test]
fn a_leader_that_knows_only_version_1_is_not_sent_one() {
    let mut cluster = upgraded();
    cluster.nodes.get_mut(&2).expect("it runs").replica.on_peer_up(NodeId(1), 1);
    let id = cluster.request(2, comparison(), None);
    assert_eq!(cluster.take(2, 1), []);
    assert_eq!(outcome(&cluster, id).map_err(|failure| failure.code), Err(ErrorCode::Version));
}

#[test]
fn a_follower_that_has_not_heard_of_the_finalization_accepts_one() {
    let mut cluster = upgraded();
    let finalize = cluster.request(1, Request::UpgradeFinalize, None);
    cluster.settle_between(&[1, 2]);
    assert!(outcome(&cluster, finalize).is_ok() && cluster.raft(3).version() == 1);
    let id = cluster.request(3, comparison(), None);
    cluster.settle();
    cluster.beat(1);
    assert!(matches!(outcome(&cluster, id), Ok(Reply::Txn(done)) if done.succeeded));
}

/// Before version 3, a write is logged without its etcd user, so no member could check it later.
#[test]
fn a_write_without_its_etcd_user_is_refused_if_it_has_waited_through_the_finalization() {
    for gets_entries_first in [true, false] {
        let mut cluster = upgraded();
        let put = Call::parse(br#"{"op":"put","key":"k","value":"v"}"#).expect("a request");
        let put = put.request.of_etcd_user(EtcdUser::default());
        let early = cluster.request(3, put.clone(), None);
        cluster.settle();
        cluster.beat(1);
        assert!(outcome(&cluster, early).is_ok());

        let finalize = cluster.request(1, Request::UpgradeFinalize, None);
        cluster.settle_between(&[1, 2]);
        assert!(outcome(&cluster, finalize).is_ok());
        if !gets_entries_first {
            cluster.take(1, 3);
            cluster.put(1, "next", None);
        }
        cluster.time_out(3);
        let late = cluster.request(3, put, None);
        cluster.now = cluster.now + 2 * ELECTION;
        cluster.settle();

        let failure = outcome(&cluster, late).expect_err(&format!("{gets_entries_first}"));
        assert_eq!((failure.code, failure.applied), (ErrorCode::NotReady, Some(Applied::No)));
    }
}

#[test]
fn it_is_also_refused_by_the_leader_if_the_follower_has_noticed_nothing() {
    let mut cluster = upgraded();
    let changes = [
        r#"{"add_user":{"user":"root"}}"#,
        r#"{"add_role":{"role":"root"}}"#,
        r#"{"grant_role":{"user":"root","role":"root"}}"#,
        r#"{"enable":{"secret":"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="}}"#,
    ];
    let changes =
        changes.map(|json| Request::EtcdAuthChange(serde_json::from_str(json).expect(json)));
    for request in [Request::UpgradeFinalize].into_iter().chain(changes) {
        let id = cluster.request(1, request, None);
        cluster.settle_between(&[1, 2]);
        outcome(&cluster, id).expect("a change");
    }

    let put = Call::parse(br#"{"op":"put","key":"k","value":"v"}"#).expect("a request");
    let id = cluster.request(3, put.request.of_etcd_user(EtcdUser::default()), None);
    cluster.settle();

    let failure = outcome(&cluster, id).expect_err("it has no login");
    assert_eq!((failure.code, failure.applied), (ErrorCode::NotReady, Some(Applied::No)));
}

/// Three members of this release at version 1, led by the first.
fn upgraded() -> Cluster {
    let mut cluster = Cluster::of(3);
    for disk in cluster.disks.values_mut() {
        let first = &mut disk.0[0].tail.as_mut().expect("the members").entries[0];
        first.payload = Payload::Configuration(Box::new(voters_up_to(3).with_version(1)));
    }
    for node in 1..=3 {
        cluster.restart(node);
    }
    cluster.elect(1);
    cluster.beat(1);
    cluster
}

fn comparison() -> Request {
    let target = Target::Number("1".parse().expect("a number"));
    let compares = vec![Compare { key: key(), relation: Relation::Less, target }];
    Request::Txn(Txn { compares, ..Txn::new() })
}

fn outcome(cluster: &Cluster, id: RequestId) -> Result<Reply, Failure> {
    let Some(Answer::Reply(_, outcome)) = cluster.answer(id) else { panic!("no answer") };
    outcome.clone()
}

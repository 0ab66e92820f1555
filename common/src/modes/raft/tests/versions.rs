//! A cluster whose version is too old to be served, before, while and after it is raised.

use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};

use super::*;
use crate::cluster::hello::{Hello, PROTOCOL_MIN};
use crate::modes::raft::message::Ask;

#[test]
fn a_new_leader_raises_each_old_version_with_a_majority() {
    for version in 1..PROTOCOL_MIN {
        let mut cluster = stored_at(version);
        cluster.time_out(1);
        cluster.settle_between(&[1, 2]);
        judge(&mut cluster, 1, Ok(vec!["@ops".to_owned()]));
        cluster.settle_between(&[1, 2]);
        assert_eq!((cluster.raft(1).version(), cluster.raft(3).leader()), (PROTOCOL_MIN, None));

        cluster.settle();
        cluster.beat(1);
        let put = cluster.put(3, "v", None);
        cluster.settle();
        assert!(matches!(cluster.answer(put), Some(Answer::Reply(_, Ok(_)))), "{version}");
        assert_eq!(cluster.raft(3).version(), PROTOCOL_MIN);
        let rules = cluster.node(3).state().rules.rows().map(|rule| rule.who);
        assert_eq!(Vec::from_iter(rules), ["@ops"]);
    }
}

#[test]
fn a_leader_raises_nothing_that_its_node_finds_harmful_and_says_why() {
    let mut cluster = stored_at(5);
    cluster.time_out(1);
    cluster.settle();
    judge(&mut cluster, 1, Err(harm()));
    cluster.beat(1);
    assert_eq!(cluster.raft(1).configuration().version(), 5);
    let reason = cluster.node(1).readiness().expect_err("it is held back");
    assert!(reason.ends_with("raised to 6; harm; remedy"), "{reason}");
}

#[test]
fn a_follower_requests_no_raise_that_its_node_finds_harmful() {
    let mut cluster = following(true);
    judge(&mut cluster, 2, Err(harm()));
    assert_eq!(finalizations(&mut cluster), [0, 0]);
}

#[test]
fn a_member_is_not_ready_and_takes_no_write_until_the_raise_is_committed() {
    let mut cluster = following(true);
    assert!(cluster.node(2).readiness().is_err_and(|reason| reason.contains("at version 2")));
    let put = cluster.put(2, "v", None);
    let Some(Answer::Reply(_, Err(failure))) = cluster.answer(put) else { panic!("no refusal") };
    assert_eq!((failure.code, failure.applied), (ErrorCode::NotReady, Some(Applied::No)));
}

#[test]
fn a_member_names_who_holds_the_raise_back() {
    let mut cluster = following(true);
    cluster.step(2, Input::PeerDown(NodeId(3)));
    let reason = cluster.node(2).readiness().expect_err("too early");
    assert!(reason.contains("waits for n3") && reason.contains("member transfer"), "{reason}");
}

#[test]
fn only_a_leader_of_the_previous_release_is_asked_to_finalize() {
    for is_previous in [true, false] {
        let mut cluster = following(is_previous);
        assert_eq!(finalizations(&mut cluster), [usize::from(is_previous), 0]);
    }
}

#[test]
fn a_leader_that_has_reconnected_with_this_release_is_not_asked() {
    let mut cluster = following(true);
    cluster.step(2, Input::PeerDown(NodeId(1)));
    cluster.step(2, Input::PeerUp(Box::new(hello_of_leader(false))));
    assert_eq!(finalizations(&mut cluster), [0, 0]);
}

fn harm() -> Failure {
    Failure::new(ErrorCode::ConditionFailed, "harm").with_hint("remedy")
}

/// Gives the member `node` the result of the checks for the raise.
fn judge(cluster: &mut Cluster, node: u64, verdict: Result<Vec<String>, Failure>) {
    cluster.nodes.get_mut(&node).expect("it runs").set_raise_verdict(verdict);
    cluster.step(node, Input::Tick);
}

/// Three members whose logs begin at `version`.
fn stored_at(version: u32) -> Cluster {
    let mut cluster = Cluster::of(3);
    for disk in cluster.disks.values_mut() {
        let first = &mut disk.0[0].tail.as_mut().expect("the members").entries[0];
        first.payload = Payload::Configuration(Box::new(voters_up_to(3).with_version(version)));
    }
    for node in 1..=3 {
        cluster.restart(node);
    }
    cluster
}

/// Member 2 follows member 1 at version 2, which that leader does not raise.
fn following(is_previous_release: bool) -> Cluster {
    let mut cluster = stored_at(2);
    cluster.step(2, Input::PeerUp(Box::new(hello_of_leader(is_previous_release))));
    let prev = cluster.raft(2).log().last();
    let term = Term(cluster.raft(2).term() + 1);
    let entries = vec![Entry { term, payload: Payload::Noop }];
    let commit = Index(prev.index.0 + 1);
    let append = Append { term, prev, entries, commit, round: 0, has_space: true };
    let message = Message::Raft(Consensus::Append(append));
    cluster.step(2, Input::Message { from: NodeId(1), message });
    assert_eq!((cluster.raft(2).leader(), cluster.raft(2).version()), (Some(NodeId(1)), 2));
    judge(&mut cluster, 2, Ok(Vec::new()));
    cluster
}

fn hello_of_leader(is_previous_release: bool) -> Hello {
    let hello = Hello::new(NodeId(1), name(1), "n1:7101".to_owned());
    let protocol_max = if is_previous_release { PROTOCOL_MIN } else { hello.protocol_max };
    Hello { protocol_max, protocol_newest: Some(PROTOCOL_MIN), ..hello }
}

/// How many requests to finalize member 2 sends to the members 1 and 3 within a heartbeat interval.
fn finalizations(cluster: &mut Cluster) -> [usize; 2] {
    cluster.now = cluster.now + HEARTBEAT;
    cluster.step(2, Input::Tick);
    let finalize = Ask::Lead(Box::new(Request::UpgradeFinalize));
    let is_finalize =
        |message: &&Message| matches!(message, Message::Ask { what, .. } if *what == finalize);
    [1, 3].map(|to| cluster.take(2, to).iter().filter(is_finalize).count())
}

//! Requests at a node that has missed a change of the access rules.

use distdb_protocol::access::{Actor, User};
use distdb_protocol::ops::failure::{Applied, ErrorCode};

use super::*;

#[test]
fn a_change_of_members_is_refused_if_it_has_waited_through_a_partition() {
    for gets_entries_first in [true, false] {
        let mut cluster = Cluster::led(3);
        let allow = br#"{"op":"access_allow","who":"ann","rights":["admin"],"yes":true}"#;
        cluster.call(1, Call::parse(allow).expect("a call"));
        cluster.settle_between(&[1, 2]);
        if !gets_entries_first {
            cluster.take(1, 3);
            cluster.put(1, "next", None);
        }
        cluster.time_out(3);
        let actor = Actor::new(9, "bob", &name(3));
        let user = Some(User { actor, names: Vec::new(), is_privileged: false }.into());
        let seats = Call::parse(br#"{"op":"member_seats","seats":7}"#).expect("a call");

        let id = cluster.call(3, Call { user, ..seats });
        cluster.now = cluster.now + 2 * ELECTION;
        cluster.settle();

        let Some(Answer::Reply(_, Err(failure))) = cluster.answer(id) else { panic!("accepted") };
        assert_eq!((failure.code, failure.applied), (ErrorCode::NotReady, Some(Applied::No)));
    }
}

#[test]
fn a_node_that_is_removed_does_not_deny_that_its_rule_was_applied() {
    let mut cluster = Cluster::led(3);
    let allow = br#"{"op":"access_allow","who":"ann","rights":["admin"],"yes":true}"#;
    let id = cluster.call(3, Call::parse(allow).expect("a call"));
    let last_answer = loop {
        let (from, to, message) = cluster.pool.remove(0);
        if matches!(message, Message::Answer { outcome: Answered::ReadAt(_), .. }) {
            break message;
        }
        cluster.receive(from, to, message);
    };
    cluster.beat(1);

    cluster.receive(1, 3, Message::Raft(Consensus::Removed));
    cluster.receive(1, 3, last_answer);

    let Some(Answer::Reply(_, Err(failure))) = cluster.answer(id) else { panic!("no failure") };
    assert_eq!((failure.code, failure.applied), (ErrorCode::Removed, Some(Applied::Unknown)));
}

//! Which nodes may join.

use distdb_protocol::identity::{InvitationId, PublicKey};
use distdb_protocol::invitation::{Denial, Ticket, Verifier};
use distdb_protocol::ops::trust::{Invite, Withdraw};

use super::*;
use crate::modes::raft::message::Newcomer;

/// A node with a new invitation from node 1.
pub(super) fn invited(cluster: &mut Cluster, node: u8, invite: Invite) -> Newcomer {
    let invite = Invite { verifier: Verifier([node; 32]), ..invite };
    let id = cluster.request(1, Request::MemberInvite(invite), None);
    cluster.settle();
    let Some(Answer::Reply(_, Ok(Reply::Invited(invited)))) = cluster.answer(id) else {
        panic!("no token")
    };
    let ticket = Ticket { invitation: invited.invitation, index: invited.index, is_proven: true };
    let key = PublicKey([node; 32]);
    let address = format!("n{node}:7101");
    Newcomer {
        node: NodeId(node.into()),
        name: name(node.into()),
        key,
        address,
        ticket,
        is_observer: false,
    }
}

/// The newcomer asks node 2, and answers at its address if the leader checks that.
pub(super) fn join(cluster: &mut Cluster, who: &Newcomer) {
    cluster.receive(2, 1, Message::Join(who.clone()));
    cluster.step(1, Input::Verified { node: who.node, outcome: Ok(()) });
}

/// Checks that the newcomer is not dialled, the log does not grow, and this denial is sent.
#[track_caller]
fn assert_kept_out(cluster: &mut Cluster, who: Newcomer, denial: Option<Denial>) {
    let before = (cluster.log(1), cluster.tasks.len());
    join(cluster, &who);
    assert_eq!((cluster.log(1), cluster.tasks.len()), before);
    let sent = denial.map(|denial| Message::JoinRefused(Box::new(who), denial.into()));
    assert_eq!(cluster.take(1, 2), Vec::from_iter(sent));
}

fn another(who: &Newcomer) -> Newcomer {
    Newcomer { node: NodeId(9), name: name(9), key: PublicKey([9; 32]), ..who.clone() }
}

#[test]
fn of_two_nodes_that_race_with_one_token_only_one_joins() {
    let mut cluster = Cluster::led(3);
    let first = invited(&mut cluster, 4, Invite::new());
    cluster.receive(2, 1, Message::Join(another(&first)));
    join(&mut cluster, &first);
    cluster.settle();
    cluster.step(1, Input::Verified { node: NodeId(9), outcome: Ok(()) });
    cluster.settle();
    assert!(cluster.raft(1).has_taken_in(NodeId(4)) && cluster.raft(1).configuration().len() == 4);
    assert_kept_out(&mut cluster, another(&first), Some(Denial::Used));
}

#[test]
fn nobody_is_dialled_without_a_good_invitation() {
    let mut cluster = Cluster::led(3);
    let who =
        invited(&mut cluster, 4, Invite { name: Some(name(4)), ttl_ms: 200, ..Invite::new() });
    let with = |ticket| Newcomer { ticket, ..who.clone() };
    let unknown = Ticket { invitation: InvitationId(1), ..who.ticket };
    assert_kept_out(&mut cluster, with(unknown), Some(Denial::Unknown));
    // A later leader may have created the invitation.
    assert_kept_out(&mut cluster, with(Ticket { index: 1_000, ..unknown }), None);
    assert_kept_out(&mut cluster, with(Ticket { is_proven: false, ..who.ticket }), None);
    assert_kept_out(&mut cluster, another(&who), Some(Denial::OtherName(name(4))));
    for _ in 0..3 {
        cluster.beat(1);
    }
    assert_kept_out(&mut cluster, who.clone(), Some(Denial::Expired));
    cluster.request(1, Request::MemberWithdraw(Withdraw::new(who.ticket.invitation)), None);
    cluster.settle();
    assert_kept_out(&mut cluster, who, Some(Denial::Withdrawn));
}

#[test]
fn a_seat_is_taken_over_only_with_an_invitation_for_its_name() {
    let mut cluster = Cluster::led(3);
    cluster.step(1, Input::PeerDown(NodeId(3)));
    let anybody = Newcomer { name: name(3), ..invited(&mut cluster, 4, Invite::new()) };
    assert_kept_out(&mut cluster, anybody, Some(Denial::Seat(name(3))));
    let named = invited(&mut cluster, 5, Invite { name: Some(name(3)), ..Invite::new() });
    for _ in ["the removal", "the addition"] {
        join(&mut cluster, &Newcomer { name: name(3), ..named.clone() });
        cluster.settle();
    }
    assert_eq!(cluster.raft(1).configuration().named(&name(3)), Some(NodeId(5)));
}

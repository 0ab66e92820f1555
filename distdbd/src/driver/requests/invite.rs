//! The secret of an invitation. It is sent only to the client that requested it.

use common::identity::InvitationId;
use common::invitation::token::Token;
use common::node::Node;
use common::ops::reply::Reply;
use common::ops::request::{Call, Request};
use common::ops::trust::Invited;
use ring::rand::{SecureRandom, SystemRandom};

use crate::join::proof;

/// The most addresses of one kind in a token. One that answers is enough.
const ADDRESSES_MAX: usize = 5;

/// If the call is for an invitation: draws its secret, and gives the call the hash.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are no invitations")]
pub(crate) fn draw_secret(call: &mut Call) -> Option<[u8; 32]> {
    let verifier = match &mut call.request {
        Request::MemberInvite(invite) => &mut invite.verifier,
        Request::AgentInvite(invite) => &mut invite.verifier,
        _ => return None,
    };
    let mut secret = [0; 32];
    SystemRandom::new().fill(&mut secret).expect("the system has random numbers");
    *verifier = proof::verifier(&secret);
    // A repetition can't get the first answer: that secret is gone.
    call.tag = None;
    call.once = None;
    Some(secret)
}

/// The reply for an invitation that the core has stored at the log index `index`. Some
/// machines may reach the members only at `better_addresses`.
pub(crate) fn reply(
    invitation: InvitationId,
    index: u64,
    secret: [u8; 32],
    node: &Node,
    better_addresses: Vec<String>,
) -> Reply {
    let hello = node.hello();
    let cluster = hello.cluster.expect("only members invite");
    let mut others: Vec<_> = node.other_members().collect();
    others.sort_by_key(|member| !node.is_connected(member.id));
    let others = others.into_iter().map(|member| member.address.clone());
    let mut addresses: Vec<_> =
        [hello.address].into_iter().chain(others).take(ADDRESSES_MAX).collect();
    addresses.extend(better_addresses.into_iter().take(ADDRESSES_MAX));
    let token = Token { secret, cluster, invitation, index, addresses }.to_string();
    Reply::Invited(Invited { token, invitation, index })
}

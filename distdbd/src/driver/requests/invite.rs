//! Generates the secret of an invitation, and the token that carries it. The secret is sent only to
//! the client that requested the invitation.

use common::node::Node;
use distdb_protocol::identity::InvitationId;
use distdb_protocol::invitation::token::Token;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::trust::Invited;
use ring::rand::{SecureRandom, SystemRandom};

use crate::join::proof;

/// An invitation token lists at most this many members' addresses, and at most as many alternative
/// ones. A few are enough, because a node needs only one that answers in order to join.
const ADDRESSES_MAX: usize = 5;

/// The parts of a token that the reply of the node's core does not have.
#[derive(Clone, Copy)]
pub(crate) struct TokenSecret {
    secret: [u8; 32],
    is_for_agents: bool,
}

/// If `call` requests an invitation for a new member or agent, generates and returns the
/// invitation's secret. Only the secret's hash is put into `call`, to be stored.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are no invitations")]
pub(crate) fn generate_secret(call: &mut Call) -> Option<TokenSecret> {
    let is_for_agents = matches!(call.request, Request::AgentInvite(_));
    let verifier = match &mut call.request {
        Request::MemberInvite(invite) => &mut invite.verifier,
        Request::AgentInvite(invite) => &mut invite.verifier,
        _ => return None,
    };
    let mut secret = [0; 32];
    SystemRandom::new().fill(&mut secret).expect("the system has random numbers");
    *verifier = proof::verifier(&secret);
    // Turn off the deduplication of retries for this request. A retry would have to get the same
    // join token, but the token's secret is never stored.
    call.tag = None;
    call.once = None;
    Some(TokenSecret { secret, is_for_agents })
}

/// Builds the reply that gives a client the join token for a new invitation. `index` is the Raft
/// log index at which the invitation was stored.
///
/// The token lists the advertised addresses of some members. `better_addresses` are added as
/// alternatives, for machines that can't reach those.
pub(crate) fn reply(
    invitation: InvitationId,
    index: u64,
    TokenSecret { secret, is_for_agents }: TokenSecret,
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
    let is_for_agents = Some(is_for_agents);
    let token = Token { secret, cluster, invitation, index, addresses, is_for_agents }.to_string();
    Reply::Invited(Invited { token, invitation, index })
}

//! Joining a cluster. This file implements the join request, both for the new node and for the
//! member that receives it. [`common::cluster::joining`] describes the protocol.
//!
//! - [`seeds`] reads the addresses, the token and the secret from the settings.
//!   [`exposure`] keeps them from other users, and [`secret_file`] notices a replaced secret.
//! - [`proof`] proves that a node knows a token or the secret.
//! - [`discovery`] joins or creates a cluster with a secret, and serves `init`. It queries each
//!   address with a [`node_inquiry`].
//! - [`own_address`] chooses this node's address, and [`dial_back`] lets a peer test it.
//! - [`address_check`] tests the address of a joining node.

pub(crate) mod address_check;
pub(crate) mod dial_back;
pub(crate) mod discovery;
pub(crate) mod exposure;
pub(crate) mod node_inquiry;
pub(crate) mod own_address;
pub(crate) mod proof;
pub(crate) mod secret_file;
mod seed_watch;
pub(crate) mod seeds;

use std::net::SocketAddr;
use std::time::Duration;

use common::cluster::generation::Generation;
use common::cluster::hello::{HELLO_BYTES_MAX, HelloError, Purpose};
use common::cluster::joining::{Application, Claim, Decision, Reception, Refusal, Welcome};
use common::cluster::members::Member;
use common::peer::frame::Kind;
use distdb_protocol::invitation::Ticket;
use distdb_protocol::invitation::token::Token;
use rand::seq::SliceRandom;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::join::seeds::JoinSeeds;
use crate::peers::handshake::{HandshakeError, TlsChannel};
use crate::peers::{PeerInput, PeerLinkClusterView, SharedPeerState, address, member_survey};

/// The shortest and the longest pause before a join request is retried. Within these bounds, the
/// pause grows with the time already waited. Hundreds of nodes may start together and are admitted
/// one at a time, and each retry costs a handshake.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long to repeat a join request at one address before trying another. This allows for the
/// several disk syncs that an admission takes.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a joining node or a member waits for the decision on a join request to reach the disk.
/// That takes up to two fsyncs. The member saves the decision before sending it, and the joining
/// node saves it before acting on it.
const SAVING_TIME_MAX: Duration = Duration::from_secs(10);

/// The most bytes that the member list [`WireJoinResponse::others`] may take in the response to a
/// join request. This leaves half of the frame for the rest of the response.
const OTHERS_BYTES_MAX: usize = HELLO_BYTES_MAX / 2;

/// The response to a join request, as sent on the wire.
#[derive(Serialize, Deserialize)]
struct WireJoinResponse {
    #[serde(flatten)]
    decision: Decision,
    /// Some other members of the cluster, listed if the join is accepted. The new node needs them
    /// if the accepting member fails before it has sent the full member list.
    ///
    /// The list tells the new node which public keys to trust. It can't just trust any node that
    /// proves knowledge of the join token, because a removed member can do that too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    others: Vec<Member>,
}

/// Returns as many of `members` as fit into a [`WireJoinResponse`].
pub(crate) fn some_of<'a>(members: impl Iterator<Item = &'a Member>) -> Vec<Member> {
    let mut bytes = 0;
    let fitting = members.take_while(|member| {
        bytes += serde_json::to_vec(member).expect("strings and numbers serialize").len() + 1;
        bytes <= OTHERS_BYTES_MAX
    });
    fitting.cloned().collect()
}

/// Sends a join request to each address that `seed` resolves to, until this node has joined. It
/// tries several, because an address may lead to this node itself, to a node without a cluster, or
/// to another cluster.
///
/// A node that is already a member tries only one address, and skips those of connected members.
pub(super) async fn request_any(
    seed: &str,
    seeds: &JoinSeeds,
    shared: &SharedPeerState,
) -> Result<(), HandshakeError> {
    let ours = shared.view();
    let mut untried = address::look_up_all(&address::seen_from(&ours.hello.address, seed)).await?;
    if ours.hello.cluster.is_some() {
        untried.retain(|address| !ours.is_linked_at(&address.to_string()));
        untried.shuffle(&mut rand::rng());
    }
    let mut outcomes = Vec::new();
    while !untried.is_empty() {
        outcomes.push(match take_reachable(&mut untried, &ours).await {
            Ok(address) => request(&address.to_string(), seeds, shared).await,
            Err(error) => Err(error),
        });
        if shared.view.borrow().hello.cluster.is_some() {
            break;
        }
    }
    outcomes.into_iter().max_by_key(relevance).unwrap_or(Ok(()))
}

/// Finds the first address in `untried` that accepts a connection, removes it from the list, and
/// returns it. If the list has only one address, returns that without connecting.
///
/// Fails if the address turns out to be this node's own. Also fails if no address accepts, and then
/// empties the list.
async fn take_reachable(
    untried: &mut Vec<SocketAddr>,
    ours: &PeerLinkClusterView,
) -> Result<SocketAddr, HandshakeError> {
    let all = std::mem::take(untried);
    if let [only] = all[..] {
        return Ok(only);
    }
    let stream = address::race(all.clone()).await?;
    let reached = stream.peer_addr()?;
    // Put the other addresses back into `untried`, but only if `reached` is in the list at all. It
    // is not if a wildcard such as 0.0.0.0 has answered. The wildcard would then never be removed,
    // and be tried for ever.
    untried.extend(all.iter().filter(|address| **address != reached && all.contains(&reached)));
    let is_itself = TlsChannel::open(stream, ours.key.dial()?).await?.peer == ours.key.public;
    if is_itself { Err(HelloError::Itself.into()) } else { Ok(reached) }
}

/// Ranks an outcome by how much it says about the cluster that this node wants to join. Of several
/// outcomes, the highest-ranked one is reported.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are troubles of one machine")]
fn relevance(outcome: &Result<(), HandshakeError>) -> u8 {
    let Err(error) = outcome else { return 4 };
    match error {
        HandshakeError::Denied(_) => 3,
        HandshakeError::Refused(HelloError::Itself) => 0,
        HandshakeError::RefusedBy(refusal)
            if refusal.reason == HelloError::NoCluster.to_string() =>
        {
            0
        }
        HandshakeError::RefusedBy(_) | HandshakeError::Undecided => 2,
        _ => 1,
    }
}

/// Asks the member at `address` to let this node join, and retries while the answer is "wait".
/// Passes the decision to the event loop. Concurrent calls run one after the other.
pub(super) async fn request(
    address: &str,
    seeds: &JoinSeeds,
    shared: &SharedPeerState,
) -> Result<(), HandshakeError> {
    let _joining = shared.joining.lock().await;
    check_introduction(address, seeds, &shared.view()).await?;
    let begun = Instant::now();
    while begun.elapsed() < JOIN_TIMEOUT {
        let ours = shared.view().with_purpose(Purpose::Join);
        let (reception, others) = request_once(address, seeds, &ours).await?;
        let reception = match reception {
            Reception::Wait => {
                let pause = (begun.elapsed() / 4).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
                tokio::time::sleep(pause).await;
                continue;
            }
            Reception::Refused(Refusal { reason, is_final: true }) => {
                return Err(HandshakeError::Denied(reason));
            }
            Reception::Removed if ours.hello.cluster.is_some() => {
                return Err(HandshakeError::Removed);
            }
            reception @ (Reception::Welcome(_) | Reception::Refused(_) | Reception::Removed) => {
                reception
            }
        };
        let is_welcome = matches!(reception, Reception::Welcome(_));
        let others = if ours.hello.cluster.is_none() { others } else { Vec::new() };
        let _ = shared.inputs.send(PeerInput::Receptions(with_others(reception, others))).await;
        if is_welcome {
            // Wait until this node has saved its membership, so that its next join request already
            // carries the cluster's id.
            let mut views = shared.views();
            let has_joined = |view: &PeerLinkClusterView| view.hello.cluster.is_some();
            let _ = tokio::time::timeout(SAVING_TIME_MAX, views.wait_for(has_joined)).await;
        }
        return Ok(());
    }
    Err(HandshakeError::Undecided)
}

/// Expands the acceptance of a join request into one `Welcome` per member: the accepting member,
/// and each of `others`. The joining node learns of one member from each `Welcome`. Any other
/// response is returned unchanged.
fn with_others(reception: Reception, others: Vec<Member>) -> Vec<Reception> {
    let Reception::Welcome(welcome) = reception else { return vec![reception] };
    let Welcome { cluster, mode, host } = *welcome;
    let from = |host| Reception::Welcome(Box::new(Welcome { cluster, mode, host }));
    std::iter::once(host).chain(others).map(from).collect()
}

/// Fails if the node at `address` is a former member that `distdbd recover` has dropped from this
/// node's cluster. Such a node would still accept a join request, although the two nodes' logs have
/// diverged and must not be mixed.
///
/// Only nodes that the operator has named with `--join ID.KEY@HOST:PORT` are checked.
async fn check_introduction(
    address: &str,
    seeds: &JoinSeeds,
    ours: &PeerLinkClusterView,
) -> Result<(), HandshakeError> {
    // Each `distdbd recover` starts a new "generation" of the cluster. Skip the check in the first
    // generation, since no recovery has dropped any node yet.
    let generation =
        ours.generation.filter(|generation| generation.has_left_behind(Generation::default()));
    let Some(generation) = generation.filter(|_| !seeds.introduced.is_empty()) else {
        return Ok(());
    };
    let channel = TlsChannel::connect(address, ours).await?;
    let is_member = ours.relations.values().any(|relation| relation.has_key(channel.peer));
    if is_member || !seeds.trust(channel.peer, ours) {
        return Ok(());
    }
    let knowledge = match member_survey::fetch(channel, ours).await {
        Err(HandshakeError::RefusedBy(refusal)) if refusal.is_removed => {
            return Err(HandshakeError::Removed);
        }
        fetched => fetched?,
    };
    let theirs = knowledge.and_then(|knowledge| Generation::of(knowledge.last.index));
    if generation.has_left_behind(theirs.ok_or(HandshakeError::Undecided)?) {
        Err(HelloError::Split.into())
    } else {
        Ok(())
    }
}

/// Sends one join request. Returns the response, and the other members that it lists.
///
/// A response that admits or removes this node must be authenticated. The responder must have a
/// known key, or prove that it knows the hash of the join token's secret.
async fn request_once(
    address: &str,
    seeds: &JoinSeeds,
    ours: &PeerLinkClusterView,
) -> Result<(Reception, Vec<Member>), HandshakeError> {
    let mut channel = TlsChannel::connect(address, ours).await?;
    let binding = channel.tls.binding(ours.key.public)?;
    // A node that is already a member talks only to a responder whose key it trusts. It can't rely
    // on the responder's proof for the join token, because a removed member can still compute that
    // proof.
    let is_known = seeds.trust(channel.peer, ours);
    if ours.hello.cluster.is_some() && !is_known {
        return Err(HandshakeError::Another);
    }
    let token = seeds
        .token
        .as_ref()
        .filter(|token| ours.hello.cluster.is_none_or(|ours| ours == token.cluster));
    let claim = token.map(|&Token { secret, cluster, invitation, index, .. }| Claim {
        cluster,
        invitation,
        index,
        proof: proof::of_newcomer(&secret, &binding),
    });
    channel.say(Kind::Application, &Application { hello: ours.full_hello(), claim }).await?;
    let WireJoinResponse { decision: Decision { reception, proof }, others } =
        match channel.hear_within(SAVING_TIME_MAX, |frame| frame.json_of(Kind::Decision)).await {
            Err(HandshakeError::Twin { .. }) if !is_known => return Err(HandshakeError::Unproven),
            heard => heard?,
        };
    let is_proven = token
        .zip(proof)
        .is_some_and(|(token, proof)| proof::is_of_member(&token.secret, &proof, &binding));
    let is_believed = match &reception {
        Reception::Welcome(_) | Reception::Removed => is_proven || is_known,
        Reception::Wait => true,
        Reception::Refused(refusal) => !refusal.reason.contains(char::is_control),
    };
    if is_believed { Ok((reception, others)) } else { Err(HandshakeError::Unproven) }
}

/// The member's side of a join request. Checks the joining node's proof that it has a join token,
/// gets the decision from the event loop, and sends it back.
pub(super) async fn receive(
    mut channel: TlsChannel,
    Application { hello, claim }: Application,
    ours: &PeerLinkClusterView,
    shared: &SharedPeerState,
) -> Result<(), HandshakeError> {
    // Refuse at once unless the join request is for this node's cluster.
    match (ours.hello.cluster, hello.cluster.or(claim.as_ref().map(|claim| claim.cluster))) {
        (None, _) => return channel.refuse(HelloError::NoCluster).await,
        (_, None) => return channel.refuse(HelloError::Stranger).await,
        (Some(ours), Some(theirs)) if ours != theirs => {
            return channel.refuse(HelloError::Cluster(theirs)).await;
        }
        (Some(_), Some(_)) => {}
    }
    let binding = channel.tls.binding(channel.peer)?;
    let mut proof = None;
    let ticket = claim.and_then(|Claim { invitation, index, proof: theirs, .. }| {
        if let Some(known) = ours.invitations.get(invitation) {
            proof = Some(proof::of_member(&known.verifier, &theirs, &binding)?);
        }
        Some(Ticket { invitation, index, is_proven: proof.is_some() })
    });
    let name = hello.name.clone();
    let is_new = hello.cluster.is_none();
    let (answer, answered) = oneshot::channel();
    let _ =
        shared.inputs.send(PeerInput::Newcomer { hello: Box::new(hello), ticket, answer }).await;
    let reception = tokio::time::timeout(SAVING_TIME_MAX, answered).await;
    let (reception, others) = reception.ok().and_then(Result::ok).ok_or(HandshakeError::Silent)?;
    let response = WireJoinResponse { decision: Decision { reception, proof }, others };
    channel.say(Kind::Decision, &response).await?;
    match (response.decision.reception, ticket.filter(|_| is_new)) {
        (Reception::Refused(Refusal { reason, is_final: true }), _) => {
            return Err(HandshakeError::Denied(format!("{name}: {reason}")));
        }
        (Reception::Welcome(_), Some(Ticket { invitation, .. })) => {
            tracing::info!(%name, %invitation, key = %channel.peer, "a node has joined");
        }
        (_, _) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use common::cluster::hello::ADDRESS_BYTES_MAX;
    use common::peer::frame;
    use distdb_protocol::identity::{ClusterId, Keys, NAME_BYTES_MAX, NodeId, PublicKey};
    use distdb_protocol::modes::Mode;

    use super::*;

    #[test]
    fn the_longest_welcome_fits_into_a_frame_that_a_released_daemon_reads() {
        let key = PublicKey([255; 32]);
        let longest = |address_bytes| Member {
            id: NodeId(u64::MAX),
            name: "n".repeat(NAME_BYTES_MAX).parse().expect("it is a name"),
            address: "a".repeat(address_bytes),
            epoch: u64::MAX,
            keys: Keys { current: key, next: Some(key) },
        };
        for address_bytes in 1..=ADDRESS_BYTES_MAX {
            let cluster = ClusterId(u64::MAX);
            let host = longest(ADDRESS_BYTES_MAX);
            let welcome = Box::new(Welcome { cluster, mode: Mode::Broadcast, host });
            let decision = Decision { reception: Reception::Welcome(welcome), proof: Some(key.0) };
            let others = some_of(vec![longest(address_bytes); 100].iter());
            assert!(others.len() >= 2);
            let mut bytes = Vec::new();
            let response = WireJoinResponse { decision: decision.clone(), others };
            frame::encode_json(Kind::Decision, &response, &mut bytes);
            let frame = frame::decode(&bytes, HELLO_BYTES_MAX).expect("sound").expect("whole");
            assert_eq!(frame.json_of(Kind::Decision), Ok(decision));
        }
    }
}

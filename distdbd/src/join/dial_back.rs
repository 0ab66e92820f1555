//! Asks a peer to dial this node at an address, because a node can't test its own reachability.
//!
//! ```text
//!  node                              peer
//!    │── request, with an address ────▶│
//!    │◀──────────── a second connection│  to that address; it must show the node's key
//!    │◀────────────────────── yes or no│
//! ```
//!
//! A peer dials only for a member, or for an empty node that proves the cluster's secret.

use std::net::SocketAddr;
use std::time::Duration;

use common::cluster::hello::{Hello, HelloError, Purpose, is_address};
use common::peer::frame::Kind;
use distdb_protocol::identity::{InvitationId, NodeId, PublicKey};
use distdb_protocol::invitation::secret::ClusterSecret;
use serde::{Deserialize, Serialize};

use crate::join::{address_check, proof};
use crate::peers::handshake::{HandshakeError, TlsChannel};
use crate::peers::{PeerLinkClusterView, PeerLinkMemberView, SharedPeerState};

/// How long to wait for a peer to report whether it could dial this node back. This covers the
/// peer's connection attempt and handshake, plus the timeout of one unresponsive name server.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
pub(crate) struct DialBackRequest {
    hello: Hello,
    dial_back: String,
    /// Authenticates a requester that has no cluster yet: the id of its cluster secret, and a proof
    /// that it knows that secret. `None` if the requester is a member, or has no secret.
    secret: Option<(InvitationId, [u8; 32])>,
}

/// The node that is asked to connect back to this one, to test whether this node is reachable.
/// `member` is `None` if it is just whichever node listens at a `--join` address.
#[derive(Debug, Clone)]
pub(crate) struct DialBackPeer {
    pub(crate) member: Option<NodeId>,
    pub(crate) address: String,
}

#[derive(Debug)]
pub(crate) struct DialBackAnswer {
    pub(crate) peer: DialBackPeer,
    pub(crate) key: PublicKey,
    /// This node's local address on the connection over which it asked the peer to dial back.
    pub(crate) source: SocketAddr,
    /// Whether the peer could connect back to this node. `None` if it refused the request of a node
    /// that has no cluster yet.
    pub(crate) is_reached: Option<bool>,
}

/// Tests whether this node is reachable at `address`, by asking `peer` to connect to it there.
/// Returns `None` if `peer` gives no usable answer. As a side effect, if `peer` is a member,
/// records whether this node could reach it.
pub(crate) async fn ask(
    peer: DialBackPeer,
    address: String,
    secret: Option<ClusterSecret>,
    shared: SharedPeerState,
) -> Option<DialBackAnswer> {
    let ours = shared.view().with_purpose(Purpose::Report);
    let mut channel = connect(&peer, &ours, &shared).await?;
    let key = channel.peer;
    let source = channel.stream.local_addr().ok()?;
    let is_empty = ours.hello.cluster.is_none();
    if key == ours.key.public
        || !is_empty && !ours.relations.values().any(|relation| relation.has_key(key))
    {
        return None;
    }
    let binding = channel.tls.binding(ours.key.public).ok()?;
    let prove = |ClusterSecret(secret)| {
        (proof::verifier(&secret).id(), proof::of_newcomer(&secret, &binding))
    };
    let mut hello = ours.full_hello();
    let secret = secret.filter(|_| is_empty).map(prove);
    hello.asks_knowledge = true;
    let request = DialBackRequest { hello, dial_back: address, secret };
    channel.say(Kind::Application, &request).await.ok()?;
    let heard = channel.hear_within(ANSWER_TIME_MAX, |frame| frame.json_of(Kind::Decision)).await;
    let is_reached = match heard {
        Ok(is_reached) => Some(is_reached),
        Err(HandshakeError::RefusedBy(_)) if is_empty => None,
        Err(_) => return None,
    };
    Some(DialBackAnswer { peer, key, source, is_reached })
}

async fn connect(
    DialBackPeer { member, address }: &DialBackPeer,
    ours: &PeerLinkClusterView,
    shared: &SharedPeerState,
) -> Option<TlsChannel> {
    let connected = TlsChannel::connect(address, ours).await;
    let Some(node) = *member else { return connected.ok() };
    let is_linked =
        shared.view.borrow().members.get(&node).is_some_and(PeerLinkMemberView::is_linked);
    match &connected {
        Ok(channel) if ours.knows(node, channel.peer) => shared.addresses.on_reached(node, address),
        Err(HandshakeError::Silent) => {} // The member is slow or hangs; its address may be fine.
        Ok(_) | Err(_) if is_linked => shared.addresses.on_failed(node, address, 0),
        Ok(_) | Err(_) => {}
    }
    connected.ok()
}

/// Dials the address in `request`, and replies whether the requester was reached there. If this
/// node can't find that out, it closes the connection without a reply.
pub(crate) async fn answer(
    mut channel: TlsChannel,
    request: DialBackRequest,
    shared: &SharedPeerState,
) -> Result<(), HandshakeError> {
    let theirs = &request.hello;
    let address = &request.dial_back;
    if shared.faults.is_cut_off(&theirs.name) || shared.excluded.is_cancelled() {
        return Ok(());
    }
    if let Err(error) = check(&request, &channel, shared) {
        // Refuse, but return `Ok` so that nothing is logged. Such a requester also tries to join or
        // to connect as a member, on a separate connection. The refusal is logged there, and once
        // is enough.
        return channel.refuse(error).await.or(Ok(()));
    }
    let Ok(_permit) = shared.probes.try_acquire() else { return Ok(()) };
    let is_reached = match address_check::probe(address, channel.peer, shared).await {
        Err(HandshakeError::Silent) => return Ok(()),
        outcome => outcome.is_ok(),
    };
    if is_reached {
        shared.addresses.on_reached(theirs.node, address);
    } else if *address == theirs.address && shared.view.borrow().knows(theirs.node, channel.peer) {
        shared.addresses.on_failed(theirs.node, address, theirs.epoch);
    }
    channel.say(Kind::Decision, &is_reached).await
}

/// Checks that the sender of a dial-back request may make this node connect to an address. The
/// sender must be a member, or prove that it knows the cluster secret.
fn check(
    DialBackRequest { hello, dial_back, secret }: &DialBackRequest,
    channel: &TlsChannel,
    shared: &SharedPeerState,
) -> Result<(), HelloError> {
    let ours = shared.view();
    if hello.keys.current != channel.peer || !is_address(dial_back) {
        return Err(HelloError::Stranger);
    }
    let Some((id, theirs)) = secret else {
        // Without a proof of the cluster secret, allow only members. Test for membership
        // explicitly, because the general handshake check, `ours.check`, also accepts unknown nodes
        // that ask to join.
        let is_member = ours.knows(hello.node, channel.peer);
        let is_allowed = is_member && hello.purpose == Purpose::Report;
        return if is_allowed { ours.check(hello) } else { Err(HelloError::Stranger) };
    };
    let known = match ours.hello.cluster {
        Some(_) => ours
            .invitations
            .get(*id)
            .filter(|stored| stored.is_secret())
            .map(|stored| stored.verifier),
        None => shared.formation.secret,
    };
    let binding = channel.tls.binding(channel.peer).ok();
    let proven = known
        .zip(binding)
        .and_then(|(verifier, binding)| proof::of_member(&verifier, theirs, &binding));
    proven.map(drop).ok_or(HelloError::Stranger)
}

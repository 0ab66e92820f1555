//! Asks a peer whether it can reach this node at an address. Only a peer can know that.
//!
//! ```text
//!  node                              peer
//!    │── request, with an address ────▶│
//!    │◀──────────── a second connection│  to that address; it must show the node's key
//!    │◀────────────────────── yes or no│
//! ```
//!
//! A peer dials only for a member, or for an empty node that proves the secret. Versions before
//! 0.5.0 read the request as one for a report, which changes nothing.

use std::net::SocketAddr;
use std::time::Duration;

use common::cluster::greeting::Greeting;
use common::cluster::hello::{HelloError, Purpose, is_address};
use common::identity::{InvitationId, NodeId, PublicKey};
use common::invitation::secret::ClusterSecret;
use common::peer::frame::{Frame, Kind};
use common::sizes::LINE_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::join::{address_check, proof};
use crate::peers::handshake::{HandshakeError, TlsChannel};
use crate::peers::{PeerLinkClusterView, PeerLinkMemberView, SharedPeerState};

/// Enough for a connection and a handshake, after one silent name server.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
pub(crate) struct DialBackRequest {
    hello: Greeting,
    dial_back: String,
    /// From an empty node: which secret it has, and the proof of that.
    secret: Option<(InvitationId, [u8; 32])>,
}

/// A node to ask: a member at its advertised address, or any node at a seed.
#[derive(Debug, Clone)]
pub(crate) struct DialBackPeer {
    pub(crate) member: Option<NodeId>,
    pub(crate) address: String,
}

#[derive(Debug)]
pub(crate) struct DialBackAnswer {
    pub(crate) peer: DialBackPeer,
    pub(crate) key: PublicKey,
    /// This node's end of the connection.
    pub(crate) source: SocketAddr,
    /// `None` from a peer that does not dial back.
    pub(crate) is_reached: Option<bool>,
}

/// Asks one peer about `address`. The attempt also checks the peer's own address.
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
    if key == ours.key.public || !is_empty && !ours.relations.values().any(|it| it.has_key(key)) {
        return None;
    }
    let binding = channel.tls.binding(ours.key.public).ok()?;
    let prove = |ClusterSecret(it)| (proof::verifier(&it).id(), proof::of_newcomer(&it, &binding));
    let mut hello = ours.greeting();
    let secret = secret.filter(|_| is_empty).map(prove);
    hello.asks_knowledge = true;
    let request = DialBackRequest { hello, dial_back: address, secret };
    channel.say(Kind::Application, &request).await.ok()?;
    let read = |frame: &Frame<'_>| (frame.kind == Kind::Decision).then(|| frame.json()).transpose();
    let is_reached = match channel.hear_within(ANSWER_TIME_MAX, read).await {
        Ok(Some(is_reached)) => Some(is_reached),
        Ok(None) => {
            // An earlier version has sent its hello. It would log it if its report were not read.
            let _ = channel.hear_up_to(LINE_BYTES_MAX, |_| Ok(())).await;
            None
        }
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
        Err(HandshakeError::Silent) => {} // It is slow, or hangs.
        Ok(_) | Err(_) if is_linked => shared.addresses.on_failed(node, address, 0),
        Ok(_) | Err(_) => {}
    }
    connected.ok()
}

/// Dials the address of a request, and answers. A node that can't tell closes the connection.
pub(crate) async fn answer(
    mut channel: TlsChannel,
    request: DialBackRequest,
    shared: &SharedPeerState,
) -> Result<(), HandshakeError> {
    let theirs = &request.hello.hello;
    let address = &request.dial_back;
    if shared.faults.is_cut_off(&theirs.name) || shared.excluded.is_cancelled() {
        return Ok(());
    }
    if let Err(error) = check(&request, &channel, shared) {
        // The sender also dials for a link or to join, and those refusals are logged.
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

/// Checks that this node may dial for the sender.
fn check(
    DialBackRequest { hello, dial_back, secret }: &DialBackRequest,
    channel: &TlsChannel,
    shared: &SharedPeerState,
) -> Result<(), HelloError> {
    let ours = shared.view();
    if hello.hello.keys.current != channel.peer || !is_address(dial_back) {
        return Err(HelloError::Stranger);
    }
    let Some((id, theirs)) = secret else {
        // The check of a hello alone also passes any stranger that asks to join.
        let is_member = ours.knows(hello.hello.node, channel.peer);
        let is_allowed = is_member && hello.hello.purpose == Purpose::Report;
        return if is_allowed { ours.check(hello) } else { Err(HelloError::Stranger) };
    };
    let known = match ours.hello.cluster {
        Some(_) => ours.invitations.get(*id).filter(|it| it.is_secret()).map(|it| it.verifier),
        None => shared.formation.secret,
    };
    let binding = channel.tls.binding(channel.peer).ok();
    let proven =
        known.zip(binding).and_then(|(it, binding)| proof::of_member(&it, theirs, &binding));
    proven.map(drop).ok_or(HelloError::Stranger)
}

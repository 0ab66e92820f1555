//! Requests the [`DiscoveryNodeInfo`] of another node. As in a join, both sides prove that they
//! know the cluster's secret.

use std::time::Duration;

use common::cluster::capacity::MEMBERS_MAX;
use common::cluster::forming::{
    BootstrapContact, BootstrapIntent, ClusterFormation, DiscoveryNodeInfo, DiscoveryProbeResult,
};
use common::cluster::hello::DaemonIncarnationId;
use common::cluster::hello::{ADDRESS_BYTES_MAX, Hello, HelloError, Purpose};
use common::peer::frame::Kind;
use distdb_protocol::identity::{ClusterId, InvitationId};
use distdb_protocol::invitation::secret::ClusterSecret;
use serde::{Deserialize, Serialize};

use crate::join::proof;
use crate::peers::handshake::{HandshakeError, TlsChannel};
use crate::peers::{SharedPeerState, address, foreign_cluster, twin_detection};
use crate::tls::NodeTlsIdentity;

/// The maximum size of a node's reply to a discovery query. The reply lists other nodes, so this
/// allows for the maximum number of them, each with the longest possible address.
const ANSWER_BYTES_MAX: usize = 2 * MEMBERS_MAX * ADDRESS_BYTES_MAX;

/// How long to wait for a node's reply to a discovery query. Without a limit, any slow server at a
/// seed's address could hold up the search for the cluster.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

/// A discovery query, which asks a node for its [`DiscoveryNodeInfo`].
#[derive(Serialize, Deserialize)]
pub(crate) struct NodeInfoRequest {
    hello: Hello,
    card: DiscoveryNodeInfo,
    secret: InvitationId,
    proof: [u8; 32],
}

#[derive(Serialize, Deserialize)]
struct NodeInfoReply {
    card: DiscoveryNodeInfo,
    contacts: Vec<BootstrapContact>,
    process: DaemonIncarnationId,
    proof: [u8; 32],
}

pub(super) async fn query(
    address: &str,
    info: DiscoveryNodeInfo,
    secret: ClusterSecret,
    shared: &SharedPeerState,
) -> DiscoveryProbeResult {
    let own = info.node;
    let ours = shared.view().with_purpose(Purpose::Join);
    match exchange(address, ours.hello, &ours.key, info, secret).await {
        Ok(answer) if answer.process == *twin_detection::PROCESS => DiscoveryProbeResult::Itself,
        Ok(answer) if answer.card.node == own => DiscoveryProbeResult::Unreachable(
            "it has this node's key, so empty the data directory that was copied".to_owned(),
        ),
        Ok(answer) => DiscoveryProbeResult::Node(answer.card, answer.contacts),
        Err(HandshakeError::RefusedBy(refusal)) => DiscoveryProbeResult::Stranger {
            has_cluster: refusal.reason != HelloError::NoCluster.to_string(),
        },
        Err(HandshakeError::Unproven | HandshakeError::Twin { .. }) => {
            DiscoveryProbeResult::Unreachable("it can't prove the secret".to_owned())
        }
        Err(error) => DiscoveryProbeResult::Unreachable(error.to_string()),
    }
}

/// Asks the node at `address` for its cluster's id. Returns the id only if that node answers, has a
/// cluster, and proves that it knows `secret`.
pub(crate) async fn cluster_at(
    address: &str,
    hello: Hello,
    key: &NodeTlsIdentity,
    secret: ClusterSecret,
) -> Option<ClusterId> {
    // A query includes a description of its sender. Send a blank one: this node neither wants to
    // create a cluster, nor is an initial member. Then the query can't influence a receiver that is
    // still forming its cluster.
    let round = ClusterFormation::default().begin(&hello, BootstrapIntent::Unattended);
    exchange(address, hello, key, round.card().clone(), secret).await.ok()?.card.cluster()
}

async fn exchange(
    address: &str,
    hello: Hello,
    key: &NodeTlsIdentity,
    info: DiscoveryNodeInfo,
    ClusterSecret(secret): ClusterSecret,
) -> Result<NodeInfoReply, HandshakeError> {
    let stream = address::connect(&address::seen_from(&hello.address, address)).await?;
    let mut channel = TlsChannel::open(stream, key.dial()?).await?;
    let binding = channel.tls.binding(key.public)?;
    let id = proof::verifier(&secret).id();
    let proof = proof::of_newcomer(&secret, &binding);
    channel
        .say(Kind::Application, &NodeInfoRequest { hello, card: info, secret: id, proof })
        .await?;
    let hearing = channel.hear_up_to(ANSWER_BYTES_MAX, |frame| frame.json_of(Kind::Decision));
    let heard = tokio::time::timeout(ANSWER_TIME_MAX, hearing).await;
    let answer: NodeInfoReply = heard.unwrap_or(Err(HandshakeError::Silent))?;
    let is_proven = proof::is_of_member(&secret, &answer.proof, &binding);
    is_proven.then_some(answer).ok_or(HandshakeError::Unproven)
}

pub(crate) async fn answer(
    mut channel: TlsChannel,
    NodeInfoRequest { hello, card, secret, proof: theirs }: NodeInfoRequest,
    shared: &SharedPeerState,
) -> Result<(), HandshakeError> {
    if shared.faults.is_cut_off(&hello.name) {
        return Err(HandshakeError::Fault);
    }
    let ours = shared.view();
    let binding = channel.tls.binding(channel.peer)?;
    let stored = ours.invitations.get(secret).filter(|invitation| invitation.is_secret());
    let known = stored.map(|invitation| invitation.verifier).or(shared.formation.secret);
    let Some(proof) = known.and_then(|known| proof::of_member(&known, &theirs, &binding)) else {
        let error = ours.hello.cluster.map_or(HelloError::NoCluster, |_| HelloError::Stranger);
        return channel.refuse(error).await.or(Err(HandshakeError::OtherSecret(hello.name)));
    };
    let is_second =
        ours.hello.cluster.zip(hello.cluster).is_some_and(|(ours, theirs)| ours != theirs);
    if is_second && !stored.is_some_and(|invitation| invitation.is_withdrawn) {
        foreign_cluster::note_caller(channel.stream.peer_addr()?.ip(), shared);
    }
    let answer = shared.formation.lock().answer(&ours.hello, stored, &card);
    let Some((card, contacts)) = answer else { return Ok(()) };
    channel
        .say(
            Kind::Decision,
            &NodeInfoReply { card, contacts, process: *twin_detection::PROCESS, proof },
        )
        .await
}

//! Joining a cluster, on the side of the new node and of the member it asks: see
//! [`common::cluster::joining`].

use std::time::Duration;

use common::cluster::generation::Generation;
use common::cluster::hello::{HelloError, Purpose};
use common::cluster::joining::{Application, Claim, Decision, Reception, Refusal};
use common::identity::{NodeId, PublicKey};
use common::invitation::Ticket;
use common::invitation::token::Token;
use common::peer::frame::Kind;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::peers::handshake::{Channel, HandshakeError};
use crate::peers::{PeerInput, Shared, View, survey};
use crate::proof;

/// The pause before asking again. It grows with the wait: members are admitted one at a time, each
/// question takes a handshake, and hundreds of nodes may start together.
const ASK_PAUSE_MIN: Duration = Duration::from_millis(20);
const ASK_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long to ask at one address before trying another one. An admission takes several syncs.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long each side waits for a disk: a decision is saved before it is sent, and before it is
/// used. That takes up to two syncs.
const SAVING_TIME_MAX: Duration = Duration::from_secs(10);

/// Where a node asks to join, and with what.
#[derive(Default)]
pub(crate) struct Seeds {
    pub(crate) token: Option<Token>,
    pub(crate) addresses: Vec<String>,
    /// Members that have joined while this node was away, and their keys, as the operator says.
    pub(crate) introduced: Vec<(NodeId, String)>,
}

impl Seeds {
    /// Whether it is a member's key. An introduction counts only until this node knows better.
    fn trust(&self, key: PublicKey, View { relations, .. }: &View) -> bool {
        relations.values().any(|relation| relation.has_key(key))
            || self
                .introduced
                .iter()
                .any(|(id, its)| *its == key.to_string() && !relations.contains_key(id))
    }
}

/// Asks at an address until there is an answer. Only one address is asked at a time.
///
/// A node `is_stranded` if it has lost the member that welcomed it before that one listed the
/// others. It knows no other member's key, so it relies on its token again.
pub(super) async fn ask(
    address: &str,
    seeds: &Seeds,
    shared: &Shared,
    is_stranded: bool,
) -> Result<(), HandshakeError> {
    let _turn = shared.joining.lock().await;
    check_introduction(address, seeds, &shared.view()).await?;
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        let ours = shared.view().with_purpose(Purpose::Join);
        let reception = match apply(address, seeds, &ours, is_stranded).await? {
            Reception::Wait => {
                let pause = (begun.elapsed() / 4).clamp(ASK_PAUSE_MIN, ASK_PAUSE_MAX);
                tokio::time::sleep(pause).await;
                continue;
            }
            Reception::Refused(Refusal { reason, is_final: true }) => {
                return Err(HandshakeError::Denied(reason));
            }
            Reception::Removed if ours.hello.cluster.is_some() => {
                return Err(HandshakeError::Removed);
            }
            it @ (Reception::Welcome(_) | Reception::Refused(_) | Reception::Removed) => it,
        };
        let is_welcome = matches!(reception, Reception::Welcome(_));
        let _ = shared.inputs.send(PeerInput::Reception(reception)).await;
        if is_welcome {
            // The hello to the next address must name this cluster.
            let (mut views, has_joined) = (shared.views(), |it: &View| it.hello.cluster.is_some());
            let _ = tokio::time::timeout(SAVING_TIME_MAX, views.wait_for(has_joined)).await;
        }
        return Ok(());
    }
    Err(HandshakeError::Undecided)
}

/// Fails if the operator has introduced a member from before a recovery that this node continues.
/// That member would welcome it, and both sides would mix their logs.
async fn check_introduction(
    address: &str,
    seeds: &Seeds,
    ours: &View,
) -> Result<(), HandshakeError> {
    // A first generation has left nobody behind.
    let generation = ours.generation.filter(|it| it.has_left_behind(Generation::default()));
    let Some(generation) = generation.filter(|_| !seeds.introduced.is_empty()) else {
        return Ok(());
    };
    let channel = Channel::connect(address, ours).await?;
    let is_member = ours.relations.values().any(|relation| relation.has_key(channel.peer));
    if is_member || !seeds.trust(channel.peer, ours) {
        return Ok(());
    }
    let knowledge = match survey::fetch(channel, ours).await {
        Err(HandshakeError::RefusedBy(it)) if it.is_removed => return Err(HandshakeError::Removed),
        fetched => fetched?,
    };
    let theirs = knowledge.and_then(|it| Generation::of(it.last.index));
    match generation.has_left_behind(theirs.ok_or(HandshakeError::Undecided)?) {
        true => Err(HelloError::Split.into()),
        false => Ok(()),
    }
}

/// Asks once. Only a refusal is believed without a proof, or a key that this node knows.
async fn apply(
    address: &str,
    seeds: &Seeds,
    ours: &View,
    is_stranded: bool,
) -> Result<Reception, HandshakeError> {
    let mut channel = Channel::connect(address, ours).await?;
    let binding = channel.tls.binding(ours.key.public)?;
    // A member believes no token's proof: a removed member can still make that.
    let is_known = seeds.trust(channel.peer, ours);
    if ours.hello.cluster.is_some() && !is_known && !is_stranded {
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
    channel.say(Kind::Application, &Application { hello: ours.hello.clone(), claim }).await?;
    let Decision { reception, proof } =
        channel.hear_within(SAVING_TIME_MAX, |it| it.json_of(Kind::Decision)).await?;
    let is_proven = token
        .zip(proof)
        .is_some_and(|(token, proof)| proof::is_of_member(&token.secret, &proof, &binding));
    let is_believed = match &reception {
        Reception::Welcome(_) | Reception::Removed => is_proven || is_known,
        Reception::Wait => true,
        Reception::Refused(refusal) => !refusal.reason.contains(char::is_control),
    };
    if is_believed { Ok(reception) } else { Err(HandshakeError::Unproven) }
}

/// Checks the proof of a node that wants to join, and lets the core answer.
pub(super) async fn receive(
    mut channel: Channel,
    Application { hello, claim }: Application,
    ours: &View,
    shared: &Shared,
) -> Result<(), HandshakeError> {
    // Whoever can't even name the cluster does not get as far as the core.
    match (ours.hello.cluster, hello.cluster.or(claim.as_ref().map(|it| it.cluster))) {
        (None, _) => return channel.refuse(HelloError::NoCluster).await,
        (_, None) => return channel.refuse(HelloError::Stranger).await,
        (Some(ours), Some(theirs)) if ours != theirs => {
            return channel.refuse(HelloError::Cluster(theirs)).await;
        }
        (Some(_), Some(_)) => {}
    }
    let (binding, mut proof) = (channel.tls.binding(channel.peer)?, None);
    let ticket = claim.and_then(|Claim { invitation, index, proof: theirs, .. }| {
        if let Some(known) = ours.invitations.get(invitation) {
            proof = Some(proof::of_member(&known.verifier, &theirs, &binding)?);
        }
        Some(Ticket { invitation, index, is_proven: proof.is_some() })
    });
    let (name, is_new, (answer, answered)) =
        (hello.name.clone(), hello.cluster.is_none(), oneshot::channel());
    let _ =
        shared.inputs.send(PeerInput::Newcomer { hello: Box::new(hello), ticket, answer }).await;
    let reception = tokio::time::timeout(SAVING_TIME_MAX, answered).await;
    let reception = reception.ok().and_then(Result::ok).ok_or(HandshakeError::Silent)?;
    let decision = Decision { reception, proof };
    channel.say(Kind::Decision, &decision).await?;
    match (decision.reception, ticket.filter(|_| is_new)) {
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

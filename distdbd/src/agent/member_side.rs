//! A member's side of the links to agents: it admits them, and renews their enrolments.
//!
//! ```text
//!  client ── socket ── TunnelStream ─┐               ┌─ ServedStream ── connection ── driver
//!  client ── socket ── TunnelStream ─┴─ AgentTunnel ─┴─ ServedStream ── connection ──┘
//!                         agent            (TLS)           member
//! ```
//!
//! While an agent is connected, its enrolment is renewed eight times in its `--forget-after`, and
//! at least once an hour, so its `seen` time may be that old. Each renewal is a log entry, and
//! normally replaces the secret that a member proves if the agent has missed a change of keys. Time
//! in which the cluster has no connection left for an agent does not count towards its expiry.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use common::cluster::hello::HelloError;
use common::cluster::joining::Refusal;
use common::cluster::members::Member;
use common::identity::InvitationId;
use common::invitation::Denial;
use common::kv::agents::{
    AgentEnrolRejection, AgentEnrolRequest, AgentEnrolment, AgentSharedSecret, AgentVerdict, Agents,
};
use common::node::Node;
use common::ops::cluster::Fact;
use common::peer::frame::Kind;
use common::raft::Raft;
use common::term::Stamp;
use common::time::Time;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::agent::handshake::{
    AgentAdmission, AgentHello, AgentTokenClaim, AgentWelcome, DECISION_TIME_MAX, NAME_LOST,
    NAME_TAKEN, OTHER_CLUSTER,
};
use crate::agent::tunnel::{AgentTunnel, BEAT_INTERVAL, TunnelControl, TunnelSide};
use crate::agent::turned_away::TurnedAwayAgents;
use crate::control::agent_clients::{AgentClientAcceptor, ConnectedAgent};
use crate::join::proof;
use crate::peers::handshake::{HandshakeError, TlsChannel};
use crate::peers::{PeerInput, SharedPeerState, member_of};

/// The first pause of a handshake that waits for the log. It grows, because hundreds may wait.
const LOOK_PAUSE: Duration = Duration::from_millis(10);

/// How long a link outlasts the driver, to pass on its last answers.
const LAST_ANSWERS_TIME: Duration = Duration::from_millis(100);

/// The part of the node's state that the links to agents need.
#[derive(Debug, Default)]
pub(crate) struct AgentRegistry {
    agents: Arc<Agents>,
    now: Stamp,
    /// The time of the last applied entry. `now` runs ahead if the leader stalls on entries that
    /// this node lacks, so only this time ends an enrolment.
    logged: Stamp,
    applied_index: u64,
    members: Arc<[Member]>,
    version: u32,
    is_fresh: bool,
    /// The last update that has found the node fresh, or has found that ended.
    fresh_at: Option<Time>,
    /// Whether it is fresh, or only waits for an election. If all agents looked for a better member
    /// then, their handshakes would delay the election, and the renewals of leases after it.
    keeps_agents: bool,
    is_leaving: bool,
    turned_away: TurnedAwayAgents,
}

impl AgentRegistry {
    /// A fact for each agent that waits for its name, or is refused.
    pub(crate) fn turned_away(&self) -> Vec<Fact> {
        self.turned_away.facts(|name, key| self.agents.get(name, key, self.now).is_some())
    }

    /// Whether the node's agents have changed since the last update.
    pub(crate) fn is_behind(&self, node: &Node) -> bool {
        node.agents().is_some_and(|(agents, _)| !Arc::ptr_eq(agents, &self.agents))
    }

    /// Returns whether all links have to look at once. They may be thousands.
    pub(crate) fn update(&mut self, node: &Node, now: Time, is_leaving: bool) -> bool {
        let Some((agents, stamp)) = node.agents() else { return false };
        let own = member_of(&node.hello());
        let members = || node.other_members().chain([&own]);
        let has_other_members = !members().eq(self.members.iter());
        if has_other_members {
            self.members = members().cloned().collect();
        }
        let is_fresh = !is_leaving && node.is_fresh(now);
        self.fresh_at = (is_fresh || self.is_fresh).then_some(now).or(self.fresh_at);
        let keeps_agents = is_fresh
            || !is_leaving && self.fresh_at.is_some_and(|at| node.awaits_election(now, at));
        let has_changed = has_other_members
            || keeps_agents != self.keeps_agents
            || agents.revocations() != self.agents.revocations();
        self.agents = Arc::clone(agents);
        self.now = stamp;
        self.logged = Stamp { log_ms: node.raft_mode().map_or(0, |it| it.state().log_ms), ..stamp };
        self.is_fresh = is_fresh;
        self.keeps_agents = keeps_agents;
        self.is_leaving = is_leaving;
        self.version = node.cluster_version();
        self.applied_index = node.raft().map_or(0, Raft::applied_index);
        has_changed
    }
}

/// Serves agents.
#[derive(Debug, Clone)]
pub(crate) struct MemberSideAgentServer {
    registry: watch::Receiver<AgentRegistry>,
    clients: AgentClientAcceptor,
    pub(crate) shared: SharedPeerState,
}

impl MemberSideAgentServer {
    /// Also returns the registry, which the driver keeps up to date.
    pub(crate) fn new(
        clients: AgentClientAcceptor,
        shared: SharedPeerState,
    ) -> (Self, watch::Sender<AgentRegistry>) {
        let (sender, registry) = watch::channel(AgentRegistry::default());
        (Self { registry, clients, shared }, sender)
    }

    /// Whether an invitation is for agents.
    pub(crate) fn has_invitation(&self, id: InvitationId) -> bool {
        self.registry.borrow().agents.invitations().get(id).is_some()
    }

    /// Answers an agent, and starts its link if it is enrolled.
    pub(crate) async fn receive(
        self,
        mut channel: TlsChannel,
        AgentHello { name, enrolled, claim, used_claim, absence_ms, clients }: AgentHello,
    ) -> Result<(), HandshakeError> {
        let ours = self.shared.view.borrow().hello.cluster;
        let Some(cluster) = ours else { return channel.refuse(HelloError::NoCluster).await };
        let claim = claim.filter(|it| it.cluster == cluster);
        let used_claim = used_claim.filter(|it| it.cluster == cluster);
        let enrolled = enrolled.filter(|(its, _)| *its == cluster).map(|(_, index)| index);
        let key = channel.peer;
        let binding = channel.tls.binding(channel.peer)?;
        let secret = AgentSharedSecret(rand::random());
        let request =
            AgentEnrolRequest { name: name.clone(), key, invitation: None, secret, absence_ms };
        let admitted =
            self.admit(&request, enrolled, claim.as_ref(), used_claim.as_ref(), &binding).await;
        let admitted = admitted.and_then(|it| {
            let role = it.role.clone();
            let agent = Arc::new(ConnectedAgent {
                name: name.clone(),
                role,
                key,
                gone: CancellationToken::new(),
            });
            let Some(permit) = self.clients.permit(&agent) else {
                self.renew(&it, &request, it.secrets[1]);
                return Err(Refusal::for_now("it has too many clients"));
            };
            Ok((it, agent, permit))
        });
        let secrets = admitted.iter().flat_map(|(it, ..)| it.secrets);
        let proofs = secrets.map(|secret| proof::of_holder(&secret.0, &binding));
        let proofs = proofs.chain(claim.and_then(|it| self.prove(&it, &binding))).collect();
        let outcome =
            admitted.as_ref().map_err(Refusal::clone).map(|(it, agent, _)| AgentWelcome {
                member: self.clients.node.clone(),
                is_fresh: self.registry.borrow().keeps_agents
                    && self.clients.admits(agent, clients.unwrap_or(0).saturating_add(1)),
                role: it.role.clone(),
                cluster,
                index: it.index,
                secret: it.secrets[0],
            });
        channel.say(Kind::Agent, &AgentAdmission { outcome, proofs }).await?;
        let (enrolment, agent, permit) =
            admitted.map_err(|it| HandshakeError::Denied(format!("{name}: {}", it.reason)))?;
        if enrolled != Some(enrolment.index) {
            tracing::info!(%name, role = %agent.role, %key, "an agent has enrolled");
        }
        self.clients.writers.clone().spawn(async move {
            let _held = (permit, agent.gone.clone().drop_guard());
            let tunnel = AgentTunnel::new(channel, TunnelSide::Member);
            let inputs = self.shared.inputs.clone();
            let index = enrolment.index;
            // The receiver ends only when the process does.
            let _ = inputs.send(PeerInput::AgentLink { index, is_up: true }).await;
            let error = self.serve(tunnel, &agent, request, index).await;
            agent.gone.cancel();
            let _ = inputs.send(PeerInput::AgentLink { index, is_up: false }).await;
            tracing::debug!(%name, %error, "the link to an agent has ended");
        });
        Ok(())
    }

    /// This member's proof of an invitation, if the agent's is right.
    fn prove(&self, claim: &AgentTokenClaim, binding: &[u8; 32]) -> Option<[u8; 32]> {
        let verifier = self.registry.borrow().agents.invitations().get(claim.invitation)?.verifier;
        proof::of_member(&verifier, &claim.proof, binding)
    }

    /// Finds the enrolment, or makes one. It decides only once it has applied the entries that the
    /// agent names, so a stale member never says that an agent is revoked.
    async fn admit(
        &self,
        request: &AgentEnrolRequest,
        enrolled: Option<u64>,
        claim: Option<&AgentTokenClaim>,
        used_claim: Option<&AgentTokenClaim>,
        binding: &[u8; 32],
    ) -> Result<AgentEnrolment, Refusal> {
        let needed = enrolled.max(claim.map(|it| it.index));
        let needed = needed.ok_or_else(|| Refusal::for_now(OTHER_CLUSTER))?;
        let begun = Instant::now();
        let mut is_proposed = false;
        while begun.elapsed() < DECISION_TIME_MAX {
            {
                let registry = self.registry.borrow();
                let AgentRegistry { ref agents, now, logged, .. } = *registry;
                if registry.is_leaving {
                    return Err(Refusal::for_now("it is stopping, or has left its cluster"));
                }
                // A token that the agent has ignored must not undo its revocation.
                let proven = |it: &AgentTokenClaim| self.prove(it, binding).map(|_| it.invitation);
                let returns_with = |shown| agents.invitation_for_return(request, shown, now);
                let invitation = match claim {
                    Some(claim) => proven(claim),
                    None => used_claim.and_then(proven).and_then(returns_with),
                };
                let request = AgentEnrolRequest { invitation, ..request.clone() };
                let verdict = agents.judge(&request, enrolled, now, logged);
                if let AgentVerdict::Enrolled(known) = verdict {
                    return Ok(known.clone());
                }
                if registry.applied_index >= needed {
                    if let Some(refusal) = self.refusal(&registry, &request, verdict, claim) {
                        return Err(refusal);
                    }
                    is_proposed = is_proposed || registry.is_fresh && self.propose(request);
                }
            }
            sleep(LOOK_PAUSE.max(begun.elapsed() / 8)).await;
        }
        Err(Refusal::for_now("it lags, or can't reach a majority; run distdbctl explain there"))
    }

    /// Why an agent that is not enrolled can't be enrolled now.
    fn refusal(
        &self,
        registry: &AgentRegistry,
        request: &AgentEnrolRequest,
        verdict: AgentVerdict<'_>,
        claim: Option<&AgentTokenClaim>,
    ) -> Option<Refusal> {
        let AgentEnrolRequest { name, key, invitation, .. } = request;
        let (reason, is_final) = match verdict {
            AgentVerdict::AwaitsName { is_returning } => {
                // The wait is long, so it takes no handshake: the agent asks again.
                if registry.agents.replaceable(request, registry.now).is_some() {
                    self.propose(request.clone());
                }
                let reason = if registry.version < 4 { NOT_FINALIZED } else { NAME_TAKEN };
                (if is_returning { NAME_LOST } else { reason }.to_owned(), false)
            }
            AgentVerdict::Refused(rejection) => {
                let unproven = claim.filter(|_| invitation.is_none());
                (unproven.map_or(rejection.to_string(), |it| self.describe_unknown(it)), true)
            }
            AgentVerdict::Enrolled(_) | AgentVerdict::MayEnrol => {
                registry.members.iter().find(|member| member.name == *name)?;
                (format!("a member is named {name}; choose another --node"), true)
            }
        };
        let refusal = Refusal { reason, is_final: is_final && registry.is_fresh };
        // Anybody can send a name.
        if registry.is_fresh && (invitation.is_some() || registry.agents.has_known(*key)) {
            registry.turned_away.note(name, *key, &refusal);
        }
        Some(refusal)
    }

    fn describe_unknown(&self, claim: &AgentTokenClaim) -> String {
        match self.shared.view.borrow().invitations.get(claim.invitation) {
            Some(_) => FOR_MEMBER.to_owned(),
            None => AgentEnrolRejection::from(Denial::Unknown).to_string(),
        }
    }

    /// Returns whether the driver had space for it.
    fn propose(&self, request: AgentEnrolRequest) -> bool {
        self.shared.inputs.try_send(PeerInput::Enrol(Box::new(request))).is_ok()
    }

    /// Renews an enrolment if that is due. With its older secret as the new one, it keeps both.
    fn renew(
        &self,
        known: &AgentEnrolment,
        request: &AgentEnrolRequest,
        secret: AgentSharedSecret,
    ) {
        if known.is_due(self.registry.borrow().now, request.absence_ms) {
            self.propose(AgentEnrolRequest { secret, ..request.clone() });
        }
    }

    /// Runs a link while the enrolment of the entry at `index` lasts. Returns why it has ended.
    async fn serve(
        mut self,
        mut tunnel: AgentTunnel,
        agent: &Arc<ConnectedAgent>,
        request: AgentEnrolRequest,
        index: u64,
    ) -> io::Error {
        let mut beats = interval(BEAT_INTERVAL);
        let mut last_sent = None;
        let mut received = None;
        let mut is_full = false;
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                changed = self.registry.changed() => if changed.is_err() {
                    let last = serve_clients(&mut tunnel, &self.clients, agent, &mut is_full);
                    let _ = timeout(LAST_ANSWERS_TIME, last).await;
                    return io::Error::other("this node stops");
                },
                _ = beats.tick() => {}
                secret = serve_clients(&mut tunnel, &self.clients, agent, &mut is_full) => match secret {
                    Ok(secret) => {
                        received = Some(secret);
                        continue;
                    }
                    Err(error) => return error,
                },
            }
            let AgentRegistry { ref agents, logged, ref members, is_fresh, keeps_agents, .. } =
                *self.registry.borrow();
            let enrolment = agents.get(&agent.name, agent.key, logged);
            let Some(enrolment) = enrolment.filter(|it| it.index == index) else {
                return io::Error::other("it is no longer enrolled");
            };
            is_full &= !self.clients.admits(agent, 1);
            tunnel.send_control(TunnelControl::Beat { is_fresh: keeps_agents && !is_full });
            let roster = (Arc::clone(members), enrolment.secrets[0]);
            if is_fresh && last_sent.replace(roster.clone()).as_ref() != Some(&roster) {
                tunnel.send_control(TunnelControl::Roster(roster.0, roster.1));
            }
            // An agent that has not got its new secret must not lose the previous one. Nor must it
            // expire because this node could not send it.
            if received == Some(roster.1) {
                self.renew(enrolment, &request, AgentSharedSecret(rand::random()));
            } else if !is_fresh {
                self.renew(enrolment, &request, enrolment.secrets[1]);
            }
        }
    }
}

const NOT_FINALIZED: &str = "another agent has this name; to replace it, run distdbctl upgrade \
                             finalize, or get a token with --name";

const FOR_MEMBER: &str =
    "the token is for a member; get one with distdbctl member invite --agent ROLE";

/// Returns when the agent confirms a secret. Sets `is_full` if another member may take a client
/// that this one refuses.
async fn serve_clients(
    tunnel: &mut AgentTunnel,
    clients: &AgentClientAcceptor,
    agent: &Arc<ConnectedAgent>,
    is_full: &mut bool,
) -> io::Result<AgentSharedSecret> {
    loop {
        match tunnel.next().await? {
            TunnelControl::Open { stream, uid } => {
                let served = tunnel.opened(stream);
                match clients.open(agent, uid, &served) {
                    Ok(permit) => tunnel.serve(served, permit),
                    Err(line) => {
                        *is_full = !clients.admits(agent, 1);
                        tunnel.refuse(stream, line);
                    }
                }
            }
            TunnelControl::Received(secret) => return Ok(secret),
            TunnelControl::Beat { .. } | TunnelControl::Roster(..) => {
                return Err(io::Error::other("it sent a member's message"));
            }
        }
    }
}

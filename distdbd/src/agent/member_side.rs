//! A member's side of the links to agents: it admits agents, and renews their enrolments.
//!
//! ```text
//!  client ── socket ── TunnelStream ─┐               ┌─ ServedStream ── connection ── driver
//!  client ── socket ── TunnelStream ─┴─ AgentTunnel ─┴─ ServedStream ── connection ──┘
//!                         agent            (TLS)           member
//! ```
//!
//! A connected agent's enrolment is renewed eight times per `--forget-after`, and at least once an
//! hour. So the agent's `seen` time may be as old as that interval. Each renewal is a log entry,
//! and normally replaces the secret that the agent shares with the cluster. A member authenticates
//! itself with that secret if the agent does not know the member's current key.
//!
//! An agent does not expire while it is refused only because the cluster has too many clients.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use common::cluster::hello::HelloError;
use common::cluster::joining::Refusal;
use common::cluster::members::Member;
use common::consensus::Raft;
use common::node::Node;
use common::peer::frame::Kind;
use distdb_protocol::identity::InvitationId;
use distdb_protocol::invitation::Denial;
use distdb_protocol::ops::cluster::Fact;
use distdb_protocol::term::Stamp;
use distdb_protocol::time::Time;
use distdb_store::kv::agents::{
    AgentEnrolRejection, AgentEnrolRequest, AgentEnrolment, AgentSharedSecret, AgentVerdict, Agents,
};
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

/// While admitting an agent, a member polls until it has applied the Raft entries that enrol the
/// agent. This is the initial polling interval. It grows, because hundreds of agents may be waiting
/// at once.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(10);

/// How long an enrolled agent waits for this member to apply the entry that has issued its new
/// token. Only then can the member tell the token's role.
const TOKEN_WAIT_MAX: Duration = Duration::from_secs(1);

/// At shutdown, how long the link to an agent stays open after the event loop has stopped, to
/// deliver the last replies.
const LAST_ANSWERS_TIME: Duration = Duration::from_millis(100);

/// A copy of the node's state for the tasks that serve agents: the enrolled agents, the members,
/// and this node's health. The event loop keeps it up to date.
#[derive(Debug, Default)]
pub(crate) struct AgentRegistry {
    agents: Arc<Agents>,
    now: Stamp,
    /// The timestamp of the last applied Raft entry. Use it, not `now`, to decide that an agent's
    /// enrolment has expired.
    ///
    /// `now` adds an estimate of the time since that entry. But the log's clock stops during a long
    /// stall of the leader. A node that does not see the stall would expire an agent too early.
    logged: Stamp,
    applied_index: u64,
    members: Arc<[Member]>,
    /// Whether this node is ready, hears from a leader, and is not leaving.
    is_fresh: bool,
    /// When this node was last ready and in contact with a leader. After losing the leader, it
    /// tells agents to stay connected for up to two election timeouts from this time.
    fresh_at: Option<Time>,
    /// Whether agents should stay connected to this node. True while the node is up to date, and
    /// for a short time after it loses its leader.
    ///
    /// Without that grace time, all agents would reconnect during an election. Their handshakes
    /// would delay the election, and the lease renewals after it.
    keeps_agents: bool,
    is_leaving: bool,
    turned_away: TurnedAwayAgents,
}

impl AgentRegistry {
    /// Lists the agents that this member has recently refused, for `distdbctl explain`. The list
    /// includes agents that are only waiting for another agent's name to become free.
    pub(crate) fn turned_away(&self) -> Vec<Fact> {
        self.turned_away.facts(|name, key| self.agents.get(name, key, self.now).is_some())
    }

    /// Whether the node's table of agents has changed since the last [`Self::update`].
    pub(crate) fn is_behind(&self, node: &Node) -> bool {
        node.agents().is_some_and(|(agents, _)| !Arc::ptr_eq(agents, &self.agents))
    }

    /// Copies the current state from `node`. Returns true if the tasks that serve agents must be
    /// woken: the members have changed, an agent was revoked, or `keeps_agents` has changed. Other
    /// changes wake nobody, because there may be thousands of these tasks.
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
        self.logged =
            Stamp { log_ms: node.raft_mode().map_or(0, |mode| mode.state().log_ms), ..stamp };
        self.is_fresh = is_fresh;
        self.keeps_agents = keeps_agents;
        self.is_leaving = is_leaving;
        self.applied_index = node.raft().map_or(0, Raft::applied_index);
        has_changed
    }
}

/// Admits agents at a member, and runs their links.
#[derive(Debug, Clone)]
pub(crate) struct MemberSideAgentServer {
    registry: watch::Receiver<AgentRegistry>,
    clients: AgentClientAcceptor,
    pub(crate) shared: SharedPeerState,
}

impl MemberSideAgentServer {
    /// Returns the server, and the sender through which the driver updates its [`AgentRegistry`].
    pub(crate) fn new(
        clients: AgentClientAcceptor,
        shared: SharedPeerState,
    ) -> (Self, watch::Sender<AgentRegistry>) {
        let (sender, registry) = watch::channel(AgentRegistry::default());
        (Self { registry, clients, shared }, sender)
    }

    /// Whether `id` is a known invitation for agents, rather than for members.
    pub(crate) fn has_invitation(&self, id: InvitationId) -> bool {
        self.registry.borrow().agents.invitations().get(id).is_some()
    }

    /// Answers an agent's hello. If the agent is admitted, spawns the task that runs its link.
    pub(crate) async fn receive(
        self,
        mut channel: TlsChannel,
        AgentHello { name, enrolled, claim, used_claim, absence_ms, clients }: AgentHello,
    ) -> Result<(), HandshakeError> {
        let ours = self.shared.view.borrow().hello.cluster;
        let Some(cluster) = ours else { return channel.refuse(HelloError::NoCluster).await };
        let claim = claim.filter(|claim| claim.cluster == cluster);
        let used_claim = used_claim.filter(|claim| claim.cluster == cluster);
        let enrolled = enrolled.filter(|(theirs, _)| *theirs == cluster).map(|(_, index)| index);
        let key = channel.peer;
        let binding = channel.tls.binding(channel.peer)?;
        let secret = AgentSharedSecret(rand::random());
        let request =
            AgentEnrolRequest { name: name.clone(), key, invitation: None, secret, absence_ms };
        let admitted =
            self.admit(&request, enrolled, claim.as_ref(), used_claim.as_ref(), &binding).await;
        let admitted = admitted.and_then(|enrolment| {
            let role = enrolment.role.clone();
            let agent = Arc::new(ConnectedAgent {
                name: name.clone(),
                role,
                key,
                gone: CancellationToken::new(),
            });
            let Some(permit) = self.clients.permit(&agent) else {
                self.renew(&enrolment, &request, enrolment.secrets[1]);
                return Err(Refusal::for_now("it has too many clients"));
            };
            Ok((enrolment, agent, permit))
        });
        let token_role = claim.as_ref().or(used_claim.as_ref()).and_then(|claim| {
            self.prove(claim, &binding)?;
            self.registry.borrow().agents.role_of(claim.invitation).cloned()
        });
        let secrets = admitted.iter().flat_map(|(enrolment, ..)| enrolment.secrets);
        let proofs = secrets.map(|secret| proof::of_holder(&secret.0, &binding));
        let proofs = proofs.chain(claim.and_then(|claim| self.prove(&claim, &binding))).collect();
        let outcome =
            admitted.as_ref().map_err(Refusal::clone).map(|(enrolment, agent, _)| AgentWelcome {
                member: self.clients.node.clone(),
                is_fresh: self.registry.borrow().keeps_agents
                    && self.clients.admits(agent, clients.unwrap_or(0).saturating_add(1)),
                role: enrolment.role.clone(),
                token_role,
                cluster,
                index: enrolment.index,
                secret: enrolment.secrets[0],
                takes_users: true,
            });
        channel.say(Kind::Agent, &AgentAdmission { outcome, proofs }).await?;
        let (enrolment, agent, permit) = admitted
            .map_err(|refusal| HandshakeError::Denied(format!("{name}: {}", refusal.reason)))?;
        if enrolled != Some(enrolment.index) {
            tracing::info!(%name, role = %agent.role, %key, "an agent has enrolled");
        }
        self.clients.writers.clone().spawn(async move {
            let _held = (permit, agent.gone.clone().drop_guard());
            let tunnel = AgentTunnel::new(channel, TunnelSide::Member);
            let inputs = self.shared.inputs.clone();
            let index = enrolment.index;
            // Tell the event loop that the agent is connected. This fails only if the process is
            // exiting.
            let _ = inputs.send(PeerInput::AgentLink { index, is_up: true }).await;
            let error = self.serve(tunnel, &agent, request, index).await;
            agent.gone.cancel();
            let _ = inputs.send(PeerInput::AgentLink { index, is_up: false }).await;
            tracing::debug!(%name, %error, "the link to an agent has ended");
        });
        Ok(())
    }

    /// Verifies the agent's proof of its token, and returns this member's proof in response.
    /// Returns `None` if the invitation is unknown or the agent's proof is wrong.
    fn prove(&self, claim: &AgentTokenClaim, binding: &[u8; 32]) -> Option<[u8; 32]> {
        let verifier = self.registry.borrow().agents.invitations().get(claim.invitation)?.verifier;
        proof::of_member(&verifier, &claim.proof, binding)
    }

    /// Admits a connecting agent, and returns its enrolment. If it is not enrolled yet, proposes
    /// that through Raft and waits.
    ///
    /// The agent names the log index of its enrolment or token. This member applies the log up to
    /// there before it refuses permanently. Otherwise a lagging member could take an agent that it
    /// doesn't know yet for a revoked one.
    async fn admit(
        &self,
        request: &AgentEnrolRequest,
        enrolled: Option<u64>,
        claim: Option<&AgentTokenClaim>,
        used_claim: Option<&AgentTokenClaim>,
        binding: &[u8; 32],
    ) -> Result<AgentEnrolment, Refusal> {
        let needed = enrolled.max(claim.map(|claim| claim.index));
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
                // Find the invitation that lets this agent enrol, from the token that the agent has
                // presented. For an unused token (`claim`), proof of having it is enough.
                //
                // A used token (`used_claim`) counts only if the agent has expired or was replaced.
                // Otherwise a revoked agent could come back with its old token.
                let proven =
                    |claim: &AgentTokenClaim| self.prove(claim, binding).map(|_| claim.invitation);
                let returns_with = |shown| agents.invitation_for_return(request, shown, now);
                let invitation = match claim {
                    Some(claim) => proven(claim),
                    None => used_claim.and_then(proven).and_then(returns_with),
                };
                let request = AgentEnrolRequest { invitation, ..request.clone() };
                let verdict = agents.judge(&request, enrolled, now, logged);
                if let AgentVerdict::Enrolled(known) = verdict {
                    if registry.applied_index >= needed || begun.elapsed() > TOKEN_WAIT_MAX {
                        return Ok(known.clone());
                    }
                } else if registry.applied_index >= needed {
                    if let Some(refusal) = self.refusal(&registry, &request, verdict, claim) {
                        return Err(refusal);
                    }
                    is_proposed = is_proposed || registry.is_fresh && self.propose(request);
                }
            }
            sleep(POLL_PAUSE_MIN.max(begun.elapsed() / 8)).await;
        }
        Err(Refusal::for_now("it lags, or can't reach a majority; run distdbctl explain there"))
    }

    /// Returns why the agent can't be enrolled now, or `None` if it can.
    ///
    /// It has two side effects. It may record the refusal for `distdbctl explain`. If another agent
    /// has the same name and role, it may propose to replace that agent.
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
                // Another agent has this name. If both have the same role, propose to replace the
                // old agent. That succeeds only once the old agent has been absent for long enough.
                // So refuse the new agent for now, and let it retry.
                if registry.agents.replaceable(request, registry.now).is_some() {
                    self.propose(request.clone());
                }
                (if is_returning { NAME_LOST } else { NAME_TAKEN }.to_owned(), false)
            }
            AgentVerdict::Refused(rejection) => {
                let unproven = claim.filter(|_| invitation.is_none());
                (unproven.map_or(rejection.to_string(), |claim| self.describe_unknown(claim)), true)
            }
            AgentVerdict::Enrolled(_) | AgentVerdict::MayEnrol => {
                registry.members.iter().find(|member| member.name == *name)?;
                (format!("a member is named {name}; choose another --node"), true)
            }
        };
        let refusal = Refusal { reason, is_final: is_final && registry.is_fresh };
        // Record the refusal for `distdbctl explain`, but only if the agent has a valid token or a
        // known key. Otherwise anybody could fill that list with made-up names.
        if registry.is_fresh && (invitation.is_some() || registry.agents.has_known(*key)) {
            registry.turned_away.note(name, *key, &refusal);
        }
        Some(refusal)
    }

    fn describe_unknown(&self, claim: &AgentTokenClaim) -> String {
        match self.shared.view.borrow().invitations.get(claim.invitation) {
            Some(_) => TOKEN_IS_FOR_MEMBER.to_owned(),
            None => AgentEnrolRejection::from(Denial::Unknown).to_string(),
        }
    }

    /// Asks the driver to propose an enrolment. Returns `false` if the driver's queue is full.
    fn propose(&self, request: AgentEnrolRequest) -> bool {
        self.shared.inputs.try_send(PeerInput::Enrol(Box::new(request))).is_ok()
    }

    /// Proposes a Raft entry that extends the agent's enrolment, unless the last renewal is recent.
    ///
    /// The cluster shares two secrets with the agent, and a renewal replaces the older one with
    /// `secret`. So passing the older secret itself leaves both valid.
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

    /// Serves a connected agent, and returns the reason once the link ends: the connection has
    /// failed, this node is stopping, or the agent's enrolment has ended. `index` is the Raft log
    /// index of that enrolment.
    async fn serve(
        mut self,
        mut tunnel: AgentTunnel,
        agent: &Arc<ConnectedAgent>,
        request: AgentEnrolRequest,
        index: u64,
    ) -> io::Error {
        let mut beats = interval(BEAT_INTERVAL);
        let mut last_sent = None;
        let mut confirmed_secret = None;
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
                        confirmed_secret = Some(secret);
                        continue;
                    }
                    Err(error) => return error,
                },
            }
            let AgentRegistry { ref agents, logged, ref members, is_fresh, keeps_agents, .. } =
                *self.registry.borrow();
            let enrolment = agents.get(&agent.name, agent.key, logged);
            let Some(enrolment) = enrolment.filter(|enrolment| enrolment.index == index) else {
                return io::Error::other("it is no longer enrolled");
            };
            is_full &= !self.clients.admits(agent, 1);
            tunnel.send_control(TunnelControl::Beat { is_fresh: keeps_agents && !is_full });
            let roster = (Arc::clone(members), enrolment.secrets[0]);
            if is_fresh && last_sent.replace(roster.clone()).as_ref() != Some(&roster) {
                tunnel.send_control(TunnelControl::Roster(roster.0, roster.1));
            }
            // Renew the agent's enrolment, so that it does not expire. A renewal also replaces the
            // older of the two secrets that the cluster shares with the agent.
            //
            // If the agent has confirmed the newer secret, the older one can safely give way to a
            // random one. Before that, the agent may have only the older one, so wait. But an
            // out-of-date member sends no secret, and would wait in vain. It renews with the older
            // secret, which leaves both valid.
            if confirmed_secret == Some(roster.1) {
                self.renew(enrolment, &request, AgentSharedSecret(rand::random()));
            } else if !is_fresh {
                self.renew(enrolment, &request, enrolment.secrets[1]);
            }
        }
    }
}

const TOKEN_IS_FOR_MEMBER: &str =
    "the token is for a member; get one with distdbctl member invite --agent ROLE";

/// Serves the clients that an agent relays. If the agent acknowledges a shared secret, this returns
/// the secret. The caller records it, and calls this function again to continue serving.
///
/// Sets `is_full` if a client is refused because the agent's role has reached its connection limit
/// on this member.
async fn serve_clients(
    tunnel: &mut AgentTunnel,
    clients: &AgentClientAcceptor,
    agent: &Arc<ConnectedAgent>,
    is_full: &mut bool,
) -> io::Result<AgentSharedSecret> {
    loop {
        let (stream, uid, user) = match tunnel.next().await? {
            TunnelControl::Open { stream, uid } => (stream, uid, None),
            TunnelControl::OpenAs { stream, uid, user } => (stream, uid, Some(user)),
            TunnelControl::Received(secret) => return Ok(secret),
            TunnelControl::Beat { .. } | TunnelControl::Roster(..) => {
                return Err(io::Error::other("it sent a member's message"));
            }
        };
        let served = tunnel.opened(stream);
        match clients.open(agent, uid, user, &served) {
            Ok(permit) => tunnel.serve(served, permit),
            Err(line) => {
                *is_full = !clients.admits(agent, 1);
                tunnel.refuse(stream, line);
            }
        }
    }
}

//! The handshake frames between an agent and a member, and the agent's side of the handshake.
//!
//! TLS authenticates both keys. A member recognises an enrolled agent by its key, and enrols a new
//! agent that proves that it has a token.
//!
//! An agent recognises a member by its key. A member with an unknown key must prove that it knows a
//! secret. During enrolment, that is the token. Afterwards it is the [`AgentSharedSecret`], because
//! other agents may have the same token.

use std::sync::Arc;
use std::time::Duration;

use common::cluster::joining::Refusal;
use common::cluster::members::Member;
use common::peer::frame::Kind;
use distdb_protocol::identity::{ClusterId, InvitationId, NodeName};
use distdb_protocol::invitation::token::Token;
use distdb_store::kv::agents::AgentSharedSecret;
use serde::{Deserialize, Serialize};

use crate::agent::tunnel::{AgentTunnel, TunnelSide};
use crate::join::proof;
use crate::peers::address;
use crate::peers::handshake::{HandshakeError, TlsChannel};
use crate::tls::NodeTlsIdentity;

/// How long a member may take to admit or refuse a connecting agent. The member may have to wait
/// until Raft entries are applied, such as the one that enrols the agent.
pub(super) const DECISION_TIME_MAX: Duration = Duration::from_secs(3);

/// The reason for refusing an agent whose enrolment and token belong to another cluster.
pub(super) const OTHER_CLUSTER: &str =
    "it belongs to another cluster; after a restore, agents need new tokens";

/// The error text for a new agent whose name belongs to another agent. The refusal is temporary:
/// the new agent may take over the name once the other one has been absent for long enough.
pub(super) const NAME_TAKEN: &str =
    "another agent has this name, and is replaced only after it has been away for --replace-after";

/// The error text for a returning agent whose name now belongs to another agent.
///
/// It tells the operator when the name becomes available again. If both agents have the same role,
/// the other must have been away for `--replace-after`. If their roles differ, the other's
/// enrolment must have expired.
pub(super) const NAME_LOST: &str = "this agent was replaced or has expired, and another one has \
    its name; it returns once that one has been away for --replace-after, or with another role, \
    has expired";

/// The first frame that an agent sends to a member.
#[derive(Serialize, Deserialize)]
pub(crate) struct AgentHello {
    pub(super) name: NodeName,
    /// If the agent is enrolled: its cluster, and the index of the log entry that enrolled it.
    pub(super) enrolled: Option<(ClusterId, u64)>,
    pub(super) claim: Option<AgentTokenClaim>,
    /// Proof that the agent has its `--join` token, if it has used that token before. For an unused
    /// token, the proof is in `claim` instead.
    ///
    /// A used token lets an expired or replaced agent enrol again with the same key. It can't enrol
    /// a new or revoked agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) used_claim: Option<AgentTokenClaim>,
    pub(super) absence_ms: u64,
    /// How many clients the agent would bring along from the member that it is connected to now.
    /// The receiving member checks that it can accept them all. `None` if the agent is not
    /// connected to any member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) clients: Option<usize>,
}

/// Identifies an agent's token, and proves that the agent has it without revealing its secret.
#[derive(Serialize, Deserialize)]
pub(super) struct AgentTokenClaim {
    pub(super) cluster: ClusterId,
    pub(super) invitation: InvitationId,
    pub(super) index: u64,
    pub(super) proof: [u8; 32],
}

/// A member's answer to an [`AgentHello`].
#[derive(Serialize, Deserialize)]
pub(super) struct AgentAdmission {
    pub(super) outcome: Result<AgentWelcome, Refusal>,
    /// Proofs to the agent that the sender is a real member of the cluster. Each shows knowledge of
    /// one secret: the agent's token, or a secret that the cluster shares with this agent.
    pub(super) proofs: Vec<[u8; 32]>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AgentWelcome {
    pub(crate) member: NodeName,
    /// Whether this member is up to date and has capacity for the agent's clients. It stays true
    /// during a short wait for a new leader. If false, the agent looks for a better member.
    pub(crate) is_fresh: bool,
    pub(crate) role: NodeName,
    /// The role that the agent's token is for, if the member knows the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token_role: Option<NodeName>,
    pub(crate) cluster: ClusterId,
    /// The index of the log entry that enrolled the agent.
    pub(crate) index: u64,
    pub(crate) secret: AgentSharedSecret,
    /// Whether this member wants to know the user of each client.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) takes_users: bool,
}

/// Stands for the absence of a token in [`StoredAgentEnrolment::accepted`].
pub(crate) const NO_TOKEN: InvitationId = InvitationId(0);

/// What an enrolled agent stores on its disk to find and authenticate the members after a restart.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredAgentEnrolment {
    pub(crate) name: NodeName,
    pub(crate) cluster: ClusterId,
    pub(crate) index: u64,
    /// The id of the last `--join` token that this agent has used up. A token is used up once the
    /// agent enrols with it, or is given it while already enrolled. The agent never presents it as
    /// a new token again.
    pub(crate) invitation: Option<InvitationId>,
    pub(crate) secret: AgentSharedSecret,
    pub(crate) members: Arc<[Member]>,
    /// Whether the cluster has refused this agent permanently. Only a new token can enrol it again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_refused: bool,
    /// The last token that was found to agree with this enrolment, or that the agent had when it
    /// began to record this. Only another token is checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) accepted: Option<InvitationId>,
}

/// The identity and the settings that an agent presents to a member.
#[derive(Clone)]
pub(crate) struct AgentCredentials {
    pub(crate) name: NodeName,
    pub(crate) key: NodeTlsIdentity,
    pub(crate) token: Option<Token>,
    pub(crate) enrolled: Option<StoredAgentEnrolment>,
    pub(crate) absence_ms: u64,
    pub(crate) clients: Option<usize>,
}

impl AgentCredentials {
    /// Returns why the agent can't obey its new token, if `welcome` continues its old enrolment.
    pub(super) fn token_conflict(&self, welcome: &AgentWelcome) -> Option<String> {
        let enrolled = self.enrolled.as_ref()?;
        let accepted = enrolled.accepted?;
        let token = self.token.as_ref().filter(|token| token.invitation != accepted)?;
        let AgentWelcome { cluster, role, token_role, .. } = welcome;
        let wanted = if token.is_for_agents == Some(false) {
            "a member".to_owned()
        } else if token.cluster == *cluster {
            format!("the role {}", token_role.as_ref().filter(|wanted| *wanted != role)?)
        } else {
            format!("the cluster {}", token.cluster)
        };
        Some(format!(
            "the new token is for {wanted}, but this agent has the role {role} in the cluster \
             {cluster}; to use the token, run distdbctl member revoke {} there, and start the \
             agent again; to stay, remove the token",
            self.name
        ))
    }

    /// Connects to the member at `address`, and requests a link. Network errors become temporary
    /// refusals.
    pub(crate) async fn apply(
        &self,
        address: &str,
    ) -> Result<(AgentTunnel, AgentWelcome), Refusal> {
        self.exchange(address).await.map_err(Refusal::for_now)?
    }

    async fn exchange(
        &self,
        address: &str,
    ) -> Result<Result<(AgentTunnel, AgentWelcome), Refusal>, HandshakeError> {
        let mut channel =
            TlsChannel::open(address::connect(address).await?, self.key.dial_as_agent()?).await?;
        let binding = channel.tls.binding(self.key.public)?;
        let enrolled = self.enrolled.as_ref();
        let used = enrolled.and_then(|enrolment| enrolment.invitation);
        let token = self.token.as_ref().filter(|token| used != Some(token.invitation));
        let may_return = enrolled.is_some_and(|enrolment| !enrolment.is_refused);
        let used_token = self.token.as_ref().filter(|_| token.is_none() && may_return);
        let claim_of =
            |&Token { secret, cluster, invitation, index, .. }: &Token| AgentTokenClaim {
                cluster,
                invitation,
                index,
                proof: proof::of_newcomer(&secret, &binding),
            };
        let application = AgentHello {
            name: self.name.clone(),
            enrolled: enrolled.map(|enrolment| (enrolment.cluster, enrolment.index)),
            claim: token.map(claim_of),
            used_claim: used_token.map(claim_of),
            absence_ms: self.absence_ms,
            clients: self.clients,
        };
        channel.say(Kind::Agent, &application).await?;
        let AgentAdmission { outcome, proofs } =
            channel.hear_within(DECISION_TIME_MAX * 2, |frame| frame.json_of(Kind::Agent)).await?;
        let proves =
            |secret| proofs.iter().any(|shown| proof::is_of_member(secret, shown, &binding));
        let has_key = |member: &Member| member.keys.contains(channel.peer);
        let is_member = token.is_some_and(|token| proves(&token.secret))
            || enrolled.is_some_and(|enrolment| {
                enrolment.members.iter().any(has_key) || proves(&enrolment.secret.0)
            });
        Ok(match outcome {
            Ok(welcome) if is_member => Ok((AgentTunnel::new(channel, TunnelSide::Agent), welcome)),
            Ok(_) => Err(Refusal::for_now("it can't prove that it is a member")),
            // An enrolled agent accepts a permanent refusal only from a peer that has proved that
            // it is a member. Otherwise anyone on the network could disable the agent.
            Err(Refusal { reason, is_final }) => Err(Refusal {
                reason: reason.replace(char::is_control, " "),
                is_final: is_final && (is_member || enrolled.is_none()),
            }),
        })
    }
}

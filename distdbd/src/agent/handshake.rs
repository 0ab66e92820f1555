//! The first frames between an agent and a member, and the agent's side of them.
//!
//! TLS proves both keys. A member knows an agent by its key, or enrols it for the proof of a token.
//! An agent knows a member by its key, or else by a proof: of the token while it enrols, and of its
//! [`AgentSharedSecret`] from then on. Other agents may have the same token.

use std::sync::Arc;
use std::time::Duration;

use common::cluster::joining::Refusal;
use common::cluster::members::Member;
use common::identity::{ClusterId, InvitationId, NodeName};
use common::invitation::token::Token;
use common::kv::agents::AgentSharedSecret;
use common::peer::frame::Kind;
use serde::{Deserialize, Serialize};

use crate::agent::tunnel::{AgentTunnel, TunnelSide};
use crate::join::proof;
use crate::peers::address;
use crate::peers::handshake::{HandshakeError, TlsChannel};
use crate::tls::NodeTlsIdentity;

/// How long a member may take to decide: it may have to wait for the log.
pub(super) const DECISION_TIME_MAX: Duration = Duration::from_secs(3);

/// The refusal of an agent whose enrolment and token are those of another cluster.
pub(super) const OTHER_CLUSTER: &str =
    "it belongs to another cluster; after a restore, agents need new tokens";

/// The refusal of a new agent that may yet replace its namesake.
pub(super) const NAME_TAKEN: &str =
    "another agent has this name, and is replaced only after it has been away for --replace-after";

/// The same for an agent that has had the name before.
pub(super) const NAME_LOST: &str = "this agent was replaced or has expired, and another one has \
    its name; it returns once that one has been away for --replace-after, or with another role, \
    has expired";

/// The agent's first frame.
#[derive(Serialize, Deserialize)]
pub(crate) struct AgentHello {
    pub(super) name: NodeName,
    /// The agent's cluster, and the log entry that enrolled it.
    pub(super) enrolled: Option<(ClusterId, u64)>,
    pub(super) claim: Option<AgentTokenClaim>,
    /// Instead of that, of the token that it has used or ignored. It lets a former key return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) used_claim: Option<AgentTokenClaim>,
    pub(super) absence_ms: u64,
    /// How many clients would come with it from its present member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) clients: Option<usize>,
}

/// What the agent shows of its token.
#[derive(Serialize, Deserialize)]
pub(super) struct AgentTokenClaim {
    pub(super) cluster: ClusterId,
    pub(super) invitation: InvitationId,
    pub(super) index: u64,
    pub(super) proof: [u8; 32],
}

/// The member's answer.
#[derive(Serialize, Deserialize)]
pub(super) struct AgentAdmission {
    pub(super) outcome: Result<AgentWelcome, Refusal>,
    /// For each of the agent's secrets, and for its token.
    pub(super) proofs: Vec<[u8; 32]>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AgentWelcome {
    pub(crate) member: NodeName,
    /// Whether the agent need not look for a better member.
    pub(crate) is_fresh: bool,
    pub(crate) role: NodeName,
    pub(crate) cluster: ClusterId,
    /// The log entry that enrolled the agent.
    pub(crate) index: u64,
    pub(crate) secret: AgentSharedSecret,
}

/// What an enrolled agent knows, and stores.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredAgentEnrolment {
    pub(crate) name: NodeName,
    pub(crate) cluster: ClusterId,
    pub(crate) index: u64,
    /// The invitation of the last token that the agent has used, or has not needed.
    pub(crate) invitation: Option<InvitationId>,
    pub(crate) secret: AgentSharedSecret,
    pub(crate) members: Arc<[Member]>,
    /// Whether the cluster has refused it for good. Only a new token enrols it again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_refused: bool,
}

/// An agent, as it presents itself.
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
    /// Requests a link at an address.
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
        let used = enrolled.and_then(|it| it.invitation);
        let token = self.token.as_ref().filter(|token| used != Some(token.invitation));
        let may_return = enrolled.is_some_and(|it| !it.is_refused);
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
            enrolled: enrolled.map(|it| (it.cluster, it.index)),
            claim: token.map(claim_of),
            used_claim: used_token.map(claim_of),
            absence_ms: self.absence_ms,
            clients: self.clients,
        };
        channel.say(Kind::Agent, &application).await?;
        let AgentAdmission { outcome, proofs } =
            channel.hear_within(DECISION_TIME_MAX * 2, |it| it.json_of(Kind::Agent)).await?;
        let proves = |secret| proofs.iter().any(|it| proof::is_of_member(secret, it, &binding));
        let has_key = |member: &Member| member.keys.contains(channel.peer);
        let is_member = token.is_some_and(|it| proves(&it.secret))
            || enrolled.is_some_and(|it| it.members.iter().any(has_key) || proves(&it.secret.0));
        Ok(match outcome {
            Ok(welcome) if is_member => Ok((AgentTunnel::new(channel, TunnelSide::Agent), welcome)),
            Ok(_) => Err(Refusal::for_now("it can't prove that it is a member")),
            // A stranger must not end the work of an enrolled agent.
            Err(Refusal { reason, is_final }) => Err(Refusal {
                reason: reason.replace(char::is_control, " "),
                is_final: is_final && (is_member || enrolled.is_none()),
            }),
        })
    }
}

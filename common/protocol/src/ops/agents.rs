//! Operations on agents, with their answers.

use serde::{Deserialize, Serialize};

use crate::identity::{InvitationId, NodeName};
use crate::invitation::Verifier;
use crate::ops::codec::request_struct;
use crate::ops::trust::{Invite, OpenInvitation};

/// The word by which an agent identifies itself: as the `role` in `status`, and among the
/// `features` in `hello`.
pub const AGENT: &str = "agent";

request_struct! {
    /// Creates an invitation with which agents can enrol and get the permissions of `role`. An
    /// agent is a daemon that stores no keys, and relays its clients' requests to a member.
    #[non_exhaustive]
    AgentInvite(role: NodeName) {
        /// Only an agent with this name may enrol. It replaces an existing agent with the same
        /// name.
        name: Option<NodeName> = None,
        /// How many agents may enrol.
        uses: u32 = 1,
        /// How long the invitation is valid.
        ttl_ms: u64 = 3600000,
        #[doc(hidden)]
        verifier: Verifier = Verifier::default(),
    }
}

impl AgentInvite {
    /// Returns this agent invitation's name, number of uses, TTL and secret hash as an `Invite`,
    /// the type for inviting members. The role is left out.
    #[doc(hidden)]
    pub fn terms(&self) -> Invite {
        let Self { role: _, name, uses, ttl_ms, verifier } = self.clone();
        Invite { name, uses, ttl_ms, verifier, observer: false }
    }
}

request_struct! {
    /// Removes the agent (a daemon that relays client requests) with this name from the cluster,
    /// and ends its connections.
    #[non_exhaustive]
    AgentRevoke(name: NodeName) {}
}

request_struct! {
    /// Lists a page of agents.
    #[derive(Default)]
    #[non_exhaustive]
    AgentList() {
        /// The name of the agent at which the page starts.
        start: Option<NodeName> = None,
    }
}

/// The answer to `agent_revoke`. The cluster no longer has an agent with that name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AgentRevoked {
    /// Whether the agent existed.
    pub changed: bool,
    /// The invitation that the revoked agent enrolled with, if it is still valid. Whoever has its
    /// token can then enrol again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_invitation: Option<InvitationId>,
}

/// The invitations that a member or an agent can still use to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct InvitationList {
    /// The invitations, sorted by expiry time, earliest first.
    pub invitations: Vec<ListedInvitation>,
}

/// An invitation, with the role that it grants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct ListedInvitation {
    #[serde(flatten)]
    pub open: OpenInvitation,
    /// The role that the invitation gives to agents; omitted in an invitation for members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<NodeName>,
}

/// A page of agents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AgentPage {
    /// The agents, sorted by name.
    pub agents: Vec<ListedAgent>,
    /// The agent name to pass as `start` to get the next page, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<NodeName>,
}

/// An enrolled agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedAgent {
    pub name: NodeName,
    pub role: NodeName,
    /// The agent's public key.
    pub key: String,
    /// When the cluster last recorded the agent as connected, in Unix milliseconds. While the agent
    /// stays connected, this is updated at least hourly.
    pub seen_ms: u64,
    /// When the agent expires if it stays disconnected, in Unix milliseconds.
    pub expires_ms: u64,
    /// Whether the agent is connected to a member. Omitted if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connected: Option<bool>,
    /// The member that the agent is connected to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<NodeName>,
    /// When the agent disconnected, in Unix milliseconds. The answering node doesn't know that time
    /// if it started later. This field then repeats `seen_ms`, the last time that the agent was
    /// recorded as connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub away_since_ms: Option<u64>,
}

/// How many of the cluster's agents (daemons that relay client requests) are connected to a
/// reachable member, and how many are not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AgentCounts {
    pub connected: u64,
    pub away: u64,
}

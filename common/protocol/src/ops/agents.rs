//! Operations on agents, with their answers.

use serde::{Deserialize, Serialize};

use crate::identity::{InvitationId, NodeName};
use crate::invitation::Verifier;
use crate::ops::codec::request_struct;
use crate::ops::trust::{Invite, OpenInvitation};

/// At an agent, this is the `role` of `status`, and one of the `features` of `hello`.
pub const AGENT: &str = "agent";

request_struct! {
    /// Makes an invitation for agents.
    #[non_exhaustive]
    AgentInvite(role: NodeName) {
        /// Only an agent of this name may enrol. It replaces the agent of this name.
        name: Option<NodeName> = None,
        /// How many agents may enrol.
        uses: u32 = 1,
        /// How long it is valid.
        ttl_ms: u64 = 3600000,
        #[doc(hidden)]
        verifier: Verifier = Verifier::default(),
    }
}

impl AgentInvite {
    /// All but the role.
    #[doc(hidden)]
    pub fn terms(&self) -> Invite {
        let Self { role: _, name, uses, ttl_ms, verifier } = self.clone();
        Invite { name, uses, ttl_ms, verifier, observer: false }
    }
}

request_struct! {
    /// Revokes an agent.
    #[non_exhaustive]
    AgentRevoke(name: NodeName) {}
}

request_struct! {
    /// Lists a page of agents.
    #[derive(Default)]
    #[non_exhaustive]
    AgentList() {
        /// The first name of the page.
        start: Option<NodeName> = None,
    }
}

/// The cluster has no agent of this name any more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AgentRevoked {
    /// Whether there was such an agent.
    pub changed: bool,
    /// The invitation that it enrolled with, if that still admits agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_invitation: Option<InvitationId>,
}

/// The invitations that still let a member or an agent in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct InvitationList {
    /// The first to expire comes first.
    pub invitations: Vec<ListedInvitation>,
}

/// An invitation, with the role that it grants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct ListedInvitation {
    #[serde(flatten)]
    pub open: OpenInvitation,
    /// The role of its agents; omitted if it is for members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<NodeName>,
}

/// A page of agents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AgentPage {
    /// In the order of their names.
    pub agents: Vec<ListedAgent>,
    /// The `start` of the next page, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<NodeName>,
}

/// An enrolled agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedAgent {
    pub name: NodeName,
    pub role: NodeName,
    /// Its public key.
    pub key: String,
    /// When it was last recorded as connected, in Unix milliseconds. That happens at least hourly.
    pub seen_ms: u64,
    /// When it expires if it stays away, in Unix milliseconds.
    pub expires_ms: u64,
    /// Whether it is connected; omitted if a member before version 0.5.0 may have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connected: Option<bool>,
    /// The member that it is connected to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<NodeName>,
    /// When it left, in Unix milliseconds; `seen_ms` if that was before this node started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub away_since_ms: Option<u64>,
}

/// How many of the enrolled agents the reachable members report as connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AgentCounts {
    pub connected: u64,
    pub away: u64,
}

//! The request by which a daemon enrols an agent through its node. The table of agents is in
//! `kv::agents`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::identity::{InvitationId, NodeName, PublicKey};

/// A member's report that an agent is connected to it. The report renews the agent's enrolment, or
/// creates one for a new agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentEnrolRequest {
    pub name: NodeName,
    pub key: PublicKey,
    /// For a new agent: the invitation whose secret the agent has proven that it knows.
    pub invitation: Option<InvitationId>,
    pub secret: AgentSharedSecret,
    pub absence_ms: u64,
}

/// A secret shared by one agent and the members. A member whose key the agent doesn't know uses it
/// to prove that it is a member. Each renewal replaces the secret, because removed members still
/// know the old one.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentSharedSecret(pub [u8; 32]);

impl fmt::Debug for AgentSharedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

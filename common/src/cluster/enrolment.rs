//! What a daemon asks of its node for an agent. The table of agents is in `kv::agents`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::identity::{InvitationId, NodeName, PublicKey};

/// A member's report that an agent is connected. It renews the enrolment, or makes one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentEnrolRequest {
    pub name: NodeName,
    pub key: PublicKey,
    /// For a new agent: the invitation whose secret it has proven.
    pub invitation: Option<InvitationId>,
    pub secret: AgentSharedSecret,
    pub absence_ms: u64,
}

/// Shared by one agent and the members. A member whose key the agent doesn't know proves with it
/// that it is one. Each renewal replaces it, because removed members know it, too.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentSharedSecret(pub [u8; 32]);

impl fmt::Debug for AgentSharedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

//! The request by which a daemon enrols an agent through its node.

use std::fmt;

use distdb_protocol::identity::{InvitationId, NodeName, PublicKey};
use serde::{Deserialize, Serialize};

/// A request to register (enrol) a new agent in the cluster, or to renew an existing agent's
/// enrolment. The member that the agent is connected to makes the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentEnrolRequest {
    pub name: NodeName,
    pub key: PublicKey,
    /// The invitation with which a new agent enrols. The agent has already proven that it knows the
    /// invitation's secret.
    pub invitation: Option<InvitationId>,
    pub secret: AgentSharedSecret,
    pub absence_ms: u64,
}

/// A secret that one agent shares with the cluster's members. If the agent doesn't know a member's
/// public key, that member proves its membership with this secret.
///
/// Removed members still know the secret, so it is replaced whenever the agent's enrolment is
/// renewed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentSharedSecret(pub [u8; 32]);

impl fmt::Debug for AgentSharedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

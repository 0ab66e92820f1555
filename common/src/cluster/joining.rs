//! How a node joins a cluster. A node that is not a member can do nothing else.
//!
//! ```text
//!  newcomer                 any member                 leader, where there is one
//!    ├── hello, to join ───────▶│── Join ────────────────────▶│
//!    │◀── wait ─────────────────┤                             │
//!    │◀───────────────────────────── probe: is it you? ───────┤
//!    ├── it is ──────────────────────────────────────────────▶│ takes it in as a learner
//!    ├── hello, to join ───────▶│◀── the log ─────────────────┤
//!    │◀── welcome ──────────────┤
//! ```
//!
//! Each hello is sent on a new connection, which carries one answer. Only the last answer names the
//! cluster; from then on the node is a member, and has links like any other. A member that has lost
//! contact with all other members also requests to join, and is welcomed at once.
//!
//! On each of these connections, both sides prove that they know the invitation
//! ([`distdb_protocol::invitation`]). An existing member needs no invitation, because its key is
//! known.

use distdb_protocol::identity::{ClusterId, InvitationId};
use distdb_protocol::invitation::Denial;
use distdb_protocol::modes::Mode;
use serde::{Deserialize, Serialize};

use crate::cluster::hello::Hello;
use crate::cluster::members::Member;

/// The answer to a node that wants to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reception {
    /// The node is a member now.
    Welcome(Box<Welcome>),
    /// The request to join is still being processed. The joining node should ask again soon.
    Wait,
    Refused(Refusal),
    /// The node was a member and has been removed, possibly before it learned that it had joined.
    Removed,
}

/// What a node that has just joined needs to know about its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    pub cluster: ClusterId,
    /// The replication mode (raft, causal or broadcast) with which the cluster was created.
    pub mode: Mode,
    /// The member that sends this welcome. The new member later gets the list of all others from
    /// it.
    pub host: Member,
}

/// The beginning of the reason for which a node is refused if the member of its name is alive.
pub const NAME_IN_USE: &str = "a running member is already named";

/// Why a node may not join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub reason: String,
    /// Whether the node needs a new invitation. If `false`, the node keeps retrying.
    pub is_final: bool,
}

impl Refusal {
    /// Creates a temporary refusal, after which the node keeps retrying.
    pub fn for_now(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), is_final: false }
    }
}

impl From<Denial> for Refusal {
    fn from(denial: Denial) -> Self {
        Self { reason: denial.to_string(), is_final: true }
    }
}

/// A request to join the cluster. It is the first message that the joining node sends on its
/// connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Application {
    pub hello: Hello,
    pub claim: Option<Claim>,
}

/// The public parts of a joining node's token, with a proof that the node knows the token's secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub cluster: ClusterId,
    pub invitation: InvitationId,
    pub index: u64,
    /// Proves that the joining node knows its invitation token's secret. The proof is bound to this
    /// connection and to the node's public key, so it can't be replayed.
    pub proof: [u8; 32],
}

/// A member's answer to a node's request to join the cluster ([`Application`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    pub reception: Reception,
    /// Proves to the joining node that the answering member also knows the invitation's secret.
    /// Present only if the joining node's own proof was valid.
    pub proof: Option<[u8; 32]>,
}

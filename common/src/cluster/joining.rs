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
//! Each hello is sent on a new connection, which has one answer. Only the last answer names the
//! cluster; from then on the node is a member, and has links like all others. A member that has
//! lost contact to all others does the same, and is welcomed at once.
//!
//! On each of these connections, both sides prove that they know the invitation
//! ([`crate::invitation`]). A member needs none: its key is known.

use serde::{Deserialize, Serialize};

use crate::cluster::hello::Hello;
use crate::cluster::members::Member;
use crate::identity::{ClusterId, InvitationId};
use crate::invitation::Denial;
use crate::modes::Mode;

/// The answer to a node that wants to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reception {
    /// The node is a member now.
    Welcome(Box<Welcome>),
    /// The node is being checked, and should ask again soon.
    Wait,
    Refused(Refusal),
    /// The node was a member, and was removed, maybe before it heard that it was one.
    Removed,
}

/// What a new member needs to know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    pub cluster: ClusterId,
    /// The mode in which the cluster was founded.
    pub mode: Mode,
    /// The member that answers. It sends the list of all others.
    pub host: Member,
}

/// Why a node may not join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub reason: String,
    /// Whether it needs another invitation. If not, it keeps asking.
    pub is_final: bool,
}

impl Refusal {
    /// One that may pass.
    pub fn for_now(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), is_final: false }
    }
}

impl From<Denial> for Refusal {
    fn from(denial: Denial) -> Self {
        Self { reason: denial.to_string(), is_final: true }
    }
}

/// The first frame of a node that wants to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Application {
    pub hello: Hello,
    pub claim: Option<Claim>,
}

/// What a newcomer shows of its token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub cluster: ClusterId,
    pub invitation: InvitationId,
    pub index: u64,
    /// Valid only on this connection, and for the newcomer's key.
    pub proof: [u8; 32],
}

/// The answer to an [`Application`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    pub reception: Reception,
    /// The member's own proof, if the newcomer's was right.
    pub proof: Option<[u8; 32]>,
}

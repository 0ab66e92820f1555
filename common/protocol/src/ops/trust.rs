//! Operations on invitations and on the members' keys, with their answers.

use serde::{Deserialize, Serialize};

use crate::identity::{InvitationId, NodeName};
use crate::invitation::{Invitation, Invitations, Verifier};
use crate::ops::codec::request_struct;
use crate::ops::failure::Failure;
use crate::ops::locks::check_ttl;
use crate::term::Stamp;

/// The most nodes that one invitation lets in: each of them is remembered.
const USES_MAX: u32 = 1_000;

request_struct! {
    /// Makes an invitation.
    Invite() {
        /// Only a node of this name may join. It may replace an absent member of this name.
        name: Option<NodeName> = None,
        /// How many nodes may join. Not enforced in a broadcast cluster.
        uses: u32 = 1,
        /// How long it is valid.
        ttl_ms: u64 = 3600000,
        /// Its nodes are never promoted to voters.
        observer: bool = false,
        #[doc(hidden)]
        verifier: Verifier = Verifier::default(),
    }
}

impl Default for Invite {
    fn default() -> Self {
        Self::new()
    }
}

impl Invite {
    pub(super) fn check(&self) -> Result<(), Failure> {
        if !(1..=USES_MAX).contains(&self.uses) {
            return Err(Failure::bad_request(format!("field `uses`: expected 1 to {USES_MAX}")));
        }
        check_ttl(self.ttl_ms)
    }

    /// The invitation, if it is made at this time.
    pub fn made(&self, number: u64, now: Stamp) -> Invitation {
        let Self { name, uses, ttl_ms, observer: is_observer, verifier } = self.clone();
        let [log_ms, unix_ms] = [now.log_ms, now.unix_ms].map(|ms| ms.saturating_add(ttl_ms));
        let expires = Stamp { log_ms, unix_ms };
        Invitation {
            verifier,
            number,
            name,
            expires,
            uses,
            used_by: Vec::new(),
            is_withdrawn: false,
            is_observer,
        }
    }
}

request_struct! {
    /// Revokes an invitation.
    Withdraw(invitation: InvitationId) {}
}

request_struct! {
    /// Rotates a member's key.
    #[derive(Default)]
    RotateKey() {
        /// By name or id; default: this node.
        member: Option<String> = None,
    }
}

/// An invitation was made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invited {
    /// For `distdbd --join`. The cluster does not keep it.
    pub token: String,
    /// The invitation's id, which is not secret.
    pub invitation: InvitationId,
    /// The log entry that made it; 0 without a log.
    pub index: u64,
}

/// An invitation was closed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdrawn {
    pub invitation: InvitationId,
}

/// The invitations that still let a node in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenInvitations {
    /// The first to expire comes first.
    pub invitations: Vec<OpenInvitation>,
}

/// An invitation, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenInvitation {
    pub invitation: InvitationId,
    /// The name that it is for.
    pub name: Option<NodeName>,
    /// How many more nodes may join; `None` if they are not counted.
    pub uses_left: Option<usize>,
    /// When it expires, in Unix milliseconds.
    pub expires_ms: u64,
}

impl OpenInvitations {
    /// The open invitations of a table.
    pub fn of(all: &Invitations, now: Stamp, are_counted: bool) -> Self {
        let open = all.iter().filter(|it| !it.is_secret() && it.closed(now, None).is_none());
        let row = |it: &Invitation| OpenInvitation {
            invitation: it.verifier.id(),
            name: it.name.clone(),
            uses_left: are_counted.then(|| it.uses as usize - it.used_by.len()),
            expires_ms: it.expires.unix_ms,
        };
        let mut invitations: Vec<_> = open.map(row).collect();
        invitations.sort_by_key(|it| it.expires_ms);
        Self { invitations }
    }
}

/// A member was told to replace its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotating {
    pub member: NodeName,
    /// Its old key. The rotation is complete when `members` shows another one.
    pub key: String,
}

//! Operations on invitations and on the members' keys, with their answers.

use serde::{Deserialize, Serialize};

use crate::identity::{InvitationId, NodeName};
use crate::invitation::{Invitation, Invitations, Verifier};
use crate::ops::codec::request_struct;
use crate::ops::failure::Failure;
use crate::ops::locks::check_ttl;
use crate::term::Stamp;

/// The maximum number of nodes that can join with one invitation. It is limited because the
/// invitation records each of them.
const USES_MAX: u32 = 1_000;

request_struct! {
    /// Creates an invitation for new members.
    Invite() {
        /// Only a node with this name may join. It may replace an absent member with the same name.
        name: Option<NodeName> = None,
        /// How many nodes may join. Not enforced in a broadcast cluster.
        uses: u32 = 1,
        /// How long the invitation is valid.
        ttl_ms: u64 = 3600000,
        /// Nodes that join with this invitation are never promoted to voters.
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

    /// Builds the invitation to join the cluster that this request asks for. It expires `ttl_ms`
    /// after `now`. `number` is its sequence number: later invitations have higher ones.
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
        /// The member's name or id; default: this node.
        member: Option<String> = None,
    }
}

/// The result of creating an invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invited {
    /// The token to pass to `distdbd --join`. The cluster does not store it.
    pub token: String,
    /// The invitation's id, which is not secret.
    pub invitation: InvitationId,
    /// The index of the log entry that created the invitation; 0 in a cluster without a Raft log.
    pub index: u64,
}

/// The result of `member_withdraw`, which revokes an invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdrawn {
    pub invitation: InvitationId,
}

/// The invitations that a node can still use to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenInvitations {
    /// The invitations, sorted by expiry time, earliest first.
    pub invitations: Vec<OpenInvitation>,
}

/// An invitation, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenInvitation {
    pub invitation: InvitationId,
    /// The node name that the invitation is restricted to, if any.
    pub name: Option<NodeName>,
    /// How many more nodes may join with this invitation; `None` if the cluster does not count
    /// uses.
    pub uses_left: Option<usize>,
    /// When the invitation expires, in Unix milliseconds.
    pub expires_ms: u64,
}

impl OpenInvitations {
    /// Lists the invitations with which a node can still join the cluster at `now`.
    ///
    /// Set `are_counted` if the cluster counts the uses of its invitations. Without it, each
    /// `uses_left` is `None`.
    pub fn of(all: &Invitations, now: Stamp, are_counted: bool) -> Self {
        // `all` also stores the cluster's secrets, which must not be listed.
        let open =
            all.iter().filter(|entry| !entry.is_secret() && entry.closed(now, None).is_none());
        let row = |entry: &Invitation| OpenInvitation {
            invitation: entry.verifier.id(),
            name: entry.name.clone(),
            uses_left: are_counted.then(|| entry.uses as usize - entry.used_by.len()),
            expires_ms: entry.expires.unix_ms,
        };
        let mut invitations: Vec<_> = open.map(row).collect();
        invitations.sort_by_key(|entry| entry.expires_ms);
        Self { invitations }
    }
}

/// The result of `member_rotate_key`: the member was asked to replace its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotating {
    pub member: NodeName,
    /// The member's old key. The rotation is complete when `members` shows a different key.
    pub key: String,
}

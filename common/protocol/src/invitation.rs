//! Invitations: what a node needs to join a cluster.
//!
//! The operator gets a [`token::Token`] with a secret. The members keep only its hash, the
//! [`Verifier`], so a stolen disk or snapshot does not allow a join. The daemon does the
//! cryptography, and passes the result to the core as a [`Ticket`]. Spec: `Invitation.tla`.

#[doc(hidden)]
pub mod secret;
pub mod token;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::identity::{InvitationId, NAME_BYTES_MAX, NodeId, NodeName, PublicKey};
use crate::term::Stamp;

/// The maximum number of join invitations that a cluster stores. Used, expired and withdrawn ones
/// are kept until the space is needed, so that a node that presents one can be told why it is
/// refused.
pub const INVITATIONS_MAX: usize = 256;

/// The maximum encoded size of an invitation in bytes, not counting the nodes that have used it.
pub const INVITATION_BYTES_MAX: usize = 32 + NAME_BYTES_MAX + 5 + 5 * 10;

/// The SHA-256 hash of the secret in a join token. Members store only this hash, so a stolen disk
/// does not reveal the token.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verifier(pub [u8; 32]);

impl Verifier {
    /// Returns the invitation's id: the first eight bytes of this hash of the invitation's secret.
    pub fn id(&self) -> InvitationId {
        InvitationId(u64::from_be_bytes(*self.0.first_chunk().expect("it has more")))
    }
}

/// Prints only the invitation's id, not the full hash of its secret. That hash must stay out of
/// logs, because whoever knows it can pose as a cluster member to a joining node.
impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id().fmt(f)
    }
}

/// The invitation that a joining node presents, and whether the node has proven that it knows the
/// invitation's secret. The daemon checks the proof, and passes this result to the protocol core.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    pub invitation: InvitationId,
    /// The index of the log entry that created the invitation; 0 in a cluster without a Raft log.
    pub index: u64,
    /// Whether the joining node has proven that it knows the invitation's secret. `false` means
    /// "not checked": the contacted member has not received the invitation yet.
    pub is_proven: bool,
}

/// An invitation, which permits new nodes to join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    pub verifier: Verifier,
    /// The invitation's position in the order of creation. When the cluster has too many
    /// invitations, it uses this number to drop the oldest.
    pub number: u64,
    /// If set, only a node with this name may use the invitation, and that node may replace an
    /// existing member with the same name.
    pub name: Option<NodeName>,
    /// When the invitation expires, both in wall-clock time and in the time that the Raft log
    /// records. Whichever is reached first counts. Neither is enough alone: the wall clock may be
    /// set back, and the log's time stands still while the cluster is down.
    pub expires: Stamp,
    pub uses: u32,
    /// The nodes that have joined with this invitation. Always empty in a cluster without a Raft
    /// log (broadcast mode), because such a cluster can't count the uses of an invitation.
    pub used_by: Vec<(NodeId, PublicKey)>,
    pub is_withdrawn: bool,
    /// Whether nodes that join with this invitation are observers, which never become voters.
    pub is_observer: bool,
}

/// The reason why an invitation does not let a node join.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    #[error("the invitation is unknown to this cluster; get one with distdbctl member invite")]
    Unknown,
    #[error("the invitation was withdrawn; get a new one with distdbctl member invite")]
    Withdrawn,
    #[error("the invitation was already used; get a new one with distdbctl member invite")]
    Used,
    #[error(
        "the invitation has expired; get a new one with distdbctl member invite. If it should \
         still be valid, check the members' clocks"
    )]
    Expired,
    #[error("the invitation is for the name {0}; use --node {0}, or get another one")]
    OtherName(NodeName),
    #[error(
        "a member is already named {0}; to replace it, get a token with distdbctl member invite \
         --name {0}"
    )]
    Seat(NodeName),
}

impl Invitation {
    /// Returns why the invitation can no longer be used (withdrawn, used up or expired), or `None`
    /// if it is still valid.
    ///
    /// `again` is the node that wants to join, if any. An earlier use by that same node is not
    /// counted, so a node can retry its join with a single-use invitation.
    pub fn closed(&self, now: Stamp, again: Option<(NodeId, PublicKey)>) -> Option<Denial> {
        let others = self.used_by.iter().filter(|user| Some(**user) != again).count();
        if self.is_withdrawn {
            Some(Denial::Withdrawn)
        } else if others >= self.uses as usize {
            Some(Denial::Used)
        } else if now.log_ms >= self.expires.log_ms || now.unix_ms >= self.expires.unix_ms {
            Some(Denial::Expired)
        } else {
            None
        }
    }

    /// Checks that the invitation lets `node` join as `name`. `replaces` says whether another
    /// member already has that name.
    ///
    /// # Errors
    ///
    /// Returns the reason why the node may not join.
    pub fn check(
        &self,
        now: Stamp,
        node: (NodeId, PublicKey),
        name: &NodeName,
        replaces: bool,
    ) -> Result<(), Denial> {
        self.closed(now, Some(node)).map_or(Ok(()), Err)?;
        match &self.name {
            Some(invited) if invited != name => Err(Denial::OtherName(invited.clone())),
            None if replaces && !self.is_secret() => Err(Denial::Seat(name.clone())),
            Some(_) | None => Ok(()),
        }
    }
}

/// A cluster's invitations. Invariant: there are at most [`INVITATIONS_MAX`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitations(Arc<BTreeMap<InvitationId, Invitation>>);

impl Invitations {
    /// Returns the invitation with this id.
    pub fn get(&self, id: InvitationId) -> Option<&Invitation> {
        self.0.get(&id)
    }

    /// Iterates over all invitations, in the order of their ids.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Invitation> {
        self.0.values()
    }

    /// Returns the oldest invitation if the table of invitations is full, and `None` otherwise.
    /// [`Self::merge`] drops that invitation to make room for a newer one.
    pub fn next_dropped(&self) -> Option<&Invitation> {
        self.iter().min_by_key(|entry| entry.number).filter(|_| self.0.len() >= INVITATIONS_MAX)
    }

    /// Makes room for a new invitation: if the table is full, drops the oldest invitation that is
    /// used up, expired or withdrawn. Returns whether there is room.
    pub fn free_slot(&mut self, now: Stamp) -> bool {
        if self.0.len() < INVITATIONS_MAX {
            return true;
        }
        let closed = self.iter().filter(|entry| entry.closed(now, None).is_some());
        let oldest = closed.min_by_key(|entry| entry.number).map(|entry| entry.verifier.id());
        oldest.and_then(|id| Arc::make_mut(&mut self.0).remove(&id)).is_some()
    }

    /// Adds `invitation` to the table, and returns whether the table changed.
    ///
    /// If the table already has the invitation, only a set `is_withdrawn` flag is copied to it. If
    /// the table is full, the oldest invitation is dropped, which may be the given one.
    pub fn merge(&mut self, invitation: Invitation) -> bool {
        let id = invitation.verifier.id();
        if let Some(known) = self.get(id) {
            return invitation.is_withdrawn && !known.is_withdrawn && self.withdraw(id);
        }
        if let Some(oldest) = self.next_dropped().map(|entry| (entry.number, entry.verifier.id())) {
            if (invitation.number, id) < oldest {
                return false;
            }
            Arc::make_mut(&mut self.0).remove(&oldest.1);
        }
        Arc::make_mut(&mut self.0).insert(id, invitation).is_none()
    }

    /// Withdraws an invitation. Returns `false` if there is no invitation with this id.
    pub fn withdraw(&mut self, id: InvitationId) -> bool {
        Arc::make_mut(&mut self.0).get_mut(&id).map(|entry| entry.is_withdrawn = true).is_some()
    }

    /// Records that `node` has joined with the invitation `id`. Repeated uses by the same node
    /// count once. For a cluster secret, which has unlimited uses, only the latest node is
    /// recorded.
    pub fn redeem(&mut self, id: InvitationId, node: (NodeId, PublicKey)) {
        if let Some(invitation) =
            Arc::make_mut(&mut self.0).get_mut(&id).filter(|entry| !entry.used_by.contains(&node))
        {
            if invitation.is_secret() {
                invitation.used_by.clear();
            }
            invitation.used_by.push(node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::trust::Invite;

    fn invitation(number: u64) -> Invitation {
        let mut verifier = Verifier::default();
        verifier.0[..8].copy_from_slice(&number.to_le_bytes());
        Invite { verifier, ttl_ms: 10, ..Invite::new() }.made(number, Stamp::default())
    }

    #[test]
    fn either_clock_ends_an_invitation() {
        let at = |log_ms, unix_ms| invitation(1).closed(Stamp { log_ms, unix_ms }, None);
        assert_eq!(
            [at(9, 9), at(10, 0), at(0, 10)].map(|denial| denial.is_some()),
            [false, true, true]
        );
    }

    #[test]
    fn gossip_keeps_the_same_invitations_in_any_order() {
        let mut all: Vec<_> = (0..300).map(invitation).collect();
        all.push(Invitation { is_withdrawn: true, ..invitation(299) });
        let mut forward = Invitations::default();
        let mut backward = Invitations::default();
        for (one, other) in all.iter().zip(all.iter().rev()) {
            forward.merge(one.clone());
            backward.merge(other.clone());
        }
        assert_eq!((&forward, forward.iter().len()), (&backward, INVITATIONS_MAX));
        assert!(all.into_iter().all(|again| !forward.merge(again)));
    }

    #[test]
    fn only_a_closed_invitation_frees_space() {
        let mut table = Invitations::default();
        assert!((0..INVITATIONS_MAX as u64).all(|number| table.merge(invitation(number))));
        assert!(!table.free_slot(Stamp::default()));
        let id = invitation(7).verifier.id();
        assert!(table.withdraw(id) && table.free_slot(Stamp::default()));
        assert_eq!(table.get(id), None);
    }
}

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

/// The most invitations that are kept. Closed ones stay until their space is needed, so that a
/// refusal can say why.
pub const INVITATIONS_MAX: usize = 256;

/// The most bytes that an invitation takes in a record, without the nodes that have used it.
pub const INVITATION_BYTES_MAX: usize = 32 + NAME_BYTES_MAX + 5 + 5 * 10;

/// The SHA-256 of a token's secret.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verifier(pub [u8; 32]);

impl Verifier {
    /// The id of its invitation.
    pub fn id(&self) -> InvitationId {
        InvitationId(u64::from_be_bytes(*self.0.first_chunk().expect("it has more")))
    }
}

/// Logs must not have all of it: members prove with it that they are the cluster.
impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id().fmt(f)
    }
}

/// The invitation that a newcomer has named.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    pub invitation: InvitationId,
    /// The log entry that made it; 0 without a log.
    pub index: u64,
    /// Whether it has proven the secret. It can't if the member hasn't heard of the invitation.
    pub is_proven: bool,
}

/// Lets nodes join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    pub verifier: Verifier,
    /// Later invitations have higher numbers.
    pub number: u64,
    /// Only a node of this name may use it, and may replace the member of this name.
    pub name: Option<NodeName>,
    /// The invitation expires when either clock gets here: the log's stands still while the cluster
    /// is down, and the wall clock may be set back.
    pub expires: Stamp,
    pub uses: u32,
    /// Always empty without a log: nobody could count.
    pub used_by: Vec<(NodeId, PublicKey)>,
    pub is_withdrawn: bool,
    /// Whether its nodes never take a seat.
    pub is_observer: bool,
}

/// Why an invitation does not let a node in.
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
    /// Why it lets nobody in any more, if so. A node that has used it may do so `again`.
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

    /// Checks that it lets this node in. `replaces` says whether another member has its name.
    ///
    /// # Errors
    ///
    /// The reason why not.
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
    /// The one with this id.
    pub fn get(&self, id: InvitationId) -> Option<&Invitation> {
        self.0.get(&id)
    }

    /// All, in the order of their ids.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Invitation> {
        self.0.values()
    }

    /// The one that the next [`Self::merge`] of a new one would drop.
    pub fn next_dropped(&self) -> Option<&Invitation> {
        self.iter().min_by_key(|it| it.number).filter(|_| self.0.len() >= INVITATIONS_MAX)
    }

    /// Drops the oldest closed one if the table is full. Returns whether a slot is free.
    pub fn free_slot(&mut self, now: Stamp) -> bool {
        if self.0.len() < INVITATIONS_MAX {
            return true;
        }
        let closed = self.iter().filter(|it| it.closed(now, None).is_some());
        let oldest = closed.min_by_key(|it| it.number).map(|it| it.verifier.id());
        oldest.and_then(|id| Arc::make_mut(&mut self.0).remove(&id)).is_some()
    }

    /// The released name of [`Self::free_slot`].
    #[doc(hidden)]
    pub fn make_room(&mut self, now: Stamp) -> bool {
        self.free_slot(now)
    }

    /// Adds an invitation, or its withdrawal. The newest are kept, in whatever order they come.
    /// Returns whether that changed anything.
    pub fn merge(&mut self, invitation: Invitation) -> bool {
        let id = invitation.verifier.id();
        if let Some(known) = self.get(id) {
            return invitation.is_withdrawn && !known.is_withdrawn && self.withdraw(id);
        }
        if let Some(oldest) = self.next_dropped().map(|it| (it.number, it.verifier.id())) {
            if (invitation.number, id) < oldest {
                return false;
            }
            Arc::make_mut(&mut self.0).remove(&oldest.1);
        }
        Arc::make_mut(&mut self.0).insert(id, invitation).is_none()
    }

    /// Closes an invitation. Returns whether there is one with this id.
    pub fn withdraw(&mut self, id: InvitationId) -> bool {
        Arc::make_mut(&mut self.0).get_mut(&id).map(|it| it.is_withdrawn = true).is_some()
    }

    /// Counts a use, once for each node.
    pub fn redeem(&mut self, id: InvitationId, node: (NodeId, PublicKey)) {
        if let Some(invitation) =
            Arc::make_mut(&mut self.0).get_mut(&id).filter(|it| !it.used_by.contains(&node))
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
        assert_eq!([at(9, 9), at(10, 0), at(0, 10)].map(|it| it.is_some()), [false, true, true]);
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

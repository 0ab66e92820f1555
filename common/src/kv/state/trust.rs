//! Commands about invitations.

use crate::identity::InvitationId;
use crate::invitation::INVITATION_BYTES_MAX;
use crate::kv::outcome::{Outcome, Refused};
use crate::kv::state::{Execution, State};
use crate::ops::trust::Invite;
use crate::term::Stamp;

impl State {
    pub(super) fn invite(
        &mut self,
        invite: &Invite,
        step: &Execution<'_>,
    ) -> Result<Outcome, Refused> {
        let now = Stamp { log_ms: self.log_ms, unix_ms: step.author.unix_ms };
        if !self.invitations.make_room(now) {
            return Err(Refused::TooManyInvitations);
        }
        self.invitations.merge(invite.made(step.index, now));
        Ok(Outcome::Invited(invite.verifier.id(), step.index))
    }

    pub(super) fn close_invitation(&mut self, id: InvitationId) -> Result<Outcome, Refused> {
        self.invitations.withdraw(id).then_some(Outcome::Withdrawn(id)).ok_or(Refused::NoInvitation)
    }

    /// Their approximate size, in bytes.
    pub(super) fn trust_bytes(&self) -> u64 {
        (self.invitations.iter().len() * INVITATION_BYTES_MAX) as u64
    }
}

//! Invitations in a cluster without a log. They spread by gossip, and each member checks their
//! expiry by its own clock. Without a log, the members can't count how often an invitation was
//! used.

use distdb_protocol::invitation::{Invitation, Invitations, Ticket};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::forming::{SecretList, Secrets};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::trust::{Invite, OpenInvitations, Withdraw, Withdrawn};
use distdb_protocol::term::Stamp;
use distdb_protocol::time::{Time, millis};
use distdb_store::kv::outcome::{Distrust, Refused};
use distdb_store::kv::secrets;

use crate::cluster::hello::Hello;
use crate::cluster::joining::Refusal;
use crate::modes::raft::refused;
use crate::node::Node;
use crate::step::{Effects, ReplyFacts};

impl Node {
    /// Returns the invitations that this node knows: from Raft's state, or from gossip if the
    /// cluster has no log.
    pub fn invitations(&self) -> &Invitations {
        self.raft_mode
            .as_ref()
            .map_or(self.membership.invitations(), |raft_mode| &raft_mode.state().invitations)
    }

    fn stamp(&self, now: Time) -> Stamp {
        let (at, unix_ms) = self.wall_clock.unwrap_or_default();
        Stamp { log_ms: 0, unix_ms: unix_ms.saturating_add(millis(now.since(at))) }
    }

    pub(super) fn invite(
        &mut self,
        now: Time,
        invite: &Invite,
        effects: &mut Effects<Self>,
    ) -> Result<ReplyFacts, Failure> {
        self.check_free_slot(now)?;
        let tokens = self.invitations().iter().filter(|invitation| !invitation.is_secret());
        let number =
            tokens.map(|invitation| invitation.number).max().unwrap_or(0).saturating_add(1);
        let made = invite.made(number, self.stamp(now));
        self.with_membership(effects, |membership| membership.spread(made));
        let invitation = invite.verifier.id();
        Ok(ReplyFacts::Invited { invitation, index: 0 })
    }

    pub(super) fn change_secrets(
        &mut self,
        now: Time,
        update: &Secrets,
        effects: &mut Effects<Self>,
    ) -> Result<Reply, Failure> {
        let change = secrets::change(self.invitations(), update);
        let change = change.map_err(|why| refused(Refused::Trust(why)))?;
        let changed = change.is_some();
        if let Some(change) = change {
            if !change.is_withdrawn {
                self.check_free_slot(now)?;
            }
            self.with_membership(effects, |membership| membership.spread(change));
        }
        Ok(Reply::Secrets(SecretList::from_fields(self.invitations().secrets(), changed)))
    }

    /// Fails if storing another invitation would evict one that is still valid.
    fn check_free_slot(&self, now: Time) -> Result<(), Failure> {
        let is_open = |invitation: &&Invitation| invitation.closed(self.stamp(now), None).is_none();
        let Some(oldest) = self.invitations().next_dropped().filter(is_open) else { return Ok(()) };
        let hint = format!("distdbctl member withdraw {}", oldest.verifier.id());
        let message = "too many invitations are stored, and the oldest is still valid";
        Err(Failure::new(ErrorCode::Quota, message).with_hint(hint))
    }

    pub(super) fn withdraw(
        &mut self,
        Withdraw { invitation }: Withdraw,
        effects: &mut Effects<Self>,
    ) -> Result<Reply, Failure> {
        let known = self.invitations().get(invitation).filter(|invitation| !invitation.is_secret());
        let known = known.ok_or(Refused::Trust(Distrust::NoInvitation));
        let closed = Invitation { is_withdrawn: true, ..known.map_err(refused)?.clone() };
        self.with_membership(effects, |membership| membership.spread(closed));
        Ok(Reply::Withdrawn(Withdrawn { invitation }))
    }

    pub(super) fn open_invitations(&self, now: Time) -> Reply {
        Reply::Invitations(OpenInvitations::of(self.invitations(), self.stamp(now), false))
    }

    /// Checks the invitation of a node that wants to join. Returns `Ok(true)` if the invitation is
    /// valid for that node, and an error if it is unknown or invalid. `Ok(false)` means that the
    /// node must ask again, with proof that it holds the invitation.
    pub(super) fn is_invited(
        &self,
        now: Time,
        hello: &Hello,
        ticket: Ticket,
    ) -> Result<bool, Refusal> {
        let unknown = "the invitation is unknown to the contacted node; if this persists, get a \
            new one with distdbctl member invite";
        let invitation = self.invitations().get(ticket.invitation);
        let invitation = invitation.ok_or_else(|| Refusal::for_now(unknown))?;
        if ticket.is_proven {
            let replaces = self.other_members().any(|member| member.name == hello.name);
            let node = (hello.node, hello.keys.current);
            invitation.check(self.stamp(now), node, &hello.name, replaces)?;
        }
        Ok(ticket.is_proven)
    }
}

//! Decides whether a joining node may take the name of a member, and so replace it.
//!
//! The member that the joining node contacts checks this, and so does the leader.

use std::collections::BTreeMap;

use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::invitation::{Invitation, Ticket};
use distdb_protocol::time::Time;

use super::{Message, Node};
use crate::cluster::joining::{NAME_IN_USE, Refusal};
use crate::modes::raft;
use crate::modes::raft::message::Newcomer;
use crate::step::Effects;

/// The most joining nodes with a connected member's name that a member remembers.
const RIVALS_MAX: usize = 64;

/// A message that arrives within this many heartbeat intervals may be the last of a dead member.
const IN_FLIGHT_INTERVALS: u32 = 3;

/// When each joining node first asked for the name of a connected member.
pub(super) type NameRivals = BTreeMap<NodeId, Time>;

impl Node {
    /// Refuses a joining node for good if the member of its name has answered since it first asked.
    /// Otherwise it would replace that member at its next reboot.
    ///
    /// A node with the cluster secret also waits until the member has been absent for
    /// `--replace-after`, or two machines with the same name would keep evicting each other.
    pub(super) fn check_name_takeover(
        &mut self,
        now: Time,
        (node, name): (NodeId, &NodeName),
        ticket: Ticket,
    ) -> Result<(), Refusal> {
        let holder = match self.raft() {
            Some(raft) => raft.configuration().named(name),
            None => self.membership.members().named(name).map(|member| member.id),
        };
        let Some(holder) = holder.filter(|holder| ticket.is_proven && *holder != node) else {
            return Ok(());
        };
        if self.has_answered_since_asked(now, holder, node) {
            self.name_rivals.remove(&node);
            let reason = format!("{NAME_IN_USE} {name}; stop it, or give this node another --node");
            return Err(Refusal { reason, is_final: true });
        }
        if !self.invitations().get(ticket.invitation).is_some_and(Invitation::is_secret) {
            return Ok(());
        }
        let connected = self.membership.peers().len() + 1;
        let reason = if self.is_connected(holder) {
            format!("a connected member is named {name}; waiting to see whether it still answers")
        } else if self.membership.absence(now, holder) < self.config.policy.replace_after {
            let after = humantime::format_duration(self.config.policy.replace_after);
            format!("this node replaces the member {name} once that has been absent for {after}")
        } else if self.raft_mode.is_none() && 2 * connected <= self.membership.members().len() {
            format!("the member {name} can't be replaced while no majority is connected")
        } else {
            return Ok(());
        };
        Err(Refusal::for_now(reason))
    }

    fn has_answered_since_asked(&mut self, now: Time, holder: NodeId, rival: NodeId) -> bool {
        if !self.is_connected(holder) {
            return holder == self.config.node;
        }
        if self.name_rivals.len() >= RIVALS_MAX && !self.name_rivals.contains_key(&rival) {
            self.name_rivals.pop_first();
        }
        let waited = now.since(*self.name_rivals.entry(rival).or_insert(now));
        let in_flight = self.config.heartbeat_interval * IN_FLIGHT_INTERVALS;
        self.membership.silence(now, holder).is_some_and(|silence| silence + in_flight < waited)
    }

    /// Checks the name in a request to join that the member `via` has forwarded. Only a final
    /// refusal is sent back, because the joining node retries anyway.
    pub(super) fn may_take_name(
        &mut self,
        now: Time,
        via: NodeId,
        newcomer: &Newcomer,
        effects: &mut Effects<Self>,
    ) -> bool {
        let checked =
            self.check_name_takeover(now, (newcomer.node, &newcomer.name), newcomer.ticket);
        let Err(refusal) = checked else { return true };
        if refusal.is_final {
            let refused = raft::message::Message::JoinRefused(Box::new(newcomer.clone()), refusal);
            effects.send(via, Message::Raft(refused));
        }
        false
    }
}

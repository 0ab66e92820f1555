//! A node's uses of a cluster secret: it creates a cluster, registers the secret there, and lets a
//! reinstalled machine take the name of a member that stays absent.

use distdb_protocol::identity::{ClusterId, NodeId, NodeName};
use distdb_protocol::invitation::{Invitation, Ticket, Verifier};
use distdb_protocol::time::Time;
use distdb_store::kv::command::Command;

use crate::cluster::forming::Step;
use crate::cluster::joining::Refusal;
use crate::node::Node;
use crate::step::Effects;

impl Node {
    pub(super) fn on_forming(&mut self, now: Time, step: Step, effects: &mut Effects<Self>) {
        match (step, self.cluster()) {
            (Step::Create(cluster), None) => self.create_cluster(now, cluster, effects),
            (Step::Wait(reason), None) => {
                self.with_membership(effects, |membership| membership.wait_for(reason));
            }
            (Step::Offer(secret), Some(_)) => self.offer_secret(secret, effects),
            (Step::Create(_) | Step::Wait(_), Some(_)) | (Step::Offer(_), None) => {}
        }
    }

    fn create_cluster(&mut self, now: Time, cluster: ClusterId, effects: &mut Effects<Self>) {
        self.founder = true;
        self.with_membership(effects, |membership| membership.create(now, cluster));
        if self.config.mode.has_log() {
            self.begin_log(now, effects);
        }
    }

    /// Proposes that the cluster accept a shared secret from nodes that want to join. `secret` is
    /// its hash. Does nothing if:
    ///
    /// - the cluster already accepts a secret, or has withdrawn this one;
    /// - this node is not ready.
    fn offer_secret(&mut self, secret: Verifier, effects: &mut Effects<Self>) {
        if !self.is_ready() || !self.invitations().would_adopt(secret.id()) {
            return;
        }
        let command = Command::AdoptSecret(secret);
        let submitted =
            self.with_raft_mode(effects, |raft_mode, inner| raft_mode.submit_own(&command, inner));
        if submitted.is_none() {
            self.with_membership(effects, |membership| {
                membership.spread(Invitation::of_secret(secret));
            });
        }
    }

    /// Checks whether a joining node may take the name of an existing member, and so replace it. A
    /// node that joins with the cluster secret may do so only after that member has been absent for
    /// `--replace-after`. Otherwise two machines with the same name would keep evicting each other.
    ///
    /// This runs on the member that the joining node contacts, and again on the leader.
    pub(super) fn check_name_takeover(
        &mut self,
        now: Time,
        (node, name): (NodeId, &NodeName),
        ticket: Ticket,
    ) -> Result<(), Refusal> {
        let has_secret =
            self.invitations().get(ticket.invitation).is_some_and(Invitation::is_secret);
        let holder = match self.raft() {
            Some(raft) => raft.configuration().named(name),
            None => self.membership.members().named(name).map(|member| member.id),
        };
        let Some(holder) =
            holder.filter(|holder| ticket.is_proven && has_secret && *holder != node)
        else {
            return Ok(());
        };
        let connected = self.membership.peers().len() + 1;
        let reason = if holder == self.config.node || self.is_connected(holder) {
            format!("a running member is already named {name}; give this node another --node")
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
}

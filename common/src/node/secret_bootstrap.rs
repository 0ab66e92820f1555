//! What a node does with a cluster secret: it creates a cluster, gives it the secret, and lets a
//! reinstalled machine take the name of a member that stays absent.

use std::time::Duration;

use crate::cluster::forming::{SECRETS_VERSION, Step};
use crate::cluster::joining::Refusal;
use crate::identity::{ClusterId, NodeId, NodeName};
use crate::invitation::{Invitation, Ticket, Verifier};
use crate::kv::command::Command;
use crate::node::Node;
use crate::protocol::Effects;
use crate::time::Time;

impl Node {
    /// Sets the value of `--replace-after`.
    #[doc(hidden)]
    #[must_use]
    pub fn replacing_after(self, replace_after: Duration) -> Self {
        Self { replace_after, ..self }
    }

    pub(super) fn on_forming(&mut self, now: Time, step: Step, effects: &mut Effects<Self>) {
        match (step, self.cluster()) {
            (Step::Create(cluster), None) => self.create(now, cluster, effects),
            (Step::Wait(reason), None) => self.with_membership(effects, |it| it.wait_for(reason)),
            (Step::Offer(secret), Some(_)) => self.offer(secret, effects),
            (Step::Create(_) | Step::Wait(_), Some(_)) | (Step::Offer(_), None) => {}
        }
    }

    fn create(&mut self, now: Time, cluster: ClusterId, effects: &mut Effects<Self>) {
        self.founder = true;
        self.with_membership(effects, |it| it.create(now, cluster));
        if self.config.mode.has_log() {
            self.begin_log(now, effects);
        }
    }

    fn offer(&mut self, secret: Verifier, effects: &mut Effects<Self>) {
        let is_wanted = self.is_ready() && self.invitations().would_adopt(secret.id());
        if !is_wanted || self.cluster_version() < SECRETS_VERSION {
            return;
        }
        let command = Command::AdoptSecret(secret);
        if self.with_raft_mode(effects, |it, inner| it.submit_own(&command, inner)).is_none() {
            self.with_membership(effects, |it| it.spread(Invitation::of_secret(secret)));
        }
    }

    /// Checks that a node with a secret does not take a member's name too early. Otherwise two
    /// machines of one name would evict each other. Both the contacted member and the leader check.
    pub(super) fn check_namesake(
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
        let Some(holder) = holder.filter(|it| ticket.is_proven && has_secret && *it != node) else {
            return Ok(());
        };
        let connected = self.membership.peers().len() + 1;
        let reason = if holder == self.config.node || self.is_connected(holder) {
            format!("a running member is already named {name}; give this node another --node")
        } else if self.membership.absence(now, holder) < self.replace_after {
            let after = humantime::format_duration(self.replace_after);
            format!("this node replaces the member {name} once that has been absent for {after}")
        } else if self.raft_mode.is_none() && 2 * connected <= self.membership.members().len() {
            format!("the member {name} can't be replaced while no majority is connected")
        } else {
            return Ok(());
        };
        Err(Refusal::for_now(reason))
    }
}

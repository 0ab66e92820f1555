//! A node's uses of a cluster secret: it creates a cluster, and registers the secret there.

use distdb_protocol::identity::ClusterId;
use distdb_protocol::invitation::{Invitation, Verifier};
use distdb_protocol::time::Time;
use distdb_store::kv::command::Command;

use crate::cluster::forming::Step;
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
            (Step::Holds(secret), _) => self.notices.set_secret(secret),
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
}

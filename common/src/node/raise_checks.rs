//! Decides whether a cluster whose version is below 6 may be raised to that version.
//!
//! At version 6, access rules always apply, a gateway must authenticate its clients, and the limits
//! follow the smallest member. Nobody requests the raise, so it waits while it would do harm:
//!
//! 1. Each member reports who uses its socket, as an [`Exposure`], once its gateways have had time
//!    to connect.
//! 2. Each member judges these reports and the size of its data. So each can tell its operator what
//!    holds the raise back.
//! 3. The leader's verdict decides ([`crate::modes::raft`]). A cluster without a log has neither
//!    rules nor gateways, and its first member whose keys fit raises it.
//!
//! The remedy for each obstacle is a flag or `member remove`, because the log takes no write before
//! the raise.

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::request::Request;
use distdb_protocol::time::Time;

use super::Node;
use super::notices::Notice;
use crate::cluster::membership::Membership;
use crate::cluster::upgrade::{Exposure, admins_to_keep};
use crate::consensus::Raft;
use crate::modes::raft::RaftMode;
use crate::observe::Event;
use crate::step::Effects;

/// A gateway that waits for its node connects every 50 ms, and disconnects in between. So a node
/// looks for gateways this long after its start, and counts one this long after it has left.
const GATEWAY_TIME: Duration = Duration::from_secs(2);

/// How long a member looks for a gateway if it has had one. An operator may start the two by hand.
const KNOWN_GATEWAY_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct RaiseChecks {
    /// When this node began to look for gateways.
    began_at: Option<Time>,
    /// When a gateway was last connected that would close its port.
    gateway_seen_at: Option<Time>,
    /// The last report of each member, including this node. A new link voids the peer's report.
    pub(super) exposures: BTreeMap<NodeId, Exposure>,
    /// Why the version is not raised yet, if it is old.
    pub(super) obstacle: Option<Failure>,
}

impl Node {
    /// Raises an old cluster version, unless that would do harm.
    pub(super) fn raise_old_version(&mut self, now: Time, effects: &mut Effects<Self>) {
        let verdict = if self.raft_mode.as_ref().is_some_and(RaftMode::has_old_version) {
            self.report_exposure(now, effects);
            let admins = self.check_data_for_raise().and_then(|()| self.check_members_for_raise());
            if let Some(raft_mode) = &mut self.raft_mode {
                raft_mode.set_raise_verdict(admins.clone());
            }
            admins.map(drop)
        } else if self.membership.has_old_version() {
            let checked = self.check_data_for_raise();
            if checked.is_ok() {
                self.with_membership(effects, Membership::raise_old_version);
            }
            checked
        } else {
            Ok(())
        };
        let before = std::mem::replace(&mut self.raise_checks.obstacle, verdict.err());
        if before != self.raise_checks.obstacle
            && let Some(reason) = self.raise_held_by()
        {
            effects.observe(Event::RaiseHeld { reason });
        }
    }

    /// Says what the operator must do before an old cluster version is raised, if anything.
    pub(crate) fn raise_held_by(&self) -> Option<String> {
        let obstacle = self.raise_checks.obstacle.as_ref()?;
        let hint =
            obstacle.hint.as_ref().filter(|_| obstacle.code == ErrorCode::ConditionFailed)?;
        Some(format!("{}; {hint}", obstacle.message))
    }

    /// Refuses `upgrade finalize` while the raise of an old cluster version is held back.
    pub(super) fn check_finalize(&self, request: &Request) -> Result<(), Failure> {
        match &self.raise_checks.obstacle {
            Some(obstacle) if matches!(request, Request::UpgradeFinalize) => Err(obstacle.clone()),
            Some(_) | None => Ok(()),
        }
    }

    fn report_exposure(&mut self, now: Time, effects: &mut Effects<Self>) {
        let has_had = |raft_mode| has_had_open_gateway(raft_mode, self.config.node);
        let expects_gateway = self.raft_mode.as_ref().is_some_and(has_had);
        let RaiseChecks { began_at, gateway_seen_at, exposures, .. } = &mut self.raise_checks;
        if self.waits.has_guarded_gateway() {
            *gateway_seen_at = Some(now);
        }
        let is_late = expects_gateway && gateway_seen_at.is_none();
        let looking_time = if is_late { KNOWN_GATEWAY_TIME } else { GATEWAY_TIME };
        if now.since(*began_at.get_or_insert(now)) < looking_time {
            return;
        }
        let has_guarded_gateway = gateway_seen_at.is_some_and(|at| now.since(at) < GATEWAY_TIME);
        let own = Exposure { socket: self.config.policy.socket.clone(), has_guarded_gateway };
        let is_known = exposures.insert(self.config.node, own.clone()).as_ref() == Some(&own);
        let peers = if is_known { self.notices.new_peers() } else { self.membership.peers() };
        self.notify(peers, &Notice::Exposure(own), effects);
    }

    fn check_data_for_raise(&self) -> Result<(), Failure> {
        let has_caught_up = self.raft().is_none_or(Raft::has_caught_up);
        if !has_caught_up || !self.broadcast.is_ready() {
            return Err(not_yet(format!("{} has yet to catch up", self.config.name)));
        }
        self.check_size_for_raise(None)
    }

    /// Checks that the raise locks no client out. Returns the groups that it must make
    /// administrators.
    fn check_members_for_raise(&self) -> Result<Vec<String>, Failure> {
        let raft_mode = self.raft_mode.as_ref().expect("the caller has checked its version");
        let mut reported = Vec::new();
        let mut absent = Vec::new();
        for (id, member) in raft_mode.raft().configuration().members() {
            let name = &member.name;
            if let Some(exposure) = self.raise_checks.exposures.get(&id) {
                reported.push((name, exposure));
            } else if id == self.config.node || self.is_connected(id) {
                let mut message = format!("{name} has yet to report who uses its socket");
                if has_had_open_gateway(raft_mode, id) {
                    let seconds = KNOWN_GATEWAY_TIME.as_secs();
                    message += &format!(", because it waits up to {seconds} s for its gateway");
                }
                return Err(not_yet(message));
            } else if self.may_be_harmed(raft_mode, id, name) {
                absent.push(name.as_str());
            }
        }
        let admins = admins_to_keep(&reported, raft_mode.state())?;
        if absent.is_empty() {
            return Ok(admins);
        }
        let message = format!("version 6 could harm the clients of {}", absent.join(", "));
        Err(Failure::new(ErrorCode::ConditionFailed, message)
            .with_hint("start these members, or remove them with distdbctl member remove"))
    }

    /// Whether the raise must wait for the absent member `id`, because its socket's group may need
    /// a rule, it has had a gateway, or its memory may be too small.
    fn may_be_harmed(&self, raft_mode: &RaftMode, id: NodeId, name: &NodeName) -> bool {
        !raft_mode.state().rules.has_local()
            || has_had_open_gateway(raft_mode, id)
            || self.may_be_too_small(name)
    }
}

/// Whether the member `id` has had a gateway, and etcd's authentication is off.
fn has_had_open_gateway(raft_mode: &RaftMode, id: NodeId) -> bool {
    let state = raft_mode.state();
    state.client_urls.contains_key(&id) && !state.accounts.is_enabled()
}

fn not_yet(message: String) -> Failure {
    Failure::new(ErrorCode::NotReady, message).retry_after_ms(100)
}

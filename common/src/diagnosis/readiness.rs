//! Decides whether a node is live, ready and healthy.
//!
//! [`Node::readiness`] is the one source for `ready`, `health`, `status`, the probe `/readyz` and
//! the metric `distdb_ready`. The daemon adds its own reasons through [`HostFacts`].

use std::time::Duration;

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::status::{Check, Health, MemberProgress};
use distdb_protocol::time::{Time, millis};

use crate::consensus::Raft;
use crate::modes::causal::Causal;
use crate::modes::raft::RaftMode;
use crate::node::syncing::hang_warning;
use crate::node::{HostFacts, Node};

/// Two readiness verdicts: whether a node serves the clients that it has, and whether it should get
/// new ones. A node that is stalled, or whose disk hangs, may keep its clients but should get no
/// more.
pub(super) struct Readiness {
    /// Whether the node serves its existing clients. `status` reports this, and gateways rely on
    /// it.
    pub(super) serves: Check,
    pub(super) takes_new_clients: Check,
}

impl Node {
    pub(crate) fn live(&self, now: Time) -> Reply {
        let check = Check { ok: true, reason: format!("{} answers", self.config.name) };
        Reply::Check(self.fail_if_disk_hangs(now, check))
    }

    /// Returns the answer to `ready`: whether this node should get new clients.
    pub fn ready(&self, now: Time, host: &HostFacts) -> Check {
        self.readiness(now, host).takes_new_clients
    }

    /// Returns the answer to `health`, taking the daemon's facts in `host` into account.
    pub fn health_with(&self, now: Time, host: &HostFacts) -> Health {
        let Readiness { serves, takes_new_clients } = self.readiness(now, host);
        if host.out_of_service.is_some() {
            return Health { ok: false, reason: takes_new_clients.reason, backup_age_ms: None };
        }
        let Check { ok, mut reason } =
            self.fail_if_disk_hangs(now, self.check_members(now, host, serves));
        let age = self.backup_age(now);
        if let Some(age) = age {
            let age = humantime::format_duration(Duration::from_secs(age.as_secs()));
            reason = format!("{reason}; last backup {age} ago");
        }
        Health { ok: ok && takes_new_clients.ok, reason, backup_age_ms: age.map(millis) }
    }

    pub(super) fn readiness(&self, now: Time, host: &HostFacts) -> Readiness {
        if let Some(reason) = host.out_of_service.clone() {
            let check = Check { ok: false, reason };
            return Readiness { serves: check.clone(), takes_new_clients: check };
        }
        let serves = self.check_modes();
        let is_stalled = self.progress_of(self.config.node) == Some(MemberProgress::Stalled);
        let check = if serves.ok && is_stalled && self.uses_raft_mode() {
            Check { ok: false, reason: format!("{} is stalled", self.config.name) }
        } else {
            serves.clone()
        };
        Readiness { serves, takes_new_clients: self.fail_if_disk_hangs(now, check) }
    }

    /// Checks that every mode which may have keys is ready to serve them.
    fn check_modes(&self) -> Check {
        let broadcast = self.broadcast.readiness();
        let Some(raft_mode) = &self.raft_mode else { return broadcast };
        if self.has_broadcast_keys() && !broadcast.ok {
            return broadcast;
        }
        if let Err(failure) = self.check_causal() {
            return Check { ok: false, reason: failure.message };
        }
        match self.raft_readiness(raft_mode) {
            Ok(reason) => {
                let (up, all) = self.members_up();
                Check { ok: true, reason: format!("{reason}; {up} of {all} members are up") }
            }
            Err(reason) => Check { ok: false, reason },
        }
    }

    /// Checks whether raft mode is ready to serve; `Ok` and `Err` both carry a reason for the
    /// operator.
    ///
    /// If no key prefix is in raft mode, the node is ready even without a leader. Reads and writes
    /// of keys then don't use Raft; only changes of members and modes do.
    pub(crate) fn raft_readiness(&self, raft_mode: &RaftMode) -> Result<String, String> {
        let needs_no_leader = !raft_mode.state().modes.has(Mode::Raft)
            && raft_mode.knows_modes()
            && raft_mode.raft().configuration().get(self.config.node).is_some()
            && raft_mode.is_in_good_standing();
        raft_mode
            .readiness()
            .or_else(|reason| if needs_no_leader { Ok(reason) } else { Err(reason) })
    }

    /// Checks that the cluster is healthy, so that the next planned stop is as safe as it can be:
    ///
    /// - All members, including this node, have caught up and can store writes.
    /// - The budgets have space for a small put, a new client and a new `once` id.
    /// - The voters reach each other, and no change of voters is pending.
    /// - No member has the only copy of some writes.
    fn check_members(&self, now: Time, host: &HostFacts, serves: Check) -> Check {
        let Check { ok, reason } = serves;
        let (up, all) = self.members_up();
        let full = self.broadcast.full_disks();
        if !full.is_empty() {
            let reason = format!("disk full on {}; {reason}", full.join(", "));
            return Check { ok: false, reason };
        }
        if let Some(hang) =
            host.running_syncs.iter().find_map(|(name, took)| hang_warning(name, *took))
        {
            return Check { ok: false, reason: format!("{hang}; {reason}") };
        }
        let differing = self.causal.as_ref().and_then(Causal::differing_peer);
        if let Some(peer) = differing {
            let reason = format!("the causal keys of {peer} differ from this node's; {reason}");
            return Check { ok: false, reason };
        }
        if !ok {
            return Check { ok, reason };
        }
        let reported = self.member_faults().into_iter().map(|(_, fault)| fault);
        let led =
            self.raft_mode.as_ref().filter(|raft_mode| raft_mode.raft().write_blocker().is_some());
        let refusal = led.and_then(|raft_mode| {
            raft_mode
                .raft()
                .has_space_for_writes(now)
                .and_then(|()| raft_mode.commits_writes().map_err(str::to_owned))
                .err()
        });
        let shortages = self.refused_writes(None).into_iter();
        let shortages =
            shortages.map(|writes| format!("{}; {}", writes.summary(), writes.shortage.step));
        let refusal = refusal.into_iter().chain(shortages);
        let votes = self.raft().and_then(|raft| raft.pending_vote(now));
        let links = self.raft().and_then(Raft::unlinked_voters);
        let faults = self.stopping_members().chain(refusal).chain(links).chain(votes);
        let faults =
            faults.chain(self.members_with_unsent_writes(now)).chain(self.history_excess());
        let faults = faults.chain(self.broadcast.divergence()).chain(reported);
        let faults: Vec<_> = faults.collect();
        let ok = up == all && faults.is_empty();
        let reasons = self.lagging_members().chain(faults).chain([reason]);
        let reasons: Vec<_> = reasons.collect();
        Check { ok, reason: reasons.join("; ") }
    }

    /// Describes each connected member that is about to stop.
    fn stopping_members(&self) -> impl Iterator<Item = String> {
        let is_stopping =
            |id| self.raft().is_some_and(|raft| raft.is_stopping(id) && raft.is_connected(id));
        let stopping = self.other_members().filter(move |member| is_stopping(member.id));
        stopping.map(|member| format!("{} is stopping", member.name))
    }

    /// Describes each connected member, including this node, that is stalled or must still catch
    /// up.
    fn lagging_members(&self) -> impl Iterator<Item = String> {
        let members = self.raft().into_iter().flat_map(|raft| raft.configuration().members());
        members.filter(|(id, _)| !self.is_working(*id) && !self.has_diverged(*id)).filter_map(
            |(id, member)| {
                let progress =
                    self.progress_of(id).filter(|progress| *progress != MemberProgress::Down)?;
                Some(format!("{} is {}", member.name, progress.in_words()))
            },
        )
    }
}

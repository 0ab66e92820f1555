//! Asks the [budgets](crate::cluster::budgets): for the writes in causal and broadcast mode, and
//! for `status`, `health` and `explain`. In raft mode, the leader asks them.

use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::request::Call;
use distdb_protocol::ops::usage::{Usage, size_text};
use distdb_store::kv::command::Tag;
use distdb_store::kv::reserve;

use super::Node;
use crate::cluster::budgets::{Budget, Class, Demand, Shortage, Space};
use crate::modes::raft::RaftMode;

/// The size of the put for which `health` checks that there is space.
const SMALL_PUT_BYTES: u64 = 1_024;

/// Kinds of writes that are refused now, and the reason that they share.
#[derive(Debug)]
pub(crate) struct RefusedWrites {
    /// Such as "new clients in raft mode".
    kinds: Vec<String>,
    pub(crate) shortage: Shortage,
}

impl RefusedWrites {
    /// Says what is refused and why, without the step that helps.
    pub(crate) fn summary(&self) -> String {
        let Shortage { problem, detail, .. } = &self.shortage;
        format!("{} are refused, because {problem}: {detail}", self.kinds.join(" and "))
    }
}

impl Node {
    /// Refuses a write in causal or broadcast mode that adds to a full budget. A retry passes,
    /// because it may have been executed.
    pub(super) fn check_budgets(&self, call: &Call, mode: Mode) -> Result<(), Failure> {
        if !call.request.is_write() {
            return Ok(());
        }
        let space = self.space();
        if space.check(&Demand::worst(mode, 0)).is_ok() {
            return Ok(());
        }
        let mut demand = Demand::of(&call.request, mode, 0);
        if mode == Mode::Broadcast {
            let is_new = |key| self.broadcast.store().entry(key).is_none();
            demand.adds_broadcast_key =
                call.request.stores() && call.request.key().is_some_and(is_new);
        } else if let (Some(causal), Some(tag)) = (&self.causal, &call.tag) {
            if causal.has_seen(tag) {
                return Ok(());
            }
            demand.is_new_client =
                Tag::of(tag).is_some_and(|tag| !causal.sessions().knows(tag.client));
        }
        let Err(budget) = space.check(&demand) else { return Ok(()) };
        Err(self.shortage(budget, mode, &space).into_failure(&demand))
    }

    fn shortage(&self, budget: Budget, mode: Mode, space: &Space) -> Shortage {
        let mut shortage = Shortage::new(budget, mode, space, &self.quota.source);
        if budget == Budget::Tombstones {
            let absent = self.other_members().filter(|member| !self.is_connected(member.id));
            let absent: Vec<_> = absent.map(|member| member.name.as_str()).collect();
            if !absent.is_empty() {
                shortage.step =
                    format!("start {}, or run distdbctl member remove", absent.join(", "));
            }
        }
        shortage
    }

    /// Whether there is space for a small put in causal and broadcast mode.
    pub(crate) fn has_leaderless_space(&self) -> bool {
        self.space().check(&Demand::put(Mode::Causal, SMALL_PUT_BYTES)).is_ok()
    }

    /// Tries the smallest writes of each kind against the budgets, and returns those that would be
    /// refused. The writes are of `key`, or else of a key in each mode that is in use.
    pub(crate) fn refused_writes(&self, key: Option<&Key>) -> Vec<RefusedWrites> {
        let modes = [
            (Mode::Raft, self.uses_raft_mode()),
            (Mode::Causal, self.has_causal_keys()),
            (Mode::Broadcast, self.has_broadcast_keys()),
        ];
        let has_key = |mode| key.is_none_or(|key| self.mode_of(key.as_str()) == Ok(mode));
        let modes = modes.into_iter().filter(|(mode, is_used)| *is_used && has_key(*mode));
        let space = self.space();
        let mut all: Vec<RefusedWrites> = Vec::new();
        for (kind, demand) in modes.flat_map(|(mode, _)| self.trial_writes(mode, key)) {
            let shortage = match space.check(&demand) {
                Ok(()) => self.shortage_of_leader(&demand, &space),
                Err(budget) => Some(self.shortage(budget, demand.mode, &space)),
            };
            let Some(shortage) = shortage else { continue };
            let kind = format!("{kind} in {} mode", demand.mode.as_str());
            match all.iter_mut().find(|refused| refused.shortage == shortage) {
                Some(refused) => refused.kinds.push(kind),
                None => all.push(RefusedWrites { kinds: vec![kind], shortage }),
            }
        }
        all
    }

    /// Returns a write for each budget of `mode`, with the name of its kind.
    fn trial_writes(&self, mode: Mode, key: Option<&Key>) -> Vec<(&'static str, Demand)> {
        let is_covered = key.is_some_and(|key| reserve::covers(key, 0));
        let class = if is_covered { Class::Value } else { Class::Ordinary };
        let nothing = Demand { class, ..Demand::nothing(mode) };
        let put = ("puts", Demand { stored_bytes: Some(SMALL_PUT_BYTES), ..nothing });
        let client = ("new clients", Demand { is_new_client: true, ..nothing });
        let once = ("new --once IDs", Demand { has_new_once_id: true, ..nothing });
        let adds_broadcast_key = key.is_none_or(|key| self.broadcast.store().entry(key).is_none());
        match mode {
            Mode::Raft => vec![put, client, once],
            Mode::Causal => vec![put, client],
            Mode::Broadcast => vec![put, ("new keys", Demand { adds_broadcast_key, ..nothing })],
        }
    }

    /// Describes the quota if `demand` is an ordinary put in raft mode, and the leader has just
    /// refused a larger one.
    fn shortage_of_leader(&self, demand: &Demand, space: &Space) -> Option<Shortage> {
        let is_put = demand.stored_bytes.is_some() && demand.class == Class::Ordinary;
        let raft_mode = self.raft_mode.as_ref().filter(|_| is_put && demand.mode == Mode::Raft);
        let leader = raft_mode.and_then(RaftMode::leader_over_quota)?;
        let problem = format!("the quota of {leader}, the leader, is used up");
        Some(Shortage { problem, ..self.shortage(Budget::Quota, Mode::Raft, space) })
    }

    /// Says how large the quota is, and which member sets it; `None` without a quota.
    pub fn quota_text(&self) -> Option<String> {
        let quota = size_text(self.space().limits.quota_bytes?);
        Some(format!("{quota}, {}", self.quota.source))
    }

    pub(crate) fn usage(&self) -> Usage {
        let space = self.space();
        let raft_clients =
            self.raft_mode.as_ref().map_or(0, |raft_mode| raft_mode.state().sessions.bytes());
        let causal_clients = self.causal.as_ref().map_or(0, |causal| causal.sessions().bytes());
        let mut usage = Usage::default();
        usage.raft_bytes = space.raft.data;
        usage.causal_bytes = space.causal_keys;
        usage.broadcast_bytes = space.broadcast_keys;
        usage.history_bytes = self.history_bytes();
        usage.clients_bytes = raft_clients + causal_clients;
        usage.once_bytes = space.raft.once;
        usage.tombstones_bytes = space.tombstones;
        usage.quota_bytes = space.limits.quota_bytes;
        usage.quota_set_by = usage.quota_bytes.map(|_| self.quota.source.member.clone());
        usage
    }
}

//! Chooses the cluster's limits ([`crate::cluster::limits`]), and applies them to joining nodes and
//! to the raise of an old cluster version. `super::admission` applies them to writes.

use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::version::BRIEF_CLIENTS;
use distdb_store::kv::revision_jump::may_follow_restore;

use super::Node;
use crate::cluster::budgets::{RaftBytes, Side, Space};
use crate::cluster::hello::Hello;
use crate::cluster::joining::Refusal;
use crate::cluster::limits::{
    Announced, Limits, MemberLimits, QuotaSource, SavedLimits, mebibytes,
};
use crate::config::{Config, StorageLimits};
use crate::consensus::Raft;
use crate::modes::causal::Causal;

/// The approximate memory that a key in causal or broadcast mode takes beside its bytes.
const KEY_BYTES: u64 = 256;

const FLAGS_HINT: &str = "give the smallest member more memory, delete keys, run \
                          distdbctl compact REVISION, or set distdbd's --quota and --history-size";

/// A member whose limits are unknown is taken to have at least this much memory.
const MEMORY_BYTES_MIN: u64 = 64 << 20;

#[derive(Debug)]
pub(super) struct Quota {
    saved: SavedLimits,
    /// Rises whenever `saved` must be stored again.
    changes: u64,
    limits: Limits,
    pub(super) source: QuotaSource,
    /// What `limits` was chosen for: `changes`, the number of members and the leader.
    chosen_for: Option<(u64, usize, Option<NodeId>)>,
    /// While no majority has this node's recent writes: the smallest size of the data since one did.
    base_bytes: Option<u64>,
    /// The part of the quota that a history uses which is kept above its limit.
    excess_bytes: u64,
}

impl Quota {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            saved: SavedLimits::default(),
            changes: 0,
            limits: Limits::of_leader(StorageLimits::from(config)),
            source: QuotaSource::of_setting(config.name.clone()),
            chosen_for: None,
            base_bytes: None,
            excess_bytes: 0,
        }
    }
}

impl Node {
    /// What the daemon must store for [`Self::recall_limits`], and a number that rises with it.
    pub fn limits_to_save(&self) -> (u64, &SavedLimits) {
        (self.quota.changes, &self.quota.saved)
    }

    /// Starts from what an earlier run has stored.
    pub fn recall_limits(&mut self, saved: SavedLimits) {
        self.quota.base_bytes = saved.base_bytes;
        self.quota.saved = saved;
        self.quota.chosen_for = None;
        self.update_limits();
    }

    pub(super) fn hear_limits_in(&mut self, hello: &Hello) {
        let Some(limits) = hello.limits else { return };
        let heard = Announced { node: hello.node, epoch: hello.epoch, limits };
        self.hear_limits(MemberLimits([(hello.name.clone(), heard)].into()));
    }

    pub(super) fn hear_limits(&mut self, heard: MemberLimits) {
        let Quota { saved: SavedLimits { members, .. }, changes, .. } = &mut self.quota;
        let is_member = |node| self.membership.member(node).is_some();
        for (name, heard) in heard.0 {
            if is_member(heard.node) && heard.node != self.config.node {
                *changes += u64::from(members.record(name, heard));
            }
        }
        members.forget_excess(is_member);
    }

    /// The limits of the members that are down, which a peer may have never heard.
    pub(super) fn limits_of_absent(&self) -> MemberLimits {
        let is_absent = |node| self.membership.member(node).is_some() && !self.is_connected(node);
        let absent = self.quota.saved.members.0.iter().filter(|(_, known)| is_absent(known.node));
        MemberLimits(absent.map(|(name, known)| (name.clone(), *known)).collect())
    }

    /// Chooses the limits again if that is due, and passes them to raft mode.
    pub(super) fn update_limits(&mut self) {
        let (reached, all) = self.side();
        let facts = Some((self.quota.changes, all, self.raft().and_then(Raft::leader)));
        if std::mem::replace(&mut self.quota.chosen_for, facts) != facts {
            self.quota.limits = self.choose_limits(None);
            self.quota.source = self.find_quota_source();
        }
        let limits = self.quota.limits;
        let history = self.history_bytes();
        let mut space = self.space();
        let used = space.used() - space.excess_history;
        // A new cluster has no history to keep, so its first allowance need not wait for a leader.
        let is_new = self.founder && self.quota.saved.history_allowance.is_none();
        let sizes = (is_new || self.has_caught_up()).then_some((used, history));
        let is_ahead = 2 * space.side.in_step <= all;
        let Quota { saved, changes, base_bytes, .. } = &mut self.quota;
        let former = saved.history_allowance.unwrap_or(u64::MAX);
        let allowance = limits.history_allowance(former, sizes);
        *base_bytes = is_ahead.then(|| used.min(base_bytes.unwrap_or(used)));
        let base = base_bytes.filter(|_| 2 * reached <= all);
        // Deletions lower the base, which is not worth a write to the disk each.
        *changes += u64::from(allowance != former || base.is_some() != saved.base_bytes.is_some());
        saved.history_allowance = Some(allowance);
        saved.base_bytes = base;
        (space.limits, space.excess_history) = limits.with_allowance(allowance, history);
        self.quota.excess_bytes = space.excess_history;
        if let Some(raft_mode) = &mut self.raft_mode {
            raft_mode.set_space(space, &self.quota.source);
        }
        let shrinks_clients = BRIEF_CLIENTS.is_in(self.cluster_version());
        if let Some(causal) = &mut self.causal {
            causal.shrinks_clients = shrinks_clients;
        }
    }

    /// How many members this node reaches, without those that lack many of its causal writes.
    fn members_in_step(&self) -> usize {
        let (reached, all) = self.side();
        let bytes_max = self.quota.limits.backlog_bytes_max(all);
        let lagging = self.causal.as_ref().map_or(0, |causal| causal.peers_lacking(bytes_max));
        reached.saturating_sub(lagging).max(1)
    }

    /// The limits that the other current members have announced.
    fn limits_of_others(&self) -> impl Iterator<Item = (&NodeName, StorageLimits)> {
        let known = self.quota.saved.members.0.iter();
        let current = known.filter(|(_, known)| self.membership.member(known.node).is_some());
        current.map(|(name, known)| (name, known.limits))
    }

    fn has_caught_up(&self) -> bool {
        self.raft_mode.as_ref().is_some_and(|raft_mode| raft_mode.readiness().is_ok())
    }

    pub(super) fn history_bytes(&self) -> u64 {
        self.raft_mode.as_ref().map_or(0, |raft_mode| raft_mode.state().history.bytes())
    }

    /// Says so if the cluster keeps a history that is too large for its smallest member.
    pub(crate) fn history_excess(&self) -> Option<String> {
        let allowance = self.quota.saved.history_allowance?;
        (self.quota.limits.is_below(allowance) && self.has_caught_up()).then(|| {
            let own = (&self.config.name, self.config.policy.memory_bytes);
            let others = self.limits_of_others();
            let sizes = others.map(|(name, limits)| (name, limits.memory_bytes)).chain([own]);
            let (smallest, _) = sizes.min_by_key(|(_, bytes)| *bytes).unwrap_or(own);
            let history = mebibytes(self.history_bytes());
            format!("the history takes {history}, which is too much for {smallest}; {FLAGS_HINT}")
        })
    }

    /// How many members this node reaches, itself included, and how many there are.
    fn side(&self) -> (usize, usize) {
        (self.membership.peers().len() + 1, self.membership.members().len().max(1))
    }

    fn limits_of_leader(&self) -> StorageLimits {
        let mut known = self.quota.saved.members.0.values();
        let leader = self.raft().and_then(Raft::leader);
        let leader = known.find(|known| Some(known.node) == leader);
        leader.map_or(StorageLimits::from(&self.config), |known| known.limits)
    }

    fn choose_limits(&self, joining: Option<StorageLimits>) -> Limits {
        let own = StorageLimits::from(&self.config);
        let others = self.limits_of_others().map(|(_, limits)| limits);
        let members: Vec<_> = others.chain(joining).chain([own]).collect();
        Limits::of_members(self.limits_of_leader(), &members)
    }

    fn find_quota_source(&self) -> QuotaSource {
        let own = (&self.config.name, StorageLimits::from(&self.config));
        let mut members: Vec<_> = self.limits_of_others().chain([own]).collect();
        members.sort_by_key(|(name, _)| *name);
        let source = self.quota.limits.source(&members);
        source.unwrap_or_else(|| QuotaSource::of_setting(self.config.name.clone()))
    }

    /// Measures what this node holds.
    pub(super) fn space(&self) -> Space {
        let raft = self.raft_mode.as_ref().map(|raft_mode| RaftBytes::of(raft_mode.state()));
        let causal = self.causal.as_ref().map(Causal::store);
        let broadcast = self.broadcast.store();
        let deleted_bytes = broadcast.tombstone_bytes();
        let (reached, members) = self.side();
        let in_step = self.members_in_step();
        Space {
            limits: self.quota.limits,
            raft: raft.unwrap_or_default(),
            excess_history: self.quota.excess_bytes,
            causal_keys: causal.map_or(0, |store| store.saved_bytes() + store.keys() * KEY_BYTES),
            causal_clients: self
                .causal
                .as_ref()
                .map_or(0, |causal| causal.sessions().client_bytes()),
            broadcast_keys: broadcast.bytes() - deleted_bytes + broadcast.keys() * KEY_BYTES,
            tombstones: deleted_bytes + broadcast.tombstones() * KEY_BYTES,
            side: Side { members, reached, in_step, base_bytes: self.quota.base_bytes },
        }
    }

    /// The size of the keys of all modes, with leases and locks.
    fn data_bytes(&self) -> u64 {
        self.space().used() - self.quota.excess_bytes
    }

    /// Refuses a new member that would stop writes or cut the history. A replacement is no new
    /// member, nor is a node that fills a seat of a restored cluster.
    pub(super) fn check_size_of(&self, joining: &Hello) -> Result<(), Refusal> {
        let name = &joining.name;
        let next = self.choose_limits(joining.limits);
        let is_replacement = self.quota.saved.members.0.contains_key(name)
            || self.membership.members().named(name).is_some()
            || self.raft_mode.as_ref().is_some_and(|raft_mode| {
                let seats = raft_mode.raft().configuration().seats();
                may_follow_restore(raft_mode.state().revision) && self.side().1 < seats
            });
        if is_replacement || next == self.choose_limits(None) {
            return Ok(());
        }
        if self.raft_mode.as_ref().is_some_and(|raft_mode| !raft_mode.knows_modes()) {
            return Err(Refusal::for_now("the contacted node has yet to receive the data"));
        }
        let limits = self.choose_limits(None);
        let used = (self.data_bytes(), self.data_bytes());
        limits.check_change(&next, used, self.history_bytes()).map_err(|harm| {
            let reason = format!("{name} is too small, and would {harm}; {FLAGS_HINT}");
            Refusal { reason, is_final: true }
        })
    }

    /// Refuses the raise to version 6 if its limits would stop writes or cut the history. Before
    /// it, the leader's limits applied, and only to raft mode. `absent` stands for a member whose
    /// limits are unknown.
    pub(super) fn check_size_for_raise(
        &self,
        absent: Option<StorageLimits>,
    ) -> Result<(), Failure> {
        let before = Limits::of_leader(self.limits_of_leader());
        let next = self.choose_limits(absent);
        let used = (self.space().raft.data, self.data_bytes());
        before.check_change(&next, used, self.history_bytes()).map_err(|harm| {
            let message = format!("the limits of version 6 would {harm}");
            Failure::new(ErrorCode::ConditionFailed, message).with_hint(
                "give the smallest member more memory, or restart the members with a higher \
                 --quota and --history-size",
            )
        })
    }

    /// Whether the limits of `member` are unknown, and could be too low for version 6.
    pub(super) fn may_be_too_small(&self, member: &NodeName) -> bool {
        let own = StorageLimits::from(&self.config);
        let smallest = StorageLimits { memory_bytes: MEMORY_BYTES_MIN, ..own };
        !self.quota.saved.members.0.contains_key(member)
            && self.check_size_for_raise(Some(smallest)).is_err()
    }
}

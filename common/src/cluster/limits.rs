//! Decides how much data and history a cluster may hold.
//!
//! Every member holds everything in memory. So the defaults follow the smallest member, whoever
//! leads, and one quota covers all three modes.

use std::collections::BTreeMap;
use std::fmt;

use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::sizes::CLIENTS_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::cluster::capacity::MEMBERS_MAX;
use crate::config::StorageLimits;

/// The default quota is at most the memory divided by this. The rest is for buffers, and for the
/// second copy of the data that writing or receiving a snapshot may need.
pub const MEMORY_PARTS: u64 = 4;

/// The default size of the history is at most the memory divided by this.
pub const HISTORY_PARTS: u64 = 8;

/// The most entries of [`MemberLimits`]. Above it, former members are forgotten.
const ENTRIES_MAX: usize = 2 * MEMBERS_MAX;

/// The limits that apply to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limits {
    /// Above this size of the data, writes are refused.
    pub(crate) quota_bytes: Option<u64>,
    /// The size that data and history share. It is the quota, unless `--history-size` asks for more
    /// than a default quota leaves.
    pub(crate) shared_bytes: Option<u64>,
    pub(crate) history_bytes: u64,
    pub(crate) history_events: u64,
    /// The memory of the smallest member, unless `--quota` is given.
    memory_bytes: Option<u64>,
    /// Whether only the machines' sizes limit the bytes of the history.
    is_history_default: bool,
}

impl Limits {
    /// The limits of the `leader` alone, which applied before cluster version 6.
    pub(crate) fn of_leader(leader: StorageLimits) -> Self {
        Self {
            quota_bytes: leader.quota_bytes,
            shared_bytes: leader.quota_bytes,
            history_bytes: leader.history_bytes,
            history_events: leader.history_events,
            memory_bytes: None,
            is_history_default: false,
        }
    }

    /// The limits of a cluster with these `members`, which include the leader.
    pub(crate) fn of_members(leader: StorageLimits, members: &[StorageLimits]) -> Self {
        let memory = members.iter().map(|own| own.memory_bytes).min().unwrap_or(u64::MAX);
        let quota =
            |own: &StorageLimits| (own.is_quota_default, own.quota_bytes.unwrap_or(u64::MAX));
        let history = |own: &StorageLimits| (own.is_history_default, own.history_bytes);
        let (is_quota_default, quota) =
            choose(quota(&leader), members.iter().map(quota), memory / MEMORY_PARTS);
        let (is_history_default, history_bytes) =
            choose(history(&leader), members.iter().map(history), memory / HISTORY_PARTS);
        let quota_bytes = (quota < u64::MAX).then_some(quota);
        let leaves_more = is_quota_default && !is_history_default;
        Self {
            quota_bytes,
            shared_bytes: if leaves_more { leader.quota_bytes } else { quota_bytes },
            history_bytes,
            history_events: leader.history_events,
            memory_bytes: is_quota_default.then_some(memory),
            is_history_default: is_quota_default && is_history_default,
        }
    }

    /// The bytes that each mode's recent clients may take, without their stored replies and without
    /// the reserve.
    pub(crate) fn clients_bytes_max(&self) -> u64 {
        (self.quota_bytes.unwrap_or(u64::MAX) / 3).min(CLIENTS_BYTES_MAX as u64 / 8 * 7)
    }

    /// The size limit for the replies that are stored to answer retried writes. Writes with a
    /// `once` id and writes with a request id each get a separate budget of this size.
    pub(crate) fn replies_bytes_max(&self) -> u64 {
        self.quota_bytes.unwrap_or(u64::MAX) / 4
    }

    /// Finds the member that sets the quota. `members` are those from which these limits were
    /// chosen. Of equal members, the first is named.
    pub(crate) fn source(&self, members: &[(&NodeName, StorageLimits)]) -> Option<QuotaSource> {
        let quota = self.quota_bytes?;
        let memory = self.memory_bytes.filter(|memory| memory / MEMORY_PARTS == quota);
        let (member, _) = members.iter().find(|(_, own)| match memory {
            Some(memory) => own.memory_bytes == memory,
            None => own.quota_bytes == Some(quota),
        })?;
        Some(QuotaSource { member: (*member).clone(), is_memory: memory.is_some() })
    }

    /// Whether a history of `history_bytes` exceeds its limit by more than ordinary growth does.
    fn would_cut(&self, used: u64, history_bytes: u64) -> bool {
        history_bytes / 8 * 7 > self.history_bytes_max(used)
    }

    /// Returns the history's *allowance*: the limit under which it has grown. That follows these
    /// limits, unless they are defaults that have fallen and would cut it. So a member that returns
    /// with less memory does not delete everybody's history.
    ///
    /// `former` is the last allowance. `sizes` has the bytes of the data and of the history; it is
    /// `None` until the node has caught up with the log.
    pub(crate) fn history_allowance(&self, former: u64, sizes: Option<(u64, u64)>) -> u64 {
        let own = self.history_bytes_max(0);
        match sizes {
            None => former,
            Some((used, history)) if self.is_below(former) && self.would_cut(used, history) => {
                former
            }
            Some(_) => own,
        }
    }

    /// Whether these are default limits, and leave the history much less than `allowance`.
    pub(crate) fn is_below(&self, allowance: u64) -> bool {
        self.is_history_default && self.would_cut(0, allowance)
    }

    /// These limits for a history of `history_bytes` with this `allowance`, and how many of its bytes
    /// count against the quota. A history that is kept above its limit stops writes at half of the
    /// memory.
    pub(crate) fn with_allowance(self, allowance: u64, history_bytes: u64) -> (Self, u64) {
        if !self.is_below(allowance) {
            return (self, 0);
        }
        let excess = history_bytes.saturating_sub(self.quota_bytes.unwrap_or(u64::MAX));
        (Self { history_bytes: allowance, shared_bytes: None, ..self }, excess)
    }

    /// The size limit of the history beside `used` bytes of data. Both together take at most 90 %
    /// of what they share, but the history may always take 10 %.
    pub(crate) fn history_bytes_max(&self, used: u64) -> u64 {
        let left_of = |shared: u64| (shared / 10 * 9).saturating_sub(used).max(shared / 10);
        self.shared_bytes.map_or(u64::MAX, left_of).min(self.history_bytes)
    }

    /// The size of the data at which a node refuses writes in causal and broadcast mode, while it
    /// reaches `reached` of `all` members. `base` is the size when it last reached a majority.
    ///
    /// Each side of a partition accepts writes, and all members must hold their sum afterwards. So
    /// the sides divide half of the memory by their sizes. A majority's part exceeds the quota.
    pub(crate) fn quota_of_side(&self, base: u64, reached: usize, all: usize) -> Option<u64> {
        let part = |memory: u64| (memory / 2).saturating_sub(base) / all as u64 * reached as u64;
        let side = self.memory_bytes.map_or(u64::MAX, |memory| base + part(memory));
        self.quota_bytes.map(|quota| quota.min(side))
    }

    /// How many bytes of a node's causal writes a peer may lack, and still count as reached. The
    /// others can't count these writes against the quota yet. So a node whose writes outrun their
    /// replication is like a side of a partition.
    pub(crate) fn backlog_bytes_max(&self, all: usize) -> u64 {
        self.quota_bytes.map_or(u64::MAX, |quota| quota / 4 / all as u64)
    }

    /// Checks that a change from `self` to `next` neither stops writes nor cuts the history. `used`
    /// has the size of the data as it counts before and after the change.
    pub(crate) fn check_change(
        &self,
        next: &Self,
        used: (u64, u64),
        history_bytes: u64,
    ) -> Result<(), String> {
        let is_full = |limits: &Self, used| limits.quota_bytes.is_some_and(|quota| used >= quota);
        if is_full(next, used.1) && !is_full(self, used.0) {
            let data = mebibytes(used.1);
            let quota = mebibytes(next.quota_bytes.unwrap_or(0));
            return Err(format!(
                "stop writes: the data takes {data}, and the quota would be {quota}"
            ));
        }
        let before = self.history_bytes_max(used.0);
        let after = next.history_bytes_max(used.1);
        // Machines of one type differ a little, and a full history is about to be cut anyway.
        if history_bytes > after && after < before / 8 * 7 {
            let history = mebibytes(history_bytes);
            return Err(format!(
                "cut the history from {history} to less than {}",
                mebibytes(after)
            ));
        }
        Ok(())
    }
}

/// Chooses a limit from each member's own, which are given as `(is_default, bytes)`.
///
/// The leader's flag wins. Otherwise the default applies, or the smallest flag of the others if that
/// is higher: a mistyped flag must not stop writes or cut the history. The default is at most
/// `default_max`. It suits at least half of the disks, because a full disk stops only its member.
fn choose(
    leader: (bool, u64),
    members: impl Iterator<Item = (bool, u64)>,
    default_max: u64,
) -> (bool, u64) {
    let (mut defaults, flags): (Vec<_>, Vec<_>) = members.partition(|(is_default, _)| *is_default);
    defaults.sort_unstable();
    let median = defaults.get(defaults.len() / 2).unwrap_or(&leader);
    let default = (true, median.1.min(default_max));
    let flag = flags.into_iter().min().filter(|flag| flag.1 > default.1);
    if leader.0 { flag.unwrap_or(default) } else { leader }
}

pub(crate) fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

/// The member that sets the quota.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QuotaSource {
    pub(crate) member: NodeName,
    /// Whether the member's memory does so, rather than its `--quota` or its disk.
    pub(crate) is_memory: bool,
}

impl QuotaSource {
    pub(crate) fn of_setting(member: NodeName) -> Self {
        Self { member, is_memory: false }
    }

    pub(crate) fn how_to_raise(&self) -> String {
        if self.is_memory {
            format!("give {} more memory", self.member)
        } else {
            "raise --quota on all members, up to a quarter of the disk".to_owned()
        }
    }
}

/// Completes the sentence "the quota is ...".
impl fmt::Display for QuotaSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_memory {
            write!(f, "a quarter of the memory of {}", self.member)
        } else {
            write!(f, "set by the --quota or the disk of {}", self.member)
        }
    }
}

/// The limits that a member has announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announced {
    pub node: NodeId,
    /// The epoch of its entry in the member list, which rises at each start.
    pub epoch: u64,
    pub limits: StorageLimits,
}

/// The latest limits of the other members, also of those that are down: they must hold the data
/// when they return. A former member's name stays, so that its replacement is recognized.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MemberLimits(pub BTreeMap<NodeName, Announced>);

impl MemberLimits {
    /// Records `heard`, unless a later start of that member is known. Returns whether the limits
    /// under `name` have changed.
    pub(crate) fn record(&mut self, name: NodeName, heard: Announced) -> bool {
        let known = self.0.get(&name).filter(|known| known.node == heard.node).copied();
        if known.is_some_and(|known| known.epoch > heard.epoch) {
            return false;
        }
        self.0.insert(name, heard);
        known.is_none_or(|known| known.limits != heard.limits)
    }

    pub(crate) fn forget_excess(&mut self, is_member: impl Fn(NodeId) -> bool) {
        if self.0.len() > ENTRIES_MAX {
            self.0.retain(|_, announced| is_member(announced.node));
        }
    }
}

/// What a node stores about the limits, so that a restart changes none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedLimits {
    pub members: MemberLimits,
    /// See [`Limits::history_allowance`]. Without one, the node assumes the highest.
    pub(crate) history_allowance: Option<u64>,
    /// While the node reaches no majority: the smallest size of the data since it last did.
    pub(crate) base_bytes: Option<u64>,
}

#[cfg(test)]
mod history_model;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(super) const MIB: u64 = 1 << 20;

    pub(super) fn machine(memory_bytes: u64) -> StorageLimits {
        StorageLimits {
            history_bytes: (memory_bytes / 8).min(1024 * MIB),
            history_events: 250_000,
            quota_bytes: Some(2048 * MIB),
            memory_bytes,
            is_quota_default: true,
            is_history_default: true,
        }
    }

    fn with_quota(quota: u64) -> StorageLimits {
        StorageLimits { quota_bytes: Some(quota), is_quota_default: false, ..machine(4096 * MIB) }
    }

    proptest! {
        #[test]
        fn default_limits_fit_every_member_whoever_leads(
            sizes in prop::collection::vec(64 * MIB..1 << 40, 1..8),
        ) {
            let members: Vec<_> = sizes.iter().copied().map(machine).collect();
            let limits = Limits::of_members(members[0], &members);
            for member in &members {
                prop_assert_eq!(Limits::of_members(*member, &members), limits);
                prop_assert!(limits.shared_bytes.unwrap() <= member.memory_bytes / 4);
                prop_assert!(limits.history_bytes <= member.history_bytes);
            }
        }

        #[test]
        fn the_sides_of_a_partition_together_fill_at_most_half_of_the_memory(
            memory in 64 * MIB..1 << 40,
            percent in 0..=100_u64,
            sides in prop::collection::vec(1..40_usize, 1..8),
        ) {
            let limits = Limits::of_members(machine(memory), &[machine(memory)]);
            let base = limits.quota_bytes.unwrap() * percent / 100;
            let all = sides.iter().sum();
            let quota = |side| limits.quota_of_side(base, side, all);
            let growth: u64 = sides.iter().map(|side| quota(*side).unwrap() - base).sum();
            prop_assert!(base + growth <= memory / 2);
            prop_assert_eq!(quota(all / 2 + 1), limits.quota_bytes);
            prop_assert!(limits.backlog_bytes_max(all) * all as u64 <= memory / 16);
        }
    }

    #[test]
    fn the_leaders_flag_wins_and_those_of_others_only_raise_the_default() {
        let quotas = |members: [StorageLimits; 3]| {
            members.map(|leader| Limits::of_members(leader, &members).quota_bytes.unwrap() / MIB)
        };
        let small = machine(400 * MIB);
        assert_eq!(quotas([small, with_quota(900 * MIB), with_quota(700 * MIB)]), [700, 900, 700]);
        assert_eq!(quotas([small, machine(800 * MIB), with_quota(MIB)]), [100, 100, 1]);
    }

    #[test]
    fn the_member_that_sets_the_quota_is_found() {
        let names = ["a", "b"].map(|name| name.parse::<NodeName>().unwrap());
        let source = |members: [StorageLimits; 2]| {
            let named: Vec<_> = names.iter().zip(members).collect();
            Limits::of_members(members[0], &members).source(&named).unwrap().to_string()
        };
        let large = machine(6_000 * MIB);
        assert_eq!(source([large, machine(230 * MIB)]), "a quarter of the memory of b");
        assert_eq!(source([large, with_quota(3_000 * MIB)]), "set by the --quota or the disk of b");
    }

    #[test]
    fn one_small_disk_lowers_no_limit_whoever_leads() {
        let large = machine(400 * MIB);
        let small = StorageLimits { quota_bytes: Some(MIB), history_bytes: MIB, ..large };
        for leader in [small, large] {
            let limits = Limits::of_members(leader, &[small, large, large]);
            assert_eq!(limits, Limits::of_members(large, &[large]));
        }
    }

    #[test]
    fn a_default_quota_does_not_cut_a_history_size_that_is_given() {
        let own = machine(400 * MIB);
        let own = StorageLimits { history_bytes: 300 * MIB, is_history_default: false, ..own };
        let limits = Limits::of_members(own, &[own]);
        assert_eq!((limits.quota_bytes, limits.history_bytes_max(0)), (Some(100 * MIB), 300 * MIB));
    }

    #[test]
    fn only_a_change_that_does_harm_is_refused() {
        let of = |memory| Limits::of_members(machine(memory * MIB), &[machine(memory * MIB)]);
        let check = |memory, data: u64, history: u64| {
            of(4000).check_change(&of(memory), (data * MIB, data * MIB), history * MIB)
        };
        assert_eq!(check(400, 30, 40), Ok(()));
        assert!(check(400, 100, 0).unwrap_err().contains("stop writes"));
        assert!(check(400, 30, 60).unwrap_err().contains("cut the history"));
        assert_eq!(check(3990, 30, 500), Ok(()), "a machine of the same type");
        assert_eq!(check(3990, 1000, 0), Ok(()), "writes have stopped already");
    }

    #[test]
    fn a_report_of_an_earlier_start_changes_nothing() {
        let name = "a".parse::<NodeName>().unwrap();
        let heard = |epoch, memory| Announced { node: NodeId(1), epoch, limits: machine(memory) };
        let mut known = MemberLimits::default();
        let changes = [heard(2, 1), heard(1, 2), heard(3, 1), heard(4, 2)]
            .map(|heard| known.record(name.clone(), heard));
        assert_eq!(changes, [true, false, false, true]);
    }
}

//! The members of the cluster.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use distdb_protocol::identity::{Keys, NAME_BYTES_MAX, NodeId, NodeName};
use distdb_protocol::invitation::Invitations;
use serde::{Deserialize, Serialize};

use crate::cluster::hello::{ADDRESS_BYTES_MAX, is_address};

/// The maximum number of member records. It exceeds the cluster's member limit, because a node may
/// learn of a new member before it learns of a removal. The limit keeps a faulty peer from filling
/// this node's memory.
pub const MEMBERS_MAX: usize = super::capacity::MEMBERS_MAX + 64;

/// How many ids of removed members are remembered; beyond that, the oldest are forgotten. The ids
/// are needed only to notify those nodes of their removal.
pub const REMOVED_MAX: usize = 1_024;

/// The maximum encoded size of one member: its name, address, numbers and keys, with their lengths.
pub(crate) const MEMBER_BYTES_MAX: usize =
    2 * (NAME_BYTES_MAX + 2) + ADDRESS_BYTES_MAX + 2 + 2 * 10 + size_of::<Keys>();

/// The most bytes that the record of a removed member takes when encoded. The record has two `u64`
/// varints of up to 10 bytes each: the node id, and the removal's sequence number.
pub(crate) const REMOVED_BYTES_MAX: usize = 2 * 10;

/// The upper bound for the counters in a member list received from a peer. It applies to each
/// entry's version (`epoch`), and to each removal's sequence number.
const EPOCH_MAX: u64 = 1 << 53;

/// The record of one member, as nodes exchange it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    pub name: NodeName,
    /// The address at which other members dial this member.
    pub address: String,
    /// The version of this record: of two records with the same name, the higher epoch wins. A
    /// member increases its epoch at each start and each change of address. A node that takes over
    /// the name of an absent member begins with that member's epoch plus one.
    pub epoch: u64,
    /// The member's public keys. A peer that holds none of them is not this member.
    pub keys: Keys,
}

impl Member {
    /// Returns whether the epoch and the address are valid, for a record that comes from a peer.
    pub fn is_plausible(&self) -> bool {
        self.epoch < EPOCH_MAX && is_address(&self.address)
    }
}

/// The list of a cluster's members, indexed by name. A node that has lost its data directory
/// rejoins with its old name and a new id, after its old id was removed.
///
/// Merging is commutative, associative and idempotent, so messages may arrive in any order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    by_name: BTreeMap<NodeName, Member>,
    /// The ids of former members, which can never rejoin, each with the sequence number of its
    /// removal.
    removed: BTreeMap<NodeId, u64>,
    /// The invitations of a cluster without a Raft log. Unused in other clusters.
    pub invitations: Invitations,
    /// The cluster version, used only if the cluster has no Raft log. `None` means 1.
    ///
    /// Serde skips this field, to keep the encoding of `Members` compatible with older releases.
    /// The version is sent and saved separately.
    #[serde(skip)]
    version: Option<u32>,
    #[serde(skip)]
    hash: MembersCache<u64>,
    #[serde(skip)]
    names: MembersCache<BTreeMap<NodeId, NodeName>>,
}

/// Caches a value derived from the member list, until the list changes. It is used for the list's
/// hash, which every heartbeat needs, and for the index by node id, which every incoming message
/// needs.
#[derive(Debug, Default)]
struct MembersCache<T>(OnceLock<T>);

impl<T> Clone for MembersCache<T> {
    fn clone(&self) -> Self {
        Self(OnceLock::new())
    }
}

impl<T> Eq for MembersCache<T> {}

impl<T> PartialEq for MembersCache<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Members {
    /// Iterates over the members in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.by_name.values()
    }

    /// The number of members.
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Whether there are no members.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Returns the member with this name.
    pub fn named(&self, name: &NodeName) -> Option<&Member> {
        self.by_name.get(name)
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Member> {
        let index =
            || self.by_name.values().rev().map(|member| (member.id, member.name.clone())).collect();
        self.named(self.names.0.get_or_init(index).get(&node)?)
    }

    /// Returns the cluster version. It is meaningful only in a cluster without a Raft log.
    pub fn version(&self) -> u32 {
        self.version.unwrap_or(1)
    }

    /// Raises the version of a cluster without a Raft log. Returns whether the version changed.
    pub(crate) fn raise_version(&mut self, version: u32) -> bool {
        let has_changed = version > self.version();
        self.version = has_changed.then_some(version).or(self.version);
        has_changed
    }

    /// Returns whether all values are within their limits, for a list that comes from a peer.
    pub fn is_plausible(&self) -> bool {
        self.iter().all(Member::is_plausible)
            && self.invitations.iter().all(|entry| entry.used_by.is_empty())
            && self.removed.values().all(|number| *number < EPOCH_MAX)
    }

    /// Adds `member` to the list, or updates the entry with its name. Returns `false`, and changes
    /// nothing, if the member was removed, the existing entry is at least as new, or the list is
    /// full.
    pub fn merge(&mut self, member: Member) -> bool {
        if self.is_removed(member.id) {
            return false;
        }
        match self.by_name.get(&member.name) {
            Some(known) if rank(known) >= rank(&member) => return false,
            None if self.by_name.len() >= MEMBERS_MAX => return false,
            Some(_) | None => {}
        }
        self.hash = MembersCache::default();
        self.names = MembersCache::default();
        self.by_name.insert(member.name.clone(), member);
        true
    }

    /// Removes a member for good. Returns `false` if it was already removed.
    pub fn remove(&mut self, node: NodeId) -> bool {
        let last = self.removed.values().max().copied().unwrap_or(0);
        !self.is_removed(node) && self.remove_all(&BTreeMap::from([(node, last + 1)]))
    }

    /// Applies all removals that `other` knows of. Returns whether any of them was new.
    pub(crate) fn remove_all_of(&mut self, other: &Self) -> bool {
        self.remove_all(&other.removed)
    }

    fn remove_all(&mut self, removed: &BTreeMap<NodeId, u64>) -> bool {
        let before = self.removed.clone();
        let members = self.by_name.len();
        for (node, number) in removed {
            let known = self.removed.entry(*node).or_default();
            *known = (*known).max(*number);
        }
        while self.removed.len() > REMOVED_MAX {
            let first = self.removed.iter().min_by_key(|(node, number)| (**number, **node));
            let first = first.map(|(node, _)| *node).expect("there are too many");
            self.removed.remove(&first);
        }
        let removed = &self.removed;
        self.by_name.retain(|_, member| !removed.contains_key(&member.id));
        let has_changed = self.removed != before;
        if has_changed || self.by_name.len() != members {
            self.hash = MembersCache::default();
            self.names = MembersCache::default();
        }
        has_changed
    }

    /// Whether `node` was a member, and was removed.
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains_key(&node)
    }

    /// The ids of former members.
    pub fn removed(&self) -> impl Iterator<Item = NodeId> {
        self.removed.keys().copied()
    }

    /// Returns a hash of the members, removals and invitations. Equal lists have equal hashes.
    pub fn hash(&self) -> u64 {
        let known = self.hash.0.get_or_init(|| hash_of(&(&self.by_name, &self.removed)));
        hash_of(&(known, &self.invitations))
    }
}

fn hash_of(what: &impl Serialize) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&postcard::to_stdvec(what).expect("members have no unsized part"))
}

fn rank(member: &Member) -> (u64, NodeId, &str, Keys) {
    (member.epoch, member.id, &member.address, member.keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, id: u64, epoch: u64) -> Member {
        let name = name.parse().expect("a name");
        Member {
            id: NodeId(id),
            name,
            address: format!("h:{}", id + 1),
            epoch,
            keys: Keys::default(),
        }
    }

    #[test]
    fn the_later_record_of_a_name_wins_in_any_order() {
        let mut records =
            vec![member("a", 1, 1), member("a", 1, 2), member("a", 7, 3), member("b", 2, 1)];
        let forward = merged(records.clone());
        records.reverse();
        assert_eq!(forward, merged(records));
        assert_eq!(forward.iter().map(|m| m.id).collect::<Vec<_>>(), [NodeId(7), NodeId(2)]);
    }

    /// An id belongs to one data directory: a node that lost its directory comes back with another
    /// id.
    #[test]
    fn who_was_removed_never_comes_back() {
        let mut here = merged([member("a", 1, 1)]);
        let there = merged([member("a", 1, 9)]);
        assert!(here.remove(NodeId(1)) && !here.remove(NodeId(1)));
        assert!(!here.merge(member("a", 1, 9)) && here.merge(member("a", 7, 1)));
        let mut merged = there;
        assert!(merged.remove_all_of(&here) && merged.merge(member("a", 7, 1)));
        assert_eq!(merged, here);
    }

    #[test]
    fn of_many_who_were_removed_the_first_are_forgotten() {
        let mut members = Members::default();
        for id in (0..=REMOVED_MAX as u64).rev() {
            assert!(members.remove(NodeId(id)));
        }
        assert!(!members.is_removed(NodeId(REMOVED_MAX as u64)) && members.is_removed(NodeId(0)));
        assert!(!members.clone().remove_all_of(&members), "that is no news");
    }

    #[test]
    fn there_is_a_bound() {
        let many = (0..1_000).map(|id| member(&format!("n{id}"), id, 1));
        assert_eq!(merged(many).len(), MEMBERS_MAX);
    }

    fn merged(records: impl IntoIterator<Item = Member>) -> Members {
        let mut members = Members::default();
        for record in records {
            members.merge(record);
        }
        members
    }
}

//! The members of the cluster.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};

use crate::cluster::hello::{ADDRESS_BYTES_MAX, is_address};
use crate::identity::{Keys, NAME_BYTES_MAX, NodeId, NodeName};
use crate::invitation::Invitations;

/// The most records. A full cluster needs some spare ones: a node may hear of a new member before it
/// hears of a removal. The limit keeps a faulty peer from filling our memory.
pub const MEMBERS_MAX: usize = super::capacity::MEMBERS_MAX + 64;

/// The most ids of removed members that are remembered; then the oldest are forgotten. They are
/// only needed to tell these nodes that they were removed.
pub const REMOVED_MAX: usize = 1_024;

/// The most bytes that a member takes in a record: name, address, numbers and keys, with their lengths.
pub const MEMBER_BYTES_MAX: usize =
    2 * (NAME_BYTES_MAX + 2) + ADDRESS_BYTES_MAX + 2 + 2 * 10 + size_of::<Keys>();

/// The most bytes that a removed member takes: two numbers.
pub const REMOVED_BYTES_MAX: usize = 2 * 10;

/// The highest number of starts or removals that is accepted.
const EPOCH_MAX: u64 = 1 << 53;

/// A member, as nodes send it to each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    pub name: NodeName,
    /// Where it can be dialled.
    pub address: String,
    /// Of two records with the same name, the one with the higher epoch is later. A member
    /// increases it at each start and each change of its address. A node that takes over the name of
    /// an absent member begins with the next one.
    pub epoch: u64,
    /// A peer that has none of these is not this member.
    pub keys: Keys,
}

impl Member {
    /// Whether its values are within bounds.
    pub fn is_plausible(&self) -> bool {
        self.epoch < EPOCH_MAX && is_address(&self.address)
    }
}

/// The members by name. A node that lost its data directory comes back with its name and a new id,
/// after its old id was removed.
///
/// Merging is commutative, associative and idempotent, so messages may arrive in any order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    by_name: BTreeMap<NodeName, Member>,
    /// Former members, which can never come back. Later removals have higher numbers.
    removed: BTreeMap<NodeId, u64>,
    /// Only in a cluster without a log.
    pub invitations: Invitations,
    /// Only in a cluster without a log: the version that all members know, if it is later than 1.
    /// The bytes of this type are fixed, so it has its own message and its own place in the file.
    #[serde(skip)]
    version: Option<u32>,
    #[serde(skip)]
    hash: MembersCache<u64>,
    #[serde(skip)]
    names: MembersCache<BTreeMap<NodeId, NodeName>>,
}

/// What is computed from the members, until they change: each heartbeat asks for their hash, and
/// each message for its sender.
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
    /// In the order of their names.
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

    /// The one of that name.
    pub fn named(&self, name: &NodeName) -> Option<&Member> {
        self.by_name.get(name)
    }

    /// The one with that id.
    pub(crate) fn get(&self, node: NodeId) -> Option<&Member> {
        let index = || self.by_name.values().rev().map(|it| (it.id, it.name.clone())).collect();
        self.named(self.names.0.get_or_init(index).get(&node)?)
    }

    /// The version of a cluster without a log.
    pub fn version(&self) -> u32 {
        self.version.unwrap_or(1)
    }

    /// Raises that version. Returns whether it was lower.
    pub(crate) fn raise_version(&mut self, version: u32) -> bool {
        let has_changed = version > self.version();
        self.version = has_changed.then_some(version).or(self.version);
        has_changed
    }

    /// Whether its values are within bounds.
    pub fn is_plausible(&self) -> bool {
        self.iter().all(Member::is_plausible)
            && self.invitations.iter().all(|it| it.used_by.is_empty())
            && self.removed.values().all(|number| *number < EPOCH_MAX)
    }

    /// Adds `member`, unless it was removed, or its name has a later record, or there are too many
    /// names. Returns whether it was added.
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

    /// Removes a member. Returns whether that is new.
    pub fn remove(&mut self, node: NodeId) -> bool {
        let last = self.removed.values().max().copied().unwrap_or(0);
        !self.is_removed(node) && self.remove_all(&BTreeMap::from([(node, last + 1)]))
    }

    /// Adds the removed members that another node knows. Returns whether any is new.
    pub fn remove_all_of(&mut self, other: &Self) -> bool {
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

    /// Equal for equal members.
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

//! The members of the cluster, and their majorities.

mod placement;

use std::collections::BTreeMap;

use distdb_protocol::identity::{NAME_BYTES_MAX, NodeId, NodeName, PublicKey};
use distdb_protocol::sizes::ITEM_BYTES_MAX;
use distdb_protocol::term::Index;
use serde::{Deserialize, Serialize};

use crate::cluster::capacity;
use crate::cluster::hello::PROTOCOL;
use crate::cluster::members::REMOVED_MAX;
use crate::config::{Profile, VotingSettings};
use crate::consensus::configuration::placement::{
    ConfigVersionAndPlacement, PROFILE_BYTES, VOTING_BYTES, VoterPlacement,
};

/// The most members that a cluster can have, counting voters, learners and observers.
pub const MEMBERS_MAX: usize = capacity::MEMBERS_MAX;

/// The most voters that a cluster can have. The leader exchanges messages with each voter for every
/// write.
pub const SEATS_MAX: usize = 64;

/// The largest encoded size of a node id, in postcard's encoding.
const ID_BYTES: usize = 10;
/// The largest encoded size of a member with its id.
const MEMBER_BYTES: usize = ID_BYTES + NAME_BYTES_MAX + 3 + size_of::<PublicKey>();

/// The largest encoded size of a socket's group.
const ADMIN_BYTES: usize = distdb_protocol::access::WHO_BYTES_MAX + 2;

// A configuration must fit into a log entry, and into the first item of a snapshot.
const _: () = assert!(
    (MEMBERS_MAX + 1) * (MEMBER_BYTES + PROFILE_BYTES + VOTING_BYTES + ADMIN_BYTES)
        + REMOVED_MAX * ID_BYTES
        < ITEM_BYTES_MAX / 2
);

/// A member, as recorded in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The name that operators use. The member's address is not recorded: members send each other
    /// their addresses at each start, so an address can change without a quorum.
    pub name: NodeName,
    /// Whether the member votes. A non-voter gets the log, but does not count for majorities. It is
    /// a learner while the cluster has too few voters (thesis §4.2.1), and otherwise an observer.
    pub votes: bool,
    /// Whether the member must never be promoted automatically, even if the cluster has too few
    /// voters. If a voter has this flag, the leader replaces it with another member.
    pub is_observer: bool,
    /// The public key that the member joined with. If the member changes its key, it sends the new
    /// one directly to the other members, and this field keeps the old one.
    pub key: PublicKey,
}

/// The members of the cluster. Two consecutive configurations differ by at most one voter, so that
/// their majorities overlap (thesis §4.1).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedRaftConfiguration", into = "EncodedRaftConfiguration")]
pub struct Configuration {
    members: BTreeMap<NodeId, Member>,
    /// The former members, in the order of their removal. A removed id can never rejoin, because an
    /// id belongs to one data directory.
    removed: Vec<NodeId>,
    /// The number of voters that the cluster should have.
    seats: usize,
    /// The cluster version: the protocol version that all members support. Log entries and messages
    /// that need a later version are not written or sent.
    version: u32,
    placement: VoterPlacement,
    admins: Vec<String>,
    /// The ids of the members that vote. Cached, so that counting a majority need not scan all
    /// members, most of which may be observers.
    voters: Vec<NodeId>,
}

/// The fields of a [`Configuration`] that are encoded.
#[derive(Serialize, Deserialize)]
struct EncodedRaftConfiguration {
    members: BTreeMap<NodeId, Member>,
    removed: Vec<NodeId>,
    seats: usize,
    version: ConfigVersionAndPlacement,
}

impl From<EncodedRaftConfiguration> for Configuration {
    fn from(
        EncodedRaftConfiguration { members, removed, seats, version }: EncodedRaftConfiguration,
    ) -> Self {
        let ConfigVersionAndPlacement(version, placement, admins) = version;
        Self { members, removed, seats, version, placement, admins, voters: Vec::new() }
            .with_voters_recomputed()
    }
}

impl From<Configuration> for EncodedRaftConfiguration {
    fn from(
        Configuration { members, removed, seats, version, placement, admins, .. }: Configuration,
    ) -> Self {
        Self {
            members,
            removed,
            seats,
            version: ConfigVersionAndPlacement(version, placement, admins),
        }
    }
}

/// One edit of the cluster's Raft configuration, such as adding a member or promoting it to voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Adds a node as a learner.
    Add { node: NodeId, name: NodeName, key: PublicKey, is_observer: bool },
    /// Makes a learner a voter.
    Promote(NodeId),
    /// Removes a member. If the node is not a member, this bans its id from joining.
    Remove(NodeId),
    /// Makes a voter an observer.
    Demote(NodeId),
    /// Sets how many members should vote. The autopilot then promotes or demotes one at a time.
    Seats(usize),
    /// Raises the cluster's version.
    Version(u32),
}

impl Configuration {
    /// The first configuration of a new cluster: `node` is the only member, and up to [`SEATS_MAX`]
    /// members should vote.
    pub fn alone(node: NodeId, name: NodeName, key: PublicKey) -> Self {
        let members =
            BTreeMap::from([(node, Member { name, votes: true, is_observer: false, key })]);
        Self { members, seats: SEATS_MAX, version: PROTOCOL, ..Self::default() }
            .with_voters_recomputed()
    }

    /// Rebuilds the cached list of voters. Also cancels the planned demotion (`placement.outgoing`)
    /// if it is obsolete: that member no longer votes, or the cluster has no surplus voter.
    fn with_voters_recomputed(mut self) -> Self {
        let voters = self.members().filter(|(_, member)| member.votes).map(|(node, _)| node);
        self.voters = voters.collect();
        let has_extra_voters = self.voters.len() > self.seats;
        self.placement.outgoing.take_if(|node| !has_extra_voters || !self.voters.contains(node));
        self
    }

    /// Returns this configuration with `seats` as the number of members that should vote.
    #[must_use]
    pub fn with_seats(self, seats: usize) -> Self {
        Self { seats, ..self }
    }

    /// Returns this configuration with `version` as its cluster version. Use it to create a cluster
    /// as an earlier release would have.
    #[must_use]
    pub fn with_version(self, version: u32) -> Self {
        Self { version, ..self }
    }

    /// In the entry that raises the version to 6: the groups of the members' sockets, which become
    /// administrators unless the cluster has access rules for users.
    pub fn admins(&self) -> &[String] {
        &self.admins
    }

    pub(crate) fn with_admins(self, admins: Vec<String>) -> Self {
        Self { admins, ..self }
    }

    /// How many members should vote.
    pub fn seats(&self) -> usize {
        self.seats
    }

    /// The cluster's version.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Whether `node` is an observer: a non-voter that is not waiting for promotion, because the
    /// cluster has enough voters or because the member is never promoted automatically.
    pub fn is_observer(&self, node: NodeId) -> bool {
        let is_left_out = self.is_permanent_observer(node) || self.voters.len() >= self.seats;
        self.get(node).is_some_and(|member| !member.votes && is_left_out)
    }

    /// Whether `node` is a non-voter that is never promoted automatically. That is so if it was
    /// invited as an observer, or runs with `--observer`.
    pub(crate) fn is_permanent_observer(&self, node: NodeId) -> bool {
        let has_declared = self.profile_of(node).voting.is_observer;
        self.get(node).is_some_and(|member| !member.votes && (member.is_observer || has_declared))
    }

    /// Whether `node` is a voter or an observer, as opposed to a learner that waits for promotion.
    pub(crate) fn is_voter_or_observer(&self, node: NodeId) -> bool {
        self.is_voter(node) || self.is_observer(node)
    }

    /// Returns a configuration in which `node` is the only member and a voter, for disaster
    /// recovery. All other members, and the further node ids in `more`, are marked as removed.
    /// Returns `None` if `node` is not a member.
    pub fn only(&self, node: NodeId, more: impl Iterator<Item = NodeId>) -> Option<Self> {
        let others = self.members.keys().copied().chain(more).filter(|other| *other != node);
        let mut next = others.fold(self.clone(), |members, other| {
            members.after(&Change::Remove(other)).unwrap_or(members)
        });
        let member = next.members.get_mut(&node)?;
        member.votes = true;
        member.is_observer = false;
        Some(next.with_voters_recomputed())
    }

    /// The number of members, including those that don't vote.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// An upper bound on this configuration's encoded size, in bytes.
    pub fn bytes(&self) -> usize {
        let admins = if self.admins.is_empty() { 0 } else { self.admins.len() + 1 };
        let ids = ID_BYTES * (self.removed.len() + 1);
        MEMBER_BYTES * self.len() + ids + self.placement.bytes() + admins * ADMIN_BYTES
    }

    /// Whether there are no members, as on a node that has not joined yet.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The member with the id `node`.
    pub fn get(&self, node: NodeId) -> Option<&Member> {
        self.members.get(&node)
    }

    /// All members, in the order of their ids.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Member)> + Clone {
        self.members.iter().map(|(node, member)| (*node, member))
    }

    /// The id of the member with this name.
    pub fn named(&self, name: &NodeName) -> Option<NodeId> {
        self.members().find(|(_, member)| member.name == *name).map(|(node, _)| node)
    }

    /// The ids of the members that vote.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().copied()
    }

    /// The spares: the non-voters that the autopilot may promote.
    pub(crate) fn spares(&self) -> impl Iterator<Item = NodeId> {
        let non_voters = self.members().filter(|(_, member)| !member.votes).map(|(node, _)| node);
        non_voters.filter(|node| !self.is_permanent_observer(*node))
    }

    /// Whether `node` votes.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|member| member.votes)
    }

    /// Whether `node` was a member, and was removed.
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains(&node)
    }

    /// The former members, in the order of their removal.
    pub fn removed(&self) -> &[NodeId] {
        &self.removed
    }

    /// The number of voters that make a majority.
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Whether `predicate` holds for a majority of the voters.
    pub fn is_majority(&self, predicate: impl Fn(NodeId) -> bool) -> bool {
        self.voters().filter(|voter| predicate(*voter)).count() >= self.majority()
    }

    /// The highest number that a majority of the voters has reached, where `reached` gives each
    /// voter's number. For an odd number of voters, this is the median.
    pub(crate) fn reached_by_majority(&self, reached: impl Fn(NodeId) -> u64) -> u64 {
        let mut numbers: Vec<u64> = self.voters().map(reached).collect();
        numbers.sort_unstable_by(|a, b| b.cmp(a));
        numbers.get(self.majority() - 1).copied().unwrap_or(0)
    }

    /// The highest log index that a majority of the voters has stored.
    pub(crate) fn stored_by_majority(&self, stored: impl Fn(NodeId) -> Index) -> Index {
        Index(self.reached_by_majority(|voter| stored(voter).0))
    }

    /// The configuration after `change`; `None` if it changes nothing.
    pub fn after(&self, change: &Change) -> Option<Self> {
        let mut next = self.clone().with_admins(Vec::new());
        match change {
            Change::Add { node, name, key, is_observer } => {
                let is_known = self.members.contains_key(node) || self.removed.contains(node);
                if is_known || self.named(name).is_some() || self.len() >= MEMBERS_MAX {
                    return None;
                }
                let name = name.clone();
                let key = *key;
                let is_observer = *is_observer;
                next.members.insert(*node, Member { name, votes: false, is_observer, key });
            }
            Change::Promote(node) => {
                let member = next.members.get_mut(node).filter(|member| !member.votes)?;
                member.votes = true;
                member.is_observer = false;
            }
            Change::Demote(node) => {
                let member = next.members.get_mut(node).filter(|member| member.votes)?;
                member.votes = false;
                member.is_observer = false;
            }
            Change::Seats(seats) if *seats == self.seats => return None,
            Change::Seats(seats) => next.seats = *seats,
            Change::Version(to) if *to <= self.version => return None,
            Change::Version(to) => next.version = *to,
            Change::Remove(node) if self.get(*node).is_none() && self.is_removed(*node) => {
                return None;
            }
            Change::Remove(node) => next.remove(*node),
        }
        Some(next.with_voters_recomputed())
    }

    /// Returns this configuration without the non-voters `nodes`. Unlike voters, many non-voters
    /// may be removed at once, because they don't count for majorities.
    pub(crate) fn without_non_voters(&self, nodes: &[NodeId]) -> Self {
        assert!(!nodes.iter().any(|node| self.is_voter(*node)), "voters leave one at a time");
        let mut next = self.clone();
        for node in nodes {
            next.remove(*node);
        }
        next
    }

    fn remove(&mut self, node: NodeId) {
        self.members.remove(&node);
        self.placement.profiles.remove(&node);
        self.removed.push(node);
        if self.removed.len() > REMOVED_MAX {
            self.removed.remove(0);
        }
    }

    pub(crate) fn profile_of(&self, node: NodeId) -> &Profile {
        const VOTING: VotingSettings = VotingSettings { is_observer: false, seat_after_ms: None };
        static DEFAULT: Profile = Profile { zone: None, forget_after_ms: None, voting: VOTING };
        self.placement.profiles.get(&node).unwrap_or(&DEFAULT)
    }

    /// Returns this configuration with new profiles (settings such as the zone) for the members in
    /// `changed`.
    pub(crate) fn with_profiles(&self, changed: BTreeMap<NodeId, Profile>) -> Self {
        let mut next = self.clone();
        for (node, profile) in &changed {
            // Suppose a node runs with `--observer`, but an operator has promoted it to voter
            // anyway. An update of its zone must not get it demoted again. So apply the
            // `--observer` flag to a voter only when the flag itself changes.
            let is_observer = profile.voting.is_observer;
            if self.is_voter(*node) && is_observer != self.profile_of(*node).voting.is_observer {
                next.members.entry(*node).and_modify(|member| member.is_observer = is_observer);
            }
        }
        let profiles = &mut next.placement.profiles;
        profiles.extend(changed);
        profiles
            .retain(|node, profile| self.get(*node).is_some() && *profile != Profile::default());
        next
    }

    pub(crate) fn zone_of(&self, node: NodeId) -> Option<&str> {
        self.profile_of(node).zone.as_deref()
    }

    pub(crate) fn has_zones(&self) -> bool {
        self.placement.profiles.values().any(|profile| profile.zone.is_some())
    }

    /// The zone that is preferred for the leader.
    pub(crate) fn leader_zone(&self) -> Option<&str> {
        self.placement.leader_zone.as_deref()
    }

    pub(crate) fn is_in_leader_zone(&self, node: NodeId) -> bool {
        self.leader_zone().is_some() && self.leader_zone() == self.zone_of(node)
    }

    /// Returns this configuration with `zone` as the zone that is preferred for the leader.
    #[must_use]
    pub fn with_leader_zone(&self, zone: Option<&str>) -> Self {
        let mut next = self.clone();
        next.placement.leader_zone = zone.map(str::to_owned);
        next
    }

    /// The voter to demote next, because another member has been promoted to replace it.
    pub(crate) fn outgoing(&self) -> Option<NodeId> {
        self.placement.outgoing
    }

    pub(crate) fn with_outgoing(mut self, voter: NodeId) -> Self {
        self.placement.outgoing = Some(voter);
        self.with_voters_recomputed()
    }
}

/// The configurations in the log. A node uses the latest one, committed or not (thesis §4.1), and
/// returns to the previous one if that entry is removed.
///
/// Invariant: there is at least one configuration, and they are in the order of their log indexes.
#[derive(Debug, Clone)]
pub(crate) struct Configurations {
    all: Vec<(Index, Configuration)>,
}

impl Configurations {
    /// Creates the list of configurations for a log that begins after `index`. The list starts with
    /// one element: `configuration`, which was in use at `index`.
    pub(crate) fn behind(index: Index, configuration: Configuration) -> Self {
        Self { all: vec![(index, configuration)] }
    }

    /// The configuration in use, which is the last one in the log.
    pub(crate) fn latest(&self) -> &Configuration {
        &self.all[self.all.len() - 1].1
    }

    /// The log position of the configuration in use.
    pub(crate) fn latest_index(&self) -> Index {
        self.all[self.all.len() - 1].0
    }

    /// The configuration that was in use at `index`, or the oldest one known.
    pub(crate) fn at(&self, index: Index) -> &Configuration {
        let before = self.all.iter().rev().find(|(at, _)| *at <= index);
        &before.unwrap_or(&self.all[0]).1
    }

    /// The configurations after index `from` and up to index `to`, each with its index.
    pub(crate) fn between(&self, from: Index, to: Index) -> Vec<(Index, Configuration)> {
        let later = &self.all[self.all.partition_point(|(at, _)| *at <= from)..];
        later.iter().take_while(|(at, _)| *at <= to).cloned().collect()
    }

    /// Finds the most recent change of the voters that led to the configuration `members`. If it
    /// was a demotion, returns the demoted member.
    ///
    /// Returns `None` if the target number of voters has changed since, or if the log is compacted
    /// too far to tell.
    pub(crate) fn last_demoted(&self, members: &Configuration) -> Option<NodeId> {
        let is_same =
            |other: &&Configuration| other.voters == members.voters && other.seats == members.seats;
        let newest_first = self.all.iter().rev().map(|(_, configuration)| configuration);
        let mut earlier = newest_first.skip_while(|other| !is_same(other));
        let before = earlier.find(|other| !is_same(other))?;
        before.voters().find(|voter| members.get(*voter).is_some_and(|member| !member.votes))
    }

    /// Records a configuration that was appended to the log at `index`.
    pub(crate) fn append(&mut self, index: Index, configuration: Configuration) {
        assert!(index > self.latest_index(), "a log grows at its end");
        self.all.push((index, configuration));
    }

    /// Forgets the configurations from `index` on, after the log was truncated there.
    pub(crate) fn truncate(&mut self, index: Index) {
        assert!(self.all[0].0 < index, "what a snapshot holds is never cut");
        self.all.retain(|(at, _)| *at < index);
    }

    /// Forgets the old configurations after the log was compacted up to `index`. Keeps the one in
    /// use at `index`, and all later ones.
    pub(crate) fn compact(&mut self, index: Index) {
        let obsolete = self.all.partition_point(|(at, _)| *at <= index).saturating_sub(1);
        self.all.drain(..obsolete);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of(voters: u64) -> Configuration {
        let name = |n: u64| format!("n{n}").parse().expect("a name");
        let mut all = Configuration::alone(NodeId(1), name(1), PublicKey::default());
        for n in 2..=voters {
            let add = Change::Add {
                node: NodeId(n),
                name: name(n),
                key: PublicKey::default(),
                is_observer: false,
            };
            all = all.after(&add).and_then(|c| c.after(&Change::Promote(NodeId(n)))).expect("new");
        }
        all
    }

    /// A bug that openraft found late: five voters acknowledge out of order. A quorum counts the
    /// nodes that have reached an index, not the acknowledgements that have arrived.
    #[test]
    fn five_voters_acknowledge_out_of_order() {
        let voters = of(5);
        let reached = |numbers: [u64; 5]| {
            voters.reached_by_majority(|NodeId(n)| numbers[usize::try_from(n).expect("small") - 1])
        };
        assert_eq!(reached([9, 0, 0, 0, 0]), 0);
        assert_eq!(reached([9, 7, 0, 0, 3]), 3);
        assert_eq!(reached([9, 7, 8, 0, 3]), 7);
        assert_eq!(reached([1, 9, 9, 9, 1]), 9);
    }

    #[test]
    fn the_largest_configuration_is_read_back_with_its_voters() {
        let mut all = of(3);
        let add = |n: u64| Change::Add {
            node: NodeId(u64::MAX - n),
            name: format!("{n:0>NAME_BYTES_MAX$}").parse().expect("a name"),
            key: PublicKey([7; 32]),
            is_observer: false,
        };
        for n in 4..=256 {
            all = all.after(&add(n)).expect("there is a place");
        }
        assert_eq!(all.after(&add(257)), None);
        let bytes = postcard::to_stdvec(&all).expect("it has no unsized part");
        let read: Configuration = postcard::from_bytes(&bytes).expect("its own bytes");
        assert!(bytes.len() <= all.bytes() && read == all && read.majority() == 2);
    }

    #[test]
    fn a_placement_is_read_back_before_other_data_and_leaves_no_trace() {
        let plain = of(4).with_seats(3);
        let zone = "z".repeat(NAME_BYTES_MAX);
        let voting = VotingSettings::default();
        let profile = Profile { zone: Some(zone.clone()), forget_after_ms: Some(u64::MAX), voting };
        let placed = plain.with_profiles([(NodeId(2), profile.clone())].into());
        let placed = placed.with_leader_zone(Some(&zone)).with_outgoing(NodeId(2));
        let voting = VotingSettings { is_observer: true, seat_after_ms: Some(u64::MAX) };
        let observing = placed.with_profiles([(NodeId(2), Profile { voting, ..profile })].into());
        for configuration in [&plain, &placed, &observing] {
            let bytes =
                postcard::to_stdvec(&(configuration, 7_u8)).expect("it has no unsized part");
            assert!(bytes.len() <= configuration.bytes());
            assert_eq!(postcard::from_bytes(&bytes), Ok((configuration.clone(), 7_u8)));
        }
        let removal = Change::Remove(NodeId(2));
        assert_eq!(placed.with_leader_zone(None).after(&removal), plain.after(&removal));
    }

    /// A learner does not count, and an id is never used again (M4).
    #[test]
    fn a_removed_id_never_comes_back() {
        let without = of(3).after(&Change::Remove(NodeId(2))).expect("a member");
        assert_eq!((without.majority(), without.is_removed(NodeId(2))), (2, true));
        let name = "n2".parse().expect("a name");
        let again =
            Change::Add { node: NodeId(2), name, key: PublicKey::default(), is_observer: false };
        assert_eq!(without.after(&again), None);
    }

    #[test]
    fn of_many_who_were_removed_the_first_are_forgotten() {
        let mut all = of(1);
        // The ids descend, so that the order of removal differs from the order of the ids.
        let ids = (1..=REMOVED_MAX as u64 + 1).rev().map(|n| NodeId(n + 1));
        for node in ids.clone() {
            let name = "n".parse().expect("a name");
            all = all
                .after(&Change::Add { node, name, key: PublicKey::default(), is_observer: false })
                .expect("a new one");
            all = all.after(&Change::Remove(node)).expect("a member");
        }
        let known: Vec<_> = ids.map(|node| all.is_removed(node)).collect();
        assert!(!known[0] && known[1..].iter().all(|is_known| *is_known));
    }

    proptest! {
        /// Thesis §4.1: any majority of one configuration overlaps any majority of the next.
        #[test]
        fn majorities_of_neighbours_overlap(voters in 1_u64..9, left in any::<u16>(), right in any::<u16>(), removed in 1_u64..10) {
            let before = of(voters);
            let change = if removed <= voters { Change::Remove(NodeId(removed)) } else { Change::Promote(NodeId(99)) };
            let after = if removed <= voters { before.after(&change).expect("a member") } else { of(voters + 1) };
            let in_left = |NodeId(n): NodeId| left & (1 << n) != 0;
            let in_right = |NodeId(n): NodeId| right & (1 << n) != 0;
            if before.is_majority(in_left) && after.is_majority(in_right) && !after.is_empty() {
                let mut both = before.voters().filter(|n| after.is_voter(*n));
                prop_assert!(both.any(|n| in_left(n) && in_right(n)));
            }
        }
    }
}

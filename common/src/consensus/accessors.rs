//! Accessors for the state of consensus.

use std::collections::BTreeSet;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::{EntryId, Index};
use distdb_protocol::time::Time;

use crate::cluster::hello::PROTOCOL;
use crate::cluster::recovery::election_forecast::RaftConfigMembers;
use crate::consensus::configuration::Configuration;
use crate::consensus::log::Log;
use crate::consensus::progress::ReplicationPace;
use crate::consensus::{Raft, RaftRole, Standing};
use crate::storage::FreeSpace;

/// How long a leader reports that a member has lost acknowledged entries. The member soon has them
/// again, but an operator must still learn of the loss.
const FELL_BACK_REPORT_TIME: Duration = Duration::from_secs(3_600);

impl Raft {
    /// The latest configuration in the log, whether it is committed or not.
    pub fn configuration(&self) -> &Configuration {
        self.configurations.latest()
    }

    /// Lists the membership configurations from the start of the in-memory log on, oldest first,
    /// each with its entry id. The first is the one in force at the log's base, and has the base's
    /// id.
    pub(crate) fn configuration_history(&self) -> Vec<(EntryId, RaftConfigMembers)> {
        let base = self.log.base();
        let later = self.configurations.between(base.index, self.log.last().index).into_iter();
        let later = later.filter_map(|(index, members)| {
            Some((self.log.id_at(index)?, RaftConfigMembers::from(&members)))
        });
        [(base, RaftConfigMembers::from(self.configurations.at(base.index)))]
            .into_iter()
            .chain(later)
            .collect()
    }

    /// The id of the entry with the latest configuration. The term is 0 if that entry is no longer
    /// in the log.
    pub(crate) fn configuration_id(&self) -> EntryId {
        let index = self.configurations.latest_index();
        EntryId { term: self.term_of(index), index }
    }

    /// Whether the entry at `index` changes the voters.
    pub(crate) fn changes_voters(&self, index: Index) -> bool {
        let before = self.configurations.at(Index(index.0.saturating_sub(1)));
        !before.voters().eq(self.configurations.at(index).voters())
    }

    /// The current leader, which may be this node. `None` if no leader is known, or if the
    /// connection to it was lost.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            RaftRole::Leader(_) => Some(self.config.node),
            RaftRole::Follower { leader } => *leader,
            RaftRole::PreCandidate { .. } | RaftRole::Candidate { .. } => None,
        }
    }

    /// Whether this node is the leader.
    pub fn leads(&self) -> bool {
        matches!(self.role, RaftRole::Leader(_))
    }

    /// The index of the first entry of this node's term as leader; `None` if it does not lead.
    pub(crate) fn leads_since(&self) -> Option<Index> {
        match &self.role {
            RaftRole::Leader(leader) => Some(leader.first),
            RaftRole::Follower { .. }
            | RaftRole::PreCandidate { .. }
            | RaftRole::Candidate { .. } => None,
        }
    }

    /// The time since this node last heard from its leader; `None` unless it follows a leader.
    pub(crate) fn leader_silence(&self, now: Time) -> Option<Duration> {
        matches!(self.role, RaftRole::Follower { leader: Some(_) })
            .then(|| now.since(self.leader_heard_at))
    }

    /// The latest term that this node has seen.
    pub fn term(&self) -> u64 {
        self.term.0
    }

    /// The candidate that this node has voted for in the current term.
    pub fn voted_for(&self) -> Option<NodeId> {
        self.voted_for
    }

    /// The part of the log that is still in memory.
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The commit index, as far as this node knows.
    pub fn commit_index(&self) -> u64 {
        self.commit_index.0
    }

    /// The index of the last applied entry.
    pub fn applied_index(&self) -> u64 {
        self.last_applied.0
    }

    /// The index of the last entry that the newest snapshot on the disk covers.
    pub fn snapshot_index(&self) -> u64 {
        self.snapshots.index.0
    }

    /// The number of entries that `member` lacks, as far as this leader knows. `None` if this node
    /// does not lead, or `member` is not another member.
    pub(crate) fn lag_of(&self, member: NodeId) -> Option<u64> {
        let RaftRole::Leader(leader) = &self.role else { return None };
        let progress = leader.progress.get(&member)?;
        // A non-voter that gets its entries from another member (`Fed`) does not acknowledge them
        // to the leader, so its match index is stale. Use the lag that it reported when the leader
        // last polled it, as long as it answers the polls.
        if progress.pace == ReplicationPace::Fed
            && !progress.feed.is_silent
            && self.is_connected(member)
        {
            return Some(progress.feed.lag);
        }
        Some(self.log.last().index.0 - progress.match_index().0)
    }

    /// Like [`Self::lag_of`], but counts each put of a batch, as far as the log is in memory.
    pub(crate) fn writes_lacked_by(&self, member: NodeId) -> Option<u64> {
        let entries = self.lag_of(member)?;
        let held = Index(self.log.last().index.0.saturating_sub(entries));
        Some(entries.max(self.log.writes_after(held)))
    }

    /// Whether this node, as leader, has found within the last hour that `member` had lost entries
    /// which it had acknowledged.
    pub fn has_fallen_back(&self, now: Time, member: NodeId) -> bool {
        self.fell_back.get(&member).is_some_and(|at| now.since(*at) < FELL_BACK_REPORT_TIME)
    }

    /// The free space on this node's disk.
    pub fn free_space(&self) -> FreeSpace {
        self.free_space
    }

    /// The connected peers.
    pub fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers.keys().copied()
    }

    /// Whether `peer` is connected.
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.peers.contains_key(&peer)
    }

    /// Whether this node is a member in the configuration of its last applied entry.
    pub(crate) fn has_applied_as_member(&self) -> bool {
        let configuration = self.configurations.at(self.last_applied);
        self.last_applied > Index(0) && configuration.get(self.config.node).is_some()
    }

    /// Returns all removed members if one has been removed since the last call, or else `None`.
    pub fn take_removed(&mut self) -> Option<BTreeSet<NodeId>> {
        let last = self.removed().last().copied();
        let is_new = last != self.last_removed_reported;
        self.last_removed_reported = last;
        is_new.then(|| self.removed().iter().copied().collect())
    }

    /// The members whose removal is committed.
    pub fn removed(&self) -> &[NodeId] {
        self.configurations.at(self.commit_index).removed()
    }

    /// Whether the removal of `node` is committed.
    pub fn has_removed(&self, node: NodeId) -> bool {
        self.removed().contains(&node)
    }

    /// The cluster version in the latest committed configuration.
    pub fn version(&self) -> u32 {
        self.configurations.at(self.commit_index).version()
    }

    /// The cluster's version at the last applied entry.
    pub(crate) fn applied_version(&self) -> u32 {
        self.configurations.at(Index(self.applied_index())).version()
    }

    /// Whether the cluster has been upgraded to a version that this node does not support.
    pub fn is_outdated(&self) -> bool {
        self.version() > PROTOCOL
    }

    /// Whether this node may serve clients.
    pub fn standing(&self) -> Standing {
        self.standing
    }

    /// Whether this node is a member in the latest configuration.
    pub fn is_member(&self) -> bool {
        self.configuration().get(self.config.node).is_some()
    }

    pub(super) fn is_sole_voter(&self) -> bool {
        let configuration = self.configuration();
        configuration.is_voter(self.config.node) && configuration.voters().count() == 1
    }

    /// The name of a member's role, such as `"leader"` or `"observer"`, as far as this node knows.
    pub fn role_of(&self, node: NodeId) -> &'static str {
        let is_self = node == self.config.node;
        match self.configuration().get(node) {
            None => "none",
            Some(_) if self.configuration().is_observer(node) => "observer",
            Some(member) if !member.votes => "learner",
            Some(_) if self.leader() == Some(node) => "leader",
            Some(_) if is_self && self.is_candidate() => "candidate",
            Some(_) => "follower",
        }
    }

    fn is_candidate(&self) -> bool {
        matches!(self.role, RaftRole::PreCandidate { .. } | RaftRole::Candidate { .. })
    }

    /// Whether this node leads or has recently heard from the leader. Such a node is normally up to
    /// date, except for messages in flight.
    pub fn is_fresh(&self, now: Time) -> bool {
        let timeout = self.leader_timeout() + self.relay_timeout();
        self.leads() || self.leader_silence(now).is_some_and(|silence| silence < timeout)
    }
}

impl From<&Configuration> for RaftConfigMembers {
    fn from(configuration: &Configuration) -> Self {
        let members =
            configuration.members().map(|(id, member)| (member.name.clone(), id)).collect();
        Self { members, voters: configuration.voters().collect() }
    }
}

//! Predicts whether the remaining nodes can elect a leader.
//!
//! A majority of the newest configuration is not enough. Each node campaigns with the configuration
//! in its own log (Raft thesis §4.1), gets no vote from a node with a newer log (Raft §5.4.1), and
//! connects only to members that it knows.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::survey::Knowledge;
use crate::identity::{NodeId, NodeName};
use crate::term::EntryId;

/// The Raft configurations in a node's log. They show which members a node with an older log knows.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The configurations in log order, each with the first entry at which it is known to apply.
    pub(crate) configurations: Vec<(EntryId, RaftConfigMembers)>,
    pub(crate) last: EntryId,
}

/// The members of one configuration.
#[derive(Debug, Clone)]
pub(crate) struct RaftConfigMembers {
    pub(crate) members: BTreeMap<NodeName, NodeId>,
    pub(crate) voters: BTreeSet<NodeId>,
}

impl RaftConfigMembers {
    pub(super) fn named(&self, name: &NodeName) -> Option<NodeId> {
        self.members.get(name).copied()
    }
}

impl History {
    /// Returns the configuration of another log that ends with the entry `last`. Returns `None` if
    /// that log is newer than this one, or ends within this log's snapshot. Uncommitted entries
    /// that only the other log has are assumed not to change the membership.
    pub(super) fn at(&self, last: EntryId) -> Option<&RaftConfigMembers> {
        let found = self.configurations.iter().rev().find(|(since, _)| *since <= last);
        found.filter(|_| last <= self.last).map(|(_, configuration)| configuration)
    }
}

/// What one node bases an election on: its last log entry, its voters, and the members that it
/// knows. Both sets are empty if the node's configuration is unknown.
#[derive(Debug, Default)]
pub(crate) struct NodeElectionKnowledge {
    last: EntryId,
    voters: BTreeSet<NodeId>,
    members: BTreeSet<NodeId>,
}

impl NodeElectionKnowledge {
    pub(crate) fn knowing(knowledge: &Knowledge) -> Self {
        Self {
            last: knowledge.last,
            voters: knowledge.voters.keys().copied().collect(),
            members: knowledge.names().map(|(id, _)| id).collect(),
        }
    }

    pub(super) fn with_log(last: EntryId, roster: &RaftConfigMembers) -> Self {
        Self {
            last,
            voters: roster.voters.clone(),
            members: roster.members.values().copied().collect(),
        }
    }
}

/// The predicted outcome of an election if the remaining nodes are started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ElectionForecast {
    Elects,
    /// The outcome depends on these nodes: they must be introduced to the others with `--join`, or
    /// their configuration is unknown.
    Depends(BTreeSet<NodeId>),
    /// No voter can win, even if all are connected.
    Deadlocked,
}

impl ElectionForecast {
    pub(crate) fn of(nodes: &BTreeMap<NodeId, NodeElectionKnowledge>) -> Self {
        let all: BTreeSet<_> = nodes.keys().copied().collect();
        let wins = |id: NodeId, among: &BTreeSet<NodeId>| {
            let NodeElectionKnowledge { last, voters, .. } = &nodes[&id];
            let votes = voters.intersection(among).filter(|voter| nodes[voter].last <= *last);
            voters.contains(&id) && votes.count() > voters.len() / 2
        };
        let mut uncertain = all.clone();
        uncertain.retain(|id| nodes[id].members.is_empty());
        for candidate in all.iter().filter(|id| wins(**id, &all)) {
            let connected = connected_to(*candidate, nodes);
            if wins(*candidate, &connected) {
                return Self::Elects;
            }
            uncertain.extend(all.difference(&connected));
        }
        if uncertain.is_empty() { Self::Deadlocked } else { Self::Depends(uncertain) }
    }
}

/// Returns the nodes that would end up connected to `first`. Two nodes connect if each knows the
/// other, and then share all members that they know.
fn connected_to(
    first: NodeId,
    nodes: &BTreeMap<NodeId, NodeElectionKnowledge>,
) -> BTreeSet<NodeId> {
    let mut connected = BTreeSet::from([first]);
    let mut known = nodes[&first].members.clone();
    while let Some((id, next)) = nodes.iter().find(|(id, node)| {
        !connected.contains(id) && known.contains(id) && !node.members.is_disjoint(&connected)
    }) {
        connected.insert(*id);
        known.extend(&next.members);
    }
    connected
}

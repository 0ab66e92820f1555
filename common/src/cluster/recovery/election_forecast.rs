//! Predicts whether the remaining nodes can elect a leader.
//!
//! A majority of the newest configuration is not enough. Each node campaigns with the configuration
//! in its own log (Raft thesis §4.1), gets no vote from a node with a newer log (Raft §5.4.1), and
//! connects only to members that it knows.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::term::EntryId;

use crate::cluster::survey::Knowledge;

/// The history of Raft membership configurations in one node's log. Recovery uses it to infer the
/// configuration of another node, whose log is shorter.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The Raft membership configurations in this log, oldest first. Each comes with the first log
    /// entry at which it is known to be in effect.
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
    /// Returns the Raft configuration that was in effect at the log entry `last`. Returns `None` if
    /// `last` is newer than this log's end, or was compacted into its snapshot.
    ///
    /// This serves to guess the configuration of another node whose log ends at `last`. The guess
    /// is wrong if that node has a membership change that this log lacks.
    pub(super) fn at(&self, last: EntryId) -> Option<&RaftConfigMembers> {
        let found = self.configurations.iter().rev().find(|(since, _)| *since <= last);
        found.filter(|_| last <= self.last).map(|(_, configuration)| configuration)
    }
}

/// The inputs for predicting one node's behaviour in a Raft election: its last log entry, and the
/// `voters` and `members` that it knows. Both sets are empty if its configuration is unknown.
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

/// A prediction of whether the nodes that survived a failure could elect a Raft leader if they were
/// all started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ElectionForecast {
    Elects,
    /// It is uncertain whether a leader can be elected, because of these nodes. A node is listed if
    /// its Raft configuration is unknown. It is also listed if it can't find the other nodes, and
    /// so can't vote, unless it is started with `--join`.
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

/// Predicts which nodes would become connected to `first`, including `first`. Two nodes connect if
/// each knows the other. They then exchange their member lists, which may let more nodes connect.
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

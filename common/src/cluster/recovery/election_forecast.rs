//! Predicts whether the nodes that are left can elect a leader.
//!
//! A majority of the newest configuration is not enough. Each node campaigns by the configuration
//! in its own log (thesis §4.1), gets no vote from a newer log (Raft §5.4.1), and connects only to
//! members that it has heard of.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::survey::Knowledge;
use crate::identity::{NodeId, NodeName};
use crate::term::EntryId;

/// The configurations in a node's log. They show what a member with an older log knows.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// Each with the first entry at which it is known to apply, in the order of the log.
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
    /// The members of a log which ends with `last`; `None` if it is newer, or ends within the
    /// snapshot. Uncommitted entries that only the other log has are taken to change no member.
    pub(super) fn at(&self, last: EntryId) -> Option<&RaftConfigMembers> {
        let found = self.configurations.iter().rev().find(|(since, _)| *since <= last);
        found.filter(|_| last <= self.last).map(|(_, configuration)| configuration)
    }
}

/// What one of the nodes goes by. Both sets are empty if that is unknown.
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

/// What happens if the nodes are started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ElectionForecast {
    Elects,
    /// The election depends on these nodes: they need an introduction, or their knowledge is
    /// unknown.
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

/// Two nodes connect if each knows the other, and then tell each other of all that they know.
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

//! The shape of the tree through which observers get the log: which member feeds which.
//!
//! The tree is built level by level from the roots, which the leader feeds, so it has no cycles.
//! The same input gives the same tree. An observer keeps its feeder unless there is a free position
//! nearer to the roots, so a change moves few members.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::identity::NodeId;

/// The most observers to which one member relays the log. Observers relay it onward, so from two
/// followers it reaches 256 members in three hops.
pub const FED_MAX: usize = 8;

/// An observer for which the leader must choose a feeder: a member that relays the log to it.
#[derive(Debug, Clone, Copy)]
pub(super) struct ObserverNeedingFeeder<'a> {
    pub(super) node: NodeId,
    /// The member that currently relays the log to this observer.
    pub(super) feeder: Option<NodeId>,
    /// Whether the observer answers the leader and keeps up with the log. If not, it relays the log
    /// to other observers only if nobody else can.
    pub(super) is_fit: bool,
    /// The members that have recently failed to relay the log to this observer.
    pub(super) avoided: &'a [NodeId],
    /// The members that this observer has links to; `None` if it has reported no missing link.
    pub(super) reachable: Option<&'a BTreeSet<NodeId>>,
}

impl ObserverNeedingFeeder<'_> {
    fn accepts(&self, feeder: &NodeId) -> bool {
        !self.avoided.contains(feeder)
            && self.reachable.is_none_or(|reachable| reachable.contains(feeder))
    }
}

/// Decides which member relays the log to each of the `observers`. The result is a tree below
/// `roots`, the members that get the log from the leader. Returns a map from each observer to its
/// parent, without the observers for which no parent is available.
pub(super) fn arrange(
    roots: &[NodeId],
    observers: &[ObserverNeedingFeeder<'_>],
) -> BTreeMap<NodeId, NodeId> {
    let mut tree = ObserverTree {
        feeders: BTreeMap::new(),
        open: roots.iter().map(|root| (*root, 0)).collect(),
    };
    let (mut fit, unfit): (Vec<&ObserverNeedingFeeder<'_>>, Vec<_>) =
        observers.iter().partition(|observer| observer.is_fit);
    let able: BTreeSet<_> =
        fit.iter().map(|observer| observer.node).chain(roots.iter().copied()).collect();
    // Begin with the observers that lack a usable parent, since they have to move anyway. The relay
    // tree is filled from the top. If they came last, an observer with a working parent could be
    // moved needlessly to fill a free slot higher up.
    fit.sort_by_cached_key(|observer| observer.feeder.is_some_and(|feeder| able.contains(&feeder)));
    for mut waiting in [fit, unfit] {
        while tree.add_level(&mut waiting) {}
    }
    tree.feeders
}

struct ObserverTree {
    feeders: BTreeMap<NodeId, NodeId>,
    /// The members that can relay the log to one more observer, each with its current number of
    /// observers.
    open: BTreeMap<NodeId, usize>,
}

impl ObserverTree {
    /// Adds a level to the tree that relays the log: moves observers from `waiting` under members
    /// that can take more. Returns whether any observer was placed.
    fn add_level(&mut self, waiting: &mut Vec<&ObserverNeedingFeeder<'_>>) -> bool {
        let mut level: Vec<_> =
            waiting.extract_if(.., |observer| self.attach(observer, observer.feeder)).collect();
        level.extend(
            waiting.extract_if(.., |observer| self.attach(observer, self.least_busy(observer))),
        );
        self.open.extend(level.iter().map(|observer| (observer.node, 0)));
        !level.is_empty()
    }

    fn least_busy(&self, observer: &ObserverNeedingFeeder<'_>) -> Option<NodeId> {
        let usable = self.open.iter().filter(|(feeder, _)| observer.accepts(feeder));
        usable.min_by_key(|(_, fed)| **fed).map(|(feeder, _)| *feeder)
    }

    /// Makes `feeder` relay the log to `observer`, and returns `true`. Returns `false` if the
    /// observer does not accept `feeder`, or `feeder` can't take another observer.
    fn attach(&mut self, observer: &ObserverNeedingFeeder<'_>, feeder: Option<NodeId>) -> bool {
        let Some(feeder) = feeder.filter(|feeder| observer.accepts(feeder)) else { return false };
        let Some(fed) = self.open.get_mut(&feeder) else { return false };
        *fed += 1;
        if *fed == FED_MAX {
            self.open.remove(&feeder);
        }
        self.feeders.insert(observer.node, feeder);
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ROOTS: [NodeId; 2] = [NodeId(1), NodeId(2)];

    #[test]
    fn the_most_members_need_three_levels_and_a_failure_moves_few() {
        let fresh = |n| ObserverNeedingFeeder {
            node: NodeId(n),
            feeder: None,
            is_fit: true,
            avoided: &[],
            reachable: None,
        };
        let mut observers: Vec<_> = (3..256).map(fresh).collect();
        let before = arrange(&ROOTS, &observers);
        assert_eq!(observers.iter().map(|observer| depth(&before, observer.node)).max(), Some(3));
        for observer in &mut observers {
            observer.feeder = Some(before[&observer.node]);
        }
        observers[0].is_fit = false;
        let after = arrange(&ROOTS, &observers);
        assert!(after.values().all(|feeder| *feeder != NodeId(3)));
        assert!(
            after.iter().filter(|(node, feeder)| before[*node] != **feeder).count() <= 3 * FED_MAX
        );
    }

    proptest! {
        /// The former feeders are arbitrary: they may form cycles, or be gone.
        #[test]
        fn any_input_gives_a_tree_within_the_limit_that_then_stays(
            inputs in prop::collection::vec((0_u64..70, any::<bool>(), 0_u64..200), 0..60),
        ) {
            let avoided: Vec<_> = inputs.iter().map(|input| [NodeId(input.2)]).collect();
            let mut observers: Vec<_> = (3..).zip(&inputs).zip(&avoided)
                .map(|((node, (feeder, is_fit, _)), avoided)| ObserverNeedingFeeder {
                    node: NodeId(node),
                    feeder: Some(NodeId(*feeder)),
                    is_fit: *is_fit,
                    avoided,
                    reachable: None,
                })
                .collect();
            let tree = arrange(&ROOTS, &observers);
            for observer in &mut observers {
                let feeder = tree[&observer.node];
                prop_assert!(depth(&tree, observer.node) <= 4 && !observer.avoided.contains(&feeder));
                prop_assert!(tree.values().filter(|other| **other == feeder).count() <= FED_MAX);
                observer.feeder = Some(feeder);
            }
            prop_assert_eq!(arrange(&ROOTS, &observers), tree);
        }
    }

    /// The number of feeders above `node`, or 99 if they form a cycle.
    fn depth(tree: &BTreeMap<NodeId, NodeId>, node: NodeId) -> usize {
        std::iter::successors(tree.get(&node), |feeder| tree.get(*feeder)).take(99).count()
    }
}

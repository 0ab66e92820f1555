//! Dots, which identify writes, and vector clocks, which say which writes a node has applied.

pub mod context;
pub mod version;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::identity::NodeId;

/// The limit for a node's write counter, used to validate vector clocks from peers and clients. No
/// node makes this many writes.
pub const COUNTER_MAX: u64 = 1 << 52;

/// The maximum number of entries in a vector clock. Every node that ever accepted a write has an
/// entry, and a node whose data was wiped counts as a new one.
pub const NODES_MAX: usize = 4_096;

/// Identifies a write by the node that made it and that node's write counter.
///
/// No dot is ever used twice: each data directory gets a new node id, and a counter value is
/// durable before it is sent to anybody.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    pub node: NodeId,
    /// The number of the write at its node. Writes are numbered from 1, without gaps.
    pub counter: u64,
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.node, self.counter)
    }
}

/// A vector clock: for each node, the counter up to which all of that node's writes were seen.
///
/// Invariants: no entry is zero (an absent entry means zero), so equal clocks are `==`; entries
/// only grow. Lamport's happens-before is `<` (Fidge 1988; Mattern 1989).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<Dot>", into = "Vec<Dot>")]
pub struct VectorClock {
    entries: BTreeMap<NodeId, u64>,
}

impl VectorClock {
    /// Returns how many of the writes made by `node` this vector clock includes.
    pub fn get(&self, node: NodeId) -> u64 {
        self.entries.get(&node).copied().unwrap_or(0)
    }

    /// Returns whether this vector clock includes the write that `dot` identifies.
    pub fn contains(&self, dot: Dot) -> bool {
        dot.counter <= self.get(dot.node)
    }

    /// Returns whether this clock includes every write that `other` includes.
    pub fn covers(&self, other: &Self) -> bool {
        other.iter().all(|dot| self.contains(dot))
    }

    /// Raises this vector clock's entry for `dot.node` to `dot.counter`, unless it is already
    /// higher.
    pub fn advance(&mut self, dot: Dot) {
        if dot.counter > 0 {
            let entry = self.entries.entry(dot.node).or_default();
            *entry = (*entry).max(dot.counter);
        }
    }

    /// Adds all writes that `other` includes. The result is the least upper bound of both clocks.
    pub fn merge(&mut self, other: &Self) {
        for dot in other.iter() {
            self.advance(dot);
        }
    }

    /// Iterates over the last seen write of each node, in the order of node ids.
    pub fn iter(&self) -> impl Iterator<Item = Dot> + '_ {
        self.entries.iter().map(|(node, counter)| Dot { node: *node, counter: *counter })
    }

    /// Returns the number of nodes from which at least one write was seen.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether the clock includes no writes.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns whether this vector clock is within the limits for input from a peer or a client: at
    /// most [`NODES_MAX`] entries, each below [`COUNTER_MAX`].
    pub fn is_plausible(&self) -> bool {
        self.len() <= NODES_MAX && self.entries.values().all(|counter| *counter < COUNTER_MAX)
    }
}

impl FromIterator<Dot> for VectorClock {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut clock = Self::default();
        for dot in dots {
            clock.advance(dot);
        }
        clock
    }
}

impl From<Vec<Dot>> for VectorClock {
    fn from(dots: Vec<Dot>) -> Self {
        dots.into_iter().collect()
    }
}

impl From<VectorClock> for Vec<Dot> {
    fn from(clock: VectorClock) -> Self {
        clock.iter().collect()
    }
}

/// Formats the clock as `NODE:COUNTER,NODE:COUNTER`, in the order of node ids. An empty clock gives
/// an empty string.
impl fmt::Display for VectorClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, dot) in self.iter().enumerate() {
            f.write_str(if position == 0 { "" } else { "," })?;
            fmt::Display::fmt(&dot, f)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn clocks() -> impl Strategy<Value = VectorClock> {
        let dot = (0_u64..4, 0_u64..5);
        let dot = dot.prop_map(|(node, counter)| Dot { node: NodeId(node), counter });
        prop::collection::vec(dot, 0..6).prop_map(|dots| dots.into_iter().collect())
    }

    fn merged(one: &VectorClock, other: &VectorClock) -> VectorClock {
        let mut clock = one.clone();
        clock.merge(other);
        clock
    }

    proptest! {
        /// Merging is a join: commutative, associative, idempotent, and an upper bound.
        #[test]
        fn a_merge_is_the_least_upper_bound(a in clocks(), b in clocks(), c in clocks()) {
            let both = merged(&a, &b);
            prop_assert_eq!(&both, &merged(&b, &a));
            prop_assert_eq!(merged(&both, &c), merged(&a, &merged(&b, &c)));
            prop_assert_eq!(&merged(&a, &a), &a);
            prop_assert!(both.covers(&a) && both.covers(&b));
            prop_assert_eq!(c.covers(&both), c.covers(&a) && c.covers(&b));
        }

        /// Domination is a partial order, and the clocks that cover each other are equal.
        #[test]
        fn who_covers_each_other_is_equal(a in clocks(), b in clocks(), c in clocks()) {
            prop_assert_eq!(a.covers(&b) && b.covers(&a), a == b);
            prop_assert!(!(a.covers(&b) && b.covers(&c)) || a.covers(&c));
        }

        #[test]
        fn a_clock_comes_back_from_its_bytes(clock in clocks()) {
            let bytes = postcard::to_stdvec(&clock).expect("bytes");
            prop_assert_eq!(postcard::from_bytes::<VectorClock>(&bytes), Ok(clock));
        }
    }
}

//! Causal contexts, which record the writes that a client has seen. The client receives a context
//! with each answer, and sends it back in the `context` field of later requests.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::clock::{COUNTER_MAX, Dot, VectorClock};
use crate::identity::NodeId;

/// The most individual writes (dots) that a client's causal context lists besides its vector clock.
///
/// Beyond this limit, a write moves to `awaited`. Nodes must still have that write before they
/// serve the client. But the client's puts and deletes no longer overwrite it.
///
/// Moving the write into the vector clock instead would be unsafe. All earlier writes of the same
/// node would count as seen, so the client could overwrite values that it never saw.
const DOTS_MAX: usize = 64;

/// A causal context: the writes that a client has read or made in causal mode.
///
/// It is a dotted version vector (Preguiça et al. 2012): a vector clock plus individual writes,
/// called dots. A vector clock alone can't express that a client has seen its own write, but not
/// the earlier writes of other clients at the same node.
///
/// Invariants:
/// - `dots` has at most `DOTS_MAX` writes, and `clock` includes none of them.
/// - Each entry of `awaited` is higher than all counters for its node in `clock` and `dots`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Context {
    clock: VectorClock,
    dots: BTreeSet<Dot>,
    /// Writes that a node must have received before it serves this client. Unlike the writes in
    /// `clock` and `dots`, they are not overwritten by the client's puts and deletes.
    awaited: VectorClock,
}

impl Context {
    /// Creates the causal context of a client that has seen exactly the writes in `clock`.
    pub fn of(clock: VectorClock) -> Self {
        Self { clock, ..Self::default() }
    }

    /// Returns whether the client with this causal context has seen the write that `dot`
    /// identifies.
    pub fn contains(&self, dot: Dot) -> bool {
        self.clock.contains(dot) || self.dots.contains(&dot)
    }

    /// Iterates over the writes that a node must have before it serves the client with this causal
    /// context. An item such as `node1:5` means all writes of `node1` up to number 5.
    pub fn iter(&self) -> impl Iterator<Item = Dot> + '_ {
        self.clock.iter().chain(self.dots.iter().copied()).chain(self.awaited.iter())
    }

    /// Returns whether a node with `clock` has all the writes that it needs to serve this client.
    pub fn is_covered_by(&self, clock: &VectorClock) -> bool {
        self.iter().all(|dot| clock.contains(dot))
    }

    /// Returns whether this causal context is empty, so that any node can serve its client at once.
    pub fn is_empty(&self) -> bool {
        self.clock.is_empty() && self.dots.is_empty() && self.awaited.is_empty()
    }

    /// Records in this causal context that the client has seen the write `dot`.
    pub fn add(&mut self, dot: Dot) {
        if !self.clock.contains(dot) {
            self.dots.insert(dot);
        }
        self.normalize();
    }

    /// Requires a node to have received the writes in `clock` before it serves this client. This
    /// does not allow the client's puts and deletes to overwrite those writes.
    #[doc(hidden)]
    pub fn wait_for(&mut self, clock: &VectorClock) {
        self.awaited.merge(clock);
        self.normalize();
    }

    /// Adds all writes of the causal context `other` to this context.
    pub fn merge(&mut self, other: &Self) {
        self.clock.merge(&other.clock);
        self.dots.extend(&other.dots);
        self.awaited.merge(&other.awaited);
        self.normalize();
    }

    /// Chooses which write (dot) to evict when the causal context lists too many: the oldest write
    /// of the node with the most dots.
    ///
    /// Counters of different nodes are not comparable, so there is no oldest write overall.
    /// Choosing the node with the most dots spares a node's only dot, which may be the client's
    /// latest write.
    fn first_of_busiest_node(&self) -> Option<Dot> {
        let dots: Vec<Dot> = self.dots.iter().copied().collect();
        let of_nodes = dots.chunk_by(|dot, next| dot.node == next.node);
        of_nodes.max_by_key(|dots| dots.len()).map(|dots| dots[0])
    }

    fn normalize(&mut self) {
        self.dots.retain(|dot| !self.clock.contains(*dot));
        // Compact the context: if an individual write is the next one after its node's entry in the
        // vector clock, advance that entry instead of listing the write.
        while let Some(next) =
            self.dots.iter().find(|dot| self.clock.get(dot.node) + 1 == dot.counter).copied()
        {
            self.dots.remove(&next);
            self.clock.advance(next);
        }
        while self.dots.len() > DOTS_MAX
            && let Some(first) = self.first_of_busiest_node()
        {
            self.dots.remove(&first);
            self.awaited.advance(first);
        }
        let Self { clock, dots, awaited } = self;
        let is_covered = |dot: &Dot| {
            let behind = Dot { counter: dot.counter, ..*dot }..=Dot { counter: u64::MAX, ..*dot };
            clock.contains(*dot) || dots.range(behind).next().is_some()
        };
        if awaited.iter().any(|dot| is_covered(&dot)) {
            *awaited = awaited.iter().filter(|dot| !is_covered(dot)).collect();
        }
    }
}

/// Formats the context as the text that clients carry. It is a comma-separated list, possibly
/// empty, of these items:
/// - `NODE:COUNTER`: the client has seen all writes of that node up to the counter.
/// - `NODE=COUNTER`: the client has seen that one write.
/// - `NODE>COUNTER`: the write does not count as seen, but a node must have it to serve the client.
impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.clock.fmt(f)?;
        let mut comma = if self.clock.is_empty() { "" } else { "," };
        let single = self.dots.iter().map(|dot| (*dot, '='));
        for (Dot { node, counter }, sign) in single.chain(self.awaited.iter().map(|dot| (dot, '>')))
        {
            write!(f, "{comma}{node}{sign}{counter}")?;
            comma = ",";
        }
        Ok(())
    }
}

/// The error for a text that can't be parsed as a causal context.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid context; use the `context` of an earlier reply")]
pub struct ContextError(String);

impl FromStr for Context {
    type Err = ContextError;

    fn from_str(text: &str) -> Result<Self, ContextError> {
        let wrong = || ContextError(text.chars().take(80).collect());
        let mut all = Vec::new();
        let mut single = Vec::new();
        let mut awaited = Vec::new();
        for part in text.split(',').filter(|_| !text.is_empty()) {
            let position = part.find([':', '=', '>']).ok_or_else(wrong)?;
            let dot = dot(&part[..position], &part[position + 1..]).ok_or_else(wrong)?;
            match part.as_bytes()[position] {
                b':' => all.push(dot),
                b'=' => single.push(dot),
                _ => awaited.push(dot),
            }
        }
        let clock = VectorClock::from(all);
        let awaited = VectorClock::from(awaited);
        if !clock.is_plausible() || !awaited.is_plausible() || single.len() > DOTS_MAX {
            return Err(wrong());
        }
        let mut context = Self { clock, dots: single.into_iter().collect(), awaited };
        context.normalize();
        Ok(context)
    }
}

fn dot(node: &str, counter: &str) -> Option<Dot> {
    let is_hex = node.len() == 16 && node.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_decimal = counter.bytes().all(|byte| byte.is_ascii_digit());
    let node = u64::from_str_radix(node, 16).ok().filter(|_| is_hex && is_decimal)?;
    let counter = counter.parse().ok().filter(|counter| *counter < COUNTER_MAX)?;
    Some(Dot { node: NodeId(node), counter })
}

impl Serialize for Context {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Context {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn contexts() -> impl Strategy<Value = Context> {
        let dot = (0_u64..4, 1_u64..9);
        let dot = dot.prop_map(|(node, counter)| Dot { node: NodeId(node), counter });
        let dots = prop::collection::vec(dot, 0..6);
        (dots.clone(), dots).prop_map(|(all, single)| {
            let mut context = Context::of(all.into_iter().collect());
            for dot in single {
                context.add(dot);
            }
            context
        })
    }

    proptest! {
        /// C17: merging what two shells have seen gives what either has seen, in any order.
        #[test]
        fn a_merge_has_what_either_had_and_no_more(a in contexts(), b in contexts()) {
            let (mut both, mut other) = (a.clone(), b.clone());
            both.merge(&b);
            other.merge(&a);
            prop_assert_eq!(&both, &other);
            for node in 0..4 {
                for counter in 1..9 {
                    let dot = Dot { node: NodeId(node), counter };
                    prop_assert_eq!(both.contains(dot), a.contains(dot) || b.contains(dot));
                }
            }
        }

        #[test]
        fn a_context_comes_back_from_its_text(context in contexts()) {
            prop_assert_eq!(context.to_string().parse(), Ok(context));
        }
    }

    /// L8: the client has not seen what another wrote at the same node just before it.
    #[test]
    fn a_write_of_ones_own_does_not_stand_for_those_before_it() {
        let dot = |counter| Dot { node: NodeId(1), counter };
        let mut context = Context::of([dot(5)].into_iter().collect());
        context.add(dot(7));
        assert!(!context.contains(dot(6)) && context.contains(dot(7)));
        let text = "0000000000000001:5,0000000000000001=7";
        assert_eq!(context.to_string(), text);
        context.add(dot(6));
        assert_eq!(context.to_string(), "0000000000000001:7");
    }

    /// A session never counts other clients' writes as seen, however many of its own lie between
    /// them.
    #[test]
    fn a_long_session_waits_for_what_it_wrote_and_replaces_nothing_unseen() {
        let dot = |counter| Dot { node: NodeId(1), counter };
        let mut context = Context::default();
        let own: Vec<Dot> = (1..=100).map(|n| dot(2 * n)).collect();
        for dot in &own {
            context.add(*dot);
        }
        assert!((1..=100).all(|n| !context.contains(dot(2 * n - 1))));
        let clock = |counter| [dot(counter)].into_iter().collect();
        assert!(context.is_covered_by(&clock(200)) && !context.is_covered_by(&clock(199)));
        assert_eq!(context.to_string().parse(), Ok(context.clone()));
        context.merge(&Context::of(clock(200)));
        assert_eq!(context, Context::of(clock(200)));
    }

    #[test]
    fn a_long_session_remembers_its_first_write_at_another_node() {
        for (before, after) in [(1, 2), (2, 1)] {
            let dot = |node, counter| Dot { node: NodeId(node), counter };
            let mut context = Context::default();
            for counter in 2..100 {
                context.add(dot(before, counter));
            }
            context.add(dot(after, 2));
            assert!(context.contains(dot(after, 2)) && context.contains(dot(before, 99)));
        }
    }

    #[test]
    fn what_is_no_context_is_refused() {
        for bad in [
            "x",
            ":",
            "1:1",
            "000000000000000g:1",
            "0000000000000001:-1",
            ",",
            "0000000000000001:1,",
            "+000000000000001:1",
            "0000000000000001:9007199254740992",
            "0000000000000001",
            "0000000000000001:+1",
        ] {
            assert!(bad.parse::<Context>().is_err(), "{bad:?}");
        }
        assert_eq!("".parse(), Ok(Context::default()));
    }
}

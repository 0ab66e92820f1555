//! Resolvers: what readers see of the versions of a key.
//!
//! A resolver does not change the stored state. It computes a view of the current versions, which
//! is the same on every node with the same versions. Merging versions is commutative, associative
//! and idempotent (Shapiro et al. 2011), so all nodes end with the same view, in whatever order
//! writes arrive. The resolver of a key can be changed at any time.

use std::sync::Arc;

use bytes::Bytes;

use crate::clock::Dot;
use crate::modes::Resolver;

/// What readers see of a key's concurrent versions, as computed by a [`Resolver`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View<'a> {
    /// The value that readers see. It shares the bytes of a version where possible. For a large
    /// set, it may exceed the size limit of a value.
    pub value: Bytes,
    /// Whether concurrent writes left differing values, and the key's resolver reports them to
    /// readers as a conflict.
    pub conflict: bool,
    /// The Lamport clock of the write that created the key.
    pub created: u64,
    /// The Lamport clock of the last write.
    pub modified: u64,
    /// The number of writes since the key was created.
    pub writes: u64,
    /// For a set: its elements, without duplicates, in the order of their bytes.
    pub elements: Vec<&'a [u8]>,
}

/// One of the concurrent versions of a key, with the data that a conflict resolver needs. This is a
/// trait because the server's type for versions is in a crate that depends on this one.
#[doc(hidden)]
pub trait Resolvable {
    /// Returns the version's value.
    fn bytes(&self) -> &Arc<[u8]>;

    /// Returns the write's timestamp and its unique id (dot). Of two concurrent writes, the one
    /// with the greater pair counts as later.
    fn order(&self) -> (u64, Dot);

    /// Returns the Lamport clock at the key's creation, the Lamport clock of this version's write,
    /// and the number of writes since the creation.
    fn counters(&self) -> (u64, u64, u64);
}

impl Resolver {
    /// Resolves a key's concurrent `versions` into what readers see. The versions may be in any
    /// order, but no write id (dot) may occur twice.
    ///
    /// # Panics
    ///
    /// Panics if `versions` is empty, which would mean that the key does not exist.
    pub fn view(self, versions: &[impl Resolvable]) -> View<'_> {
        let winner = self.winner(versions);
        let elements = if self == Self::Set { elements(versions) } else { Vec::new() };
        let value = match self {
            Self::Siblings | Self::Lww | Self::Max | Self::Min => shared(winner),
            Self::Counter => sum(versions).to_string().into(),
            Self::Set => elements.join(&b'\n').into(),
        };
        View {
            value,
            // Equal values are not a conflict, even if different writers stored them (pitfall L9 in
            // `spec/PROPERTIES.md`).
            conflict: self == Self::Siblings
                && versions.iter().any(|version| version.bytes() != winner.bytes()),
            created: versions.iter().map(|version| version.counters().0).min().unwrap_or(0),
            modified: versions.iter().map(|version| version.counters().1).max().unwrap_or(0),
            writes: versions.iter().map(|version| version.counters().2).max().unwrap_or(0),
            elements,
        }
    }

    /// Checks that a put may store `value` in a key with this resolver.
    ///
    /// # Errors
    ///
    /// Returns a message for the client that says what is wrong with the value.
    pub fn check_put(self, value: &[u8]) -> Result<(), &'static str> {
        match self {
            Self::Max | Self::Min if number(value).is_none() => {
                Err("value is not a number, which the key's resolver requires")
            }
            Self::Counter if integer(value).is_none() => {
                Err("value is not a 64-bit integer, which a counter requires")
            }
            Self::Set => Err("put does not work on a set; add or remove its elements instead"),
            Self::Siblings | Self::Lww | Self::Max | Self::Min | Self::Counter => Ok(()),
        }
    }

    /// Returns whether readers see exactly the value of the write with the id `dot`, when this
    /// resolver is applied to a key's concurrent `versions`.
    pub fn shows(self, versions: &[impl Resolvable], dot: Dot) -> bool {
        self.shows_values() && !versions.is_empty() && self.winner(versions).order().1 == dot
    }

    /// Returns the version whose value readers see. For `Max` and `Min`, numbers win against other
    /// values, and among equal numbers, such as `1` and `1.0`, the later write wins.
    fn winner<V: Resolvable>(self, versions: &[V]) -> &V {
        let versions = versions.iter();
        let winner = match self {
            Self::Siblings | Self::Lww | Self::Counter | Self::Set => {
                versions.max_by_key(|version| version.order())
            }
            Self::Max => versions.max_by_key(|version| (number(version.bytes()), version.order())),
            Self::Min => versions.max_by_key(|version| {
                (number(version.bytes()).map(std::cmp::Reverse), version.order())
            }),
        };
        winner.expect("a key without versions does not exist")
    }
}

fn shared(version: &impl Resolvable) -> Bytes {
    Bytes::from_owner(Arc::clone(version.bytes()))
}

/// Returns a counter's value, clamped to 64 bits. Each version holds one node's contribution, so
/// the value is their sum. A non-integer version, written before the key became a counter, counts
/// as 0.
fn sum(versions: &[impl Resolvable]) -> i64 {
    let counts = versions.iter().filter_map(|version| integer(version.bytes()));
    let sum: i128 = counts.map(i128::from).sum();
    let nearest = sum.clamp(i64::MIN.into(), i64::MAX.into());
    nearest.try_into().expect("it was clamped")
}

fn elements(versions: &[impl Resolvable]) -> Vec<&[u8]> {
    let mut elements: Vec<&[u8]> = versions.iter().map(|version| &**version.bytes()).collect();
    elements.sort_unstable();
    elements.dedup();
    elements
}

/// Parses a counter's value: decimal digits, with or without a sign.
pub fn integer(value: &[u8]) -> Option<i64> {
    str::from_utf8(value).ok()?.parse().ok()
}

/// A number that compares exactly, even above 2^53, where floats are no longer exact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ExactNumber {
    /// The integer part, rounded towards zero.
    whole: i128,
    /// The fractional part, encoded as an integer that sorts like the fraction. The encoding is the
    /// IEEE 754 bits of the absolute value, negated for a negative number.
    ///
    /// A float beyond the range of `whole` is encoded here in full, so that such floats still sort
    /// correctly.
    rest: i64,
}

/// The lower bound of the floats whose integer part fits into an `i128`. The range is
/// `WHOLE_MIN..-WHOLE_MIN`.
const WHOLE_MIN: f64 = i128::MIN as f64;

/// Parses a value as a decimal integer or a finite decimal fraction.
fn number(value: &[u8]) -> Option<ExactNumber> {
    let text = str::from_utf8(value).ok()?;
    if let Ok(whole) = text.parse() {
        return Some(ExactNumber { whole, rest: 0 });
    }
    let float = text.parse::<f64>().ok().filter(|float| float.is_finite())?;
    let has_whole = (WHOLE_MIN..-WHOLE_MIN).contains(&float);
    let rest = if has_whole { float.fract() } else { float };
    let bits = rest.abs().to_bits().cast_signed();
    #[expect(clippy::cast_possible_truncation, reason = "the rest has what is cut off")]
    let whole = float as i128;
    Some(ExactNumber { whole, rest: if rest < 0.0 { -bits } else { bits } })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::identity::NodeId;

    const ALL: [Resolver; 6] = [
        Resolver::Siblings,
        Resolver::Lww,
        Resolver::Max,
        Resolver::Min,
        Resolver::Counter,
        Resolver::Set,
    ];

    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    struct FakeSiblingVersion {
        dot: Dot,
        time: u64,
        value: Arc<[u8]>,
    }

    impl Resolvable for FakeSiblingVersion {
        fn bytes(&self) -> &Arc<[u8]> {
            &self.value
        }

        fn order(&self) -> (u64, Dot) {
            (self.time, self.dot)
        }

        fn counters(&self) -> (u64, u64, u64) {
            (1 + self.time % 3, self.time + self.dot.counter, self.dot.counter)
        }
    }

    fn version(node: u64, counter: u64, time: u64, value: &str) -> FakeSiblingVersion {
        FakeSiblingVersion {
            dot: Dot { node: NodeId(node), counter },
            time,
            value: value.as_bytes().into(),
        }
    }

    /// Some versions with different dots. Times and values are often equal.
    fn versions() -> impl Strategy<Value = Vec<FakeSiblingVersion>> {
        let value = prop_oneof!["-?[0-9]{1,2}(\\.5)?", "[ab]?", Just("9223372036854775807".into())];
        let each = (0_u64..4, 0_u64..3, 0_u64..3, value);
        let each =
            each.prop_map(|(node, counter, time, value)| version(node, counter, time, &value));
        prop::collection::vec(each, 1..8).prop_map(|versions| join(&versions, &[]))
    }

    /// The versions of a node that got both lists: each dot once, in order.
    fn join(some: &[FakeSiblingVersion], others: &[FakeSiblingVersion]) -> Vec<FakeSiblingVersion> {
        let both = others.iter().chain(some).cloned();
        both.map(|version| (version.dot, version))
            .collect::<BTreeMap<_, _>>()
            .into_values()
            .collect()
    }

    proptest! {
        /// L9: nodes show the same, in whatever order and however often they hear of versions.
        #[test]
        fn the_order_of_joins_does_not_matter(
            a in versions(), cuts in (0_usize..8, 0_usize..8), turn in 0_usize..8
        ) {
            let (b, c) = (&a[cuts.0.min(a.len() - 1)..], &a[..cuts.1.min(a.len())]);
            let one = join(&join(&a, b), c);
            let mut other = join(&join(c, &join(b, c)), &join(&a, c));
            for resolver in ALL {
                prop_assert_eq!(resolver.view(&one), resolver.view(&other));
                other.rotate_left(turn % one.len());
                prop_assert_eq!(resolver.view(&one), resolver.view(&other));
                other.reverse();
            }
        }

        /// Views are homomorphisms: the view of a join is the join of the views.
        #[test]
        fn a_view_of_a_join_is_made_of_the_views(some in versions(), others in versions()) {
            let is_new = |version: &FakeSiblingVersion| some.iter().all(|other| other.dot != version.dot);
            let others: Vec<_> = others.into_iter().filter(is_new).collect();
            prop_assume!(!others.is_empty());
            let both = join(&some, &others);
            for resolver in ALL {
                let views = [&some, &others, &both].map(|versions| resolver.view(versions));
                let winners = [&some, &others].map(|versions| resolver.winner(versions).clone());
                prop_assert_eq!(resolver.winner(&winners), resolver.winner(&both));
                prop_assert_eq!(views[2].created, views[0].created.min(views[1].created));
                prop_assert_eq!(views[2].modified, views[0].modified.max(views[1].modified));
                prop_assert_eq!(views[2].writes, views[0].writes.max(views[1].writes));
                prop_assert!(views[2].conflict || !(views[0].conflict || views[1].conflict));
                let mut elements = [views[0].elements.clone(), views[1].elements.clone()].concat();
                elements.sort_unstable();
                elements.dedup();
                prop_assert_eq!(&views[2].elements, &elements);
            }
        }

        /// Numbers are ordered by their value, however they are written.
        #[test]
        fn numbers_have_an_exact_order(one in any::<i128>(), other in any::<i128>(), by in 0..128) {
            let (one, other): (i128, i128) = (one >> by, other >> (by / 2));
            let of = |text: String| number(text.as_bytes()).expect("a number");
            prop_assert_eq!(of(one.to_string()).cmp(&of(other.to_string())), one.cmp(&other));
            let (one, other) = (one % 2_000, other % 2_000);
            let quarters = |n: i128| of(format!("{:e}", n as f64 / 4.0));
            prop_assert_eq!(quarters(one).cmp(&quarters(other)), one.cmp(&other));
            prop_assert_eq!(quarters(one * 4), of(one.to_string()));
        }
    }

    #[test]
    fn each_resolver_shows_what_it_is_for() {
        let versions = [version(1, 1, 5, "7"), version(2, 1, 9, "x"), version(3, 1, 1, "-2.5")];
        let shown = ALL.map(|resolver| resolver.view(&versions));
        let values = shown.each_ref().map(|view| str::from_utf8(&view.value).expect("text"));
        assert_eq!(values, ["x", "x", "7", "-2.5", "7", "-2.5\n7\nx"]);
        assert_eq!(shown.map(|view| view.conflict), [true, false, false, false, false, false]);
        let counters = [i64::MAX, 5, -3].map(|n| version(n.unsigned_abs(), 1, 1, &n.to_string()));
        assert_eq!(Resolver::Counter.view(&counters).value, i64::MAX.to_string());
    }

    /// L9: equal values are no conflict. If times are equal, the dot decides.
    #[test]
    fn equal_values_are_no_conflict_and_equal_times_no_tie() {
        let twice = [version(1, 1, 5, "a"), version(2, 1, 5, "a")];
        assert!(!Resolver::Siblings.view(&twice).conflict);
        let tied = [version(2, 1, 5, "1.0"), version(1, 1, 5, "1")];
        for resolver in [Resolver::Siblings, Resolver::Lww, Resolver::Max, Resolver::Min] {
            assert_eq!(resolver.view(&tied).value, "1.0", "{resolver:?}");
        }
    }

    #[test]
    fn a_put_stores_what_the_resolver_can_show() {
        let takes = |resolver: Resolver, value: &str| resolver.check_put(value.as_bytes()).is_ok();
        let sorted = [
            "-1e40",
            "-1e39",
            "-9007199254740993",
            "-9007199254740992",
            "-0.5",
            "-1e-9",
            "0",
            "1e-9",
            "0.1",
            "9007199254740992",
            "9007199254740993",
            "1e39",
            "1e40",
        ];
        assert!(sorted.map(|text| number(text.as_bytes())).is_sorted_by(|a, b| a < b));
        for good in sorted {
            assert!(takes(Resolver::Max, good) && takes(Resolver::Min, good), "{good}");
        }
        for bad in ["", "x", "inf", "-nan", "1e400", "0x1", " 1", "1\n", "1,5"] {
            assert!(!takes(Resolver::Max, bad) && !takes(Resolver::Counter, bad), "{bad}");
            assert!(takes(Resolver::Siblings, bad) && takes(Resolver::Lww, bad), "{bad}");
        }
        assert!(takes(Resolver::Counter, "-5") && !takes(Resolver::Counter, "9223372036854775808"));
        assert!(!takes(Resolver::Counter, "0.5") && !takes(Resolver::Set, "0"));
    }
}

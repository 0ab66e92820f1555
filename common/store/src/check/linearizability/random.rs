//! Random histories: of an atomic register, of one with a stale read, and with arbitrary answers.
//! The results are compared with a search that tries every order.

use std::time::{Duration, Instant};

use proptest::prelude::*;
use proptest::strategy::ValueTree;

use crate::check::test_histories::history;
use crate::history::{Action, Answer, Observed, Outcome};

use super::*;

/// The random inputs for one test operation, in this order:
///
/// - its key;
/// - its kind, such as put or get;
/// - the time between the previous operation's effect and its own;
/// - how long before its effect it is invoked;
/// - how long after its effect it returns;
/// - a number that decides whether it is answered.
type RandomOperationParams = (usize, u8, u64, u64, u64, u8);

fn draw(keys: usize, span: u64) -> impl Strategy<Value = RandomOperationParams> {
    (0..keys, 0..10_u8, 1..10_u64, 0..span, 0..span, 0..20_u8)
}

/// Builds a linearizable history from random inputs, by applying the operations one after another
/// to an in-memory register for each key.
fn of_register(draws: &[RandomOperationParams]) -> Vec<Operation> {
    let mut keys = vec![None; 10];
    // Start above zero, because an operation's invocation time is computed by subtracting from
    // `now`.
    let mut now = 1_000;
    let mut operations = Vec::new();
    for (number, &(key, kind, gap, before, after, outcome_draw)) in draws.iter().enumerate() {
        now += gap;
        let (action, observed, left) = match kind {
            0..4 => {
                let value = format!("v{number}");
                (Action::Put(value.clone()), Observed::Stored, Some(value))
            }
            4..7 => (Action::Get, Observed::Got(keys[key].clone()), keys[key].clone()),
            7 if keys[key].is_some() => {
                let from = keys[key].clone().unwrap_or_default();
                let to = format!("v{number}");
                (Action::Swap { from, to: to.clone() }, Observed::Stored, Some(to))
            }
            _ => (Action::Delete, Observed::Deleted { existed: keys[key].is_some() }, None),
        };
        // One operation in ten has no answer, and half of these take no effect either.
        let outcome = if outcome_draw < 18 {
            let returned = Duration::from_millis(now + after);
            Outcome::Known(Answer { returned, observed, revision: None })
        } else {
            Outcome::Unknown
        };
        if outcome_draw < 19 {
            keys[key] = left;
        }
        let invoked = Duration::from_millis(now - before);
        operations.push(Operation { client: 0, key: format!("k{key}"), action, invoked, outcome });
    }
    operations
}

/// Changes one get to return a value that was replaced before the get began.
fn make_stale(operations: &mut [Operation]) -> bool {
    let returned = |operation: &Operation| operation.answer().map(|answer| answer.returned);
    let is_put = |operation: &&Operation| matches!(operation.action, Action::Put(_));
    for position in (0..operations.len()).rev() {
        let get = &operations[position];
        let begins_after = |one: &Operation, other: &Operation| {
            returned(other).is_some_and(|returned| returned < one.invoked)
        };
        let puts = || operations.iter().filter(is_put).filter(|put| put.key == get.key);
        let is_overwritten = |put: &&Operation| {
            puts().any(|next| begins_after(next, put) && begins_after(get, next))
        };
        if get.action != Action::Get || get.answer().is_none() {
            continue;
        }
        if let Some(Operation { action: Action::Put(value), .. }) = puts().find(is_overwritten) {
            let value = value.clone();
            if let Outcome::Known(answer) = &mut operations[position].outcome {
                answer.observed = Observed::Got(Some(value));
            }
            return true;
        }
    }
    false
}

/// Whether the operations `left` are linearizable (Herlihy and Wing) for a key that starts with
/// `value`. Tries every order by brute force.
fn has_order(left: &[&Operation], value: Option<&str>) -> bool {
    if left.iter().all(|operation| operation.answer().is_none()) {
        return true;
    }
    let due = left.iter().map(|operation| operation.returned()).min().expect("some are left");
    left.iter().enumerate().filter(|(_, next)| next.invoked <= due).any(|(position, next)| {
        let rest = [&left[..position], &left[position + 1..]].concat();
        let observed = next.answer().map(|answer| &answer.observed);
        let (fits, after) = match &next.action {
            Action::Put(value) => (true, Some(value.as_str())),
            Action::Get => {
                let seen = Observed::Got(value.map(str::to_owned));
                (observed.is_none_or(|observed| *observed == seen), value)
            }
            Action::Delete => {
                let seen = Observed::Deleted { existed: value.is_some() };
                (observed.is_none_or(|observed| *observed == seen), None)
            }
            Action::Swap { from, to } if value == Some(from.as_str()) => (true, Some(to.as_str())),
            Action::Swap { .. } => (observed.is_none(), value),
        };
        fits && has_order(&rest, after)
    })
}

/// Generates up to seven operations on one key. Their answers are random, so the history may or may
/// not be linearizable. Operation `n` can write `vn`, and reads pick from `v0` to `v3`.
fn anything() -> impl Strategy<Value = Vec<Operation>> {
    let one = (0..10_u8, 0..4_usize, 0..12_u64, 0..6_u64, 0..4_u8);
    prop::collection::vec(one, 1..8).prop_map(|draws| {
        let operation = |(number, (kind, seen, from, length, outcome_draw))| {
            let existed = seen % 2 == 0;
            let (action, observed) = match kind {
                0..3 => (Action::Put(format!("v{number}")), Observed::Stored),
                3 => (Action::Get, Observed::Got(None)),
                4..6 => (Action::Get, Observed::Got(Some(format!("v{seen}")))),
                6..8 => (Action::Delete, Observed::Deleted { existed }),
                _ => {
                    let from = format!("v{seen}");
                    let to = format!("v{number}");
                    (Action::Swap { from, to }, Observed::Stored)
                }
            };
            let invoked = Duration::from_millis(from);
            let returned = Duration::from_millis(from + length);
            let outcome = if outcome_draw == 0 {
                Outcome::Unknown
            } else {
                Outcome::Known(Answer { returned, observed, revision: None })
            };
            Operation { client: number, key: "k".to_owned(), action, invoked, outcome }
        };
        draws.into_iter().enumerate().map(operation).collect()
    })
}

proptest! {
    #![proptest_config(crate::test_sampling::cases(200))]

    /// Correct behaviour of an atomic register is never refused, whatever is concurrent or unknown.
    #[test]
    fn an_atomic_register_is_accepted(draws in prop::collection::vec(draw(3, 200), 0..300)) {
        let history = history(of_register(&draws));
        prop_assert_eq!(check(&history, STEPS_MAX), Verdict::Linearizable);
    }

    /// A single stale read among correct answers is found.
    #[test]
    fn a_stale_read_is_refused(draws in prop::collection::vec(draw(2, 60), 100..300)) {
        let mut operations = of_register(&draws);
        prop_assume!(make_stale(&mut operations));
        let verdict = check(&history(operations), STEPS_MAX);
        prop_assert!(matches!(verdict, Verdict::Violated(_)), "{:?}", verdict);
    }
}

proptest! {
    #![proptest_config(crate::test_sampling::cases(4_000))]

    /// The optimized linearizability checker gives the same result as a brute-force search of all
    /// orders.
    #[test]
    fn the_search_finds_what_trying_everything_finds(operations in anything()) {
        let all: Vec<&Operation> = operations.iter().collect();
        let is_linearizable = has_order(&all, None);
        let verdict = check(&history(operations.clone()), STEPS_MAX);
        prop_assert_eq!(verdict == Verdict::Linearizable, is_linearizable, "{:?}", verdict);
    }
}

/// Ten thousand operations on ten keys, fifty of them at a time.
#[test]
#[expect(clippy::disallowed_methods, reason = "the test is about time")]
fn ten_thousand_operations_are_judged_in_time() {
    let strategy = prop::collection::vec(draw(10, 250), 10_000);
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let draws = strategy.new_tree(&mut runner).expect("a plain strategy").current();
    let mut operations = of_register(&draws);
    let accepted = history(operations.iter().cloned());
    assert!(make_stale(&mut operations));
    let refused = history(operations);
    let began = Instant::now();
    assert_eq!(check(&accepted, STEPS_MAX), Verdict::Linearizable);
    let took = began.elapsed();
    assert!(matches!(check(&refused, STEPS_MAX), Verdict::Violated(_)));
    let bound = Duration::from_secs(if cfg!(debug_assertions) { 5 } else { 1 });
    let bound =
        bound * std::env::var("TEST_SLOWNESS").map_or(1_u32, |slowness| slowness.parse().unwrap());
    assert!(took < bound && began.elapsed() < 2 * bound, "{took:?}, {:?}", began.elapsed());
}

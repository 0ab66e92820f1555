//! Random simple transactions have the same outcome, and leave the same state, as in 0.3.0.

use std::collections::BTreeSet;

use distdb_protocol::ops::compare::{Compare, Relation, Target};
use distdb_protocol::ops::keys::{Delete, Put, Range};
use distdb_protocol::ops::txn::Txn;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::*;
use crate::kv::outcome::OpOutcome;

/// With 100 seeds, that is 100,000.
const TXNS_OF_A_SEED: u64 = 1_000;

#[test]
fn simple_transactions_do_what_they_did_in_the_release() {
    let start = filled();
    let mut kinds = BTreeSet::new();
    for seed in crate::test_sampling::seeds(100) {
        let mut dice = SeededRng(ChaCha8Rng::seed_from_u64(seed));
        let mut state = start.clone();
        for round in 0..TXNS_OF_A_SEED {
            if round % 25 == 0 {
                state = start.clone();
            }
            let outcome_max = dice.pick(&[OUTCOME_BYTES_MAX, once::OUTCOME_BYTES_MAX, 0]);
            let outcome_max = if outcome_max == 0 { dice.below(2_000) } else { outcome_max };
            let txn = dice.txn();
            let context = format!("seed {seed}, round {round}");
            kinds.insert(match compare(&mut state, &txn, outcome_max, &context) {
                Ok(outcome) => format!("changed: {}", outcome.has_changed()),
                Err(why) => format!("{why:?}"),
            });
        }
    }
    assert!(kinds.len() >= 9, "too few kinds of outcomes: {kinds:?}");
}

#[test]
fn their_limits_are_exactly_those_of_the_release() {
    let start = filled();
    let run = |then: Vec<Request>| {
        compare(&mut start.clone(), &Txn { then, ..Txn::new() }, OUTCOME_BYTES_MAX, "limits")
    };
    let all = |prefix: &str| Request::delete(Selection::Prefix(prefix.to_owned()));
    assert!(run(vec![all("many/0"), Request::delete(Selection::Key(key("many/10000")))]).is_ok());
    assert_eq!(run(vec![all("many/0"), all("many/1")]), Err(Refused::TooManyKeys));
    for (prefix, expected) in [("many/00", None), ("many/0", Some(key("many/01000")))] {
        let done = run(vec![Request::List(Range { prefix: prefix.to_owned(), ..Range::new() })]);
        let Ok(Outcome::Txn { results, .. }) = done else { panic!("{done:?}") };
        assert!(matches!(&results[0], OpOutcome::List { next, .. } if *next == expected));
    }
    assert!(run(vec![Request::get(key("a"), None); 256]).is_ok());
    assert_eq!(run(vec![Request::get(key("a"), None); 257]), Err(Refused::Unreadable));
}

fn compare(
    state: &mut State,
    txn: &Txn,
    outcome_max: u64,
    context: &str,
) -> Result<Outcome, Refused> {
    let turns = &mut Vec::new();
    let step =
        EntryApplyContext { index: 9, author: Author::default(), owner: None, turns, outcome_max };
    let mut released = state.clone();
    let next = state.revision + 1;
    let outcome = state.txn(txn, &step);
    assert_eq!(outcome, released.released_txn(txn, &step), "{context}: {txn:?}");
    let facts = |state: &State| (state.hash(), state.bytes(), state.leases.clone());
    assert_eq!(facts(state), facts(&released), "{context}: {txn:?}");
    assert!(state.history.since(next).eq(released.history.since(next)), "{context}: {txn:?}");
    outcome
}

/// One key more than a txn may delete, two other modes, a lease, and a key with its own lease.
fn filled() -> State {
    let mut state = State::new(Mode::Raft);
    let author = Author::default();
    state.modes.set("other/".to_owned(), Rule::Broadcast);
    state.modes.set("causal/".to_owned(), Mode::Causal.into());
    state.leases.grant(LeaseId(1), 1_000, 0, false, None);
    state.leases.grant(LeaseId(2), 1_000, 0, true, None);
    state.revision = 2;
    state.store_at(key("a"), b"1", Some(LeaseId(2)), 2, &author);
    for number in 0..=10_000 {
        state.store_at(key(&format!("many/{number:05}")), b"1", None, 2, &author);
    }
    state
}

fn key(text: &str) -> Key {
    Key::try_from(text).expect("a key")
}

struct SeededRng(ChaCha8Rng);

impl SeededRng {
    fn below(&mut self, end: u64) -> u64 {
        self.0.next_u64() % end
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.0.next_u32() as usize % all.len()].clone()
    }

    fn some<T>(&mut self, end: u64, one: fn(&mut Self) -> T) -> Vec<T> {
        (0..self.below(end)).map(|_| one(self)).collect()
    }

    fn txn(&mut self) -> Txn {
        let compares = self.some(3, Self::condition);
        Txn { compares, then: self.some(6, Self::op), otherwise: self.some(5, Self::op) }
    }

    fn key(&mut self) -> Key {
        key(match self.below(20) {
            0 => self.pick(&["other/k", "causal/k"]),
            _ => self.pick(&["a", "a/1", "a/2", "a/\"", "a0", "b", "\u{10ffff}", "many/00001"]),
        })
    }

    fn prefix(&mut self) -> String {
        String::from(match self.below(200) {
            0 => self.pick(&["", "many/", "many/00"]),
            _ => self.pick(&["a", "a/", "b", "other/", "\u{10ffff}", "many/0000"]),
        })
    }

    fn value(&mut self) -> Value {
        let all: [&[u8]; 8] =
            [b"", b"1", b" 2\n", b"-3", b"1.5", b"9223372036854775807", &[0xff; 90], &[1; 90]];
        Value::try_from(self.pick(&all).to_vec()).expect("it is short")
    }

    fn lease(&mut self) -> Option<LeaseId> {
        Some(self.below(12)).filter(|id| (1..=3).contains(id)).map(LeaseId)
    }

    fn condition(&mut self) -> Compare {
        use Relation::{AtLeast, AtMost, Equal, Greater, Less, NotEqual};
        let relation = self.pick(&[Equal, NotEqual, Less, Greater, AtMost, AtLeast]);
        let target = match self.below(6) {
            0 => Target::Value(self.value()),
            1 => Target::Version(self.below(3)),
            2 => Target::Create(self.below(9)),
            3 => Target::Mod(self.below(9)),
            4 => Target::Lease(self.lease()),
            _ => Target::Number("1".parse().expect("a number")),
        };
        Compare { key: self.key(), relation, target }
    }

    fn op(&mut self) -> Request {
        let key = self.key();
        let previous = self.below(2) == 0;
        let is_wrong = self.below(100) == 0;
        match self.below(7) {
            0 | 1 => {
                let lease = self.lease();
                let ttl_ms = is_wrong.then_some(1_000);
                Request::Put(Put { lease, previous, ttl_ms, ..Put::new(key, self.value()) })
            }
            2 => Request::Delete(Delete { previous, ..Delete::new(Selection::Key(key)) }),
            3 => {
                let all = Delete::new(Selection::Prefix(self.prefix()));
                Request::Delete(Delete { previous: is_wrong, ..all })
            }
            4 => Request::get(key, None),
            5 => {
                let limit = self.pick(&[None, Some(0), Some(1), Some(2), Some(u64::MAX)]);
                let prefix = self.prefix();
                let keys_only = is_wrong;
                Request::List(Range { prefix, limit, keys_only, ..Range::new() })
            }
            _ => Request::Incr(Incr { delta: self.pick(&[1, -1, i64::MAX]), ..Incr::new(key) }),
        }
    }
}

use std::cell::Cell;

use distdb_protocol::ops::request::Call;

use super::*;
use crate::node::unsupported_in_mode::tests::{NullStorage, founder};
use crate::step::{Input, Protocol};

fn key(number: u64) -> Key {
    Key::try_from(format!("k{number}").as_str()).expect("a key")
}

/// The answers of a node to a client's line.
fn answers(node: &mut Node, sequence: u64, line: &str) -> Vec<u64> {
    let mut effects = Effects::default();
    let call = Call::parse(line.as_bytes()).expect(line);
    let id = RequestId { connection: 1, sequence };
    let now = Time(Duration::from_secs(sequence));
    node.step(now, Input::Request { id, call: call.into() }, &mut effects);
    node.flush(now, &mut effects);
    let early = effects.take_early().answers;
    let late = effects.commit(&mut NullStorage).expect("nothing can fail").answers;
    early.into_iter().chain(late).map(|(request, _)| request.sequence).collect()
}

/// A wait for a key ends in each mode, even if other keys are written first.
#[test]
fn who_waits_for_a_key_hears_of_it_when_it_comes() {
    for mode in [Mode::Broadcast, Mode::Causal, Mode::Raft] {
        let mut node = founder(mode);
        let mut effects = Effects::default();
        node.step(Time::default(), Input::Start, &mut effects);
        node.flush(Time::default(), &mut effects);
        assert_eq!(answers(&mut node, 1, r#"{"id":1,"op":"wait","for":"key wanted"}"#), [0; 0]);
        assert_eq!(answers(&mut node, 2, r#"{"id":2,"op":"put","key":"other","value":""}"#), [2]);
        let mut answered =
            answers(&mut node, 3, r#"{"id":3,"op":"put","key":"wanted","value":""}"#);
        answered.sort_unstable();
        assert_eq!(answered, [1, 3], "{mode:?}");
    }
}

/// If thousands wait and one key changes, only that key and the lowest number are checked.
#[test]
fn who_waits_costs_nothing_until_it_comes() {
    let mut waits = ClientWaitConditions::default();
    for sequence in 0..10_000 {
        let conditions = [Condition::Key(key(sequence)), Condition::Revision(100 + sequence)];
        let condition = conditions[usize::from(sequence % 2 == 0)].clone();
        waits.add(
            RequestId { connection: 1, sequence },
            ConditionWaiter { id: None, condition },
            None,
        );
    }
    waits.on_change(&key(1));
    waits.on_change(&key(20_001));
    let checks = Cell::new(0);
    let come = waits.take_satisfied(|condition| {
        checks.set(checks.get() + 1);
        matches!(condition, Condition::Key(_) | Condition::Revision(..=100))
    });
    assert_eq!(come, [Condition::Key(key(1)), Condition::Revision(100)]);
    assert_eq!(checks.get(), 3);
}

use distdb_protocol::sizes::VALUE_BYTES_MAX;
use distdb_protocol::value::Value;

use super::*;
use crate::kv::outcome::OpOutcome;

fn tag(client: u128) -> Tag {
    Tag { client, seq: 1 }
}

/// X1: a client that was forgotten early would look like a new one, and its retries would be
/// executed again.
#[test]
fn a_client_is_remembered_for_its_time_whoever_else_writes() {
    let mut sessions = Sessions::default();
    let time_ms = REMEMBERED.as_secs() * 1_000;
    let mut others = 2..;
    let mut index = 0;
    let mut write = |sessions: &mut Sessions, client| {
        index += 1;
        sessions.remember(
            index,
            tag(client),
            7,
            Outcome::Put { revision: index, previous: None, lease: None },
        );
    };
    write(&mut sessions, 1);
    for other in others.by_ref() {
        sessions.tell(time_ms - 1);
        if !sessions.admits(other) {
            break;
        }
        write(&mut sessions, other);
    }
    assert_eq!(sessions.len(), CLIENTS_MAX);
    assert!(sessions.admits(1), "who is there can write more");
    assert_eq!(
        sessions.look_up(tag(1), 7),
        Known::Done(Outcome::Put { revision: 1, previous: None, lease: None })
    );
    sessions.tell(time_ms);
    assert_eq!(sessions.look_up(tag(1), 7), Known::New);
    assert!(sessions.admits(1));
    sessions.tell(2 * time_ms);
    assert_eq!(sessions.len(), CLIENTS_MAX - 1 - FORGOTTEN_AT_ONCE, "not all at once");
}

/// X1: long outcomes of other clients replace the values in an old outcome, but it stays known that
/// the write was executed, and what it changed.
#[test]
fn nothing_is_executed_twice_for_want_of_space() {
    let mut sessions = Sessions::default();
    let tag = |client, seq| Tag { client, seq };
    let previous = Value::try_from(vec![1; VALUE_BYTES_MAX]).expect("just allowed");
    let outcome = Outcome::Put { revision: 1, previous: Some(previous), lease: None };
    sessions.remember(1, tag(1, 1), 7, Outcome::Put { revision: 1, previous: None, lease: None });
    for n in 2..200 {
        sessions.remember(n, tag(2 + u128::from(n) % 3, n), 7, outcome.clone());
        assert!(sessions.bytes() <= (OUTCOMES_BYTES_MAX + 4 * CLIENT_BYTES) as u64);
    }
    assert_eq!(
        sessions.look_up(tag(1, 1), 7),
        Known::Done(Outcome::Put { revision: 1, previous: None, lease: None })
    );
    let untold = Outcome::Refused(Refused::Untold);
    assert_eq!(sessions.look_up(tag(4, 2), 7), Known::Done(untold));
    assert_eq!(sessions.look_up(tag(1, 2), 7), Known::New);
    assert_eq!(sessions.look_up(tag(2 + 199 % 3, 199), 7), Known::Done(outcome));
    let mut restored = Sessions::default();
    assert!(sessions.rows().all(|row| restored.load(row)));
    assert_eq!(restored, sessions);
}

/// X1: if the memory budget cannot hold all outcomes, it still holds each client's last one.
#[test]
fn the_last_write_of_each_client_is_remembered() {
    let mut sessions = Sessions::default();
    let previous = Value::try_from(vec![1; 75]).expect("just short");
    let outcome = Outcome::Put { revision: 1, previous: Some(previous), lease: None };
    let clients = (OUTCOMES_BYTES_MAX / OUTCOMES_MAX) as u64 / VALUELESS_BYTES_MAX + 1;
    for n in 0..clients * OUTCOMES_MAX as u64 {
        let client = u128::from(n) / OUTCOMES_MAX as u128;
        let seq = n % OUTCOMES_MAX as u64;
        sessions.remember(n + 1, Tag { client, seq }, 7, outcome.clone());
    }
    let last = OUTCOMES_MAX as u64 - 1;
    let look_up = |client, seq| sessions.look_up(Tag { client, seq }, 7);
    assert_eq!(look_up(0, last), Known::Done(outcome.clone()));
    assert_eq!(look_up(0, last - 1), Known::Forgotten);
    assert_eq!(look_up(2, 0), Known::Done(outcome.clone()));
}

/// X1, X3: a command that changed nothing is neither repeated nor reported to have taken effect.
#[test]
fn it_is_remembered_whether_something_changed() {
    let mut sessions = Sessions::default();
    let previous = Value::try_from(vec![1; 1_000]).expect("short");
    let written = Outcome::Put { revision: 1, previous: Some(previous.clone()), lease: None };
    let deleted = |deleted| {
        let results = vec![OpOutcome::Delete { deleted, previous: Some(previous.clone()) }];
        Outcome::Txn { succeeded: true, results, revision: 1 }
    };
    for (client, outcome) in (1..).zip([deleted(0), deleted(1), written]) {
        sessions.remember(client, tag(client.into()), 7, outcome);
    }
    sessions.forget_values(0, 2);
    assert!(sessions.has_values(), "no more at once than was asked for");
    sessions.forget_values(0, 2);
    let untold = Known::Done(Outcome::Refused(Refused::Untold));
    let known = [1, 2, 3].map(|client| sessions.look_up(tag(client), 7));
    let unchanged = Known::Done(Outcome::Refused(Refused::UntoldUnchanged));
    assert_eq!(known, [unchanged, untold.clone(), untold]);
}

fn put(revision: u64) -> Outcome {
    Outcome::Put { revision, previous: None, lease: None }
}

fn pass_to(sessions: &mut Sessions, log_ms: u64) {
    sessions.tell(log_ms);
    sessions.shrink_clients(usize::MAX);
    sessions.check_invariants();
}

/// X1: a paused node can deliver a copy of a write long after its client has given up.
#[test]
fn a_brief_client_shrinks_and_its_late_copy_is_not_executed() {
    let mut sessions = Sessions::default();
    let brief = tag(brief_client::id(1, 5));
    sessions.tell(999);
    sessions.remember(1, brief, 7, put(1));
    sessions.remember(2, tag(2), 7, put(2));
    pass_to(&mut sessions, 5_999);
    assert_eq!(sessions.look_up(brief, 7), Known::Done(put(1)));
    pass_to(&mut sessions, 6_000);
    assert_eq!(sessions.client_bytes(), CLIENT_BYTES as u64 + 40);

    let mut restored = Sessions::default();
    assert!(sessions.rows().all(|row| restored.load(row)));
    assert_eq!(restored, sessions);
    pass_to(&mut restored, 300_998);
    assert_eq!(restored.look_up(brief, 7), Known::Forgotten);
    assert_eq!(restored.look_up(tag(2), 7), Known::Done(put(2)), "it has promised nothing");
    pass_to(&mut restored, 330_000);
    assert!(restored.is_empty());
}

#[test]
fn a_client_that_has_shrunk_can_write_again_but_not_repeat() {
    let mut sessions = Sessions::default();
    let tag = |seq| Tag { client: brief_client::id(1, 5), seq };
    sessions.remember(1, tag(2), 7, put(1));
    pass_to(&mut sessions, 6_000);
    assert_eq!(sessions.look_up(tag(3), 7), Known::New);
    sessions.remember(2, tag(3), 7, put(2));
    pass_to(&mut sessions, 11_000);
    sessions.remember(3, tag(4), 7, put(3));
    pass_to(&mut sessions, 16_000);
    let known = [1, 2, 3].map(|seq| sessions.look_up(tag(seq), 7));
    assert_eq!(known, [Known::Forgotten, Known::Forgotten, Known::Done(put(2))]);
    assert_eq!(sessions.len(), 1);
}

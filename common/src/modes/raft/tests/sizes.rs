//! Requests at the limits of [`distdb_protocol::sizes`]. These tests encode each message as a
//! frame.

use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::keys::Put;
use distdb_protocol::ops::txn::Txn;
use distdb_protocol::sizes::{ANSWER_BYTES_MAX, RAFT_RECORD_BYTES_MAX, VALUE_BYTES_MAX};

use super::*;

fn value(byte: u8, bytes: usize) -> Value {
    Value::try_from(vec![byte; bytes]).expect("no longer than a value")
}

/// A transaction with so many puts, each of so many bytes.
fn puts(count: usize, bytes: usize) -> Request {
    let name = |n: usize| Key::try_from(format!("k{n}").as_str()).expect("a key");
    let put = |n: usize| Request::put(name(n), value(b'v', bytes));
    Request::Txn(Txn { then: (0..count).map(put).collect(), ..Txn::default() })
}

/// A line with three values of 900 KB is allowed, but was once too long for a frame between peers.
#[test]
fn what_fits_into_a_line_reaches_every_member() {
    let long = value(b'v', VALUE_BYTES_MAX);
    let conditions = Conditions { if_value: Some(long.clone()), ..Conditions::default() };
    let swap = Put { conditions, previous: true, ..Put::new(key(), long.clone()) };
    let swap = Request::Put(swap);
    let mut cluster = Cluster::led(3);
    cluster.request(1, Request::put(key(), long), None);
    for (node, kv) in [(1, puts(3, 900_000)), (2, puts(3, 900_000)), (1, swap.clone()), (2, swap)] {
        let id = cluster.request_kv(node, kv, None);
        cluster.settle();
        cluster.beat(1);
        assert!(matches!(cluster.answer(id), Some(Answer::Reply(_, Ok(_)))), "node {node}");
    }
    assert_eq!(cluster.node(3).state().revision, 6);
}

#[test]
fn what_is_longer_than_an_entry_is_refused_and_not_done() {
    let mut cluster = Cluster::led(3);
    for node in [1, 2] {
        let id = cluster.request_kv(node, puts(5, VALUE_BYTES_MAX), None);
        let failure = cluster.failure(id);
        assert_eq!((failure.code, failure.applied), (ErrorCode::TooLarge, Some(Applied::No)));
    }
}

/// A new leader has thousands of waiting writes, and accepts them all in one step.
#[test]
fn a_long_batch_has_several_records() {
    let mut cluster = Cluster::of(1);
    let long = value(b'v', VALUE_BYTES_MAX);
    let put = |sequence| {
        let id = RequestId { connection: 1, sequence };
        Input::Request { id, call: Call::new(Request::put(key(), long.clone())).into() }
    };
    cluster.step_all(1, (1..=20).map(put).collect());
    let length = |record: &Record| postcard::to_stdvec(record).expect("sized").len();
    let lengths: Vec<usize> = cluster.disks[&1].0.iter().map(length).collect();
    assert!(lengths.iter().all(|length| *length <= RAFT_RECORD_BYTES_MAX + 64), "{lengths:?}");
    cluster.restart(1);
    assert_eq!(cluster.node(1).state().revision, 21);
}

/// A leader that is cut off accepts a limited number of writes. Those that are later removed from
/// its log do not count forever.
#[test]
fn a_leader_that_was_cut_off_with_a_full_log_takes_writes_again() {
    let mut cluster = Cluster::led(3);
    let long = value(b'v', VALUE_BYTES_MAX);
    let put = |sequence| {
        let id = RequestId { connection: 9, sequence };
        Input::Request { id, call: Call::new(Request::put(key(), long.clone())).into() }
    };
    cluster.step_all(1, (1..=70).map(put).collect());
    let last = RequestId { connection: 9, sequence: 70 };
    assert_eq!(cluster.failure(last).code, ErrorCode::Overloaded);
    let id = |sequence| RequestId { connection: 9, sequence };
    cluster.step_all(1, (1..=70).map(|n| Input::Abandoned(id(n))).collect());
    cluster.pool.clear();
    cluster.elect_among(2, &[2, 3]);
    cluster.beat(2);
    cluster.beat(2);
    cluster.elect(1);
    cluster.beat(1);
    let id = cluster.put(1, "v", None);
    cluster.settle();
    assert!(
        matches!(cluster.answer(id), Some(Answer::Reply(_, Ok(_)))),
        "{:?}",
        cluster.answer(id)
    );
}

/// In JSON, control characters take six times as much space as in the value.
#[test]
fn what_a_txn_reads_fits_into_an_answer() {
    for count in [1, 2, 3, 8] {
        let mut cluster = Cluster::of(1);
        let name = |n: usize| Key::try_from(format!("k{n}").as_str()).expect("a key");
        for n in 0..count {
            cluster.request(1, Request::put(name(n), value(1, VALUE_BYTES_MAX / count)), None);
        }
        let then = (0..count).map(|n| Request::get(name(n), None)).collect();
        let id = cluster.request_kv(1, Request::Txn(Txn { then, ..Txn::default() }), None);
        let Some(Answer::Reply(_, outcome)) = cluster.answer(id) else { panic!("no answer") };
        match outcome {
            Ok(reply @ Reply::Txn(_)) => {
                let line = serde_json::to_vec(reply).expect("it serializes");
                assert!(line.len() < ANSWER_BYTES_MAX, "{count} of {} bytes", line.len());
            }
            Ok(other) => panic!("{other:?}"),
            Err(failure) => assert_eq!(failure.code, ErrorCode::TooLarge, "{count}"),
        }
    }
}

/// The space for an entry is calculated from the size that it reports.
#[test]
fn an_entry_takes_no_more_than_it_says() {
    let stamp = distdb_protocol::term::Stamp { log_ms: u64::MAX, unix_ms: u64::MAX };
    let command = |bytes: usize| Payload::Written { stamp, command: vec![7; bytes].into() };
    let ids = (0..60).map(|n| (u64::MAX - n, format!("{n:063}").parse().expect("a name")));
    let grown = ids.fold(voters_up_to(3), |before, (id, name)| {
        before
            .after(&Change::Add {
                node: NodeId(id),
                name,
                key: Default::default(),
                is_observer: false,
            })
            .expect("it is new")
    });
    let shrunk = (0..30).fold(grown.clone(), |before, n| {
        before.after(&Change::Remove(NodeId(u64::MAX - n))).expect("it is there")
    });
    let configuration = |all| Payload::Configuration(Box::new(all));
    let payloads = [Payload::Noop, command(0), command(1_000_000), configuration(grown)];
    for payload in payloads.into_iter().chain([configuration(shrunk)]) {
        let entry = Entry { term: Term(u64::MAX), payload };
        let taken = postcard::to_stdvec(&entry).expect("sized").len();
        assert!(taken <= entry.bytes(), "{taken} > {}", entry.bytes());
    }
}

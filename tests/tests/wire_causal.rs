//! Pins the encoding of causal mode, between peers and in the log. Postcard is positional, so these
//! bytes may change only together with `hello::PROTOCOL` and the file formats.

use std::sync::Arc;

use common::modes::causal::message::{Ack, Beat, Message, SyncChunk};
use common::modes::causal::record::{Record, Step};
use common::node::Message as NodeMessage;
use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_protocol::value::Value;
use distdb_store::causal::hybrid::Timestamp;
use distdb_store::causal::patch::{Cursor, Patch};
use distdb_store::causal::version::Version;
use distdb_store::causal::write::{Tagged, Write};
use distdb_store::hash_tree::{Bucket, BucketSet};
use distdb_store::kv::command::Tag;
use distdb_store::kv::outcome::Outcome;

fn hex<T: serde::Serialize>(value: &T) -> String {
    let bytes = postcard::to_stdvec(value).expect("no unsized part");
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The bytes are these, and these are read as the message.
fn assert_message(message: Message, expected: &str) {
    let message = NodeMessage::Causal(message);
    assert_eq!(hex(&message), expected.replace(' ', ""), "{message:?}");
    let bytes = postcard::to_stdvec(&message).expect("no unsized part");
    assert_eq!(postcard::from_bytes(&bytes), Ok(message));
}

fn dot(node: u64, counter: u64) -> Dot {
    Dot { node: NodeId(node), counter }
}

fn key() -> Key {
    Key::try_from("k").expect("a key")
}

fn write() -> Write {
    let tag = Tag { client: 1, seq: 2 };
    Write {
        dot: dot(7, 300),
        past: vec![dot(8, 1)],
        lamport: 5,
        time: Timestamp::of_ms(1),
        key: key(),
        replaces: vec![dot(7, 2)],
        value: Some(Value::try_from(b"v".to_vec()).expect("short")),
        created: 3,
        actor: None,
        writes: 4,
        request: Some(Tagged {
            tag,
            hash: 6,
            outcome: Outcome::Put { revision: 5, previous: None, lease: None },
        }),
    }
}

fn ack() -> Ack {
    let clock: VectorClock = [dot(7, 300), dot(8, 1)].into_iter().collect();
    Ack { clock, beyond: vec![dot(8, 3)] }
}

const WRITE: &str = "07ac02 010801 05 808004 016b 010702 010176 03 04 01 010206 00050000 00";
const ACK: &str = "02 07ac02 0801 01 0803";

#[test]
fn links_keep_their_bytes() {
    let writes = vec![Arc::new(write())];
    assert_message(Message::Writes { writes, is_urgent: true }, &format!("020001{WRITE}01"));
    assert_message(Message::Ack(ack()), &format!("0201{ACK}"));
    let hears = vec![(NodeId(8), 300)];
    let beat =
        Beat { ack: ack(), wall_ms: 300, ready: true, number: 4, hears, hash: 9, disk_full: true };
    assert_message(Message::Beat(beat), &format!("0202{ACK}ac020104 0108ac02 0901"));
    assert_message(Message::Want(ack()), &format!("0203{ACK}"));
    assert_message(Message::Behind, "0204");
}

#[test]
fn state_transfers_keep_their_bytes() {
    let session = 3;
    assert_message(Message::SyncAsk { session }, "020503");
    let clock = ack().clock;
    let tops = vec![1, 300];
    let tree = Message::SyncTree { session, clock, lamport: 5, tops };
    assert_message(tree, "020603 0207ac020801 05 0201ac02");
    assert_message(Message::SyncBranches { session, branches: vec![0, 255] }, "0207030200ff");
    let leaves = vec![(255, vec![1]), (0, Vec::new())];
    assert_message(Message::SyncLeaves { session, leaves }, "02080302ff01010000");
    let cursor = Some(Cursor { key: key(), dot: dot(7, 300) });
    let fetch = Message::SyncFetch { session, buckets: None, after: cursor.clone() };
    assert_message(fetch, "02090300 01016b07ac02");
    let version = Version::of(&write()).expect("it has a value");
    let entries = vec![(key(), version)];
    let chunk = SyncChunk { session, after: None, entries, last: cursor };
    let expected = "020a03 00 01 016b 07ac02 05 808004 03 04 0176 01016b07ac02";
    assert_message(Message::SyncChunk(chunk), expected);
    assert_message(Message::SyncRefused { session }, "020b03");
}

#[test]
fn a_set_of_buckets_is_a_bitmap() {
    let mut set = BucketSet::default();
    set.insert(Bucket(9));
    let bytes = postcard::to_stdvec(&set).expect("no unsized part");
    assert_eq!((bytes.len(), &bytes[..5]), (8_194, [0x80, 0x40, 0, 2, 0].as_slice()));
}

#[test]
fn records_keep_their_bytes() {
    let record = |steps| hex(&Record { position: 300, log_ms: 9, steps });
    let version = Version::of(&write()).expect("it has a value");
    let theirs = ack().clock;
    let lamport = 5;
    let steps = vec![
        Step::Apply(Arc::new(write())),
        Step::BeginSync { theirs, lamport },
        Step::Stage(Patch { gone: vec![(key(), dot(7, 2))], added: vec![(key(), version)] }),
        Step::EndSync,
        Step::Ready,
    ];
    let expected = format!(
        "ac0209 05 00{WRITE} 010207ac02080105 02 01016b0702 01016b07ac0205808004 0304 0176 03 04"
    );
    assert_eq!(record(steps), expected.replace(' ', ""));
}

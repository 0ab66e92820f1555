//! Pins the encoding of peer messages. Postcard is positional: moving a field, or adding a variant
//! anywhere but at the end, changes what an older node reads. These bytes may change only together
//! with `hello::PROTOCOL`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use common::cluster::hello::{Hello, Purpose};
use common::cluster::limits::{Announced, MemberLimits};
use common::cluster::members::{Member, Members};
use common::cluster::probing::{Probe, Rumor};
use common::cluster::upgrade::Exposure;
use common::config::{SocketAudience, StorageLimits};
use common::modes::broadcast::doubt::Doubt;
use common::modes::broadcast::message::{
    self, ComparisonReport, Heard, Heartbeat, RepairChunk, RepairChunkId, RepairContent,
    RepairMessage, RepairQuery, RepairRequest, RoundOutcome, SyncChunk,
};
use common::node::Message;
use common::node::notices::{Faults, Notice};
use common::peer::frame::{self, FrameError, Kind};
use distdb_protocol::clock::version::Version;
use distdb_protocol::identity::{ClusterId, Incarnation, InvitationId, NodeId};
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::sizes::FRAME_BYTES_MAX;
use distdb_protocol::value::Value;
use distdb_store::broadcast::{CopyHashes, Entry, Write};
use distdb_store::hash_tree::Bucket;
use proptest::prelude::*;

/// The message's frame is these bytes, and these bytes are its frame.
fn assert_wire(message: message::Message, hex: &str) {
    let message = Message::Broadcast(message);
    let mut bytes = Vec::new();
    frame::encode(&message, &mut bytes);
    assert_eq!(to_hex(&bytes), hex.replace([' ', '\n'], ""), "{message:?}");
    let frame = frame::decode(&bytes, FRAME_BYTES_MAX).expect("sound").expect("whole");
    assert_eq!(frame.message(), Ok(message));
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn version(clock: u64, node: u64) -> Version {
    Version { clock, node: NodeId(node), incarnation: Incarnation(2) }
}

fn write(value: Option<&'static [u8]>) -> Write {
    let value = value.map(|value| Value::try_from(Bytes::from_static(value)).expect("short"));
    let entry = Entry { version: version(300, 7), created: 299, writes: 3, value };
    Write { key: Key::try_from("k").expect("a key"), entry }
}

fn member(id: u64, name: &str, epoch: u64) -> Member {
    let address = format!("{name}:7101");
    Member {
        id: NodeId(id),
        name: name.parse().expect("a name"),
        address,
        epoch,
        keys: Default::default(),
    }
}

#[test]
fn a_put_keeps_its_bytes() {
    assert_wire(
        message::Message::Write { number: 5, write: write(Some(b"v")) },
        "15000000 a8b94f86 0102 0000 05 016b ac0207 02 ab02 03 010176",
    );
}

/// From cluster version 2 on.
#[test]
fn a_probe_has_these_bytes() {
    let rumors = vec![
        Rumor::Overdue { node: NodeId(7), silent_ms: 300 },
        Rumor::Silent(NodeId(8)),
        Rumor::MissedBy(NodeId(9)),
    ];
    let probe = Message::Probe(Probe { number: 2, answers: 1, state: 5, is_deaf: true, rumors });
    let bytes = [3, 2, 1, 5, 1, 3, 0, 7, 0xac, 2, 1, 8, 2, 9];
    assert_eq!(postcard::to_stdvec(&probe).expect("no unsized part"), bytes);
    assert_eq!(postcard::from_bytes(&bytes), Ok(probe));
}

#[test]
fn notices_keep_their_bytes() {
    let limits = StorageLimits {
        history_bytes: 1,
        history_events: 2,
        quota_bytes: Some(3),
        memory_bytes: 4,
        is_quota_default: true,
        is_history_default: false,
    };
    let announced = Announced { node: NodeId(7), epoch: 8, limits };
    let socket = SocketAudience { group: Some("g".to_owned()), is_open: false };
    let faults = Faults { is_diverged: true, unknown_secret: Some(InvitationId(5)) };
    for (notice, hex) in [
        (Notice::Faults(faults), "0400 01 0105"),
        (Notice::Stopped(Default::default()), "0401 00"),
        (Notice::Exposure(Exposure { socket, has_guarded_gateway: true }), "0402 010167 00 01"),
        (
            Notice::Limits(MemberLimits([("n".parse().expect("a name"), announced)].into())),
            "0403 01 016e 0708 01020103040100",
        ),
    ] {
        let bytes = postcard::to_stdvec(&Message::Notice(notice)).expect("no unsized part");
        assert_eq!(to_hex(&bytes), hex.replace(' ', ""));
    }
}

#[test]
fn a_deletion_keeps_its_bytes() {
    assert_wire(
        message::Message::Write { number: 5, write: write(None) },
        "13000000 3c5d9e70 0102 0000 05 016b ac0207 02 ab02 03 00",
    );
}

#[test]
fn a_heartbeat_keeps_its_bytes() {
    let doubt = Some(Doubt { node: NodeId(7), incarnation: Incarnation(2) });
    let beat = Heartbeat {
        number: 5,
        clock: 300,
        ready: true,
        members: 0x0102_0304_0506_0708,
        mesh: 9,
        disk_full: true,
        doubt,
    };
    assert_wire(
        message::Message::Heartbeat(beat),
        "1a000000 0d8dd47d 0102 0001 05 ac02 01 888e98a8c0e0808101 09 01 010702",
    );
}

#[test]
fn a_heartbeat_with_a_comparison_keeps_its_bytes() {
    let beat = Heartbeat {
        number: 5,
        clock: 300,
        ready: true,
        members: 8,
        mesh: 9,
        disk_full: false,
        doubt: None,
    };
    let hashes = CopyHashes { values: 6, tombstones: 7 };
    let outcome = Some(RoundOutcome { round: 3, hashes, clock: 299, members: Some(8) });
    let report = ComparisonReport { hashes, is_repairing: false, round: 4, is_open: true, outcome };
    assert_wire(
        message::Message::Compare(beat, report),
        "1d000000 4b7b517e 0102 0008 05 ac02 01 08 09 00 00 0607 00 04 01 01 03 0607 ab02 0108",
    );
}

#[test]
fn members_keep_their_bytes() {
    let mut members = merged([member(1, "a", 1), member(u64::MAX, "b", 2)]);
    members.remove(NodeId(3));
    assert_wire(
        message::Message::Members(members),
        &format!(
            "72000000 bf235793 0102 0002 02 0161 01 0161 06613a37313031 01 {key} 00 \
             0162 ffffffffffffffffff01 0162 06623a37313031 02 {key} 00 01 0301 00",
            key = "00".repeat(32)
        ),
    );
}

#[test]
fn a_sync_request_keeps_its_bytes() {
    let after = Some(Key::try_from("k").expect("a key"));
    let message = message::Message::SyncRequest { session: 1, chunk: 2, after };
    assert_wire(message, "0d000000 a3771360 0102 0003 01 02 01016b");
}

#[test]
fn a_sync_chunk_keeps_its_bytes() {
    let heard = Heard { incarnation: Incarnation(2), number: 5, missed: 1 };
    let chunk = SyncChunk {
        session: 1,
        chunk: 0,
        clock: 300,
        heard: BTreeMap::from([(NodeId(7), heard)]),
        connected: BTreeMap::from([(NodeId(7), Incarnation(2))]),
        entries: vec![write(Some(b"v")), write(None)],
        done: true,
    };
    assert_wire(
        message::Message::SyncChunk(chunk),
        "2c000000 1dd16e7c 0102 0004 01 00 ac02 0107020501 010702 \
         02 016bac020702ab0203010176 016bac020702ab020300 01",
    );
}

#[test]
fn a_refusal_keeps_its_bytes() {
    assert_wire(message::Message::SyncRefused { session: 300 }, "0a000000 447129ea 0102 0005 ac02");
}

#[test]
fn a_version_keeps_its_bytes() {
    let bytes = postcard::to_stdvec(&message::Message::Version(2)).expect("two numbers");
    assert_eq!(to_hex(&bytes), "0702");
}

/// From release 0.7.0 on.
#[test]
fn the_messages_of_a_repair_keep_their_bytes() {
    let id = RepairChunkId { session: 1, chunk: 2 };
    let key = || Some(Key::try_from("k").expect("a key"));
    let request = |differing, query| RepairMessage::Request(RepairRequest { id, differing, query });
    let chunk = |content| RepairMessage::Chunk(RepairChunk { id, clock: 300, content });
    let heard = [(NodeId(7), Heard { incarnation: Incarnation(2), number: 5, missed: 1 })].into();
    let cases = [
        (request(vec![], RepairQuery::Branches), "00 0102 00 00"),
        (request(vec![], RepairQuery::Leaves(vec![3, 255])), "00 0102 00 01 0203ff"),
        (
            request(vec![(Bucket(300), 9)], RepairQuery::Entries { after: key() }),
            "00 0102 01ac0209 02 01016b",
        ),
        (
            chunk(RepairContent::Branches { heard, hashes: vec![(255, 9)] }),
            "01 0102 ac02 00 0107020501 01ff09",
        ),
        (
            chunk(RepairContent::Leaves { through: 255, hashes: vec![(Bucket(300), 9)] }),
            "01 0102 ac02 01 ff 01ac0209",
        ),
        (
            chunk(RepairContent::Entries { entries: vec![write(None)], continues_after: key() }),
            "01 0102 ac02 02 01016bac020702ab020300 01016b",
        ),
        (RepairMessage::Poll(id), "02 0102"),
        (RepairMessage::Status { id, is_queued: true }, "03 0102 01"),
        (RepairMessage::End { session: 300 }, "04 ac02"),
    ];
    for (repair, hex) in cases {
        let message = message::Message::Repair(repair);
        let bytes = postcard::to_stdvec(&message).expect("no unsized part");
        assert_eq!(to_hex(&bytes), format!("09{}", hex.replace(' ', "")));
        assert!(message.is_plausible());
        assert_eq!(postcard::from_bytes(&bytes), Ok(message));
    }
}

#[test]
fn a_repair_with_impossible_contents_is_not_plausible() {
    let id = RepairChunkId::default();
    let chunk = |clock, content| RepairMessage::Chunk(RepairChunk { id, clock, content });
    let mut late = write(None);
    late.entry.version.clock = u64::MAX;
    let binary = Key::from_bytes(&[255]).ok();
    let query = RepairQuery::Entries { after: binary };
    for repair in [
        chunk(u64::MAX, RepairContent::Leaves { through: 0, hashes: Vec::new() }),
        chunk(1, RepairContent::Branches { heard: BTreeMap::new(), hashes: vec![(0, 1); 257] }),
        chunk(1, RepairContent::Entries { entries: vec![late], continues_after: None }),
        RepairMessage::Request(RepairRequest { id, differing: Vec::new(), query }),
    ] {
        assert!(!message::Message::Repair(repair).is_plausible());
    }
}

/// The hello is JSON, for it must be understood before versions are agreed upon.
#[test]
fn a_hello_keeps_its_text() {
    let hello = Hello {
        protocol_min: 1,
        protocol_max: 1,
        keys: Default::default(),
        cluster: Some(ClusterId(0xc1)),
        incarnation: Incarnation(2),
        epoch: 3,
        mode: Mode::Raft,
        purpose: Purpose::Snapshot,
        heartbeat: Duration::from_millis(100),
        clock: 9,
        protocol_newest: None,
        repairs_incrementally: false,
        ..Hello::new(NodeId(7), "a".parse().expect("a name"), "a:7101".to_owned())
    };
    let mut bytes = Vec::new();
    frame::encode_json(Kind::Hello, &hello, &mut bytes);
    let frame = frame::decode(&bytes, FRAME_BYTES_MAX).expect("sound").expect("whole");
    assert_eq!(
        std::str::from_utf8(frame.payload),
        Ok(concat!(
            r#"{"protocol_min":1,"protocol_max":1,"cluster":"00000000000000c1","#,
            r#""node":"0000000000000007","name":"a","keys":{"current":["#,
            "0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0",
            r#"],"next":null},"address":"a:7101","incarnation":2,"epoch":3,"#,
            r#""mode":"raft","purpose":"snapshot","heartbeat":{"secs":0,"nanos":100000000},"clock":9}"#,
        ))
    );
    assert_eq!(frame.json(), Ok(hello));
}

#[test]
fn a_clock_keeps_its_bytes() {
    let mut bytes = Vec::new();
    // A released node reads only the clock of a frame that also has the last backup.
    frame::encode_stamp(300, postcard::from_bytes(&[7, 9]).ok(), &mut bytes);
    assert_eq!(bytes[8..], [1, Kind::Clock as u8, 0xac, 0x02, 7, 9]);
    let frame = frame::decode(&bytes, 64).expect("sound").expect("complete");
    assert_eq!(frame.message(), Ok(300_u64));
    bytes.clear();
    frame::encode_clock(300, &mut bytes);
    assert_eq!(bytes[8..], [1, Kind::Clock as u8, 0xac, 0x02]);
    let frame = frame::decode(&bytes, FRAME_BYTES_MAX).expect("sound").expect("whole");
    assert_eq!((frame.kind, frame.message()), (Kind::Clock, Ok(300_u64)));
}

fn keys() -> impl Strategy<Value = Key> {
    "[a-z/ü]{1,20}".prop_map(|text| Key::try_from(text.as_str()).expect("a key"))
}

fn writes() -> impl Strategy<Value = Write> {
    let value = prop::option::of(prop::collection::vec(any::<u8>(), 0..50));
    (keys(), any::<[u64; 5]>(), value).prop_map(|(key, numbers, value)| {
        let [clock, node, incarnation, created, writes] = numbers;
        let version = Version { clock, node: NodeId(node), incarnation: Incarnation(incarnation) };
        let value = value.map(|bytes| Value::try_from(bytes).expect("short"));
        Write { key, entry: Entry { version, created, writes, value } }
    })
}

fn all_members() -> impl Strategy<Value = Vec<Member>> {
    // Few names and ids, so that records of one name meet.
    let one = (0_u64..4, "[ab]{1,2}", 0_u64..4, 0_u16..3);
    let one = one.prop_map(|(id, name, epoch, port)| Member {
        address: format!("h:{}", port + 1),
        ..member(id, &name, epoch)
    });
    prop::collection::vec(one, 0..8)
}

fn chunks() -> impl Strategy<Value = SyncChunk> {
    let heard = any::<[u64; 3]>().prop_map(|[incarnation, number, missed]| Heard {
        incarnation: Incarnation(incarnation),
        number,
        missed,
    });
    let ids = || any::<u64>().prop_map(NodeId);
    let heard = prop::collection::btree_map(ids(), heard, 0..4);
    let incarnations = any::<u64>().prop_map(Incarnation);
    let connected = prop::collection::btree_map(ids(), incarnations, 0..4);
    let entries = prop::collection::vec(writes(), 0..8);
    (any::<[u64; 3]>(), heard, connected, entries, any::<bool>()).prop_map(
        |([session, chunk, clock], heard, connected, entries, done)| SyncChunk {
            session,
            chunk,
            clock,
            heard,
            connected,
            entries,
            done,
        },
    )
}

fn messages() -> impl Strategy<Value = message::Message> {
    prop_oneof![
        (any::<u64>(), writes())
            .prop_map(|(number, write)| message::Message::Write { number, write }),
        (any::<[u64; 4]>(), any::<[bool; 3]>()).prop_map(
            |(numbers, [ready, disk_full, doubts])| {
                let [number, clock, members, mesh] = numbers;
                let doubt = Doubt { node: NodeId(mesh), incarnation: Incarnation(number) };
                let doubt = doubts.then_some(doubt);
                let beat = Heartbeat { number, clock, ready, members, mesh, disk_full, doubt };
                message::Message::Heartbeat(beat)
            }
        ),
        all_members().prop_map(|all| message::Message::Members(merged(all))),
        (any::<u64>(), any::<u64>(), prop::option::of(keys())).prop_map(
            |(session, chunk, after)| message::Message::SyncRequest { session, chunk, after }
        ),
        chunks().prop_map(message::Message::SyncChunk),
        any::<u64>().prop_map(|session| message::Message::SyncRefused { session }),
    ]
}

fn merged(records: impl IntoIterator<Item = Member>) -> Members {
    let mut members = Members::default();
    for record in records {
        members.merge(record);
    }
    members
}

proptest! {
    /// Messages in one stream come out as they went in, however the bytes are cut.
    #[test]
    fn messages_survive_the_wire(sent in prop::collection::vec(messages(), 1..5), cut: prop::sample::Index) {
        let sent: Vec<Message> = sent.into_iter().map(Message::Broadcast).collect();
        let mut bytes = Vec::new();
        for message in &sent {
            frame::encode(message, &mut bytes);
        }
        let cut = cut.index(bytes.len());
        let mut received = Vec::new();
        let mut read = 0;
        for end in [cut, bytes.len()] {
            while let Some(frame) = frame::decode(&bytes[read..end], FRAME_BYTES_MAX)? {
                prop_assert_eq!(frame.kind, Kind::Message);
                received.push(frame.message::<Message>()?);
                read += frame.length;
            }
        }
        prop_assert_eq!(received, sent);
        prop_assert_eq!(read, bytes.len());
    }

    /// A payload cut short is no message, and no reason to stop.
    #[test]
    fn a_shortened_payload_is_refused(sent in messages(), cut: prop::sample::Index) {
        let mut bytes = Vec::new();
        frame::encode(&Message::Broadcast(sent), &mut bytes);
        let frame = frame::decode(&bytes, FRAME_BYTES_MAX)?.expect("whole");
        let payload = &frame.payload[..cut.index(frame.payload.len())];
        let short = frame::Frame { payload, ..frame };
        prop_assert_eq!(short.message::<Message>(), Err(FrameError::Payload));
    }

    /// Gossip may come in any order, any grouping, and any number of times.
    #[test]
    fn members_merge_in_any_order(
        (records, shuffled) in all_members().prop_flat_map(|r| (Just(r.clone()), Just(r).prop_shuffle())),
        split: prop::sample::Index,
    ) {
        let once = merged(records.clone());
        prop_assert_eq!(&once, &merged(shuffled.iter().cloned()));
        prop_assert_eq!(&once, &merged(records.iter().chain(&shuffled).cloned()));
        let (left, right) = records.split_at(split.index(records.len() + 1));
        let grouped = merged(right.iter().cloned());
        let grouped = merged(grouped.iter().cloned().chain(left.iter().cloned()));
        prop_assert_eq!(once.hash(), grouped.hash());
        prop_assert_eq!(once, grouped);
    }
}

//! What somebody can do who reaches the port for peers, and is no member: ask to join, and nothing
//! else.

mod kinds;

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use common::cluster::hello::{Hello, PROTOCOL, Purpose, Refused};
use common::cluster::joining::{Probe, Reception};
use common::identity::{ClusterId, Incarnation, NodeId};
use common::modes::Mode;
use common::ops::request::Request;
use common::ops::status::{Members, Status};
use common::peer::frame::{self, Kind};
use common::sizes::FRAME_BYTES_MAX;
use tests::cluster::LocalCluster;

use kinds::STRANGER;

fn hello(cluster: Option<ClusterId>, purpose: Purpose) -> Hello {
    Hello {
        protocol_min: PROTOCOL,
        protocol_max: PROTOCOL,
        cluster,
        node: STRANGER,
        name: "stranger".parse().expect("a name"),
        address: "127.0.0.1:1".to_owned(),
        incarnation: Incarnation(1),
        epoch: 1,
        mode: Mode::Raft,
        purpose,
        heartbeat: Duration::from_millis(100),
        clock: 1 << 40,
    }
}

fn json(kind: Kind, what: &impl serde::Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::encode_json(kind, what, &mut bytes);
    bytes
}

/// Says all that, and hears until the other side hangs up.
fn tell(address: &str, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).expect("it listens");
    // It may hang up amid this, and then what it said before may be lost as well.
    let _ = stream.write_all(bytes);
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    answer
}

/// What a node is that nobody has done anything to.
fn looks(cluster: &LocalCluster, node: usize) -> String {
    let mut client = cluster.client(node);
    let Status { state_hash, term, role, last_index, revision, .. } = client.status();
    let members: Members = client.ask(Request::Members).expect("it tells");
    format!("{state_hash}, {role} in term {term}, {last_index}, {revision}, {members:?}")
}

fn cluster_id(cluster: &LocalCluster) -> ClusterId {
    cluster.client(0).status().cluster.expect("it has founded one")
}

/// Also who knows the cluster's id: every message of every mode, for whatever he says that he has
/// come.
#[test]
fn a_stranger_changes_nothing_and_is_told_nothing() {
    for mode in [Mode::Raft, Mode::Broadcast] {
        let mut cluster = LocalCluster::start(1, mode);
        cluster.client(0).put("key", "secret").expect("it serves");
        let (address, id) = (cluster.address(0), cluster_id(&cluster));
        let before = looks(&cluster, 0);
        let messages = kinds::all();
        for known in [None, Some(id)] {
            for purpose in [Purpose::Messages, Purpose::Snapshot] {
                for message in &messages {
                    let mut bytes = json(Kind::Hello, &hello(known, purpose));
                    frame::encode_clock(1 << 40, &mut bytes);
                    frame::encode(message, &mut bytes);
                    expect_refusal(&tell(&address, &bytes), message);
                }
            }
        }
        for message in &messages {
            let mut bytes = Vec::new();
            frame::encode(message, &mut bytes);
            assert!(tell(&address, &bytes).is_empty(), "without a hello: {message:?}");
        }
        assert!(tell(&address, &json(Kind::Probe, &Probe { node: STRANGER })).is_empty());
        assert_eq!(cluster.ended_unasked(0), None);
        assert_eq!(looks(&cluster, 0), before, "{mode:?}");
    }
}

/// The answer is one refusal, if it has not got lost.
fn expect_refusal(answer: &[u8], to: &common::node::Message) {
    if answer.is_empty() {
        return;
    }
    let frame = frame::decode(answer, FRAME_BYTES_MAX).expect("sound").expect("whole");
    assert_eq!((frame.kind, frame.length), (Kind::Refused, answer.len()), "{to:?}");
    let refused: Refused = frame.json().expect("a refusal");
    let reason = "it is not a member and has to join first".to_owned();
    assert_eq!(refused, Refused { reason, removed: None });
}

/// Who asks to join, and can't be reached where he says, learns nothing of the cluster; and what he
/// says beside it is not heard.
#[test]
fn who_asks_to_join_is_told_of_the_cluster_when_he_is_a_member() {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let before = looks(&cluster, 0);
    for message in kinds::all() {
        let mut bytes = json(Kind::Hello, &hello(None, Purpose::Join));
        frame::encode(&message, &mut bytes);
        let answer = tell(&cluster.address(0), &bytes);
        if answer.is_empty() {
            continue; // The rest of what was sent has cut it off.
        }
        let frame = frame::decode(&answer, FRAME_BYTES_MAX).expect("sound").expect("whole");
        assert_eq!(frame.length, answer.len(), "one answer");
        match frame.json_of(Kind::Reception).expect("an answer to who wants to join") {
            Reception::Wait | Reception::Refused { .. } | Reception::Removed => {}
            Reception::Welcome(welcome) => panic!("nobody is at that address: {welcome:?}"),
        }
    }
    assert_eq!(looks(&cluster, 0), before);
}

/// He may have joined another cluster meanwhile.
#[test]
fn who_has_hung_up_before_he_was_heard_does_not_join() {
    let mut cluster = LocalCluster::start(1, Mode::Broadcast);
    let (address, before) = (cluster.address(0), looks(&cluster, 0));
    cluster.pause(0);
    let mut stream = TcpStream::connect(&address).expect("the kernel answers");
    stream.write_all(&json(Kind::Hello, &hello(None, Purpose::Join))).expect("it is short");
    drop(stream);
    cluster.resume(0);
    // Who comes later is heard later.
    tell(&address, &json(Kind::Hello, &hello(None, Purpose::Messages)));
    assert_eq!(looks(&cluster, 0), before);
}

/// Whoever looks at it is late: it has joined another cluster than his.
#[test]
fn who_has_a_cluster_does_not_say_that_he_wants_to_join() {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let node = cluster.client(0).status().id;
    assert!(tell(&cluster.address(0), &json(Kind::Probe, &Probe { node })).is_empty());
}

/// Ids can be copied. The member lives, so it keeps its link and its address.
#[test]
fn who_takes_the_id_of_a_living_member_does_not_end_its_link() {
    let cluster = LocalCluster::start(2, Mode::Raft);
    let id = Some(cluster_id(&cluster));
    let ids: Vec<NodeId> = (0..2).map(|node| cluster.client(node).status().id).collect();
    // The one with the smaller id is who dials: a link in its name is taken at once.
    let (smaller, larger) = if ids[0] < ids[1] { (0, 1) } else { (1, 0) };
    let before = (looks(&cluster, larger), links_lost(&cluster, larger));
    for purpose in [Purpose::Messages, Purpose::Join] {
        let name = cluster.name(smaller).parse().expect("a name");
        let twin = Hello { node: ids[smaller], name, epoch: 1 << 20, ..hello(id, purpose) };
        let mut bytes = json(Kind::Hello, &twin);
        frame::encode(&kinds::all()[0], &mut bytes);
        tell(&cluster.address(larger), &bytes);
    }
    assert_eq!((looks(&cluster, larger), links_lost(&cluster, larger)), before);
}

fn links_lost(cluster: &LocalCluster, node: usize) -> usize {
    cluster.logged(node).matches("connection lost").count()
}

/// Connections that say nothing have a bound, and the oldest of them makes room.
#[test]
fn who_says_nothing_shuts_out_nobody() {
    let mut cluster = LocalCluster::start(1, Mode::Raft);
    let address = cluster.address(0);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            // A test that fails ends, too.
            let mut silent = VecDeque::new();
            for _ in 0..8_000 {
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
                silent.extend(TcpStream::connect(&address));
                if silent.len() > 500 {
                    silent.pop_front();
                }
                thread::park_timeout(Duration::from_millis(5));
            }
        });
        cluster.add();
        cluster.wait_voters(2);
        is_over.store(true, Ordering::Relaxed);
    });
}

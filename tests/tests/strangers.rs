//! A non-member that reaches the peer port can ask to join, and can do nothing else.

mod kinds;
#[path = "../../distdbd/src/tls.rs"]
#[expect(dead_code, reason = "a stranger has no secret to prove")]
mod tls;

use std::collections::{BTreeMap, VecDeque};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bytes::BytesMut;
use common::cluster::hello::{Hello, Purpose, Refused};
use common::cluster::joining::{Application, Claim, Decision, Reception, Welcome};
use common::cluster::members::Member;
use common::peer::frame::{self, Kind};
use distdb_protocol::identity::{ClusterId, Incarnation, InvitationId, Keys};
use distdb_protocol::invitation::token::Token;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::{Members, Status};
use distdb_protocol::sizes::FRAME_BYTES_MAX;
use kinds::STRANGER;
use tests::cluster::{LocalCluster, eventually};
use tls::{NodeTlsIdentity, TlsSession};

static KEY: LazyLock<NodeTlsIdentity> = LazyLock::new(tls::tests::key);

fn hello(cluster: Option<ClusterId>, purpose: Purpose) -> Hello {
    Hello {
        cluster,
        keys: Keys::of(KEY.public),
        incarnation: Incarnation(1),
        epoch: 1,
        purpose,
        heartbeat: Duration::from_millis(100),
        clock: 1 << 40,
        ..Hello::new(STRANGER, "stranger".parse().expect("a name"), "127.0.0.1:1".to_owned())
    }
}

fn json(kind: Kind, what: &impl serde::Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::encode_json(kind, what, &mut bytes);
    bytes
}

/// Says all that, and hears until the other side hangs up.
fn tell(address: &str, bytes: &[u8]) -> Vec<u8> {
    talk(TcpStream::connect(address).expect("it listens"), &KEY.dial().expect("a key"), bytes)
}

fn talk(mut stream: TcpStream, tls: &TlsSession, mut bytes: &[u8]) -> Vec<u8> {
    let mut answer = BytesMut::new();
    let mut sealed = [0; 4_096];
    loop {
        // It may hang up amid this, and then what it said before may be lost as well.
        let _ = stream.write_all(&tls.seal(std::mem::take(&mut bytes)));
        let Ok(length @ 1..) = stream.read(&mut sealed) else { return answer.to_vec() };
        tls.open(&sealed[..length], &mut answer).expect("it speaks TLS");
    }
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
        let address = cluster.address(0);
        let id = cluster_id(&cluster);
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
        assert_eq!(cluster.ended_unasked(0), None);
        assert_eq!(looks(&cluster, 0), before, "{mode:?}");
    }
}

#[test]
fn the_key_of_an_agent_does_not_pass_as_that_of_a_member() {
    let mut cluster = LocalCluster::start(1, Mode::Raft);
    let agent = cluster.add_agent("web");
    let key = std::fs::read(cluster.data_dir(agent).join("agent.key")).expect("it has one");
    let key = NodeTlsIdentity::read(&key).expect("a key");
    let before = looks(&cluster, 0);
    for purpose in [Purpose::Messages, Purpose::Snapshot, Purpose::Report, Purpose::Activity] {
        let name = cluster.name(agent).parse().expect("a name");
        let keys = Keys::of(key.public);
        let hello = Hello { name, keys, ..hello(Some(cluster_id(&cluster)), purpose) };
        let stream = TcpStream::connect(cluster.address(0)).expect("it listens");
        let answer = talk(stream, &key.dial_as_agent().expect("a key"), &json(Kind::Hello, &hello));
        assert!(!answer.is_empty());
        expect_refusal(&answer, &kinds::all()[0]);
    }
    assert_eq!(looks(&cluster, 0), before);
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
    assert_eq!(refused, Refused { reason, is_removed: false });
}

/// Even who knows all of a token but its secret.
#[test]
fn who_asks_to_join_without_the_secret_is_not_dialled() {
    for mode in [Mode::Raft, Mode::Broadcast] {
        let cluster = LocalCluster::start(1, mode);
        let token: Token = cluster.invite(0, "stranger").parse().expect("a token");
        let before = looks(&cluster, 0);
        let named = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = named.local_addr().expect("bound").to_string();
        let hello = Hello { address, ..hello(Some(token.cluster), Purpose::Join) };
        for id in [None, Some(token.invitation), Some(InvitationId(1))].repeat(10) {
            let hello = hello.clone();
            let Token { index, .. } = token.clone();
            let claim = id.map(|invitation| Claim {
                cluster: token.cluster,
                invitation,
                index,
                proof: [0; 32],
            });
            let answer =
                tell(&cluster.address(0), &json(Kind::Application, &Application { hello, claim }));
            let frame = frame::decode(&answer, FRAME_BYTES_MAX).expect("sound").expect("whole");
            let Decision { reception, proof } = frame.json().expect("a decision");
            assert!(
                matches!(reception, Reception::Wait | Reception::Refused(_)) && proof.is_none()
            );
        }
        assert_eq!(looks(&cluster, 0), before);
        named.set_nonblocking(true).expect("a socket");
        assert!(named.accept().is_err(), "it was dialled");
    }
}

#[test]
fn a_node_dials_back_only_for_a_member_that_asks_as_members_do() {
    let cluster = LocalCluster::start(2, Mode::Broadcast);
    let Status { id, node: name, address, cluster: known, .. } = cluster.client(1).status();
    let key = std::fs::read(cluster.data_dir(1).join("key")).expect("it has one");
    let key = NodeTlsIdentity::read(&key).expect("a key");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let target = listener.local_addr().expect("bound").to_string();
    let dials = |key: &NodeTlsIdentity, hello: &Hello, secret: Option<(InvitationId, [u8; 32])>| {
        let request = serde_json::json!({ "hello": hello, "dial_back": target, "secret": secret });
        let stream = TcpStream::connect(cluster.address(0)).expect("it listens");
        talk(stream, &key.dial().expect("a key"), &json(Kind::Application, &request));
        listener.accept().is_ok()
    };
    for purpose in
        [Purpose::Join, Purpose::Messages, Purpose::Snapshot, Purpose::Activity, Purpose::Report]
    {
        let name = name.clone();
        let address = address.clone();
        let impostor = Hello { node: id, name, address, ..hello(known, purpose) };
        for stranger in [&hello(None, purpose), &hello(known, purpose), &impostor] {
            for secret in [None, Some((InvitationId(1), [0; 32]))] {
                assert!(!dials(&KEY, stranger, secret), "{stranger:?}, {secret:?}");
            }
        }
        let member = Hello { keys: Keys::of(key.public), ..impostor };
        assert_eq!(dials(&key, &member, None), purpose == Purpose::Report, "{purpose:?}");
    }
}

/// Ids, names, addresses and public keys can be copied.
#[test]
fn nobody_stands_in_for_a_member_that_is_down() {
    let mut cluster = LocalCluster::start(2, Mode::Broadcast);
    let Status { id, node: name, address, cluster: known, .. } = cluster.client(1).status();
    let key = std::fs::read(cluster.data_dir(1).join("key")).expect("it has one");
    cluster.kill(1);
    let listener = TcpListener::bind(&address).expect("it is free");
    let (dialled, _) = listener.accept().expect("the other looks for it");
    let heard = talk(dialled, &KEY.accept().expect("a key"), &[]);
    let frame = frame::decode(&heard, FRAME_BYTES_MAX).expect("sound").expect("whole");
    let hashes: BTreeMap<String, [u8; 32]> = frame.json_of(Kind::Application).expect("only hashes");
    assert!(hashes.keys().eq(["cluster_hash", "name_hash"]), "they find a second cluster");
    assert_eq!(frame.length, heard.len(), "not even a hello");
    for key in [KEY.public, NodeTlsIdentity::read(&key).expect("a key").public] {
        let name = name.clone();
        let keys = Keys::of(key);
        let twin = Hello { node: id, name, keys, ..hello(known, Purpose::Messages) };
        let answer = tell(&cluster.address(0), &json(Kind::Hello, &twin));
        assert!(!answer.is_empty());
        expect_refusal(&answer, &kinds::all()[0]);
    }
}

#[test]
fn a_newcomer_does_not_join_whoever_sits_at_the_address() {
    let mut cluster = LocalCluster::start(1, Mode::Raft);
    let token: Token = cluster.invite(0, "node2").parse().expect("a token");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addresses = vec![listener.local_addr().expect("bound").to_string()];
    let Hello { node: id, name, address, keys, epoch, mode, .. } = hello(None, Purpose::Join);
    let host = Member { id, name, address, epoch, keys };
    let reception = Reception::Welcome(Box::new(Welcome { cluster: token.cluster, mode, host }));
    let node = cluster.add_stranger();
    let flags = vec!["--join".to_owned(), Token { addresses, ..token }.to_string()];
    cluster.launch_at(node, "127.0.0.1:0".to_owned(), flags);
    let welcome = json(Kind::Decision, &Decision { reception, proof: Some([0; 32]) });
    talk(listener.accept().expect("it asks").0, &KEY.accept().expect("a key"), &welcome);
    eventually("it says why", || cluster.logged(node).contains("can't prove"));
    assert_eq!(cluster.client(node).status().cluster, None);
}

/// Connections that say nothing have a bound, and the oldest of them is closed.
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

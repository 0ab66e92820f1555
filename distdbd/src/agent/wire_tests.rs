//! Pins what agents send and store. They are upgraded at other times than the members.

use common::cluster::members::Member;
use common::identity::{Keys, NodeId, PublicKey};
use common::kv::agents::Secret;
use common::peer::frame::{self, Kind};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::agent::handshake::{Application, Decision, Enrolled};
use crate::agent::stream::Piece;
use crate::agent::tunnel::{Message, Notice};
use crate::tls;

#[test]
fn the_messages_of_a_tunnel_keep_their_bytes() {
    let (secret, keys) = (Secret([2; 32]), Keys::of(PublicKey([3; 32])));
    let (name, address) = ("n".parse().expect("a name"), "a".to_owned());
    let roster = [Member { id: NodeId(5), name, address, epoch: 6, keys }];
    let listed = [&[1, 2, 1, 5, 1, b'n', 1, b'a', 6][..], &[3; 32], &[0], &[2; 32]].concat();
    for (message, expected) in [
        (Message::Stream(7, Piece::Data(vec![9].into())), vec![0, 7, 0, 1, 9]),
        (Message::Stream(7, Piece::Credit(9)), vec![0, 7, 1, 9]),
        (Message::Stream(7, Piece::Finish), vec![0, 7, 2]),
        (Message::Stream(7, Piece::Close), vec![0, 7, 3]),
        (Message::Notice(Notice::Open { stream: 7, uid: 9 }), vec![1, 0, 7, 9]),
        (Message::Notice(Notice::Beat { is_fresh: true }), vec![1, 1, 1]),
        (Message::Notice(Notice::Roster(roster.into(), secret)), listed),
        (Message::Notice(Notice::Received(secret)), [&[1, 3][..], &[2; 32]].concat()),
    ] {
        let mut bytes = Vec::new();
        frame::encode(&message, &mut bytes);
        let frame = frame::decode(&bytes, bytes.len()).expect("sound").expect("complete");
        assert_eq!(frame.payload, expected);
    }
}

#[test]
fn the_handshake_and_the_enrolment_file_keep_their_fields() {
    let (id, bytes) = ("0000000000000007", [1_u8; 32]);
    assert_eq!(Kind::Agent as u8, 9);
    assert_kept::<Application>(&json!({
        "name": "a", "enrolled": [id, 3], "absence_ms": 300,
        "claim": { "cluster": id, "invitation": id, "index": 2, "proof": bytes },
    }));
    let welcome = json!({ "Ok": {
        "member": "n", "is_fresh": true, "role": "r", "cluster": id, "index": 3, "secret": bytes,
    }});
    for outcome in [welcome, json!({ "Err": { "reason": "no", "is_final": true } })] {
        assert_kept::<Decision>(&json!({ "outcome": outcome, "proofs": [bytes] }));
    }
    let keys = json!({ "current": bytes, "next": bytes });
    assert_kept::<Enrolled>(&json!({
        "name": "a", "cluster": id, "index": 3, "invitation": id, "secret": bytes,
        "members": [{ "id": id, "name": "n", "address": "a", "epoch": 1, "keys": keys }],
    }));
}

#[test]
fn only_an_agent_announces_itself_in_its_first_packet() {
    let key = tls::tests::key();
    let [agent, member] = [key.dial_as_agent(), key.dial()].map(|it| it.expect("a key").seal(&[]));
    assert!(tls::is_hello_of_agent(&agent) && !tls::is_hello_of_agent(&member));
    assert!((0..agent.len()).all(|length| !tls::is_hello_of_agent(&agent[..length])));
}

fn assert_kept<T: Serialize + DeserializeOwned>(json: &Value) {
    let read: T = serde_json::from_str(&json.to_string()).expect("it is readable");
    assert_eq!(json!(read), *json);
}

//! Pins the formats that agents send and store, because agents and members are upgraded at
//! different times.

use common::cluster::members::Member;
use common::peer::frame::{self, Kind};
use distdb_protocol::identity::{Keys, NodeId, PublicKey};
use distdb_store::kv::agents::AgentSharedSecret;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::agent::handshake::{AgentAdmission, AgentHello, StoredAgentEnrolment};
use crate::agent::tunnel::{TunnelControl, TunnelMessage};
use crate::control::tunnel_stream::TunnelStreamMessage;
use crate::control::user_lookup::AgentUser;
use crate::tls;

#[test]
fn the_messages_of_a_tunnel_keep_their_bytes() {
    let secret = AgentSharedSecret([2; 32]);
    let keys = Keys::of(PublicKey([3; 32]));
    let name = "n".parse().expect("a name");
    let address = "a".to_owned();
    let roster = [Member { id: NodeId(5), name, address, epoch: 6, keys }];
    let listed = [&[1, 2, 1, 5, 1, b'n', 1, b'a', 6][..], &[3; 32], &[0], &[2; 32]].concat();
    let user = AgentUser { name: "u".to_owned(), is_privileged: true };
    let open_as = TunnelControl::OpenAs { stream: 7, uid: 9, user };
    for (message, expected) in [
        (TunnelMessage::Stream(7, TunnelStreamMessage::Data(vec![9].into())), vec![0, 7, 0, 1, 9]),
        (TunnelMessage::Stream(7, TunnelStreamMessage::Credit(9)), vec![0, 7, 1, 9]),
        (TunnelMessage::Stream(7, TunnelStreamMessage::Finish), vec![0, 7, 2]),
        (TunnelMessage::Stream(7, TunnelStreamMessage::Close), vec![0, 7, 3]),
        (TunnelMessage::Notice(TunnelControl::Open { stream: 7, uid: 9 }), vec![1, 0, 7, 9]),
        (TunnelMessage::Notice(open_as), vec![1, 4, 7, 9, 1, b'u', 1]),
        (TunnelMessage::Notice(TunnelControl::Beat { is_fresh: true }), vec![1, 1, 1]),
        (TunnelMessage::Notice(TunnelControl::Roster(roster.into(), secret)), listed),
        (TunnelMessage::Notice(TunnelControl::Received(secret)), [&[1, 3][..], &[2; 32]].concat()),
    ] {
        let mut bytes = Vec::new();
        frame::encode(&message, &mut bytes);
        let frame = frame::decode(&bytes, bytes.len()).expect("sound").expect("complete");
        assert_eq!(frame.payload, expected);
    }
}

#[test]
fn the_handshake_and_the_enrolment_file_keep_their_fields() {
    let id = "0000000000000007";
    let bytes = [1_u8; 32];
    assert_eq!(Kind::Agent as u8, 9);
    assert_kept::<AgentHello>(&json!({
        "name": "a", "enrolled": [id, 3], "absence_ms": 300,
        "claim": { "cluster": id, "invitation": id, "index": 2, "proof": bytes },
    }));
    assert_kept::<AgentHello>(&json!({
        "name": "a", "enrolled": [id, 3], "absence_ms": 300, "claim": null,
        "used_claim": { "cluster": id, "invitation": id, "index": 2, "proof": bytes },
    }));
    let welcome = json!({ "Ok": {
        "member": "n", "is_fresh": true, "role": "r", "cluster": id, "index": 3, "secret": bytes,
    }});
    for outcome in [welcome, json!({ "Err": { "reason": "no", "is_final": true } })] {
        assert_kept::<AgentAdmission>(&json!({ "outcome": outcome, "proofs": [bytes] }));
    }
    let keys = json!({ "current": bytes, "next": bytes });
    assert_kept::<StoredAgentEnrolment>(&json!({
        "name": "a", "cluster": id, "index": 3, "invitation": id, "secret": bytes,
        "members": [{ "id": id, "name": "n", "address": "a", "epoch": 1, "keys": keys }],
    }));
}

#[test]
fn only_an_agent_announces_itself_in_its_first_packet() {
    let key = tls::tests::key();
    let [agent, member] =
        [key.dial_as_agent(), key.dial()].map(|session| session.expect("a key").seal(&[]));
    assert!(tls::is_hello_of_agent(&agent) && !tls::is_hello_of_agent(&member));
    assert!((0..agent.len()).all(|length| !tls::is_hello_of_agent(&agent[..length])));
}

fn assert_kept<T: Serialize + DeserializeOwned>(json: &Value) {
    let read: T = serde_json::from_str(&json.to_string()).expect("it is readable");
    assert_eq!(json!(read), *json);
}

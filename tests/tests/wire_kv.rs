//! Pins the encoding of the data model, between peers and in the log. Postcard is positional, so
//! these bytes may change only together with `hello::PROTOCOL` and the file formats.

use bytes::Bytes;
use common::consensus::log::{Entry, Payload};
use distdb_protocol::access::Actor;
use distdb_protocol::identity::{InvitationId, LeaseId, NodeId, PublicKey};
use distdb_protocol::invitation::{Invitation, Verifier};
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Resolver, Rule};
use distdb_protocol::ops::admin::ModeSet;
use distdb_protocol::ops::agents::{AgentInvite, AgentRevoke};
use distdb_protocol::ops::compare::{Compare, Conditions, Relation, Target};
use distdb_protocol::ops::etcd_auth::AuthRefusal;
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::keys::{Compact, Incr, Put, Selection};
use distdb_protocol::ops::locks::{Claimant, LeaseGrant, Lock, NamedLease, Sharing, Unlock};
use distdb_protocol::ops::request::{Call, OnceId, Request};
use distdb_protocol::ops::txn::Txn;
use distdb_protocol::term::{Stamp, Term};
use distdb_protocol::value::Value;
use distdb_store::kv::accounts::Row;
use distdb_store::kv::agents::{self, AgentEnrolRequest, AgentSharedSecret};
use distdb_store::kv::command::{Command, Origin, Proposal, Tag};
use distdb_store::kv::outcome::{
    Distrust, ItemClaim, OpOutcome, Outcome, Refused, Rows, StepOutcome,
};
use distdb_store::kv::state::part::Part;
use distdb_store::kv::store::{Head, Item};

fn hex<T: serde::Serialize>(value: &T) -> String {
    hex_of(&postcard::to_stdvec(value).expect("no unsized part"))
}

fn hex_of(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn key() -> Key {
    Key::try_from("k").expect("a key")
}

fn value() -> Value {
    Value::try_from(vec![0xff]).expect("short")
}

#[test]
fn an_entry_tells_when_it_was_proposed() {
    let stamp = Stamp { log_ms: 300, unix_ms: 1 };
    let payload = Payload::Written { stamp, command: Bytes::from_static(b"c") };
    assert_eq!(hex(&Entry { term: Term(2), payload }), "0202ac02010163");
}

/// Format 1 of a log: 300 and 1 are the tag, `7 u@n` is the user, `o` makes it happen once.
#[test]
fn a_put_in_the_log_keeps_its_bytes() {
    let put = Command::Asked(Request::put(key(), value()));
    let plain = put.encode(&Origin::default());
    assert_eq!(hex_of(&plain), "00000000 00 00 016b 01ff 0000000000 00 00 00".replace(' ', ""));
    let tag = Some(Tag { client: 300, seq: 1 });
    let origin = Origin {
        tag,
        actor: Some(Actor::new(7, "u", &"n".parse().expect("a name"))),
        is_limited: true,
        once: OnceId::new("o".into()),
    };
    let bytes = put.encode(&origin);
    let expected = "01ac0201 0105372075406e 01 01016f 00 00 016b 01ff 0000000000 00 00 00";
    assert_eq!(hex_of(&bytes), expected.replace(' ', ""));
    let read = Proposal::read(&bytes).expect("it reads as it was written");
    assert_eq!((read.origin, read.command), (origin, put));
    assert!(plain.ends_with(read.bytes), "whoever asks for it");
}

#[test]
fn fences_in_the_log_keep_their_bytes_and_leave_the_hash_alone() {
    let put = Command::Asked(Request::put(key(), value()));
    let fences = Fences { token: Some(300), lease: Some(LeaseId(7)) };
    let bytes = put.encode_fenced(&Origin::default(), fences);
    let expected = "00000000 0e 01ac02 0107 00 00 016b 01ff 0000000000 00 00 00";
    assert_eq!(hex_of(&bytes), expected.replace(' ', ""));
    let plain = put.encode(&Origin::default());
    let plain = Proposal::read(&plain).expect("it reads as it was written");
    assert_eq!(Proposal::read(&bytes), Some(Proposal { fences, ..plain }));
}

#[test]
fn operations_in_the_log_keep_their_bytes() {
    let conditions = Conditions { if_absent: true, fence: Some(9), ..Conditions::new() };
    let put = Put { conditions, ttl_ms: Some(300), ..Put::new(key(), value()) };
    let compare = Compare { key: key(), relation: Relation::Less, target: Target::Mod(3) };
    let then = vec![Request::Put(Put { previous: true, ..Put::new(key(), value()) })];
    let txn = Txn { compares: vec![compare], then, otherwise: vec![Request::get(key(), None)] };
    let lock = Lock { sharing: Sharing::Slots(2), no_wait: true, ..Lock::new(key(), LeaseId(7)) };
    let unlock = Unlock { name: key(), by: Claimant::Token(5) };
    let lease = LeaseId(7);
    let grant = LeaseGrant { ttl_ms: 300, lease: Some(lease) };
    let broadcast = Rule::Broadcast;
    let causal = Rule::Causal(Resolver::Max);
    for (request, expected) in [
        (Request::Put(put), "00 016b 01ff 01 00 00 00 0109 00 01ac02 00"),
        (Request::delete(Selection::Key(key())), "01 00016b 00 00 00 00 00 00"),
        (Request::delete(Selection::Prefix("p".to_owned())), "01 010170 00 00 00 00 00 00"),
        (Request::Incr(Incr { delta: -1, ..Incr::new(key()) }), "02 016b 01"),
        (Request::Txn(txn), "03 01016b020303 01 00 016b 01ff 00 00 00 00 00 00 00 01 01 02016b"),
        (Request::Compact(Compact::To(300)), "09 00ac02"),
        (Request::Compact(Compact::Older(300)), "09 01ac02"),
        (Request::LeaseGrant(grant), "0a ac02 0107"),
        (Request::LeaseRevoke(NamedLease { lease }), "0b 07"),
        (Request::LeaseKeepAlive(NamedLease { lease }), "0c 07"),
        (Request::Lock(lock.clone()), "0d 016b 07 0202 00 01"),
        (Request::Elect(lock), "0e 016b 07 0202 00 01"),
        (Request::Unlock(unlock.clone()), "0f 016b 0005"),
        (Request::Resign(unlock), "10 016b 0005"),
        (Request::ModeSet(ModeSet::new("p".to_owned(), broadcast)), "11 0170 00 00"),
        (Request::ModeSet(ModeSet::new("p".to_owned(), causal)), "11 0170 0202 00"),
    ] {
        assert_command(Command::Asked(request), &format!("00 {expected}"));
    }
}

#[test]
fn the_conditions_of_version_2_keep_their_bytes() {
    let compare = |relation, target| Compare { key: key(), relation, target };
    let number = Target::Number("-1.5".parse().expect("a number"));
    let compares =
        vec![compare(Relation::AtMost, number), compare(Relation::AtLeast, Target::Mod(3))];
    let txn = Request::Txn(Txn { compares, ..Txn::new() });
    assert_command(Command::Asked(txn), "00 03 02 016b 04 05 042d312e35 016b 05 0303 00 00");
}

#[test]
fn the_operations_of_version_2_keep_their_bytes() {
    for (line, expected) in [
        (r#"{"op":"delete_range","start":"a","end":"b","previous":true}"#, "1d 01 0161 010162 01"),
        (r#"{"op":"member_urls","urls":["h://a"]}"#, "1e 01 05683a2f2f61 00"),
        (
            r#"{"op":"put_many","puts":[{"key":"k","value":"v","lease":"7"},{"key":"l","value":""}]}"#,
            "1f 02 016b 0176 0107 016c 00 00",
        ),
        (
            r#"{"op":"transact","if":[{"key":"k","target":"mod","is":"<","to":3}],
                "then":[{"op":"put","key":"k","keep_value":true,"lease":"7"}],
                "else":[{"op":"transact","else":[{"op":"incr","key":"k"}]},
                    {"op":"scan","start":"","limit":9,"sort":"mod","max_mod_revision":5}]}"#,
            "1c 01 00016b 02 0303 01 00 016b 00 01 0107 00 00 \
             05 0400 05 03016b02 05 02 010000 09 03 000000 00000005 00 00",
        ),
    ] {
        let request = Call::parse(line.as_bytes()).expect(line).request;
        assert_command(Command::Asked(request), &format!("00 {expected}"));
    }
}

#[test]
fn the_requests_of_etcd_users_keep_their_bytes() {
    let line = r#"{"op":"etcd_auth_change","etcd_user":"u","etcd_credential":7,"change":
        {"grant_permission":{"role":"r","permission":{"access":"write","key":"/w==","range_end":""}}}}"#;
    let mut request = Call::parse(line.as_bytes()).expect("it is valid").request;
    let user = request.take_etcd_user().expect("it is valid");
    assert_command(Command::AskedBy(user, request), "0b 0175 0107 29 09 0172 01 01ff 00");
}

#[test]
fn the_changes_of_etcd_users_keep_their_bytes() {
    for (change, expected) in [
        (r#"{"enable":{"secret":"/w=="}}"#, "00 01ff"),
        (r#""disable""#, "01"),
        (r#"{"add_user":{"user":"u","hash":"h"}}"#, "02 0175 010168"),
        (r#"{"delete_user":{"user":"u"}}"#, "03 0175"),
        (r#"{"set_password":{"user":"u","force":true}}"#, "04 0175 00 01"),
        (r#"{"grant_role":{"user":"u","role":"r"}}"#, "05 0175 0172"),
        (r#"{"revoke_role":{"user":"u","role":"r"}}"#, "06 0175 0172"),
        (r#"{"add_role":{"role":"r"}}"#, "07 0172"),
        (r#"{"delete_role":{"role":"r"}}"#, "08 0172"),
        (r#"{"revoke_permission":{"role":"r","key":"/w==","range_end":""}}"#, "0a 0172 01ff 00"),
    ] {
        let request = Request::EtcdAuthChange(serde_json::from_str(change).expect(change));
        assert_command(Command::Asked(request), &format!("00 29 {expected}"));
    }
    assert_eq!(hex(&Outcome::AuthChanged(300)), "17ac02");
    let refused = |it| hex(&Outcome::Refused(Refused::Auth(it)));
    assert_eq!([AuthRefusal::Denied, AuthRefusal::TooMany].map(refused), ["031d02", "031d11"]);
}

#[test]
fn etcd_users_in_a_snapshot_keep_their_bytes() {
    for (row, expected) in [
        (r#"{"Switch":{"changes":9,"enabled":[7,"/w=="]}}"#, "00 09 010701ff"),
        (
            r#"{"User":["u",{"hash":"h","since":7,"is_passwordless":false,"roles":["r"]}]}"#,
            "01 0175 010168 07 00 010172",
        ),
        (r#"{"Role":["r",[{"access":"read","key":"/w==","range_end":""}]]}"#, "02 0172 010001ff00"),
    ] {
        let row: Row = serde_json::from_str(row).expect(row);
        assert_eq!(hex(&Part::Account(row)), format!("0d {expected}").replace(' ', ""));
    }
}

#[test]
fn binary_keys_keep_their_bytes() {
    for (line, expected) in [
        (r#"{"op":"put","key":{"b64":"AP8="},"value":"v"}"#, "00 0200ff 0176 0000000000 00 00 00"),
        (r#"{"op":"delete_range","prefix":{"b64":"AA=="}}"#, "1d 02 0100 010101 00"),
    ] {
        let request = Call::parse(line.as_bytes()).expect(line).request;
        assert_command(Command::Asked(request), &format!("00 {expected}"));
    }
}

#[test]
fn secrets_and_agents_keep_their_bytes() {
    let [zeros, ones, twos] = ["00", "01", "02"].map(|byte| byte.repeat(32));
    let invited = format!("24 0172 00 01 e0d403 {zeros}");
    for (line, expected) in [
        (r#"{"op":"secrets"}"#, "23 00 00"),
        (r#"{"op":"agent_invite","role":"r","ttl_ms":60000}"#, invited.as_str()),
        (r#"{"op":"agent_revoke","name":"n"}"#, "25 016e"),
    ] {
        let request = Call::parse(line.as_bytes()).expect(line).request;
        assert_eq!(hex(&request), expected.replace(' ', ""), "{line}");
    }
    assert_command(Command::AdoptSecret(Verifier([1; 32])), &format!("09 {ones}"));
    let name = "n".parse().expect("a name");
    let key = PublicKey([1; 32]);
    let secret = AgentSharedSecret([2; 32]);
    let visit = AgentEnrolRequest { name, key, invitation: None, secret, absence_ms: 300 };
    let replacement = Command::ReplaceAgent(visit.clone(), 9);
    assert_command(replacement, &format!("0c 016e {ones} 00 {twos} ac02 09"));
    assert_command(Command::Enrol(visit), &format!("0a 016e {ones} 00 {twos} ac02"));
}

#[test]
fn the_changes_of_secrets_keep_their_bytes() {
    let verifier = Verifier([0x11; 32]);
    let hash = "11".repeat(32);
    for (field, expected) in [
        (format!(r#""add":"{hash}""#), format!("00 23 0140{} 00", "31".repeat(64))),
        (r#""remove":"0000000000000007""#.to_owned(), "00 23 00 0107".to_owned()),
    ] {
        let line = format!(r#"{{"op":"secrets",{field}}}"#);
        let request = Call::parse(line.as_bytes()).expect("it is valid").request;
        assert_command(Command::Asked(request), &expected);
    }
    assert_eq!(hex(&Outcome::Secrets(vec![InvitationId(7)], true)), "15010701");
    let refusals = [Distrust::NoSecret, Distrust::RemovedSecret, Distrust::TooManySecrets];
    assert_eq!(hex(&refusals.map(Refused::Trust)), "170717081709");
    let never = "ffffffffffffffffff01";
    let stored = format!("{hash} {never} 00 {never}{never} ffffffff0f 00 00 00");
    assert_eq!(hex(&Invitation::of_secret(verifier)), stored.replace(' ', ""));
}

#[test]
fn unlogged_leases_keep_their_bytes() {
    let lease = LeaseId(7);
    let grant = Request::LeaseGrantUnlogged(LeaseGrant { ttl_ms: 300, lease: Some(lease) });
    assert_command(Command::Asked(grant), "00 21 ac02 0107");
    assert_command(
        Command::Asked(Request::LeaseKeepAliveUnlogged(NamedLease { lease })),
        "00 22 07",
    );
    assert_command(Command::Expire(vec![(lease, 9)]), "07 01 0709");
    assert_command(Command::LogLeases, "08");
}

#[test]
fn agents_keep_their_bytes_in_the_log_and_in_snapshots() {
    let name = |text: &str| text.parse().expect("a name");
    let [zeros, ones, twos] = ["00", "01", "02"].map(|byte| byte.repeat(32));
    let mut invite = AgentInvite::new(name("r"));
    invite.name = Some(name("a"));
    invite.uses = 2;
    invite.ttl_ms = 300;
    let made = invite.terms().made(9, Stamp { log_ms: 0, unix_ms: 1 });
    let key = PublicKey([1; 32]);
    let secret = AgentSharedSecret([2; 32]);
    let invitation = Some(InvitationId(7));
    let visit = AgentEnrolRequest { name: name("a"), key, invitation, secret, absence_ms: 300 };
    let invite = Command::Asked(Request::AgentInvite(invite));
    assert_command(invite, &format!("00 24 0172 010161 02 ac02 {zeros}"));
    assert_command(Command::Asked(Request::AgentRevoke(AgentRevoke::new(name("a")))), "00 25 0161");
    assert_command(Command::Enrol(visit), &format!("0a 0161 {ones} 0107 {twos} ac02"));
    assert_eq!(hex(&Outcome::AgentRevoked(true, invitation)), "16010107");
    let enrolment = serde_json::json!({
        "role": "r", "key": key, "index": 9, "secrets": [secret, AgentSharedSecret([0; 32])],
        "invitation": invitation, "renewed": { "log_ms": 3, "unix_ms": 4 }, "absence_ms": 300,
    });
    let enrolment: Box<agents::AgentEnrolment> =
        serde_json::from_value(enrolment).expect("all its fields");
    let former = agents::Row::Former(name("a"), enrolment.clone());
    let agent = agents::Row::Agent(name("a"), enrolment);
    let awaited = serde_json::json!({
        "role": "r", "since_ms": 3, "absence_ms": 300, "leases": [distdb_protocol::identity::LeaseId(7)],
    });
    let awaited = serde_json::from_value(awaited).expect("all its fields");
    for (row, expected) in [
        (
            agents::Row::Invitation(made, name("r")),
            format!("0c00 {zeros} 09 010161 ac02ad02 02000000 0172"),
        ),
        (agent, format!("0c01 0161 0172 {ones} 09 {twos}{zeros} 07 0304 ac02")),
        (agents::Row::Revocations(5), "0c02 05".to_owned()),
        (former, format!("0c03 0161 0172 {ones} 09 {twos}{zeros} 07 0304 ac02")),
        (agents::Row::Awaited(name("a"), awaited), "0c04 0161 0172 03 ac02 0107".to_owned()),
    ] {
        assert_eq!(hex(&Part::Agent(row)), expected.replace(' ', ""));
    }
}

#[test]
fn a_fenced_transaction_keeps_its_bytes() {
    let line = r#"{"op":"transact_fenced","fence":9,"counts":[{"prefix":"a","count":2}],
        "then":[{"op":"incr","key":"k"}]}"#;
    let request = Call::parse(line.as_bytes()).expect(line).request;
    assert_command(Command::Asked(request), "00 20 00 01 03016b02 00 0109 01 01 0161 010162 02");
}

#[test]
fn the_outcomes_of_version_2_keep_their_bytes() {
    let head = Head { create_revision: 2, mod_revision: 3, version: 1, lease: None };
    let items = vec![(key(), Item::new(head, b"v"))];
    let count = Some(4);
    let revision = Some(5);
    let rows = Rows { items, keys_only: false, count, more: true, cut: true, revision };
    let results = vec![
        StepOutcome::Branch { succeeded: false, steps: 1 },
        StepOutcome::Scanned(rows),
        StepOutcome::Put { previous: None },
        StepOutcome::Deleted { deleted: 2, previous: None },
        StepOutcome::Counted(-1),
    ];
    for (outcome, expected) in [
        (
            Outcome::Transacted { succeeded: true, results, revision: 6 },
            "12 01 05 040001 02 01016b 0176 02030100 00 0104 01 01 0105 0000 010200 0301 06",
        ),
        (Outcome::RangeDeleted { deleted: 1, previous: None, revision: 2 }, "13 01 00 02"),
        (Outcome::UrlsSet(true), "14 01"),
        (Outcome::Refused(Refused::NoKey), "03 18"),
        (Outcome::Refused(Refused::FutureRevision { latest: 2 }), "03 19 02"),
        (Outcome::Refused(Refused::Compacted { floor: 2 }), "03 1a 02"),
        (Outcome::Refused(Refused::LostInRestore { next: 2 }), "03 1b 02"),
        (Outcome::Refused(Refused::TooMuchWork), "03 1c"),
    ] {
        assert_eq!(hex(&outcome), expected.replace(' ', ""), "{outcome:?}");
    }
}

#[test]
fn commands_that_nobody_asks_for_keep_their_bytes() {
    for (command, expected) in [
        (Command::Tick, "01"),
        (Command::Withdraw { name: key(), token: 5 }, "02016b05"),
        (Command::Holds { change: 300, node: NodeId(7), has_keys: true }, "03ac020701"),
        (Command::Agreed { change: 300 }, "04ac02"),
        (Command::ForgetValues(300), "05ac02"),
    ] {
        assert_command(command, expected);
    }
}

/// The bytes are these, and these are read as the command.
fn assert_command(command: Command, expected: &str) {
    assert_eq!(hex(&command), expected.replace(' ', ""), "{command:?}");
    let bytes = command.encode(&Origin::default());
    assert_eq!(Proposal::read(&bytes).map(|proposal| proposal.command), Some(command));
}

#[test]
fn outcomes_of_the_data_model_keep_their_bytes() {
    let results = vec![OpOutcome::Put { previous: Some(value()) }, OpOutcome::Incr { value: -1 }];
    for (outcome, expected) in [
        (Outcome::Put { revision: 300, previous: None, lease: Some(LeaseId(7)) }, "00ac02000107"),
        (Outcome::Deleted { deleted: 1, revision: 2, previous: Some(value()) }, "0101020101ff"),
        (Outcome::Counted { value: -1, revision: 2 }, "050102"),
        (Outcome::Txn { succeeded: true, results, revision: 2 }, "0601 02 000101ff 0401 02"),
        (Outcome::Compacted { floor: 300 }, "07ac02"),
        (Outcome::Leased { lease: LeaseId(7), ttl_ms: 300, keys: 2 }, "0807ac0202"),
        (Outcome::Revoked { deleted: 1, revision: 2 }, "090102"),
        (Outcome::Claimed { token: 5, is_granted: true }, "0a0501"),
        (Outcome::Unlocked { released: true }, "0b01"),
        (Outcome::Refused(Refused::Condition { mod_revision: 300 }), "0306ac02"),
        (Outcome::Refused(Refused::Future), "0311"),
        (Outcome::Refused(Refused::TooManyClients), "0312"),
        (Outcome::Refused(Refused::OtherChange), "0313"),
        (Outcome::Refused(Refused::TooManyKeys), "0314"),
        (Outcome::Refused(Refused::Untold), "0315"),
        (Outcome::Refused(Refused::UntoldUnchanged), "0316"),
        (Outcome::ModeAwaited { change: 300 }, "0dac02"),
    ] {
        assert_eq!(hex(&outcome), expected.replace(' ', ""), "{outcome:?}");
    }
}

#[test]
fn the_operations_on_queues_keep_their_bytes() {
    for (line, expected) in [
        (r#"{"op":"queue_push","queue":"q","value":"v"}"#, "2a 0171 0176"),
        (
            r#"{"op":"queue_take","queue":"q","ttl_ms":100,"worker":"w","woken":["a"]}"#,
            "2b 0171 64 0177 00 010161",
        ),
        (
            r#"{"op":"queue_finish","queue":"q","item":"1","lease":"7","revision":3,
                "outcome":"failed","move_to":"f"}"#,
            "2c 0171 0131 07 03 02 00 010166",
        ),
    ] {
        let request = Call::parse(line.as_bytes()).expect(line).request;
        assert_command(Command::Asked(request), &format!("00 {expected}"));
    }
    assert_eq!(hex(&Outcome::Pushed { number: 1, revision: 3 }), "180203");
    let claim =
        ItemClaim { id: "1".into(), attempt: 1, lease: LeaseId(7), revision: 3, value: None };
    assert_eq!(hex(&Outcome::Taken(Some(claim))), "1901013102070300");
    assert_eq!(hex(&Outcome::Refused(Refused::ItemLost)), "031f");
}

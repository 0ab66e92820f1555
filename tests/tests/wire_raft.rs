//! Pins the encoding of raft mode, between peers and in the log. Postcard is positional, so these
//! bytes may change only together with `hello::PROTOCOL` and the file formats.

use bytes::Bytes;
use common::cluster::forming::{BootstrapContact, DiscoveryNodeInfo};
use common::cluster::joining::Refusal;
use common::config::{Profile, VotingSettings};
use common::consensus::configuration::Configuration;
use common::consensus::log::{Entry, Payload};
use common::consensus::message::{Append, Appended, HealthReport, Message, Relayed};
use common::consensus::record::{Record, Tail};
use common::modes::raft::message::{
    Answered, Ask, LeasePoll, LeaseQuestion, LeaseRange, Message as ModeMessage, Newcomer,
};
use common::node::Message as NodeMessage;
use common::storage::FreeSpace;
use distdb_protocol::identity::{InvitationId, LeaseId, NodeId, NodeName};
use distdb_protocol::invitation::Ticket;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::admin::{OfMember, RemoveMember, TransferLeader};
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::placement::{PreferredZone, Pruned};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::term::{Ballot, EntryId, Index, Match, Stamp, Term};
use distdb_store::kv::agents::{AgentEnrolRequest, AgentSharedSecret};
use distdb_store::kv::outcome::{Outcome, Refused};
use serde_json::{from_value, json};

fn hex<T: serde::Serialize>(value: &T) -> String {
    let bytes = postcard::to_stdvec(value).expect("no unsized part");
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    hex.replace(&"00".repeat(32), "KEY")
}

/// The bytes are these, and these are read as the message.
fn assert_message(message: impl Into<ModeMessage>, expected: &str) {
    let message = NodeMessage::Raft(message.into());
    assert_eq!(hex(&message), expected.replace(' ', ""), "{message:?}");
    let bytes = postcard::to_stdvec(&message).expect("no unsized part");
    assert_eq!(postcard::from_bytes(&bytes), Ok(message));
}

fn id(term: u64, index: u64) -> EntryId {
    EntryId { term: Term(term), index: Index(index) }
}

fn name() -> NodeName {
    "n1".parse().expect("a name")
}

fn entries() -> Vec<Entry> {
    let configuration = Configuration::alone(NodeId(7), name(), Default::default()).with_version(1);
    let payloads = [
        Payload::Noop,
        Payload::Configuration(Box::new(configuration)),
        Payload::Written { stamp: Stamp::default(), command: Bytes::from_static(b"c") },
    ];
    payloads.map(|payload| Entry { term: Term(2), payload }).to_vec()
}

#[test]
fn elections_keep_their_bytes() {
    let term = Term(300);
    let last = id(2, 5);
    assert_message(Message::RequestVote { term, last, ballot: Ballot::Pre }, "010000ac02020500");
    assert_message(
        Message::RequestVote { term, last, ballot: Ballot::Transfer },
        "010000ac02020502",
    );
    assert_message(Message::Vote { term, ballot: Ballot::Real, granted: true }, "010001ac020101");
    assert_message(Message::TimeoutNow { term }, "010004ac02");
}

#[test]
fn replication_keeps_its_bytes() {
    let term = Term(2);
    let prev = id(1, 4);
    let commit = Index(4);
    assert_message(
        Message::Append(Append {
            term,
            prev,
            entries: entries(),
            commit,
            round: 9,
            has_space: true,
        }),
        "01000202010403020002010107026e3101 KEY 00004001020200000163040901",
    );
    let appended = |outcome, checkpoint, free_space| {
        Message::Appended(Appended { term, round: 9, outcome, checkpoint, free_space })
    };
    let checkpoint = Some((Index(256), 1));
    let free_space = FreeSpace::Free;
    assert_message(
        appended(Match::Up(Index(7)), checkpoint, free_space),
        "010003020900070180020100",
    );
    let conflict = Match::Conflict { prev: Index(7), hint: id(1, 3) };
    assert_message(appended(conflict, None, FreeSpace::Reserve(5)), "010003020901070103000105");
}

#[test]
fn membership_keeps_its_bytes() {
    let name = name();
    let address = "n1:7101".to_owned();
    let ticket = Ticket { invitation: InvitationId(5), index: 6, is_proven: true };
    let who = Newcomer {
        node: NodeId(7),
        name,
        key: Default::default(),
        address,
        ticket,
        is_observer: false,
    };
    let bytes = "07026e31 KEY 076e313a37313031 050601";
    assert_message(ModeMessage::Join(who.clone()), &format!("0103 {bytes}"));
    assert_message(ModeMessage::JoinAsObserver(who.clone()), &format!("010b {bytes}"));
    let refused = ModeMessage::JoinRefused(Box::new(who), Refusal::for_now("r"));
    assert_message(refused, &format!("0104 {bytes} 0172 00"));
    assert_message(Message::Removed, "010005");
    assert_message(Message::Diverged { index: Index(8) }, "01000608");
    assert_message(Message::FeedFrom(NodeId(7)), "01000807");
    assert_message(Message::Hungry(Index(8)), "01000908");
    let term = Term(2);
    let prev = id(1, 4);
    let commit = Index(4);
    let fed = Append { term, prev, entries: Vec::new(), commit, round: 0, has_space: true };
    assert_message(Message::Fed(fed), "01000a02010400040001");
    assert_message(Message::Everywhere(Index(8)), "01000708");
}

#[test]
fn the_tree_of_observers_keeps_its_bytes_of_version_2() {
    let term = Term(2);
    let commit = Index(4);
    let everywhere = Index(3);
    let relayed =
        Relayed { term, round: 9, commit, everywhere, has_space: true, interval_ms: 500, hops: 1 };
    assert_message(Message::Relayed(relayed), "01000b 02 09 04 03 01 f403 01");
    assert_message(Message::Sated, "01000c");
    assert_message(Message::Unfed(Some(NodeId(7))), "01000d0107");
}

#[test]
fn health_keeps_its_bytes_of_version_3() {
    assert_message(Message::Health(HealthReport::SOUND), "01000e 00 00 00");
    assert_message(Message::Volunteer, "01000f");
    assert_message(Message::Stopping, "010011");
    assert_message(
        Message::Absent(vec![(NodeId(7), Default::default())]),
        "010012 0107 0000000000",
    );
    let profile =
        Profile { zone: Some("a".to_owned()), forget_after_ms: Some(5), ..Profile::default() };
    assert_message(Message::Profile(profile), "010013 010161 0105");
    assert_message(Message::Reaches(vec![NodeId(7)]), "010010 01 07");
    let name = "l".try_into().expect("a key");
    assert_message(ModeMessage::AskClaim { name, token: 7 }, "0105 016c 07");
    let decided = ModeMessage::ClaimDecided { token: 7, is_granted: true, revision: 9 };
    assert_message(decided, "0106 07 01 09");
    let what = Ask::ProposeUnder { rules: 5, command: Bytes::from_static(b"c") };
    assert_message(ModeMessage::Ask { ask: 1, term: Term(2), what }, "0101 01 02 03 05 0163");
}

#[test]
fn reports_keep_their_bytes_of_version_5() {
    let second = std::time::Duration::from_secs(1);
    let counts = vec![(NodeId(7), 2, second * 3)];
    assert_message(Message::AgedFailures { uptime: second, counts }, "010017 0100 01 07 02 0300");
    let impairments = json!({"is_disk_slow": true, "unreached": [NodeId(7)]});
    let impairments = serde_json::from_value(impairments).expect("it is valid");
    let report = common::consensus::message::HealthReport::SOUND;
    assert_message(Message::ImpairedHealth(report, impairments), "010018 000000 01 0107");
}

#[test]
fn votes_keep_their_bytes_of_version_4() {
    let voting = VotingSettings { is_observer: true, seat_after_ms: Some(5) };
    assert_message(Message::VotingProfile(Profile::default(), voting), "010014 0000 01 0105");
    assert_message(Message::StopConfirmed, "010015");
    assert_message(Message::Failures(vec![(NodeId(7), 2)]), "010016 01 07 02");
    let mut members = json!(Configuration::alone(NodeId(7), name(), Default::default()));
    let placement = json!({"profiles": {}, "leader_zone": null, "outgoing": null});
    let voting = json!({ NodeId(7).to_string(): voting });
    members["seats"] = json!(0);
    members["version"] = json!([0xc000_0004_u32, placement, voting]);
    let members: Configuration = serde_json::from_str(&members.to_string()).expect("it is valid");
    let expected = "0107026e3101 KEY 00 00 00 848080800c 01 07 0000 00 00 01 07 01 0105";
    assert_eq!(hex(&members), expected.replace(' ', ""));
}

#[test]
fn zones_and_absences_keep_their_bytes_of_version_3() {
    let mut members = json!(Configuration::alone(NodeId(7), name(), Default::default()));
    let profiles = json!({ NodeId(7).to_string(): {"zone": "a", "forget_after_ms": 5} });
    let placement = json!({"profiles": profiles, "leader_zone": "b", "outgoing": NodeId(7)});
    members["seats"] = json!(0);
    members["version"] = json!([0x8000_0003_u32, placement]);
    let members: Configuration = serde_json::from_str(&members.to_string()).expect("it is valid");
    let expected = "0107026e3101 KEY 00 00 00 8380808008 01 07 010161 0105 010162 0107";
    assert_eq!(hex(&members), expected.replace(' ', ""));
    let absence = from_value(json!({"idle": [1, 2], "down": [3, 4], "has_stopped": true}));
    let absent = Message::Absent(vec![(NodeId(7), absence.expect("it is valid"))]);
    assert_message(absent, "010012 0107 0102 0304 01");
    for (line, expected) in [
        (r#"{"op":"member_prune","down_for_ms":5,"dry_run":true}"#, "26 05 01"),
        (r#"{"op":"member_swap","voter":"a","observer":"b"}"#, "27 0161 0162 00"),
        (r#"{"op":"leader_zone","zone":"a"}"#, "28 010161"),
    ] {
        let what = Ask::Lead(Box::new(Call::parse(line.as_bytes()).expect(line).request));
        let ask = ModeMessage::Ask { ask: 1, term: Term(2), what };
        assert_message(ask, &format!("0101 01 02 02 {expected}"));
    }
    let outcome = Answered::Pruned(Pruned::from_fields(vec![name()], true));
    assert_message(ModeMessage::Answer { ask: 1, outcome }, "0102 01 08 01026e31 01");
    let outcome = Answered::LeaderZone(PreferredZone::from_fields(Some("a".into()), false));
    assert_message(ModeMessage::Answer { ask: 1, outcome }, "0102 01 09 010161 00");
    let outcome = Answered::AlreadyVoter("m".into());
    assert_message(ModeMessage::Answer { ask: 1, outcome }, "0102 01 0a 016d");
}

/// Nodes exchange these as JSON, before they have agreed on a version.
#[test]
fn the_cards_of_empty_nodes_keep_their_names() {
    let id = "0000000000000007";
    let empty = ["empty", "candidate", "joining"].map(|it| json!(it));
    let members = ["accepted", "unknown", "removed"].map(|it| json!({"member": [id, it]}));
    for standing in empty.into_iter().chain(members) {
        let sent = json!([
            {"node": id, "name": "n1", "address": "h:1", "initial": 5, "standing": standing},
            {"node": id, "address": "h:1", "was_candidate": true},
        ]);
        let read: (DiscoveryNodeInfo, BootstrapContact) =
            serde_json::from_str(&sent.to_string()).expect("it is valid");
        assert_eq!(json!(read), sent);
    }
}

#[test]
fn the_messages_about_agents_keep_their_bytes_of_version_4() {
    assert_message(ModeMessage::ConnectedAgents([7, 300].into()), "0109 02 07 ac02");
    let name = "n".parse().expect("a name");
    let secret = AgentSharedSecret([2; 32]);
    let request = AgentEnrolRequest {
        name,
        key: Default::default(),
        invitation: None,
        secret,
        absence_ms: 3,
    };
    let expected = format!("010a 016e KEY 00 {} 03 09", "02".repeat(32));
    assert_message(ModeMessage::ReplaceAgent(Box::new(request), 9), &expected);
}

#[test]
fn unlogged_leases_keep_their_bytes_of_version_3() {
    let term = Term(2);
    let number = 3;
    let lease = LeaseId(7);
    let poll = |question| {
        ModeMessage::LeasePoll(LeasePoll { term, number, question, leases: vec![lease] })
    };
    assert_message(poll(LeaseQuestion::Remember), "0107 02 03 00 0107");
    assert_message(poll(LeaseQuestion::Recall { applied: Index(9) }), "0107 02 03 0109 0107");
    assert_message(ModeMessage::LeasePolled { term, number, ages_ms: vec![5] }, "0108 02 03 0105");
    let what = Ask::LeaseTimes(LeaseRange { start: Some(lease), count: 1 });
    assert_message(ModeMessage::Ask { ask: 1, term, what }, "0101 01 02 04 0107 01");
    let outcome = Answered::LeaseTimes(Index(9), vec![(lease, 5)]);
    assert_message(ModeMessage::Answer { ask: 1, outcome }, "0102 01 07 09 010705");
}

#[test]
fn questions_and_answers_keep_their_bytes() {
    let ask = |what| ModeMessage::Ask { ask: 300, term: Term(2), what };
    assert_message(ask(Ask::Propose(Bytes::from_static(b"c"))), "0101ac0202000163");
    assert_message(ask(Ask::Read), "0101ac020201");
    let lead = |request| ask(Ask::Lead(Box::new(request)));
    let promote = OfMember { member: "n1".to_owned(), dry_run: true };
    assert_message(lead(Request::MemberPromote(promote)), "0101ac0202 0213 026e3101");
    for force in [false, true] {
        let removal = RemoveMember { member: "n1".to_owned(), dry_run: true, force };
        let bytes = postcard::to_stdvec(&Request::MemberRemove(removal)).expect("it is encoded");
        assert_eq!(bytes, b"\x12\x02n1\x01", "only the node that is asked needs `force`");
    }
    let transfer = TransferLeader { member: Some("n1".to_owned()) };
    assert_message(lead(Request::TransferLeader(transfer)), "0101ac0202 0214 01026e31");
    let answer = |outcome| ModeMessage::Answer { ask: 300, outcome };
    let put = Outcome::Put { revision: 300, previous: None, lease: None };
    assert_message(
        answer(Answered::Applied { outcome: put, duplicate: true, revision: 9 }),
        "0102ac02 00 00ac020000 01 09",
    );
    let refused = Outcome::Refused(Refused::OtherMode(Mode::Broadcast));
    assert_message(
        answer(Answered::Applied { outcome: refused, duplicate: false, revision: 9 }),
        "0102ac02000301000009",
    );
    assert_message(answer(Answered::ReadAt(Index(9))), "0102ac020109");
    assert_message(answer(Answered::Transferred(name())), "0102ac0203026e31");
    assert_message(answer(Answered::NotLeader), "0102ac0204");
    assert_message(
        answer(Answered::Refused {
            code: ErrorCode::Quota,
            applied: Applied::No,
            message: "m".to_owned(),
            hint: None,
            retry_after_ms: Some(20),
        }),
        "0102ac02051400016d000114",
    );
}

#[test]
fn a_frame_of_the_log_keeps_its_bytes() {
    let tail = Some(Tail { prev: id(1, 4), entries: entries() });
    let record = Record { term: Term(2), voted_for: Some(NodeId(7)), commit_index: Index(4), tail };
    assert_eq!(
        hex(&record),
        "0201070401010403020002010107026e3101 KEY 00004001020200000163".replace(' ', "")
    );
    let bytes = postcard::to_stdvec(&record).expect("no unsized part");
    assert_eq!(postcard::from_bytes(&bytes), Ok(record));
}

//! Builds the messages, the event and the request that the libraries have gained.

use std::time::Duration;

use common::broadcast::message::{ComparisonReport, CopyHashes, Heartbeat, RoundOutcome};
use common::identity::NodeId;
use common::observe::BroadcastEvent;
use common::{broadcast, raft};
use distdb_protocol::ops::request::{Call, Request};

pub fn new_messages_can_be_built() {
    let hashes = CopyHashes { values: 1_u64, tombstones: 2_u64 };
    let outcome = Some(RoundOutcome { round: 3_u64, hashes, clock: 4_u64, members: Some(5_u64) });
    let report = ComparisonReport { hashes, is_repairing: false, round: 4, is_open: true, outcome };
    assert_ne!(report, ComparisonReport::default());
    let compare = broadcast::message::Message::Compare(heartbeat(), report);
    assert!(matches!(compare, broadcast::message::Message::Compare(_, sent) if sent == report));

    let uptime = Duration::from_secs(60);
    let counts = vec![(NodeId(2), 3_u32, Duration::from_secs(1))];
    let failures = raft::message::Message::AgedFailures { uptime, counts };
    assert!(!matches!(failures, raft::message::Message::ImpairedHealth(..)));

    let event = BroadcastEvent::DropTombstones { through: 4_u64 };
    assert!(matches!(event, BroadcastEvent::DropTombstones { through: 4 }));
}

fn heartbeat() -> Heartbeat {
    Heartbeat {
        number: 1,
        clock: 4,
        ready: true,
        members: 5,
        mesh: 6,
        disk_full: false,
        doubt: None,
    }
}

pub fn a_forced_removal_survives_a_line() {
    let parse = |line: &[u8]| Call::parse(line).expect("a valid line").request;
    let Request::MemberRemove(removal) = parse(br#"{"op":"member_remove","member":"node3"}"#)
    else {
        panic!("a removal without force keeps its variant");
    };
    let forced = Request::ForcedMemberRemove(removal);
    assert_eq!(parse(br#"{"op":"member_remove","member":"node3","force":true}"#), forced);
    assert_eq!(parse(Call::new(forced.clone()).to_line().trim_ascii_end()), forced);
}

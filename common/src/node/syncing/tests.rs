use distdb_protocol::access::{Actor, User};
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Call;
use distdb_protocol::sizes::{CAUSAL_COMMIT_BYTES, UNSYNCED_BYTES_MAX, VALUE_BYTES_MAX};

use super::*;
use crate::node::unsupported_in_mode::tests::{NullStorage, founder};
use crate::step::{Answer, ReplyFacts, RequestId};

/// The only node of a cluster, whose syncs end when a test says so.
struct ManualSyncNode {
    node: Node,
    group: Option<Group>,
    now: Time,
    requests: u64,
    /// The answers so far, each with its connection.
    answers: Vec<(u64, Answer)>,
    facts: Vec<ReplyFacts>,
}

impl ManualSyncNode {
    fn start(mode: Mode) -> Self {
        let node = founder(mode);
        let mut driver = Self {
            node,
            group: None,
            now: Time::default(),
            requests: 0,
            answers: Vec::new(),
            facts: Vec::new(),
        };
        driver.step(Input::Start);
        driver.sync_all();
        driver
    }

    fn step(&mut self, input: crate::node::Input) {
        let now = self.now;
        let mut effects = Effects::default();
        self.node.step(now, input, &mut effects);
        let submitted = self.node.submit(now, effects, &mut NullStorage).expect("nothing can fail");
        self.group = submitted.group.or(self.group);
        self.facts.extend(submitted.delegated.into_iter().map(|reply| reply.facts));
        let answers = submitted.outbox.answers.into_iter();
        self.answers.extend(answers.map(|(id, answer)| (id.connection, answer)));
    }

    fn request(&mut self, connection: u64, line: &str) {
        self.requests += 1;
        let call = Call::parse(line.as_bytes()).expect("a request");
        self.step(Input::Request {
            id: RequestId { connection, sequence: self.requests },
            call: call.into(),
        });
    }

    fn put(&mut self, connection: u64, key: &str, value: &str) {
        self.request(connection, &format!(r#"{{"op":"put","key":"{key}","value":"{value}"}}"#));
    }

    fn sync(&mut self) {
        let group = self.group.take().expect("a sync is running");
        self.step(Input::Durable(group));
    }

    /// Ends the running sync after 10 ms, and lets the answered clients write again.
    fn sync_slowly_and_write_again(&mut self) -> Vec<u64> {
        self.now = self.now + Duration::from_millis(10);
        self.sync();
        let answered = self.answered();
        for connection in &answered {
            self.put(*connection, "k", "v");
        }
        answered
    }

    fn sync_all(&mut self) {
        while self.group.is_some() {
            self.sync();
        }
    }

    /// The connections that were answered since the last call.
    fn answered(&mut self) -> Vec<u64> {
        self.answers.drain(..).map(|(connection, _)| connection).collect()
    }
}

#[test]
fn writes_during_a_sync_share_the_next_one() {
    for mode in [Mode::Raft, Mode::Causal] {
        let mut driver = ManualSyncNode::start(mode);
        for connection in 1..=3 {
            driver.put(connection, "k", "v");
        }
        assert_eq!(driver.answered(), [0; 0], "{mode:?}");
        driver.sync();
        assert_eq!(driver.answered(), [1], "{mode:?}");
        driver.sync();
        assert_eq!(driver.answered(), [2, 3], "{mode:?}");
    }
}

#[test]
fn clients_that_write_again_share_one_slow_sync() {
    let mut driver = ManualSyncNode::start(Mode::Raft);
    for connection in 1..=4 {
        driver.put(connection, "k", "v");
    }
    assert_eq!(driver.sync_slowly_and_write_again(), [1]);
    assert_eq!(driver.sync_slowly_and_write_again(), [2, 3, 4, 1]);
    assert_eq!(driver.sync_slowly_and_write_again(), [2, 3, 4, 1]);
}

#[test]
fn a_single_client_never_waits_for_company() {
    let mut driver = ManualSyncNode::start(Mode::Raft);
    driver.put(1, "k", "v");
    for _ in 0..3 {
        assert_eq!(driver.sync_slowly_and_write_again(), [1]);
    }
}

#[test]
fn a_pause_that_brings_no_writes_ends_and_is_not_repeated() {
    let mut driver = ManualSyncNode::start(Mode::Raft);
    for connection in 1..=2 {
        driver.put(connection, "k", "v");
    }
    driver.now = driver.now + Duration::from_millis(10);
    driver.sync();
    assert!(driver.group.is_none());
    driver.now = driver.now + Duration::from_millis(5);
    assert!(driver.node.deadline().is_some_and(|deadline| deadline <= driver.now));
    driver.step(Input::Tick);
    driver.put(3, "k", "v");
    driver.now = driver.now + Duration::from_millis(10);
    driver.sync();
    driver.sync();
    assert_eq!(driver.answered(), [1, 2, 3]);
}

#[test]
fn a_causal_write_ends_a_pause() {
    let mut driver = ManualSyncNode::start(Mode::Causal);
    for connection in 1..=2 {
        driver.request(connection, r#"{"op":"lease_grant","ttl_ms":60000}"#);
    }
    driver.now = driver.now + Duration::from_millis(10);
    driver.sync();
    assert!(driver.group.is_none());
    driver.put(3, "k", "v");
    driver.sync();
    let mut answered = driver.answered();
    answered.sort_unstable();
    assert_eq!(answered, [1, 2, 3]);
}

#[test]
fn reads_and_reports_do_not_wait_for_a_sync_of_other_keys() {
    for mode in [Mode::Raft, Mode::Causal] {
        let mut driver = ManualSyncNode::start(mode);
        driver.put(1, "k", "v");
        driver.request(2, r#"{"op":"get","key":"other"}"#);
        driver.request(3, r#"{"op":"status"}"#);
        driver.request(4, r#"{"op":"explain"}"#);
        assert_eq!(driver.answered(), [2, 3, 4], "{mode:?}");
    }
}

#[test]
fn nobody_sees_a_causal_write_before_it_is_durable() {
    let mut driver = ManualSyncNode::start(Mode::Causal);
    driver.request(2, r#"{"op":"watch","prefix":""}"#);
    driver.request(3, r#"{"op":"wait","for":"key k"}"#);
    assert_eq!(driver.answered(), [2]);
    driver.put(1, "k", "v");
    driver.request(4, r#"{"op":"get","key":"k"}"#);
    driver.request(5, r#"{"op":"list","prefix":""}"#);
    driver.request(6, r#"{"op":"get","key":"other"}"#);
    let [(6, Answer::Reply(_, Ok(Reply::Get(other))))] = driver.answers.as_slice() else {
        panic!("{:?}", driver.answers)
    };
    assert_eq!(other.context.as_deref(), Some(""), "it has no dot of the write");
    driver.sync();
    let mut answered = driver.answered();
    answered.sort_unstable();
    assert_eq!(answered, [1, 2, 3, 4, 5, 6]);
}

#[test]
fn a_causal_key_is_not_missing_before_its_deletion_is_durable() {
    let mut driver = ManualSyncNode::start(Mode::Causal);
    driver.put(1, "k", "v");
    driver.sync_all();
    driver.request(1, r#"{"op":"delete","key":"k"}"#);
    driver.request(2, r#"{"op":"get","key":"k"}"#);
    assert_eq!(driver.answered(), [1]);
}

#[test]
fn a_report_does_not_overtake_a_causal_write_of_its_connection() {
    let mut driver = ManualSyncNode::start(Mode::Causal);
    driver.put(1, "k", "v");
    driver.request(1, r#"{"op":"status"}"#);
    assert_eq!(driver.answered(), [0; 0]);
    driver.sync();
    assert!(matches!(driver.answers[..], [_, (1, Answer::Reply(_, Ok(Reply::Status(_))))]));
}

#[test]
fn a_completion_counts_only_for_its_own_group() {
    let mut driver = ManualSyncNode::start(Mode::Raft);
    driver.put(1, "k", "v");
    let first = driver.group.expect("it is running");
    driver.put(2, "k", "w");
    driver.sync();
    driver.step(Input::Durable(first));
    assert_eq!(driver.answered(), [1]);
}

#[test]
fn writes_wait_outside_the_log_while_the_backlog_is_full() {
    let mut driver = ManualSyncNode::start(Mode::Raft);
    let value = "v".repeat(VALUE_BYTES_MAX);
    let writes = UNSYNCED_BYTES_MAX / VALUE_BYTES_MAX + 2;
    for _ in 0..writes {
        driver.put(1, "k", &value);
    }
    let backlog = driver.node.raft().expect("it has a log").log().bytes();
    assert!(backlog < (UNSYNCED_BYTES_MAX + VALUE_BYTES_MAX) as u64, "{backlog}");
    driver.sync_all();
    assert!(driver.answers.iter().all(|(_, answer)| matches!(answer, Answer::Reply(_, Ok(_)))));
    assert_eq!(driver.answered().len(), writes);
}

#[test]
fn the_causal_backlog_is_limited_during_a_sync() {
    let mut driver = ManualSyncNode::start(Mode::Causal);
    let value = "v".repeat(VALUE_BYTES_MAX);
    let writes = CAUSAL_COMMIT_BYTES / VALUE_BYTES_MAX + 3;
    for _ in 0..writes {
        driver.put(1, "k", &value);
    }
    let backlog = driver.node.causal().expect("it has a log").unsaved_bytes();
    let limit = CAUSAL_COMMIT_BYTES as u64;
    assert!((limit..limit + VALUE_BYTES_MAX as u64).contains(&backlog), "{backlog}");
    driver.sync_all();
    assert!(driver.answers.iter().all(|(_, answer)| matches!(answer, Answer::Reply(_, Ok(_)))));
    assert_eq!(driver.answered().len(), writes);
}

#[test]
fn lists_that_wait_for_the_disk_are_limited_and_go_with_their_clients() {
    let mut driver = ManualSyncNode::start(Mode::Causal);
    driver.put(1, "k", "v");
    for connection in 2..200 {
        driver.request(connection, r#"{"op":"list","prefix":""}"#);
    }
    driver.step(Input::Abandoned(RequestId { connection: 2, sequence: 2 }));
    driver.request(200, r#"{"op":"list","prefix":""}"#);
    driver.sync();
    let pages = driver
        .answers
        .iter()
        .filter(|(_, answer)| matches!(answer, Answer::Reply(_, Ok(Reply::List(_)))));
    let pages: Vec<u64> = pages.map(|(connection, _)| *connection).collect();
    assert_eq!(pages, (3..66).chain([200]).collect::<Vec<_>>());
    assert_eq!(driver.answered().len(), 199);
}

#[test]
fn a_causal_read_does_not_wait_for_a_sync_of_the_other_log() {
    let mut driver = ManualSyncNode::start(Mode::Causal);
    driver.request(1, r#"{"op":"lease_grant","ttl_ms":60000}"#);
    driver.put(2, "k", "v");
    driver.request(3, r#"{"op":"get","key":"other"}"#);
    assert_eq!(driver.answered(), [3]);
}

#[test]
fn an_invitation_and_a_backup_are_delegated_once_durable() {
    for mode in [Mode::Raft, Mode::Broadcast] {
        let mut driver = ManualSyncNode::start(mode);
        driver.request(1, r#"{"op":"member_invite"}"#);
        assert!(driver.facts.is_empty() && driver.answers.is_empty(), "{mode:?}");
        driver.sync_all();
        driver.request(2, r#"{"op":"backup"}"#);
        match (&driver.facts[..], &driver.answers[..]) {
            ([ReplyFacts::Invited { .. }, ReplyFacts::BackupAllowed(_)], []) => {}
            other => panic!("{mode:?}: {other:?}"),
        }
    }
}

#[test]
fn an_abandoned_request_is_not_delegated() {
    let mut driver = ManualSyncNode::start(Mode::Broadcast);
    driver.request(1, r#"{"op":"member_invite"}"#);
    driver.step(Input::Abandoned(RequestId { connection: 1, sequence: driver.requests }));
    driver.sync_all();
    assert_eq!(driver.facts, []);
}

#[test]
fn a_backup_is_not_delegated_if_its_rule_is_gone() {
    let mut driver = ManualSyncNode::start(Mode::Raft);
    driver.request(1, r#"{"op":"access_allow","who":"7","rights":["admin"]}"#);
    driver.sync_all();
    driver.request(3, r#"{"op":"access_remove","who":"7"}"#);
    let actor = Actor::new(7, "alice", &driver.node.config.name);
    let user = Some(User { actor, names: vec!["7".to_owned()], is_privileged: false }.into());
    let call = Call { user, ..Call::parse(br#"{"op":"backup"}"#).expect("a request") };
    let id = RequestId { connection: 2, sequence: 0 };
    let mut effects = Effects::default();
    driver.node.step(driver.now, Input::Request { id, call: call.into() }, &mut effects);
    driver.sync_all();
    let is_denial = |(_, answer): &(u64, Answer)| {
        let Answer::Reply(_, Err(failure)) = answer else { return false };
        failure.code == ErrorCode::Denied
    };
    assert!(
        driver.facts.is_empty() && driver.answers.iter().any(is_denial),
        "{:?}",
        driver.answers
    );
}

#[test]
fn a_change_that_was_made_is_not_reported_as_denied() {
    let mut driver = ManualSyncNode::start(Mode::Raft);
    driver.request(1, r#"{"op":"access_allow","who":"7","rights":["admin"]}"#);
    driver.sync_all();
    driver.request(3, r#"{"op":"access_remove","who":"7"}"#);
    let actor = Actor::new(7, "alice", &driver.node.config.name);
    let user = Some(User { actor, names: vec!["7".to_owned()], is_privileged: false }.into());
    let seats = Call::parse(br#"{"op":"member_seats","seats":7}"#).expect("a request");
    let id = RequestId { connection: 2, sequence: 0 };
    driver.step(Input::Request { id, call: Call { user, ..seats }.into() });
    driver.sync_all();
    let is_done = |answer: &(u64, Answer)| matches!(answer, (2, Answer::Reply(_, Ok(_))));
    assert!(driver.answers.iter().any(is_done), "{:?}", driver.answers);
}

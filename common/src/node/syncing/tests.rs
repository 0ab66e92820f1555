use super::*;
use crate::access::{Actor, User};
use crate::modes::Mode;
use crate::node::unsupported_in_mode::tests::{NullStorage, founder};
use crate::ops::reply::Reply;
use crate::ops::request::Call;
use crate::protocol::{Answer, ReplyFacts, RequestId};
use crate::sizes::{CAUSAL_COMMIT_BYTES, UNSYNCED_BYTES_MAX, VALUE_BYTES_MAX};

/// The only node of a cluster, whose syncs end when a test says so.
struct ManualSyncNode {
    node: Node,
    group: Option<Group>,
    now: Time,
    requests: u64,
    /// By connection.
    answers: Vec<(u64, Answer)>,
    facts: Vec<ReplyFacts>,
}

impl ManualSyncNode {
    fn start(mode: Mode) -> Self {
        let node = founder(mode);
        let mut it = Self {
            node,
            group: None,
            now: Time::default(),
            requests: 0,
            answers: Vec::new(),
            facts: Vec::new(),
        };
        it.step(Input::Start);
        it.sync_all();
        it
    }

    fn step(&mut self, input: crate::node::Input) {
        let now = self.now;
        let mut effects = Effects::default();
        self.node.step(now, input, &mut effects);
        let submitted = self.node.submit(now, effects, &mut NullStorage).expect("nothing can fail");
        self.group = submitted.group.or(self.group);
        self.facts.extend(submitted.delegated.into_iter().map(|it| it.facts));
        let answers = submitted.outbox.answers.into_iter();
        self.answers.extend(answers.map(|(id, answer)| (id.connection, answer)));
    }

    fn request(&mut self, connection: u64, line: &str) {
        self.requests += 1;
        let call = Call::parse(line.as_bytes()).expect("a request");
        self.step(Input::Request { id: RequestId { connection, sequence: self.requests }, call });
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
        let mut it = ManualSyncNode::start(mode);
        for connection in 1..=3 {
            it.put(connection, "k", "v");
        }
        assert_eq!(it.answered(), [0; 0], "{mode:?}");
        it.sync();
        assert_eq!(it.answered(), [1], "{mode:?}");
        it.sync();
        assert_eq!(it.answered(), [2, 3], "{mode:?}");
    }
}

#[test]
fn clients_that_write_again_share_one_slow_sync() {
    let mut it = ManualSyncNode::start(Mode::Raft);
    for connection in 1..=4 {
        it.put(connection, "k", "v");
    }
    assert_eq!(it.sync_slowly_and_write_again(), [1]);
    assert_eq!(it.sync_slowly_and_write_again(), [2, 3, 4, 1]);
    assert_eq!(it.sync_slowly_and_write_again(), [2, 3, 4, 1]);
}

#[test]
fn a_single_client_never_waits_for_company() {
    let mut it = ManualSyncNode::start(Mode::Raft);
    it.put(1, "k", "v");
    for _ in 0..3 {
        assert_eq!(it.sync_slowly_and_write_again(), [1]);
    }
}

#[test]
fn a_pause_that_brings_no_writes_ends_and_is_not_repeated() {
    let mut it = ManualSyncNode::start(Mode::Raft);
    for connection in 1..=2 {
        it.put(connection, "k", "v");
    }
    it.now = it.now + Duration::from_millis(10);
    it.sync();
    assert!(it.group.is_none());
    it.now = it.now + Duration::from_millis(5);
    assert!(it.node.deadline().is_some_and(|deadline| deadline <= it.now));
    it.step(Input::Tick);
    it.put(3, "k", "v");
    it.now = it.now + Duration::from_millis(10);
    it.sync();
    it.sync();
    assert_eq!(it.answered(), [1, 2, 3]);
}

#[test]
fn a_causal_write_ends_a_pause() {
    let mut it = ManualSyncNode::start(Mode::Causal);
    for connection in 1..=2 {
        it.request(connection, r#"{"op":"lease_grant","ttl_ms":60000}"#);
    }
    it.now = it.now + Duration::from_millis(10);
    it.sync();
    assert!(it.group.is_none());
    it.put(3, "k", "v");
    it.sync();
    let mut answered = it.answered();
    answered.sort_unstable();
    assert_eq!(answered, [1, 2, 3]);
}

#[test]
fn reads_and_reports_do_not_wait_for_a_sync_of_other_keys() {
    for mode in [Mode::Raft, Mode::Causal] {
        let mut it = ManualSyncNode::start(mode);
        it.put(1, "k", "v");
        it.request(2, r#"{"op":"get","key":"other"}"#);
        it.request(3, r#"{"op":"status"}"#);
        it.request(4, r#"{"op":"explain"}"#);
        assert_eq!(it.answered(), [2, 3, 4], "{mode:?}");
    }
}

#[test]
fn nobody_sees_a_causal_write_before_it_is_durable() {
    let mut it = ManualSyncNode::start(Mode::Causal);
    it.request(2, r#"{"op":"watch","prefix":""}"#);
    it.request(3, r#"{"op":"wait","for":"key k"}"#);
    assert_eq!(it.answered(), [2]);
    it.put(1, "k", "v");
    it.request(4, r#"{"op":"get","key":"k"}"#);
    it.request(5, r#"{"op":"list","prefix":""}"#);
    it.request(6, r#"{"op":"get","key":"other"}"#);
    let [(6, Answer::Reply(_, Ok(Reply::Get(other))))] = it.answers.as_slice() else {
        panic!("{:?}", it.answers)
    };
    assert_eq!(other.context.as_deref(), Some(""), "it has no dot of the write");
    it.sync();
    let mut answered = it.answered();
    answered.sort_unstable();
    assert_eq!(answered, [1, 2, 3, 4, 5, 6]);
}

#[test]
fn a_causal_key_is_not_missing_before_its_deletion_is_durable() {
    let mut it = ManualSyncNode::start(Mode::Causal);
    it.put(1, "k", "v");
    it.sync_all();
    it.request(1, r#"{"op":"delete","key":"k"}"#);
    it.request(2, r#"{"op":"get","key":"k"}"#);
    assert_eq!(it.answered(), [1]);
}

#[test]
fn a_report_does_not_overtake_a_causal_write_of_its_connection() {
    let mut it = ManualSyncNode::start(Mode::Causal);
    it.put(1, "k", "v");
    it.request(1, r#"{"op":"status"}"#);
    assert_eq!(it.answered(), [0; 0]);
    it.sync();
    assert!(matches!(it.answers[..], [_, (1, Answer::Reply(_, Ok(Reply::Status(_))))]));
}

#[test]
fn a_completion_counts_only_for_its_own_group() {
    let mut it = ManualSyncNode::start(Mode::Raft);
    it.put(1, "k", "v");
    let first = it.group.expect("it is running");
    it.put(2, "k", "w");
    it.sync();
    it.step(Input::Durable(first));
    assert_eq!(it.answered(), [1]);
}

#[test]
fn writes_wait_outside_the_log_while_the_backlog_is_full() {
    let mut it = ManualSyncNode::start(Mode::Raft);
    let value = "v".repeat(VALUE_BYTES_MAX);
    let writes = UNSYNCED_BYTES_MAX / VALUE_BYTES_MAX + 2;
    for _ in 0..writes {
        it.put(1, "k", &value);
    }
    let backlog = it.node.raft().expect("it has a log").log().bytes();
    assert!(backlog < (UNSYNCED_BYTES_MAX + VALUE_BYTES_MAX) as u64, "{backlog}");
    it.sync_all();
    assert!(it.answers.iter().all(|(_, answer)| matches!(answer, Answer::Reply(_, Ok(_)))));
    assert_eq!(it.answered().len(), writes);
}

#[test]
fn the_causal_backlog_is_limited_during_a_sync() {
    let mut it = ManualSyncNode::start(Mode::Causal);
    let value = "v".repeat(VALUE_BYTES_MAX);
    let writes = CAUSAL_COMMIT_BYTES / VALUE_BYTES_MAX + 3;
    for _ in 0..writes {
        it.put(1, "k", &value);
    }
    let backlog = it.node.causal().expect("it has a log").unsaved_bytes();
    let limit = CAUSAL_COMMIT_BYTES as u64;
    assert!((limit..limit + VALUE_BYTES_MAX as u64).contains(&backlog), "{backlog}");
    it.sync_all();
    assert!(it.answers.iter().all(|(_, answer)| matches!(answer, Answer::Reply(_, Ok(_)))));
    assert_eq!(it.answered().len(), writes);
}

#[test]
fn lists_that_wait_for_the_disk_are_limited_and_go_with_their_clients() {
    let mut it = ManualSyncNode::start(Mode::Causal);
    it.put(1, "k", "v");
    for connection in 2..200 {
        it.request(connection, r#"{"op":"list","prefix":""}"#);
    }
    it.step(Input::Abandoned(RequestId { connection: 2, sequence: 2 }));
    it.request(200, r#"{"op":"list","prefix":""}"#);
    it.sync();
    let pages =
        it.answers.iter().filter(|(_, it)| matches!(it, Answer::Reply(_, Ok(Reply::List(_)))));
    let pages: Vec<u64> = pages.map(|(connection, _)| *connection).collect();
    assert_eq!(pages, (3..66).chain([200]).collect::<Vec<_>>());
    assert_eq!(it.answered().len(), 199);
}

#[test]
fn a_causal_read_does_not_wait_for_a_sync_of_the_other_log() {
    let mut it = ManualSyncNode::start(Mode::Causal);
    it.request(1, r#"{"op":"lease_grant","ttl_ms":60000}"#);
    it.put(2, "k", "v");
    it.request(3, r#"{"op":"get","key":"other"}"#);
    assert_eq!(it.answered(), [3]);
}

#[test]
fn an_invitation_and_a_backup_are_either_delegated_or_answered_once_durable() {
    for (mode, delegates) in
        [Mode::Raft, Mode::Broadcast].map(|it| [(it, false), (it, true)]).concat()
    {
        let mut it = ManualSyncNode::start(mode);
        if delegates {
            it.node.delegate_replies();
        }
        it.request(1, r#"{"op":"member_invite"}"#);
        assert!(it.facts.is_empty() && it.answers.is_empty(), "{mode:?}");
        it.sync_all();
        it.request(2, r#"{"op":"backup"}"#);
        match (&it.facts[..], &it.answers[..]) {
            ([ReplyFacts::Invited { .. }, ReplyFacts::BackupAllowed(_)], []) if delegates => {}
            ([], [(1, first), (2, second)]) if !delegates => {
                assert!(matches!(first, Answer::Reply(_, Ok(Reply::Invited(_)))));
                assert!(matches!(second, Answer::Reply(_, Ok(Reply::Backup(_)))));
            }
            other => panic!("{mode:?}: {other:?}"),
        }
    }
}

#[test]
fn an_abandoned_request_is_not_delegated() {
    let mut it = ManualSyncNode::start(Mode::Broadcast);
    it.node.delegate_replies();
    it.request(1, r#"{"op":"member_invite"}"#);
    it.step(Input::Abandoned(RequestId { connection: 1, sequence: it.requests }));
    it.sync_all();
    assert_eq!(it.facts, []);
}

#[test]
fn a_backup_is_not_delegated_if_a_rule_has_come_that_denies_it() {
    let mut it = ManualSyncNode::start(Mode::Raft);
    it.node.delegate_replies();
    it.request(1, r#"{"op":"access_allow","who":"bob","rights":["read"],"yes":true}"#);
    let actor = Actor::new(7, "alice", &it.node.config.name);
    let user = Some(User { actor, names: Vec::new(), is_privileged: false }.into());
    let call = Call { user, ..Call::parse(br#"{"op":"backup"}"#).expect("a request") };
    let id = RequestId { connection: 2, sequence: 0 };
    let mut effects = Effects::default();
    it.node.step(it.now, Input::Request { id, call }, &mut effects);
    it.sync_all();
    let is_denial = |(_, answer): &(u64, Answer)| matches!(answer, Answer::Reply(_, Err(it)) if it.code == ErrorCode::Denied);
    assert!(it.facts.is_empty() && it.answers.iter().any(is_denial), "{:?}", it.answers);
}

#[test]
fn a_change_that_was_made_is_not_reported_as_denied() {
    let mut it = ManualSyncNode::start(Mode::Raft);
    it.request(1, r#"{"op":"access_allow","who":"bob","rights":["read"],"yes":true}"#);
    let actor = Actor::new(7, "alice", &it.node.config.name);
    let user = Some(User { actor, names: Vec::new(), is_privileged: false }.into());
    let seats = Call::parse(br#"{"op":"member_seats","seats":7}"#).expect("a request");
    let id = RequestId { connection: 2, sequence: 0 };
    it.step(Input::Request { id, call: Call { user, ..seats } });
    it.sync_all();
    let is_done = |answer: &(u64, Answer)| matches!(answer, (2, Answer::Reply(_, Ok(_))));
    assert!(it.answers.iter().any(is_done), "{:?}", it.answers);
}

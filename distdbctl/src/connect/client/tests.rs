use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use distdb_protocol::key::Key;
use distdb_protocol::ops::admin::RemoveMember;
use distdb_protocol::ops::keys::Incr;
use distdb_protocol::ops::request::RequestTag;
use distdb_protocol::ops::{cluster, reply};
use distdb_protocol::value::Value;

use super::*;
use crate::error::exit::CliExitCode;

const PUT: &str = r#"{"ok":true,"header":{"node":"n"},"result":{"revision":7,"duplicate":true}}"#;

/// How a fake daemon responds to its next request.
enum FakeDaemonAction {
    /// Sends this reply.
    Answer(String),
    /// Closes the connection without a reply.
    Hang,
    /// Closes the connection, and removes the socket.
    Die,
}

/// Starts a fake daemon that performs one action of `script` per request, across all connections.
/// Its thread returns the requests that it received.
fn daemon(script: Vec<FakeDaemonAction>) -> (tempfile::TempDir, PathBuf, JoinHandle<Vec<Call>>) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("control.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let socket = path.clone();
    let thread = thread::spawn(move || serve(&listener, &socket, script));
    (dir, path, thread)
}

fn serve(
    listener: &UnixListener,
    socket: &std::path::Path,
    script: Vec<FakeDaemonAction>,
) -> Vec<Call> {
    let mut script = script.into_iter().peekable();
    let mut calls = Vec::new();
    while script.peek().is_some() {
        let (stream, _) = listener.accept().unwrap();
        let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
        while script.peek().is_some() {
            let Some(Ok(line)) = lines.next() else { break };
            calls.push(Call::parse(line.as_bytes()).unwrap());
            match script.next().unwrap() {
                FakeDaemonAction::Answer(answer) => writeln!(&stream, "{answer}").unwrap(),
                FakeDaemonAction::Hang => break,
                FakeDaemonAction::Die => {
                    std::fs::remove_file(socket).unwrap();
                    return calls;
                }
            }
        }
    }
    calls
}

fn failure(code: &str, applied: &str, retry_after_ms: u64) -> FakeDaemonAction {
    FakeDaemonAction::Answer(format!(
        r#"{{"ok":false,"header":{{"node":"n"}},"error":{{"code":"{code}","applied":"{applied}","message":"m","retry_after_ms":{retry_after_ms}}}}}"#
    ))
}

/// Builds the reply to `status`, from which the client learns the keys' mode.
fn status(mode: &str, ready: bool) -> FakeDaemonAction {
    FakeDaemonAction::Answer(format!(
        r#"{{"ok":true,"header":{{"node":"n"}},"result":{{"node":"n","id":"00000000000000000000000000000001","cluster":null,"address":"a","incarnation":1,"role":"follower","leader":null,"term":1,"commit_index":1,"applied_index":1,"revision":1,"state_hash":"0","ready":{ready},"reason":"r","modes":[{{"prefix":"","mode":"{mode}"}}],"peers":[],"keys":0,"tombstones":0,"stored_bytes":0}}}}"#
    ))
}

fn request() -> Request {
    let key = Key::try_from("k").unwrap();
    Request::put(key, Value::try_from(b"v".to_vec()).unwrap())
}

fn put(path: &std::path::Path, timeout_ms: u64) -> Result<reply::Written, CliError> {
    CliNodeClient::at(&GlobalFlags::default(), path, Duration::from_millis(timeout_ms))
        .call(&request())
}

/// Returns the request ids of the writes among `calls`.
fn tags(calls: Vec<Call>) -> Vec<RequestTag> {
    let writes = calls.into_iter().filter(|call| call.request.is_write());
    writes.map(|call| call.tag.expect("a write has a tag")).collect()
}

/// R12, R26: a write that may have been applied is retried with the same request id, never as a new
/// write.
#[test]
fn a_write_whose_reply_was_lost_is_retried_with_its_request_id() {
    let script = vec![
        FakeDaemonAction::Hang,
        status("raft", true),
        FakeDaemonAction::Answer(PUT.to_owned()),
    ];
    let (_dir, path, daemon) = daemon(script);
    assert_eq!(put(&path, 10_000).map(|put| put.duplicate), Ok(true));
    let tags = tags(daemon.join().unwrap());
    assert_eq!(tags.len(), 2);
    assert_eq!(tags[0], tags[1]);
    assert_eq!(tags[0].client.len(), 32);
}

/// L2: an increment that was retried counts once.
#[test]
fn an_incr_whose_reply_was_lost_is_retried_with_its_request_id() {
    let count = r#"{"ok":true,"header":{"node":"n"},"result":{"value":1,"revision":7}}"#;
    let script = vec![
        FakeDaemonAction::Hang,
        status("causal", false),
        FakeDaemonAction::Answer(count.to_owned()),
    ];
    let (_dir, path, daemon) = daemon(script);
    let incr = Request::Incr(Incr::new(Key::try_from("k").unwrap()));
    let counted: reply::Count =
        CliNodeClient::at(&GlobalFlags::default(), &path, Duration::from_secs(10))
            .call(&incr)
            .unwrap();
    assert_eq!(counted.value, 1);
    let tags = tags(daemon.join().unwrap());
    assert_eq!((tags.len(), &tags[0]), (2, &tags[1]));
}

#[test]
fn a_leader_that_was_lost_is_no_reason_to_give_up() {
    let script = vec![
        failure("leader_lost", "unknown", 1),
        status("raft", false),
        status("raft", true),
        failure("no_leader", "no", 1),
        FakeDaemonAction::Answer(PUT.to_owned()),
    ];
    let (_dir, path, daemon) = daemon(script);
    assert!(put(&path, 10_000).is_ok());
    let tags = tags(daemon.join().unwrap());
    assert_eq!(tags.len(), 3);
    assert!(tags.iter().all(|tag| *tag == tags[0]));
}

/// Broadcast mode does not remember request ids, so a retry could overwrite a later write.
#[test]
fn in_broadcast_mode_an_unknown_outcome_stays_unknown() {
    let (_dir, path, daemon) = daemon(vec![FakeDaemonAction::Hang, status("broadcast", true)]);
    let error = put(&path, 10_000).unwrap_err();
    assert_eq!(error.exit(), CliExitCode::OUTCOME_UNKNOWN);
    assert_eq!(error.code, CliErrorCode::Own(LocalErrorCode::Disconnected));
    assert_eq!(tags(daemon.join().unwrap()).len(), 1);
}

#[test]
fn what_was_surely_not_applied_is_retried_when_the_node_says() {
    let script = vec![failure("no_leader", "no", 300), FakeDaemonAction::Answer(PUT.to_owned())];
    let (_dir, path, daemon) = daemon(script);
    let began = Instant::now();
    assert!(put(&path, 10_000).is_ok());
    assert!(began.elapsed() >= Duration::from_millis(300));
    assert_eq!(tags(daemon.join().unwrap()).len(), 2);
}

#[test]
fn at_the_deadline_the_exit_code_tells_whether_a_try_may_have_been_applied() {
    let (_dir, path, not_applied) = daemon(vec![failure("no_leader", "no", 60_000)]);
    assert_eq!(put(&path, 5_000).unwrap_err().exit(), CliExitCode::UNAVAILABLE);
    not_applied.join().unwrap();

    let script =
        vec![FakeDaemonAction::Hang, status("raft", true), failure("no_leader", "no", 60_000)];
    let (_dir, path, unknown) = daemon(script);
    let error = put(&path, 5_000).unwrap_err();
    assert_eq!(error.exit(), CliExitCode::OUTCOME_UNKNOWN);
    assert_eq!(error.applied, Some(Applied::Unknown));
    unknown.join().unwrap();
}

/// A request that was never sent can safely be sent once the daemon appears.
#[test]
fn a_daemon_that_starts_is_waited_for() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("control.sock");
    let caller = thread::spawn({
        let path = path.clone();
        move || put(&path, 60_000)
    });
    // The test can't tell whether the caller tried before this bind; it must pass either way.
    let listener = UnixListener::bind(&path).unwrap();
    serve(&listener, &path, vec![FakeDaemonAction::Answer(PUT.to_owned())]);
    assert!(caller.join().unwrap().is_ok());
}

#[test]
fn an_unknown_name_among_known_nodes_fails_at_once() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("node1")).unwrap();
    let _other = UnixListener::bind(dir.path().join("node1/control.sock")).unwrap();
    let began = Instant::now();
    let error = put(&dir.path().join("nod1/control.sock"), 60_000).unwrap_err();
    assert_eq!(error.exit(), CliExitCode::NO_DAEMON);
    assert!(error.hint.unwrap().contains("node1"));
    assert!(began.elapsed() < Duration::from_secs(30));
}

#[test]
fn a_daemon_that_restarts_gets_what_the_one_before_may_have_done() {
    let (_dir, path, first) = daemon(vec![FakeDaemonAction::Die]);
    let caller = thread::spawn({
        let path = path.clone();
        move || put(&path, 60_000)
    });
    let before = first.join().unwrap();
    let listener = UnixListener::bind(&path).unwrap();
    let after = serve(
        &listener,
        &path,
        vec![status("raft", true), FakeDaemonAction::Answer(PUT.to_owned())],
    );
    assert!(caller.join().unwrap().is_ok());
    assert_eq!(tags(before), tags(after));
}

#[test]
fn a_daemon_that_died_and_stays_away_leaves_the_outcome_unknown() {
    let (_dir, path, daemon) = daemon(vec![FakeDaemonAction::Die]);
    let error = put(&path, 3_000).unwrap_err();
    assert_eq!(error.exit(), CliExitCode::OUTCOME_UNKNOWN);
    daemon.join().unwrap();
}

#[test]
fn a_permanent_error_is_not_retried() {
    for code in ["mode_mismatch", "quota", "removed", "timeout", "denied"] {
        let (_dir, path, daemon) = daemon(vec![failure(code, "no", 1)]);
        let error = put(&path, 60_000).unwrap_err();
        assert_eq!(error.code.to_string(), code);
        assert_eq!(daemon.join().unwrap().len(), 1);
    }
}

/// A membership change has no request id to make a retry safe, and `no_quorum` is a final answer.
#[test]
fn a_change_of_the_members_waits_for_a_leader_alone() {
    let request = || Request::MemberRemove(RemoveMember::new("n2".to_owned()));
    let call = |path: &std::path::Path| -> Result<cluster::MemberChanged, CliError> {
        CliNodeClient::at(&GlobalFlags::default(), path, Duration::from_secs(60)).call(&request())
    };
    let passing = ["no_leader", "not_ready", "busy"].map(|code| failure(code, "no", 1));
    let script = passing.into_iter().chain([failure("no_quorum", "no", 1)]).collect();
    let (_dir, path, slow_daemon) = daemon(script);
    assert_eq!(call(&path).unwrap_err().exit(), CliExitCode::UNAVAILABLE);
    assert_eq!(slow_daemon.join().unwrap().len(), 4);

    let (_dir, path, unknown) = daemon(vec![failure("leader_lost", "unknown", 1)]);
    assert_eq!(call(&path).unwrap_err().exit(), CliExitCode::OUTCOME_UNKNOWN);
    assert_eq!(unknown.join().unwrap().len(), 1);
}

/// X4: a client and all its connections share one random client id, and count their writes up.
#[test]
fn each_write_has_a_tag_of_its_own() {
    let (_dir, path, daemon) =
        daemon([PUT; 3].map(|reply| FakeDaemonAction::Answer(reply.to_owned())).into());
    let client = || CliNodeClient::at(&GlobalFlags::default(), &path, Duration::from_secs(60));
    let first = client();
    for mut client in [first.another(), first, client()] {
        client.call::<reply::Written>(&request()).unwrap();
    }
    let tags = tags(daemon.join().unwrap());
    assert_eq!((&tags[0].client, tags[0].seq + 1), (&tags[1].client, tags[1].seq));
    assert_ne!(tags[0].client, tags[2].client);
}

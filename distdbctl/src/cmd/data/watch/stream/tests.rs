use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use distdb_protocol::client::watch::PROGRESS;
use distdb_protocol::ops::keys::Selection;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::process::waiting;

/// Starts a mock node. For each connection, it reads the request, sends that connection's lines,
/// and closes it, except for the last. The channel reports the `from` of each request.
fn node(connections: Vec<Vec<Value>>) -> (TempDir, Receiver<Option<u64>>) {
    let directory = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(directory.path().join("s")).unwrap();
    let (requested, from) = channel();
    thread::spawn(move || {
        let mut open = None;
        for lines in connections {
            drop(open.take());
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = String::new();
            BufReader::new(&stream).read_line(&mut request).unwrap();
            let request: Value = serde_json::from_str(&request).unwrap();
            requested.send(request["from"].as_u64()).unwrap();
            for line in lines {
                writeln!(stream, "{line}").unwrap();
            }
            open = Some(stream);
        }
        // Keep the last connection open until the test is over.
        let _ = BufReader::new(open.unwrap()).read_line(&mut String::new());
    });
    (directory, from)
}

fn begun(from: u64) -> Value {
    json!({ "ok": true, "header": { "node": "n", "mode": "raft" }, "result": { "from": from } })
}

fn change(revision: u64) -> Value {
    let event = json!({ "type": "put", "key": "k", "value": "v", "revision": revision });
    json!({ "events": [event], "revision": revision })
}

fn end(code: &str, resume: u64) -> Value {
    json!({ "end": true, "resume": resume, "error": { "code": code, "message": code } })
}

fn begin(directory: &TempDir, from: Option<u64>) -> Result<ResumingWatch, CliError> {
    let socket = vec![directory.path().join("s").into_os_string()];
    let timeout = Duration::from_secs(5);
    begin_by(&GlobalFlags { socket, timeout, ..GlobalFlags::default() }, from)
}

fn begin_by(globals: &GlobalFlags, from: Option<u64>) -> Result<ResumingWatch, CliError> {
    let client = CliNodeClient::lasting(globals).unwrap();
    let spec = WatchRequestSpec {
        span: None,
        selection: Selection::Prefix(String::new()),
        previous: false,
        only: None,
        requires_quorum: false,
        start_over_hint: "begin anew".to_owned(),
    };
    ResumingWatch::begin(client, spec, from, &CliOutputStreams::new(globals))
        .map(|(stream, _)| stream)
}

/// The revisions of the next changes.
fn next(stream: &mut ResumingWatch, count: usize) -> Result<Vec<u64>, CliError> {
    let output = CliOutputStreams::new(&GlobalFlags { quiet: true, ..GlobalFlags::default() });
    let mut revisions = Vec::new();
    while revisions.len() < count {
        match stream.ready(&output)? {
            Some(WatchStreamItem::Events { revision, .. }) => revisions.push(revision),
            Some(WatchStreamItem::Progress(_)) => {}
            None => waiting::until_readable_by(stream.as_fd(), stream.wake_at()),
        }
    }
    Ok(revisions)
}

/// W3: "events lost when a slow watch catches up", "duplicates after reconnect".
#[test]
fn a_watch_resumes_after_what_it_has_delivered() {
    let (directory, from) = node(vec![
        vec![begun(5), change(5), change(7)],
        vec![begun(8), json!({ "progress": 9 })],
        vec![begun(10), change(12), end("slow_consumer", 13)],
        vec![begun(13), change(13)],
    ]);
    let mut stream = begin(&directory, None).unwrap();
    assert_eq!(next(&mut stream, 4).unwrap(), [5, 7, 12, 13]);
    assert_eq!(from.iter().take(4).collect::<Vec<_>>(), [None, Some(8), Some(10), Some(13)]);
}

/// W6: history that is not kept is never passed over in silence.
#[test]
fn what_is_not_kept_any_more_ends_the_watch() {
    let no = json!({ "ok": false, "header": { "node": "n" },
        "error": { "code": "compacted", "message": "m", "floor": 9 } });
    for connections in [
        vec![vec![no.clone()]],
        vec![vec![begun(3), change(3)], vec![no]],
        vec![vec![begun(3), change(3), end("compacted", 4)]],
    ] {
        let (directory, _from) = node(connections);
        let outcome = begin(&directory, Some(3)).and_then(|mut stream| next(&mut stream, 2));
        let error = outcome.unwrap_err();
        assert_eq!(error.exit(), CliExitCode::COMPACTED);
        assert!(error.hint.clone().unwrap().contains("begin anew"), "{error:?}");
    }
}

/// W8: a node that is cut off is detected by its silence alone.
#[test]
fn silence_is_reported_after_three_intervals_and_not_before() {
    let (directory, _from) = node(vec![vec![begun(1), change(1)]]);
    let mut stream = begin(&directory, Some(1)).unwrap();
    stream.spec.requires_quorum = true;
    let began = Instant::now();
    assert_eq!(next(&mut stream, 1).unwrap(), [1]);
    let error = next(&mut stream, 1).unwrap_err();
    assert_eq!(error.exit(), CliExitCode::UNAVAILABLE);
    assert!(began.elapsed() > PROGRESS * 2, "{:?}", began.elapsed());
}

/// With an explicit timeout, the watch waits no longer than that for its node to come back.
#[test]
fn a_watch_whose_node_stays_away_ends_after_the_timeout_that_was_given() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("s");
    let listener = UnixListener::bind(&path).unwrap();
    let node = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        BufReader::new(&stream).read_line(&mut String::new()).unwrap();
        writeln!(stream, "{}\n{}", begun(1), change(1)).unwrap();
    });
    let socket = vec![path.into_os_string()];
    let timeout = Duration::from_secs(3);
    let is_timeout_given = true;
    let globals = GlobalFlags { socket, timeout, is_timeout_given, ..GlobalFlags::default() };
    let mut stream = begin_by(&globals, Some(1)).unwrap();
    node.join().unwrap();
    let error = next(&mut stream, 2).unwrap_err();
    assert_eq!(error.exit(), CliExitCode::NO_DAEMON);
    assert!(error.hint.unwrap().contains("--from 2"));
}

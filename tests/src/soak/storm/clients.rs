//! Clients that send many or large requests at once.

#![expect(clippy::print_stdout, reason = "a program for a terminal")]

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::admin::Watch;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::sizes::{ANSWER_BYTES_MAX, LINE_BYTES_MAX};
use distdb_protocol::value::Value;
use serde::Deserialize;

use crate::bounds::Bounds;
use crate::sim::dice::Dice;

/// However much was asked.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(40);

/// How many requests came to what: `None` for those that were done.
pub(super) type ErrorCounts = BTreeMap<Option<ErrorCode>, u64>;

/// Sends all on one connection without waiting for answers, and counts these. Where the daemon
/// hangs up there are fewer.
///
/// # Panics
///
/// If a line is too long, or if who was refused as overloaded can't rely on it.
pub(super) fn ask_all(socket: &Path, calls: impl Iterator<Item = Call> + Send) -> ErrorCounts {
    let mut tally = ErrorCounts::new();
    let Ok(stream) = UnixStream::connect(socket) else { return tally };
    stream.set_read_timeout(Some(ANSWER_TIME_MAX)).expect("it is not zero");
    thread::scope(|scope| {
        scope.spawn(|| {
            for (id, call) in calls.enumerate() {
                let id = Some(Id::Unsigned(id as u64));
                if (&stream).write_all(&Call { id, ..call }.to_line()).is_err() {
                    return;
                }
            }
            let _ = stream.shutdown(Shutdown::Write);
        });
        let mut lines = BufReader::new(&stream);
        let mut line = Vec::new();
        loop {
            match lines.read_until(b'\n', &mut line) {
                Ok(0) => break,
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    let _ = stream.shutdown(Shutdown::Both);
                    panic!("no answer for {ANSWER_TIME_MAX:?}");
                }
                Err(_) => break,
            }
            *tally.entry(judge(&line)).or_default() += 1;
            line.clear();
        }
    });
    let told = tally
        .iter()
        .map(|(code, count)| format!("{count} {}", code.map_or("done", ErrorCode::as_str)));
    println!("{:12}{}", "", told.collect::<Vec<_>>().join(", "));
    tally
}

/// What all lines of a daemon may have: a reply, or the last line of a watch.
#[derive(Debug, Deserialize)]
struct ErrorField {
    #[serde(default)]
    error: Option<Failure>,
}

fn judge(line: &[u8]) -> Option<ErrorCode> {
    assert!(line.len() <= ANSWER_BYTES_MAX, "an answer of {} bytes", line.len());
    let answer: ErrorField = serde_json::from_slice(line).expect("an answer");
    let failure = answer.error?;
    let is_refused =
        matches!(failure.code, ErrorCode::TooLarge | ErrorCode::Quota | ErrorCode::Overloaded);
    assert!(!is_refused || failure.applied == Some(Applied::No), "{failure:?}");
    Some(failure.code)
}

/// So many bytes of text.
pub(super) fn value(bytes: usize) -> Value {
    Value::try_from(Bytes::from(vec![b'v'; bytes])).expect("at most the largest")
}

/// Follows a prefix from a revision on until `last` is told, as `distdbctl` does.
///
/// # Panics
///
/// If a line is too long, or the watch ends before.
pub(super) fn follow(socket: &Path, prefix: &str, from: u64, last: &str) {
    let stream = UnixStream::connect(socket).expect("it runs");
    stream.set_read_timeout(Some(ANSWER_TIME_MAX)).expect("it is not zero");
    let selection = Selection::Prefix(prefix.to_owned());
    let watch = Watch { from: Some(from), previous: true, ..Watch::new(selection) };
    (&stream).write_all(&Call::new(Request::Watch(watch)).to_line()).expect("it reads");
    let mut lines = BufReader::new(&stream);
    let mut line = String::new();
    while !line.contains(last) {
        line.clear();
        lines.read_line(&mut line).expect("it goes on");
        assert!(line.len() <= ANSWER_BYTES_MAX, "an event of {} bytes", line.len());
        assert!(line.ends_with('\n') && !line.contains("\"end\":true"), "the watch ended: {line}");
    }
}

/// How long a client reads that asks at random.
const GLANCE: Duration = Duration::from_millis(500);

/// What is asked at random is about keys of all modes.
const FOLDERS: &[&str] = &["z/", "z/", "c/", "b/"];

/// Asks a node for whatever the dice say until `is_over`, and goes without waiting for all of it.
///
/// # Panics
///
/// As [`ask_all`].
pub(super) fn ask_at_random(socket: &Path, seed: u64, nodes: &[NodeId], is_over: &AtomicBool) {
    let mut dice = Dice::new(seed);
    while !is_over.load(Ordering::Relaxed) {
        let Ok(mut stream) = UnixStream::connect(socket) else {
            thread::sleep(GLANCE);
            continue;
        };
        stream.set_read_timeout(Some(GLANCE)).expect("it is not zero");
        stream.set_write_timeout(Some(GLANCE)).expect("it is not zero");
        for id in 0..dice.pick(&[1, 5, 20]) {
            let value_bytes = dice.pick(&[100, 100_000]);
            let mut bounds = Bounds { dice: &mut dice, folders: FOLDERS, nodes, value_bytes };
            let call = Call { id: Some(Id::Unsigned(id)), ..bounds.call() };
            if stream.write_all(&stretch(call.to_line(), &mut dice)).is_err() {
                break;
            }
        }
        let mut lines = BufReader::new(&stream);
        let mut line = Vec::new();
        while dice.chance(0.95) && lines.read_until(b'\n', &mut line).is_ok_and(|count| count > 0) {
            if !line.ends_with(b"\n") {
                break; // Its node was killed amid it.
            }
            judge(&line);
            line.clear();
        }
    }
}

/// Makes some lines as long as can be, and some values longer than they may.
fn stretch(mut line: Vec<u8>, dice: &mut Dice) -> Vec<u8> {
    match dice.below(30) {
        0 if line.len() < LINE_BYTES_MAX => {
            line.pop();
            line.resize(LINE_BYTES_MAX - 1 + dice.below(3), b' ');
            line.push(b'\n');
        }
        1 => {
            let text = b"\"value\":\"";
            if let Some(position) = line.windows(text.len()).position(|window| window == text) {
                line.insert(position + text.len(), b'v');
            }
        }
        _ => {}
    }
    line
}

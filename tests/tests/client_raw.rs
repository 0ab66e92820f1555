//! The lower layers of `distdb-client`, with the test in the place of the node.

use std::error::Error;
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};

use distdb_client::raw::{CountedWatchLines, ReceiveError, ReplyCountingConnection};
use distdb_client::{Applied, Config, ErrorCode, ErrorKind};
use distdb_protocol::client::retry::Awaits;
use distdb_protocol::ops::request::{Call, Request};
use tests::cluster::client::{key, text};

const GOOD: &str = r#"{"id":0,"ok":true,"header":{"node":"n"},"result":{}}"#;
const BAD: &str =
    r#"{"id":1,"ok":false,"header":{"node":"n"},"error":{"code":"quota","message":"full"}}"#;

#[test]
fn pipelined_answers_are_in_order_and_a_lost_write_is_unknown() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("socket");
    let listener = UnixListener::bind(&path)?;
    let mut link = Config::from(&path).link();
    link.connect(Awaits::Nobody, link.deadline())?;
    let (mut node, _) = listener.accept()?;
    writeln!(node, "{BAD}\n{GOOD}")?;
    let puts = vec![Call::new(Request::put(key("k"), text("v"))); 2];
    assert_eq!(link.ask_all(puts.clone())?, [GOOD.as_bytes(), BAD.as_bytes()]);
    node.shutdown(std::net::Shutdown::Both)?;
    let error = link.ask_all(puts).expect_err("the node is gone");
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Disconnected, Applied::Unknown));
    Ok(())
}

#[test]
fn replies_are_counted_wherever_a_read_ends() {
    let lines = format!("{GOOD}\n{BAD}\n{GOOD}\n");
    for read_bytes in 1..=lines.len() {
        let (mut connection, _node) = counting(&lines);
        connection.send(b"a\nb\nc\n", 3).expect("it is open");
        let mut successes = 0;
        let mut codes = Vec::new();
        for _ in 0..lines.len().div_ceil(read_bytes) {
            let replies = connection.replies(&mut vec![0; read_bytes]).expect("it is open");
            successes += replies.successes;
            codes.extend(replies.failures.iter().filter_map(distdb_client::Error::code));
        }
        assert_eq!((successes, codes, connection.unanswered()), (2, vec![ErrorCode::Quota], 0));
    }
}

#[test]
fn a_request_that_fills_the_socket_is_sent_in_parts() {
    let (mut connection, mut node) = counting("");
    let line = b"0123456".repeat(500_000);
    let mut received = Vec::new();
    connection.send(&line, 1).expect("it is open");
    assert!(!connection.is_sent());
    while !connection.is_sent() {
        node.read_to_end(&mut received).expect_err("it would block");
        connection.send_rest(&line).expect("it is open");
    }
    node.read_to_end(&mut received).expect_err("it would block");
    assert!(received == line);
}

#[test]
fn the_end_of_a_watch_is_not_counted_as_a_change() {
    let (mut connection, node) = counting("{\"events\":[]}\n{\"end\":true}\n{\"events\":");
    assert_eq!(connection.watch_lines(&mut [0; 99]), Ok(CountedWatchLines { changes: 1, ends: 1 }));
    node.shutdown(std::net::Shutdown::Both).expect("it is open");
    assert_eq!(connection.watch_lines(&mut [0; 99]), Err(ReceiveError::Closed));
}

/// A connection, and its other end, which has sent `lines`.
fn counting(lines: &str) -> (ReplyCountingConnection, UnixStream) {
    let (ours, mut node) = UnixStream::pair().expect("two descriptors are free");
    ours.set_nonblocking(true).and(node.set_nonblocking(true)).expect("they are sockets");
    node.write_all(lines.as_bytes()).expect("they fit");
    (ReplyCountingConnection::new(ours), node)
}

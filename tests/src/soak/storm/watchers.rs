//! Many clients that hold resources: unfinished lines, unread answers, watches and waiting writes.

use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use distdb_protocol::ops::Id;
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::admin::Watch;
use distdb_protocol::ops::fault::FaultKind;
use distdb_protocol::ops::keys::{Put, Read, Selection};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::sizes::{LINE_BYTES_MAX, VALUE_BYTES_MAX};

use super::clients::{ask_all, value};
use super::harness::StormHarness;
use crate::cluster::client::{Client, key};

/// Connections that are badly behaved.
const RUDE: usize = 300;

/// Requests on a connection.
const PIPELINED: usize = 1_000;

/// Watches in all.
const WATCHERS: usize = 20_000;

/// For how long speed is measured.
const MEASURED: Duration = Duration::from_secs(2);

/// Lines that are as long as can be but for their end.
pub(super) fn leave_lines_unfinished(harness: &StormHarness) {
    let socket = harness.cluster.socket(0);
    let line =
        [b"{\"op\":\"put\",\"value\":\"".as_slice(), &vec![b'v'; LINE_BYTES_MAX - 100]].concat();
    let _connections = rude(&socket, &line);
    thread::sleep(Duration::from_secs(1));
}

/// Clients that ask for much and read nothing of it.
pub(super) fn read_nothing(harness: &StormHarness) {
    let socket = harness.cluster.socket(0);
    ask_all(&socket, [Call::new(Request::put(key("blob"), value(VALUE_BYTES_MAX)))].into_iter());
    let get = Request::get(key("blob"), Some(Read::Stale));
    let gets = (0..PIPELINED as u64)
        .flat_map(|id| Call { id: Some(Id::Unsigned(id)), ..Call::new(get.clone()) }.to_line());
    let _connections = rude(&socket, &gets.collect::<Vec<_>>());
    thread::sleep(Duration::from_secs(1));
}

/// Connections that stay, with some bytes sent on each, as far as the daemon reads.
fn rude(socket: &Path, bytes: &[u8]) -> Vec<UnixStream> {
    let connections = (0..RUDE).map(|_| {
        let mut stream = UnixStream::connect(socket).expect("it takes clients");
        stream.set_write_timeout(Some(Duration::from_millis(100))).expect("it is not zero");
        let _ = stream.write_all(bytes);
        stream
    });
    connections.collect()
}

/// Idle watches cost others nothing.
pub(super) fn watch(harness: &StormHarness) {
    let socket = harness.cluster.socket(0);
    let before = gets(&socket);
    let watch = Request::Watch(Watch::new(Selection::Prefix("nothing/".to_owned())));
    let _connections = ask_many(&socket, &watch, WATCHERS);
    assert_cheap(before, gets(&socket), "idle watches");
}

/// Nor do those who wait for the acknowledgement of a node that is away.
pub(super) fn wait_for_acks(harness: &StormHarness) {
    let socket = harness.cluster.socket(0);
    let before = gets(&socket);
    harness.cluster.fault(0, FaultKind::Partition, &[2]);
    harness.cluster.fault(1, FaultKind::Partition, &[2]);
    let put = Request::Put(Put { acks: Acks::All, ..Put::new(key("c/all"), value(1)) });
    let _connections = ask_many(&socket, &put, WATCHERS);
    let during = gets(&socket);
    harness.cluster.heal();
    assert_cheap(before, during, "clients that wait for acknowledgements");
}

fn ask_many(socket: &Path, request: &Request, count: usize) -> Vec<UnixStream> {
    let timeout = Some(Duration::from_secs(600));
    let connections = (0..count / PIPELINED).map(|_| {
        let mut stream = UnixStream::connect(socket).expect("it takes clients");
        for id in 0..PIPELINED as u64 {
            let id = Some(Id::Unsigned(id));
            let call = Call { id, timeout, ..Call::new(request.clone()) };
            stream.write_all(&call.to_line()).expect("it reads");
        }
        stream
    });
    connections.collect()
}

fn assert_cheap(before: u32, after: u32, who: &str) {
    assert!(after * 2 > before, "{before} gets in {MEASURED:?}, and {after} with {who}");
}

/// How many writes and reads a client gets done.
fn gets(socket: &Path) -> u32 {
    let mut client = Client::connect(socket).expect("it takes clients");
    let began = Instant::now();
    let mut count = 0;
    while began.elapsed() < MEASURED {
        let put = Request::put(key("c/measured"), value(1));
        client.ask::<serde_json::Value>(put).expect("it serves");
        count += 1;
    }
    thread::yield_now();
    count
}

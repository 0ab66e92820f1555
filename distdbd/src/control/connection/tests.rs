use std::collections::BTreeSet;
use std::io::IoSlice;
use std::os::fd::AsRawFd;

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::*;
use crate::control::limits::memory_budget::ClientMemoryBudget;
use crate::control::reactor::SocketReactor;
use crate::control::request_buffer::SHORT_LINE_BYTES;

/// Long enough to see that nothing more arrives.
const QUIET: Duration = Duration::from_millis(50);

/// Returns the client's end of a new connection, the driver's receiver, and the memory budget.
fn connect() -> (UnixStream, mpsc::Receiver<ClientInput>, Arc<ClientMemoryBudget>) {
    let (ours, theirs) = UnixStream::pair().expect("sockets");
    let (inputs, driver) = mpsc::channel(1_000);
    let node = "node1".parse().expect("a name");
    let budget = Arc::new(ClientMemoryBudget::new(1));
    let peer = UnixPeerCredentials::of(&ours).expect("ids");
    let flow = ClientFlowControl::new(&budget, 0).expect("a permit");
    let transport = ClientTransport::of_socket(ours);
    tokio::spawn(serve(transport, peer, flow, 1, node, inputs, TaskTracker::new()));
    (theirs, driver, budget)
}

/// A client that reads nothing gets only a few requests with large answers accepted.
#[tokio::test]
async fn requests_with_long_replies_are_read_a_few_at_a_time() {
    for op in [
        "\"status\"",
        "\"members\"",
        "\"modes\"",
        "\"explain\"",
        "\"leader\",\"name\":\"l\"",
        "\"mode_set\",\"prefix\":\"c/\",\"mode\":\"causal\"",
    ] {
        let (mut theirs, mut driver, ..) = connect();
        for id in 1..=100 {
            let line = format!("{{\"id\":{id},\"op\":{op}}}\n");
            theirs.write_all(line.as_bytes()).await.expect("it is read");
        }
        let mut received = Vec::new();
        // On a busy machine, a pause before the first two requests does not mean that none follow.
        let pause_max = |count| if count < 2 { Duration::from_secs(30) } else { QUIET };
        while let Ok(input) = tokio::time::timeout(pause_max(received.len()), driver.recv()).await {
            received.extend(input);
        }
        assert!((2..10).contains(&received.len()), "{op}: {}", received.len());
    }
}

/// After an invalid line, a client that does not read its answers is soon disconnected, which frees
/// its memory and its connection permit.
#[tokio::test]
async fn who_is_closed_holds_nothing() {
    let (mut theirs, mut driver, budget) = connect();
    let opened = driver.recv().await;
    // The answer is too long for the socket's buffer.
    let unknown = format!("{{\"id\":\"{}\",\"op\":\"?\"}}\n", "x".repeat(1_000));
    theirs.write_all(unknown.repeat(1_000).as_bytes()).await.expect("it is read");
    theirs.write_all(b"?\n").await.expect("it is read");
    let closed = driver.recv().await;
    assert!(matches!(closed, Some(ClientInput::Closed { connection: 1 })), "{closed:?}");
    assert!(budget.unread_bytes() > 0, "the client does not read");
    drop(opened);
    let freed = budget.share(0).connections.take_within(CLOSE_TIME_MAX).await;
    assert!(freed.is_some(), "its socket is still there");
    assert_eq!(budget.unread_bytes(), 0);
}

#[tokio::test]
async fn frames_and_lines_may_be_mixed_and_arrive_in_any_pieces() {
    let put = |bytes| {
        let line = format!(r#"{{"id":1,"op":"put","key":"k","value":"{}"}}"#, "\\n".repeat(bytes));
        Call::parse(line.as_bytes()).expect("a request")
    };
    let calls = [0, 600, 4_040, 4_041, 4_042, 9_000, 1].map(put);
    let framed = |call: &Call| frame::of_line(|| call.to_line());
    let input: Vec<_> =
        calls.iter().flat_map(|call| [framed(call), framed(call), call.to_line()]).collect();
    for piece in [3, 1_000, usize::MAX] {
        let (mut theirs, mut driver, budget) = connect();
        let _opened = driver.recv().await;
        for bytes in input.concat().chunks(piece) {
            theirs.write_all(bytes).await.expect("it is read");
            tokio::task::yield_now().await;
        }
        for sent in calls.iter().flat_map(|call| [call; 3]) {
            let input = driver.recv().await;
            assert!(
                matches!(input, Some(ClientInput::Request { call, .. }) if call.request == sent.request)
            );
        }
        assert!(
            budget
                .share(0)
                .long_lines
                .try_take_many(distdb_protocol::sizes::LONG_LINES_MAX)
                .is_some()
        );
    }
}

#[tokio::test]
async fn a_malformed_frame_is_refused_by_name_and_ends_the_connection() {
    for (input, why) in [
        (b"\xfb\0\x40\0\0".as_slice(), "longer than the limit"),
        (b"\xfb\0", "ends within a frame"),
        (b"\xfb\0\x3f\xff\xfb", "ends within a frame"),
        (b"\xfb\0\0\0\x06\0\0\0\x02{}{", "does not end with a newline"),
        (b"\xfb\0\0\0\x06\0\0\0\x03{}\n", "do not add up"),
    ] {
        let (mut theirs, _driver, _) = connect();
        let mut output = String::new();
        theirs.write_all(input).await.expect("it is read");
        theirs.shutdown().await.expect("it is open");
        theirs.read_to_string(&mut output).await.expect("it ends");
        assert!(output.contains("bad_request") && output.contains(why), "{output}");
    }
}

/// A refusal without an id would be read as the answer to the put, which may yet be applied.
#[tokio::test]
async fn giving_way_does_not_overtake_the_answer_to_a_request_without_id() {
    let (mut theirs, mut driver, budget) = connect();
    let put = format!("{{\"op\":\"put\",\"key\":\"k\",\"value\":\"{}\"}}", "v".repeat(6_000));
    theirs.write_all(format!("{put}\n{{\"op\":\"live\"}}\n").as_bytes()).await.expect("it is read");
    let _opened = driver.recv().await;
    let _request = driver.recv().await;
    let permits = &budget.share(0).long_lines;
    let _others: Vec<_> = std::iter::from_fn(|| permits.try_take()).collect();
    assert!(permits.take_within(ADMISSION_TIME_MAX).await.is_some(), "it gives way");
    assert!(tokio::time::timeout(QUIET, theirs.read_u8()).await.is_err(), "nothing is said yet");
}

/// More clients than one poll returns send at once, twice. Afterwards none of them has a task.
#[tokio::test]
async fn a_crowd_is_served_by_the_reactor_alone() {
    const CLIENTS: usize = 300;
    let reactor = SocketReactor::start().expect("a reactor");
    let budget = Arc::new(ClientMemoryBudget::new(CLIENTS));
    let (inputs, mut driver) = mpsc::channel(1_000);
    let mut clients = Vec::new();
    for connection in 0..CLIENTS as u64 {
        let (ours, theirs) = UnixStream::pair().expect("sockets");
        let peer = UnixPeerCredentials::of(&ours).expect("ids");
        let socket = ClientTransport::Socket(reactor.add(ours, connection).expect("open"));
        let flow = ClientFlowControl::new(&budget, 0).expect("a permit");
        let node = "node1".parse().expect("a name");
        serve(socket, peer, flow, connection, node, inputs.clone(), TaskTracker::new()).await;
        clients.push((theirs, driver.recv().await));
    }
    for sequence in 1..=2 {
        for (theirs, _opened) in &mut clients {
            theirs.write_all(b"{\"id\":1,\"op\":\"live\"}\n").await.expect("it is read");
        }
        let mut senders = BTreeSet::new();
        while senders.len() < CLIENTS {
            let Some(ClientInput::Request { id, .. }) = driver.recv().await else { panic!() };
            assert_eq!(id.sequence, sequence);
            assert!(senders.insert(id.connection));
        }
    }
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 1);
}

#[tokio::test]
async fn a_panic_after_a_wait_is_caught() {
    let fails = async {
        tokio::task::yield_now().await;
        panic!("a planted bug");
    };
    assert!(catch_panic::<()>(pin!(fails)).await.is_err());
    assert_eq!(catch_panic(pin!(async { 7 })).await.ok(), Some(7));
}

/// The kernel ends a read at bytes that came with a descriptor, although more are waiting.
#[tokio::test]
async fn a_request_behind_one_with_a_descriptor_is_read() {
    let (mut theirs, mut driver, _) = connect();
    let line = b"{\"id\":1,\"op\":\"live\"}\n";
    let _opened = driver.recv().await;
    theirs.writable().await.expect("it is open");
    let file = tempfile::tempfile().expect("a file");
    let descriptors = [file.as_raw_fd()];
    let descriptor = [ControlMessage::ScmRights(&descriptors)];
    sendmsg::<()>(theirs.as_raw_fd(), &[IoSlice::new(line)], &descriptor, MsgFlags::empty(), None)
        .expect("it is sent");
    theirs.write_all(line).await.expect("it is sent");
    for _ in 0..2 {
        let input = tokio::time::timeout(Duration::from_secs(30), driver.recv()).await;
        assert!(matches!(input, Ok(Some(ClientInput::Request { .. }))), "{input:?}");
    }
}

/// The reactor's own read takes only so many bytes, and no event announces the rest.
#[tokio::test]
async fn input_of_any_length_around_the_reactors_read_is_handled_in_full() {
    let (mut theirs, mut driver, _) = connect();
    let _opened = driver.recv().await;
    let line = "{\"id\":1,\"op\":\"live\"}";
    for length in SHORT_LINE_BYTES - 30..SHORT_LINE_BYTES + 2 {
        let input = format!("{line:length$}\n{line}\n");
        theirs.write_all(input.as_bytes()).await.expect("it is sent");
        for _ in 0..2 {
            let input = tokio::time::timeout(Duration::from_secs(30), driver.recv()).await;
            assert!(matches!(input, Ok(Some(ClientInput::Request { .. }))), "{length}: {input:?}");
        }
    }
}

/// A client that dies with unread replies resets its connection. Its open requests end at once.
#[tokio::test]
async fn a_reset_ends_an_idle_connection_without_a_delay() {
    let (ours, mut theirs) = UnixStream::pair().expect("sockets");
    let (inputs, mut driver) = mpsc::channel(10);
    let budget = Arc::new(ClientMemoryBudget::new(1));
    let peer = UnixPeerCredentials::of(&ours).expect("ids");
    let flow = ClientFlowControl::new(&budget, 0).expect("a permit");
    let transport = ClientTransport::of_socket(ours);
    transport.try_write(b"unread\n").expect("it is sent");
    let node = "node1".parse().expect("a name");
    serve(transport, peer, Arc::clone(&flow), 1, node, inputs, TaskTracker::new()).await;
    theirs.write_all(b"{\"id\":1,\"op\":\"live\"}\n").await.expect("it is sent");
    let _opened_and_request = (driver.recv().await, driver.recv().await);
    drop(theirs);
    assert!(matches!(driver.recv().await, Some(ClientInput::Closed { connection: 1 })));
    assert!(!flow.broken.is_cancelled(), "it has not waited for the hangup");
}

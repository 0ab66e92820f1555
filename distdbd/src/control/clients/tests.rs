use distdb_protocol::key::Key;
use distdb_protocol::ops::bytes::split;
use distdb_protocol::ops::keys::Range;
use distdb_protocol::ops::locks::Leader;
use distdb_protocol::ops::reply::{Cancelled, Get, Holder, Item};
use distdb_protocol::ops::request::Request;
use distdb_protocol::sizes::{LISTS_MAX, UNREAD_BYTES_MAX, VALUE_BYTES_MAX};
use distdb_protocol::value::Value;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

use super::*;
use crate::control::limits::fair_scheduler::RequestCost;

fn connect(
    clients: &mut ConnectedClients,
    connection: u64,
) -> (UnixStream, Arc<ClientFlowControl>) {
    let (ours, theirs) = UnixStream::pair().expect("sockets");
    let transport = crate::control::transport::ClientTransport::of_socket(ours);
    let flow = ClientFlowControl::new(&clients.budget, 0).expect("a permit");
    let reply_sender = ReplySender::new(transport, Arc::clone(&flow), Default::default());
    clients.open(connection, ClientConnection::new(reply_sender, Arc::clone(&flow), None));
    (theirs, flow)
}

fn answer(
    clients: &mut ConnectedClients,
    (connection, sequence): (u64, u64),
    request: Request,
    outcome: Result<Reply, Failure>,
) {
    let id = RequestId { connection, sequence };
    assert!(clients.expect(id, &Call::new(request), RequestPermits::default()));
    let header = Header::of("node1".parse().expect("a name"));
    assert!(clients.answer(id, Answer::Reply(header, outcome)).is_none());
}

fn any_answer() -> Result<Reply, Failure> {
    Err(Failure::new(ErrorCode::Busy, "any answer"))
}

fn key() -> Key {
    Key::try_from("key").expect("a key")
}

/// If a request held its time slice until its answer, each sync would cover the writes of only one
/// time slice.
#[tokio::test]
async fn a_request_frees_its_time_slice_after_its_round_without_an_answer() {
    let mut clients =
        ConnectedClients::new(Arc::new(ClientMemoryBudget::new(1_000)), RequestMetrics::default());
    let _ends = connect(&mut clients, 1);
    let share = clients.budget.share(70_001);
    let take =
        || tokio::time::timeout(Duration::ZERO, share.throttle.time_slice(RequestCost::HIGH));
    for sequence in 1..=3 {
        let taken = RequestPermits {
            time_slice: take().await.expect("it is free"),
            ..RequestPermits::default()
        };
        let id = RequestId { connection: 1, sequence };
        assert!(clients.expect(id, &Call::new(Request::get(key(), None)), taken));
        assert!(take().await.is_err(), "this round is used up");
        clients.flush();
    }
}

#[tokio::test]
async fn only_the_first_unsent_reply_of_a_connection_frees_its_memory_early() {
    let mut clients =
        ConnectedClients::new(Arc::new(ClientMemoryBudget::new(1_000)), RequestMetrics::default());
    let (_theirs, flow) = connect(&mut clients, 1);
    for sequence in 1..=3 {
        flow.request_bytes.add(100);
        let id = RequestId { connection: 1, sequence };
        let taken = RequestPermits { bytes: 100, ..RequestPermits::default() };
        assert!(clients.expect(id, &Call::new(Request::Live), taken));
        let header = Header::of("node1".parse().expect("a name"));
        assert!(clients.answer(id, Answer::Reply(header, any_answer())).is_none());
    }
    assert_eq!(flow.request_bytes.bytes(), 200);
    clients.flush();
    assert_eq!(flow.request_bytes.bytes(), 0);
}

/// The short answer is sent at once, although twenty answers of 1 MB are ahead of it.
#[tokio::test]
async fn a_short_answer_does_not_wait_for_long_ones() {
    let mut clients =
        ConnectedClients::new(Arc::new(ClientMemoryBudget::new(1_000)), RequestMetrics::default());
    let value = Value::try_from(vec![b'x'; VALUE_BYTES_MAX]).expect("it may be so long");
    let mut all = Vec::new();
    for connection in 1..=20 {
        all.push(connect(&mut clients, connection));
        let item = Item::new(key(), Some(value.clone()), 1, 1, 1);
        let get = Reply::Get(Box::new(Get::of(Some(item))));
        answer(&mut clients, (connection, 1), Request::get(key(), None), Ok(get));
    }
    all.push(connect(&mut clients, 21));
    answer(&mut clients, (21, 1), Request::Live, any_answer());
    clients.flush();
    assert!(clients.has_more(), "nobody reads the long ones");
    assert!(clients.clients[&21].lines.is_empty(), "the short one has left");
}

/// The name of the leader, with a value of 1 MB, is sent to all waiting clients at the same time.
#[tokio::test]
async fn only_some_of_many_long_answers_are_written_at_a_time() {
    let mut clients =
        ConnectedClients::new(Arc::new(ClientMemoryBudget::new(1_000)), RequestMetrics::default());
    let (_theirs, flow) = connect(&mut clients, 1);
    let value = Value::try_from(vec![b'x'; VALUE_BYTES_MAX]).expect("it may be so long");
    let (value, value_b64) = split(value);
    let token = Some(7);
    let holder = Holder {
        found: true,
        token,
        value,
        value_b64,
        lease: None,
        shared: false,
        slots: None,
        holders: 1,
        waiting: 0,
    };
    let leader = Request::Leader(Leader { after: Some(1), ..Leader::new(key()) });
    for sequence in 0..10 {
        let reply = Reply::Holder(holder.clone());
        answer(&mut clients, (1, sequence), leader.clone(), Ok(reply));
    }
    clients.flush();
    assert!(flow.unread.bytes() <= 3 * VALUE_BYTES_MAX, "{}", flow.unread.bytes());
    while clients.has_more() {
        clients.flush();
    }
    assert!(flow.unread.bytes() > 9 * VALUE_BYTES_MAX, "the others follow");
}

/// A client that does not read its answers is disconnected, and others are not affected.
#[tokio::test]
async fn who_reads_nothing_goes_before_others_suffer() {
    let mut clients =
        ConnectedClients::new(Arc::new(ClientMemoryBudget::new(1_000)), RequestMetrics::default());
    let (mut slow, unread) = connect(&mut clients, 1);
    let (mut other, _) = connect(&mut clients, 2);
    unread.unread.add(UNREAD_BYTES_MAX + 1);
    answer(&mut clients, (2, 1), Request::Live, any_answer());
    clients.flush();
    assert_eq!(slow.read(&mut [0]).await.expect("it is closed"), 0);
    assert_eq!(other.read(&mut [0]).await.expect("it is served"), 1);
    assert!(!clients.clients.contains_key(&1) && !clients.budget.is_over_unread_limit());
}

/// A list that waits for a majority loses its permit. It then succeeds only if a permit is free
/// when its answer is ready.
#[tokio::test]
async fn a_list_that_waits_for_long_gives_its_permit_to_others() {
    let budget = Arc::new(ClientMemoryBudget::new(16));
    let mut clients = ConnectedClients::new(Arc::clone(&budget), RequestMetrics::default());
    let _client = connect(&mut clients, 1);
    let ids = [1, 2].map(|sequence| RequestId { connection: 1, sequence });
    for id in ids {
        let taken =
            RequestPermits { list: budget.share(0).lists.try_take(), ..RequestPermits::default() };
        assert!(clients.expect(id, &Call::new(Request::List(Range::new())), taken));
    }
    tokio::time::sleep(LIST_TIME_MAX + Duration::from_millis(10)).await;
    clients.flush();
    let mut others: Vec<_> = std::iter::from_fn(|| budget.share(0).lists.try_take()).collect();
    assert_eq!(others.len(), LISTS_MAX);
    let made = ids.map(|id| {
        let header = Header::of("node1".parse().expect("a name"));
        let any = Reply::Cancel(Cancelled { cancelled: true });
        assert!(clients.answer(id, Answer::Reply(header, Ok(any))).is_none());
        others.pop();
        let last = clients.clients[&1].lines.back();
        matches!(last, Some(OutgoingReplyLine::Reply(reply)) if reply.2.is_ok())
    });
    assert_eq!(made, [false, true]);
}

#[tokio::test]
async fn short_answers_leave_before_the_flush_once_many_connections_have_some() {
    let mut clients =
        ConnectedClients::new(Arc::new(ClientMemoryBudget::new(1_000)), RequestMetrics::default());
    let mut all = Vec::new();
    for connection in 1..=CONNECTIONS_PER_SEND as u64 + 5 {
        all.push(connect(&mut clients, connection));
        answer(&mut clients, (connection, 1), Request::Live, any_answer());
        clients.send_if_many();
    }
    let unsent = |clients: &ConnectedClients| {
        clients.clients.values().filter(|client| !client.lines.is_empty()).count()
    };
    assert_eq!(unsent(&clients), 5);
    clients.flush();
    assert_eq!(unsent(&clients), 0);
}

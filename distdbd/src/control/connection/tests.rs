use tokio::io::AsyncWriteExt;

use super::*;
use crate::control::budget::Budget;

/// Long enough to see that nothing more arrives.
const QUIET: Duration = Duration::from_millis(50);

/// A client's end, the driver's inputs from it, and the budget that it takes.
fn connect() -> (UnixStream, mpsc::Receiver<ClientInput>, Arc<Budget>) {
    let (ours, theirs) = UnixStream::pair().expect("sockets");
    let (inputs, driver) = mpsc::channel(1_000);
    let (node, budget) = ("node1".parse().expect("a name"), Arc::new(Budget::new(1)));
    let (peer, flow) = (Peer::of(&ours).expect("ids"), Flow::new(&budget, 0).expect("a permit"));
    tokio::spawn(serve(ours, peer, flow, 1, node, inputs, &TaskTracker::new()));
    (theirs, driver, budget)
}

/// If answers may be long, a client that may not read them gets only as many requests accepted
/// as it has space for.
#[tokio::test]
async fn what_may_be_told_at_length_is_asked_a_few_at_a_time() {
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
        let mut asked = Vec::new();
        while let Ok(input) = tokio::time::timeout(QUIET, driver.recv()).await {
            asked.extend(input);
        }
        assert!((2..10).contains(&asked.len()), "{op}: {}", asked.len());
    }
}

/// A client whose requests are no longer read, and that does not read its answers, is soon
/// disconnected: it must not take up space, or the permit of another.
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

/// A refusal without an id would be read as the answer to the put, which may yet be applied.
#[tokio::test]
async fn giving_way_does_not_overtake_the_answer_to_a_request_without_id() {
    let (mut theirs, mut driver, budget) = connect();
    let put = format!("{{\"op\":\"put\",\"key\":\"k\",\"value\":\"{}\"}}", "v".repeat(6_000));
    theirs.write_all(format!("{put}\n{{\"op\":\"live\"}}\n").as_bytes()).await.expect("it is read");
    let (_opened, _asked) = (driver.recv().await, driver.recv().await);
    let permits = &budget.share(0).long_lines;
    let _others: Vec<_> = std::iter::from_fn(|| permits.try_take()).collect();
    assert!(permits.take_within(ADMISSION_TIME_MAX).await.is_some(), "it gives way");
    assert!(tokio::time::timeout(QUIET, theirs.read_u8()).await.is_err(), "nothing is said yet");
}

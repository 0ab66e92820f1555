//! Uses the blocking client. It names all that `distdb-client` exports from other crates, which a
//! comparison of the public items does not see.

use std::time::Duration;

use distdb_client::protocol::scan::{Page, Scan};
use distdb_client::protocol::span::Span;
use distdb_client::{
    Applied, Client, Compare, Config, Entry, Error, ErrorCode, ErrorKind, EventKind, LeaseId, Lock,
    Op, OpResult, Put, Range, Relation, Txn, Watch, op,
};

const MINUTE: Duration = Duration::from_secs(60);

pub fn run() -> Result<(), Error> {
    let client = Client::connect(Config::from_env()?.timeout(MINUTE).session())?;
    keys(&client)?;
    transactions(&client)?;
    locks(&client)
}

fn keys(client: &Client) -> Result<(), Error> {
    let revision = client.put("keys/a", "1")?;
    let put = Put::new("keys/a", b"2").if_revision(revision).previous().once("only");
    assert_eq!(client.write(put)?.previous, Some(b"1".to_vec()));
    let error = client.write(Put::new("keys/a", "3").if_absent()).expect_err("it exists");
    assert_eq!(error.kind(), ErrorKind::Node(ErrorCode::ConditionFailed));
    assert_eq!(error.applied(), Applied::No);
    assert_eq!(client.get("keys/a")?.expect("it exists").text(), Some("2"));
    assert_eq!(client.incr("keys/b", 7)?, 7);
    let listed: Vec<Entry> =
        client.list(Range::prefix("keys/").at(revision))?.collect::<Result<_, _>>()?;
    assert!(matches!(listed.as_slice(), [only] if only.value == b"1"));
    let page: Page = client.call::<op::Scan>(Scan::new(Span::prefix("keys/")))?;
    assert_eq!(page.count, Some(2));
    let mut watcher = client.watch(Watch::between("keys/a", "keys/b").previous())?;
    assert_eq!(client.delete_range("keys/a", "keys/b")?, 1);
    let event = watcher.next_within(MINUTE).expect("a change")?.events.remove(0);
    assert_eq!((event.kind, event.previous), (EventKind::Delete, Some(b"2".to_vec())));
    assert_eq!((client.delete("keys/a")?, client.delete_prefix("keys/")?), (false, 1));
    Ok(())
}

fn transactions(client: &Client) -> Result<(), Error> {
    let txn = Txn::new()
        .when(Compare::absent("txn/").as_prefix())
        .when(Compare::version("txn/a", Relation::AtMost, 0))
        .then(Put::new("txn/a", "1"))
        .then(Txn::new().then(Op::incr("txn/b", 2)))
        .then(Op::list("txn/"))
        .otherwise(Op::get("txn/a"));
    let done = client.txn(txn)?;
    let [OpResult::Put(_), OpResult::Txn(inner), OpResult::List { entries, more }] =
        done.results.as_slice()
    else {
        panic!("{done:?}");
    };
    assert!(done.succeeded && entries.len() == 2 && !more);
    assert!(matches!(inner.results.as_slice(), [OpResult::Incr(2)]));
    Ok(())
}

fn locks(client: &Client) -> Result<(), Error> {
    let lease = client.lease(MINUTE)?;
    let id: LeaseId = lease.id();
    let guard = client.lock(Lock::election("primary", "web1").ttl(MINUTE).wait(MINUTE))?;
    assert_eq!(client.leader("primary")?, Some(b"web1".to_vec()));
    client.write(Put::new("leased", "v").lease(id).fence(guard.token()))?;
    guard.check()?;
    guard.unlock()?;
    lease.revoke()?;
    assert!(client.leader("primary")?.is_none() && client.get("leased")?.is_none());
    Ok(())
}

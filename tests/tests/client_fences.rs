//! The clients that the guards of `distdb-client` offer, against real daemons.

use std::time::Duration;

use distdb_client::protocol::locks::NamedLease;
use distdb_client::{Client, Config, Error, Lock, Once, Op, Put, Take, Txn, op};
use distdb_protocol::modes::Mode;
use tests::cluster::LocalCluster;

/// Longer than any stall of a busy machine.
const LONG: Duration = Duration::from_secs(60);

#[test]
fn each_write_of_a_locks_client_is_refused_after_the_next_holder() -> Result<(), Error> {
    let (_cluster, client) = single();
    let lock = client.lock(Lock::new("l").ttl(LONG))?;
    lock.client().put("app/k", "first")?;
    let late = lock.client().clone();
    lock.unlock()?;
    let next = client.lock(Lock::new("l").ttl(LONG))?;
    let revision = next.client().put("app/k", "next")?;

    assert!(is_fenced(late.put("app/k", "late")));
    assert!(is_fenced(late.write(Put::new("app/k", "late").once("id"))));
    assert!(is_fenced(late.delete("app/k")));
    assert!(is_fenced(late.delete_prefix("app/")));
    assert!(is_fenced(late.delete_range("app/a", "app/z")));
    assert!(is_fenced(late.incr("n", 1)));
    assert!(is_fenced(late.txn(Txn::new().then(Op::delete("app/k")))));
    assert!(is_fenced(late.queue("q")?.push("item")));
    assert_eq!(late.txn(Txn::new().then(Op::get("app/k")))?.revision, revision);
    Ok(())
}

#[test]
fn an_item_under_a_run_needs_both_and_its_outcome_neither() -> Result<(), Error> {
    let (_cluster, client) = single();
    for _ in 0..2 {
        client.queue("q")?.push("item")?;
    }
    let run = client.once(Once::new("job").ttl(LONG), LONG)?.expect("it has never run");
    let queue = run.client().queue("q")?;
    let lost = queue.take(Take::new().ttl(LONG))?.expect("it waits");
    let held = queue.take(Take::new().ttl(LONG).tries(1))?.expect("it waits");
    client.call::<op::LeaseRevoke>(NamedLease::new(lost.lease().id()))?;
    assert!(is_fenced(lost.client().incr("n", 1)));
    assert_eq!(held.client().incr("n", 1)?, 1);

    run.release()?;
    let _next = client.once(Once::new("job").ttl(LONG), LONG)?.expect("it is not done");
    assert!(is_fenced(held.client().incr("n", 1)));
    held.fail()?;
    assert!(client.queue("q.failed")?.take(Take::new().wait(Duration::ZERO))?.is_some());
    Ok(())
}

#[tokio::test]
async fn the_guards_of_the_tokio_client_fence_too() -> Result<(), Error> {
    let (cluster, _) = single();
    let client = distdb_client::tokio::Client::new(Config::new(cluster.sockets()).timeout(LONG));
    client.queue("q")?.push("item").await?;
    let lock = client.lock(Lock::new("l").ttl(LONG)).await?;
    let late = lock.client().clone();
    let item = late.queue("q")?.take(Take::new().ttl(LONG)).await?.expect("it waits");
    let first = item.client().write(Put::new("k", "v").once("id")).await?;
    lock.unlock().await?;

    let next = client.lock(Lock::new("l").ttl(LONG)).await?;
    assert!(is_fenced(late.incr("n", 1).await));
    assert!(is_fenced(item.client().incr("n", 1).await));
    assert_eq!(next.client().write(Put::new("k", "v").once("id")).await?, first);
    item.complete().await
}

fn single() -> (LocalCluster, Client) {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = Client::new(Config::new(cluster.sockets()).timeout(LONG));
    (cluster, client)
}

fn is_fenced<T>(outcome: Result<T, Error>) -> bool {
    outcome.is_err_and(|error| error.is_fenced())
}

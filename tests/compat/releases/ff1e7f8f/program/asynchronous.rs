//! Uses the tokio client in a task, which needs its futures to be `Send`.

use std::time::Duration;

use distdb_client::tokio::Client;
use distdb_client::{Compare, Config, Error, Lock, Op, Put, Txn, Watch};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::main(flavor = "current_thread")]
pub async fn run() -> Result<(), Error> {
    tokio::spawn(task()).await.expect("no panic")
}

async fn task() -> Result<(), Error> {
    let client = Client::connect(Config::from_env()?).await?.with_timeout(MINUTE);
    let mut watcher = client.watch(Watch::prefix("task/")).await?;
    let revision = client.put("task/a", "1").await?;
    assert_eq!(watcher.next().await.expect("a change")?.events[0].revision, revision);
    let txn = Txn::new().when(Compare::exists("task/a")).then(Op::incr("task/a", 1));
    assert!(client.txn(txn).await?.succeeded);
    assert_eq!(client.incr("task/a", 1).await?, 3);
    let lease = client.lease(MINUTE).await?;
    let guard = client.lock(Lock::new("task").ttl(MINUTE)).await?;
    client.write(Put::new("task/b", "v").lease(lease.id())).await?;
    assert_eq!(client.list("task/").await?.collect().await?.len(), 2);
    assert!(client.delete_fenced("task/a", guard.token()).await?);
    guard.unlock().await?;
    lease.revoke().await?;
    assert!(client.get("task/b").await?.is_none());
    Ok(())
}

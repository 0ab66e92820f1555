//! Observes an election with the tokio client in a task, which needs its futures to be `Send`.

use std::time::Duration;

use distdb_client::tokio::{Client, Observer};
use distdb_client::{Config, Error, Lock, Op, Txn};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::main(flavor = "current_thread")]
pub async fn run() -> Result<(), Error> {
    tokio::spawn(task()).await.expect("no panic")
}

async fn task() -> Result<(), Error> {
    let client = Client::connect(Config::from_env()?).await?.with_timeout(MINUTE);
    let guard = client.lock(Lock::election("task", "web1").ttl(MINUTE)).await?;
    let mut observer: Observer = client.observe("task").await?;
    let leader = observer.next().await.expect("the current leader")?.expect("a leader");
    assert_eq!(leader.value, b"web1");
    let txn = Txn::new().fence(leader.token).then(Op::incr("task/a", 1));
    assert!(client.txn(txn).await?.succeeded);
    guard.unlock().await?;
    assert_eq!(observer.next().await.expect("a change")?, None);
    Ok(())
}

//! The first refusal of each recipe of `distdb-client` names all the rules that it needs. The user
//! is that of an agent, so the tests need no second Unix account.

use std::time::Duration;

use distdb_client::tokio::Client as Async;
use distdb_client::{Client, Error, ErrorCode, Lock, Once, OnceGuard, Service, Take};
use tokio::runtime::Builder;

use crate::client_omissions::AgentCluster;

type TestResult = Result<(), Box<dyn std::error::Error>>;

/// Longer than any stall of a busy machine.
const LONG: Duration = Duration::from_secs(60);

/// A period that has passed by the next call.
const SHORT: Duration = Duration::from_millis(1);

#[test]
fn one_hint_suffices_for_each_recipe_of_the_blocking_client() -> TestResult {
    let served = AgentCluster::start(&[])?;
    let client = Client::new(served.config());
    let queue = client.queue("q")?;
    one_round(&served, "lock job", || client.lock(Lock::new("job").ttl(LONG))?.unlock())?;
    one_round(&served, "read,write,lock once/n", || {
        client.once(Once::new("n").ttl(LONG), SHORT)?.map_or(Ok(()), OnceGuard::complete)
    })?;
    one_round(&served, "read,write services/web/", || {
        client.register(Service::new("web").ttl(LONG), "a")?.close()
    })?;
    one_round(&served, "read,write queue/q/", || queue.push("item").map(drop))?;
    one_round(&served, "read,write queue/q.failed/", || {
        queue.take(Take::new().ttl(LONG).tries(1))?.expect("it waits").fail()
    })?;
    let refusal = client.get("app/db/password").expect_err("no rule covers it");
    assert_eq!(refusal.code(), Some(ErrorCode::Denied));
    Ok(())
}

#[test]
fn one_hint_suffices_for_each_recipe_of_the_tokio_client() -> TestResult {
    let served = AgentCluster::start(&[])?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let client = runtime.block_on(async { Async::new(served.config()) });
    for item in ["a", "b"] {
        served.ctl(&["queue", "push", "q", item])?;
    }
    one_round(&served, "lock job", || {
        runtime.block_on(async { client.lock(Lock::new("job").ttl(LONG)).await?.unlock().await })
    })?;
    one_round(&served, "read,write,lock once/n", || {
        runtime.block_on(async {
            let Some(run) = client.once(Once::new("n").ttl(LONG), SHORT).await? else {
                return Ok(());
            };
            run.complete().await
        })
    })?;
    one_round(&served, "read,write queue/q.failed/ queue/q/", || {
        runtime.block_on(async {
            let item = client.queue("q")?.take(Take::new().ttl(LONG).tries(1)).await?;
            item.expect("it waits").fail().await
        })
    })?;
    one_round(&served, "read,write queue/p/", || {
        runtime.block_on(async { client.queue("p")?.push("item").await.map(drop) })
    })
}

/// Checks that `recipe` is refused with a hint that grants `rules`, and then succeeds twice.
fn one_round(
    served: &AgentCluster,
    rules: &str,
    recipe: impl Fn() -> Result<(), Error>,
) -> TestResult {
    let refusal = recipe().expect_err("there is no rule yet");
    assert_eq!(refusal.code(), Some(ErrorCode::Denied), "{refusal}");
    let (_, command) =
        refusal.hint().and_then(|hint| hint.split_once("distdbctl ")).ok_or("hint")?;
    assert!(command.starts_with("access allow role:web/") && command.ends_with(rules), "{command}");
    served.ctl(&Vec::from_iter(command.split(' ')))?;
    Ok(recipe().and_then(|()| recipe())?)
}

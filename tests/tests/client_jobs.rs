//! Locks, `once` and queues of `distdb-client` against real daemons, and beside `distdbctl`.
//!
//! `DISTDB_SCRIPT_BIN` names a directory with another `distdbctl`, such as that of a release.

use std::future::poll_fn;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::pin::pin;
use std::process::{Child, Command, Stdio};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use distdb_client::protocol::locks::{Leader, NamedLease};
use distdb_client::tokio::Client as Async;
use distdb_client::{Client, Config, Error, ErrorCode, LeaseId, Lock, Once, QueueItem, Take, op};
use distdb_protocol::modes::Mode;
use tests::cluster::client::key;
use tests::cluster::daemon::program;
use tests::cluster::slowness::{quick_elections, scaled};
use tests::cluster::{LocalCluster, eventually};

/// Longer than any stall of a busy machine.
const LONG: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3_600);
const NO_WAIT: Duration = Duration::ZERO;

#[test]
fn a_program_and_a_script_exclude_each_other_in_a_lock() -> Result<(), Error> {
    let (cluster, client) = single();
    let guard = client.lock(Lock::new("l").ttl(LONG))?;
    assert_eq!(script(&cluster, "lock l -n -- true").0, 4);
    guard.unlock()?;
    let holder = holding_script(&cluster, "lock l");
    assert_eq!(code(client.lock(Lock::new("l").wait(NO_WAIT))), Some(ErrorCode::Busy));
    finish(holder);
    client.lock(Lock::new("l").wait(NO_WAIT))?.unlock()
}

#[test]
fn a_program_and_a_script_share_the_lock_and_the_record_of_once() -> Result<(), Error> {
    let (cluster, client) = single();
    let run = client.once(Once::new("a").ttl(LONG), DAY)?.expect("it has never run");
    assert_eq!(script(&cluster, "once a --per 1d -n -- true").0, 4);
    drop(run);
    let run = client.once(Once::new("a").ttl(LONG), DAY)?.expect("a drop is no success");
    run.complete()?;
    assert_eq!(script(&cluster, "once a --per 1d -- false").0, 4);

    let holder = holding_script(&cluster, "once b --per 1d");
    assert_eq!(code(client.once(Once::new("b").wait(NO_WAIT), DAY)), Some(ErrorCode::Busy));
    finish(holder);
    assert!(client.once("b", DAY)?.is_none());
    assert_eq!(client.leader("once/b")?, None);

    // A job that is done is skipped without its lock.
    let _lock = client.lock(Lock::new("once/b").ttl(LONG))?;
    assert!(client.once(Once::new("b").wait(NO_WAIT), DAY)?.is_none());
    Ok(())
}

#[test]
fn a_program_and_a_script_share_a_queue() -> Result<(), Error> {
    let (cluster, client) = single();
    let queue = client.queue("q")?;
    let id = queue.push_once("order-17", "mail")?;
    assert_eq!(script(&cluster, "queue take q -- false").0, 1);
    let item = queue.take(Take::new().ttl(LONG))?.expect("it waits");
    assert_eq!((item.id(), item.attempt()), (&*id, 2));
    assert_eq!(script(&cluster, "queue take q -n -- true").0, 1);
    item.release()?;
    assert_eq!(script(&cluster, "queue take q -- cat"), (0, "mail".to_owned()));
    assert_eq!(queue.push_once("order-17", "mail")?, id);
    assert!(queue.take(Take::new().wait(NO_WAIT))?.is_none());

    let waiting = thread::spawn(move || queue.take(Take::new().ttl(LONG)));
    eventually("the worker is idle", || has_idle_worker(&client));
    assert_eq!(script(&cluster, "queue push q letter").0, 0);
    let item = waiting.join().expect("it does not panic")?.expect("it waits");
    assert_eq!(item.text(), Some("letter"));
    item.complete()?;
    assert_eq!(keys(&client, "queue/"), ["queue/q/last"]);
    Ok(())
}

#[tokio::test]
async fn failing_and_dropping_use_a_try_and_releasing_does_not() -> Result<(), Error> {
    let (cluster, client) = single();
    let queue = Async::new(config(&cluster)).queue("q")?;
    queue.push([0, 255]).await?;
    let mut attempts = Vec::new();
    for end in ["release", "drop", "fail", "fail"] {
        let queue = queue.clone();
        let taking = tokio::spawn(async move { queue.take(Take::new().tries(3).ttl(LONG)).await });
        let item = taking.await.expect("it does not panic")?.expect("it waits");
        attempts.push(item.attempt());
        match end {
            "release" => item.release().await?,
            "fail" => item.fail().await?,
            _ => drop(item),
        }
    }
    assert_eq!(attempts, [1, 1, 2, 3]);
    let failed = client.queue("q.failed")?.take(Take::new().retry_after(DAY))?.expect("it waits");
    assert_eq!(failed.value(), [0, 255]);
    failed.fail()?;
    assert!(script(&cluster, "queue list q.failed").1.contains("delayed"));
    assert!(queue.take(Take::new().wait(Duration::from_millis(50))).await?.is_none());
    drop(queue);
    let is_left = move || keys(&client, "queue/q/") == ["queue/q/last"];
    let leaving = tokio::task::spawn_blocking(|| eventually("the place is given up", is_left));
    leaving.await.expect("it does not panic");
    Ok(())
}

#[test]
fn limited_waits_keep_one_place_in_line_until_the_client_is_dropped() -> Result<(), Error> {
    let (cluster, observer) = single();
    let client = Client::new(config(&cluster));
    let wait = || client.queue("q")?.take(Take::new().wait(Duration::from_millis(10)));
    assert!(wait()?.is_none());
    let before = observer.put("mark", "")?;
    for _ in 0..3 {
        assert!(wait()?.is_none());
    }
    assert_eq!(observer.put("mark", "")?, before + 1);
    assert!(has_idle_worker(&observer));
    drop(client);
    assert!(!has_idle_worker(&observer));
    Ok(())
}

#[test]
fn a_worker_goes_on_after_a_failure_and_is_stopped_while_idle() -> Result<(), Error> {
    let (_cluster, client) = single();
    let queue = client.queue("q")?;
    queue.push("bad")?;
    queue.push("good")?;
    let handler = |item: &QueueItem| if item.value() == b"good" { Ok(()) } else { Err(()) };
    thread::scope(|scope| {
        let worker = scope.spawn(|| queue.work(Take::new().ttl(LONG).retry_after(DAY), handler));
        eventually("the worker is idle", || has_idle_worker(&client));
        queue.stop();
        worker.join().expect("it does not panic")
    })?;
    assert_eq!(keys(&client, "queue/q/items/"), ["queue/q/items/000000000001"]);
    assert!(!has_idle_worker(&client));
    Ok(())
}

#[tokio::test]
async fn a_stopped_worker_finishes_its_item_and_takes_no_other() -> Result<(), Error> {
    let (cluster, client) = single();
    let queue = Async::new(config(&cluster)).queue("q")?;
    queue.push("first").await?;
    queue.push("second").await?;
    let worker = tokio::spawn(async move {
        let stopper = queue.clone();
        let handler = async move |item: &distdb_client::tokio::QueueItem| {
            stopper.stop();
            item.client().put("done", item.value()).await.map(drop)
        };
        queue.work(Take::new().ttl(LONG), handler).await
    });
    worker.await.expect("it does not panic")?;
    assert_eq!(client.get("done")?.expect("the handler has run").value, b"first");
    assert_eq!(keys(&client, "queue/q/items/"), ["queue/q/items/000000000002"]);
    Ok(())
}

#[test]
fn bad_arguments_are_refused() -> Result<(), Error> {
    let client = Client::new("no-daemon");
    let queue = client.queue("q")?;
    let codes = [
        code(client.queue("a/b")),
        code(client.once("", DAY)),
        code(client.once("n", Duration::ZERO)),
        code(queue.push_once("", "mail")),
        code(queue.take(Take::new().tries(0))),
        code(queue.take(Take::new().retry_after(Duration::from_millis(1)))),
        code(queue.take(Take::new().retry_after(Duration::MAX).wait(NO_WAIT))),
        code(queue.take(Take::new().ttl(Duration::ZERO).wait(NO_WAIT))),
    ];
    assert_eq!(codes, [Some(ErrorCode::BadRequest); 8]);
    Ok(())
}

/// The future is dropped after each number of polls, and so at each point where it can wait.
#[test]
fn a_dropped_future_holds_nothing_and_uses_no_try() -> Result<(), Box<dyn std::error::Error>> {
    let (cluster, client) = single();
    client.queue("q")?.push("mail")?;
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    let lasting = runtime()?;
    // Nothing that is left behind may merely expire during the test.
    let take = Take::new().ttl(DAY);
    for ends_runtime in [false, true] {
        for polls in 1.. {
            let own = runtime()?;
            let runtime = if ends_runtime { &own } else { &lasting };
            let program = Async::new(config(&cluster));
            let queue = program.queue("q")?;
            let once = program.once(Once::new("n").ttl(DAY), DAY);
            let run = runtime.block_on(poll_only(polls, once)).transpose()?;
            let item = runtime.block_on(poll_only(polls, queue.take(take))).transpose()?.flatten();
            let is_last = run.is_some() && item.is_some();
            if let Some(item) = item {
                runtime.block_on(item.release())?;
            }
            drop((run, own));
            lasting.block_on(async {
                let other = Async::new(config(&cluster));
                other.lock(Lock::new("once/n").wait(LONG)).await?.unlock().await?;
                let item = other.queue("q")?.take(take.wait(LONG)).await?.expect("it is free");
                assert_eq!(item.attempt(), 1, "after {polls} polls");
                item.release().await
            })?;
            if is_last {
                break;
            }
        }
    }
    Ok(())
}

/// A future that nobody polls is paused like a stopped process: it renews nothing.
#[tokio::test]
async fn a_lock_that_was_granted_during_a_pause_joins_the_queue_again() -> Result<(), Error> {
    let (cluster, client) = single();
    let first = client.lock(Lock::new("l").ttl(LONG))?;
    let paused = Async::new(config(&cluster));
    let mut locking = pin!(paused.lock(Lock::new("l").ttl(scaled(Duration::from_secs(2)))));
    while waiting(&client) == 0 {
        assert!(poll_only(1, &mut locking).await.is_none());
        tokio::task::yield_now().await;
    }
    first.unlock()?;
    let granted = client.call::<op::Leader>(Leader::new(key("l")))?.token;
    eventually("the lease expires", || client.leader("l") == Ok(None));
    let guard = locking.await?;
    assert!(Some(guard.token()) > granted);
    guard.unlock().await
}

#[test]
fn waiters_outlast_a_killed_leader_and_a_restart() -> Result<(), Box<dyn std::error::Error>> {
    let mut cluster = LocalCluster::start_with(3, Mode::Raft, &quick_elections());
    cluster.wait_voters(3);
    let client = Client::connect(config(&cluster))?;
    let first = client.lock(Lock::new("l").ttl(LONG * 10))?;
    let leader = cluster.leader();
    // Their only node is the one that dies.
    let at_leader = Config::from(cluster.socket(leader)).timeout(LONG);
    let (blocking, program) = (Client::new(at_leader.clone()), Async::new(at_leader));
    let queue = blocking.queue("q")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let waiters = [
        thread::spawn(move || blocking.lock("l").map(drop)),
        thread::spawn(move || runtime.block_on(program.lock("l")).map(drop)),
        thread::spawn(move || queue.take(Take::new())?.expect("it waits").complete()),
    ];
    eventually("all wait", || waiting(&client) == 2 && has_idle_worker(&client));
    cluster.kill(leader);
    client.put("after", "the election")?;
    cluster.kill_all();
    cluster.restart_all();
    eventually("both still wait", || waiting(&client) == 2);
    assert!(!waiters.iter().any(thread::JoinHandle::is_finished));
    first.unlock()?;
    client.queue("q")?.push("mail")?;
    for waiter in waiters {
        waiter.join().expect("it does not panic")?;
    }
    Ok(())
}

#[test]
fn guards_report_their_loss_and_cannot_complete_after_a_takeover() -> Result<(), Error> {
    let (_cluster, client) = single();
    let revoke = |lease: LeaseId| client.call::<op::LeaseRevoke>(NamedLease::new(lease));
    let queue = client.queue("q")?;
    queue.push("mail")?;
    let lock = client.lock("l")?;
    let run = client.once("n", DAY)?.expect("it has never run");
    let item = queue.take(Take::new())?.expect("it waits");
    for lease in [lock.lease(), run.lease(), item.lease()] {
        revoke(lease.id())?;
    }
    assert!(lock.wait_lost(LONG).is_some() && lock.check().is_err());
    assert!(run.wait_lost(LONG).is_some() && run.check().is_err());
    assert!(item.wait_lost(LONG).is_some() && item.check().is_err());
    let next_run = client.once("n", DAY)?.expect("it is not done");
    let next_item = queue.take(Take::new())?.expect("it waits");
    assert!(run.complete().is_err_and(|error| error.is_fenced()));
    assert_eq!(code(item.complete()), Some(ErrorCode::LeaseLost));
    next_run.complete().and(next_item.complete())
}

fn single() -> (LocalCluster, Client) {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = Client::new(config(&cluster));
    (cluster, client)
}

fn config(cluster: &LocalCluster) -> Config {
    Config::new(cluster.sockets()).timeout(LONG)
}

fn code<T>(outcome: Result<T, Error>) -> Option<ErrorCode> {
    outcome.err()?.code()
}

fn keys(client: &Client, prefix: &str) -> Vec<String> {
    let entries = client.list(distdb_client::Range::prefix(prefix)).expect("the cluster is up");
    entries.map(|entry| entry.expect("the cluster is up").key).collect()
}

/// No other key of a queue begins with the letter of the idle workers' folder.
fn has_idle_worker(client: &Client) -> bool {
    !keys(client, "queue/q/s").is_empty()
}

/// Returns how many clients wait for the lock `l`.
fn waiting(client: &Client) -> u64 {
    client.call::<op::Leader>(Leader::new(key("l"))).expect("the cluster is up").waiting
}

/// Polls `future` at most `polls` times, and drops it without waiting after the last.
async fn poll_only<F: Future + Send>(mut polls: usize, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    poll_fn(|context| {
        polls -= 1;
        match future.as_mut().poll(context) {
            Poll::Pending if polls == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
            Poll::Ready(output) => Poll::Ready(Some(output)),
        }
    })
    .await
}

fn distdbctl(cluster: &LocalCluster, words: &str) -> Command {
    let other = std::env::var_os("DISTDB_SCRIPT_BIN").map(PathBuf::from);
    let path = other.map_or_else(|| program("distdbctl"), |dir| dir.join("distdbctl"));
    let mut command = Command::new(path);
    command.arg("--socket").arg(cluster.socket(0)).args(["--timeout", "1m"]).args(words.split(' '));
    command
}

/// Runs `distdbctl` with `words`, and returns its exit code and its stdout.
fn script(cluster: &LocalCluster, words: &str) -> (i32, String) {
    let output = distdbctl(cluster, words).output().expect("distdbctl starts");
    (output.status.code().expect("it exits"), String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Starts a command under `distdbctl` that runs until [`finish`], and waits until it runs.
fn holding_script(cluster: &LocalCluster, words: &str) -> Child {
    let mut command = distdbctl(cluster, words);
    command.args(["--ttl", "1m", "--", "sh", "-c", "echo running; cat"]);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("distdbctl starts");
    let first = BufReader::new(child.stdout.as_mut().expect("it is piped")).lines().next();
    assert_eq!(first.and_then(Result::ok).as_deref(), Some("running"));
    child
}

fn finish(mut script: Child) {
    assert!(script.wait().expect("it was started").success());
}

//! The crate `distdb-client` against real daemons, with both of its drivers.

use std::future::poll_fn;
use std::io::{BufRead, BufReader};
use std::pin::Pin;
use std::process::{Command, Stdio};
use std::time::Duration;

use distdb_client::tokio::Client as Async;
use distdb_client::{Applied, Client, Compare, Config, Error, ErrorCode, ErrorKind, EventKind};
use distdb_client::{Lock, Op, OpResult, Put, Range, Relation, Txn, Watch, op};
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::request::Call;
use futures_core::Stream;
use tests::cluster::slowness::{quick_elections, scaled};
use tests::cluster::{LocalCluster, eventually};

/// Longer than any stall of a busy machine.
const LONG: Duration = Duration::from_secs(60);

#[test]
fn values_are_bytes_and_a_failure_says_whether_it_was_applied() -> Result<(), Error> {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = Client::connect(config(&cluster, 0))?;
    let revision = client.put("k", [0, 255])?;
    let entry = client.get("k")?.expect("it was put");
    assert_eq!(
        (entry.text(), &entry.value[..], entry.mod_revision),
        (None, &[0, 255][..], revision)
    );
    let error = client.write(Put::new("k", "v").if_absent()).expect_err("it fails");
    assert_eq!((error.code(), error.applied()), (Some(ErrorCode::ConditionFailed), Applied::No));
    assert_eq!(client.put("", "v").expect_err("it fails").code(), Some(ErrorCode::BadRequest));
    assert_eq!(client.write(Put::new("k", "v").previous())?.previous, Some(vec![0, 255]));
    let txn = Txn::new().when(Compare::value("k", Relation::Equal, "v")).then(Op::incr("n", 2));
    assert_eq!(
        client.txn(txn.then(Op::delete("k")))?.results,
        [OpResult::Incr(2), OpResult::Delete(1)]
    );
    assert_eq!((client.delete("k")?, client.get("k")?), (false, None));
    assert_eq!(client.call::<op::Hello>(())?.node.as_str(), cluster.name(0));
    let nowhere = Config::from(cluster.socket(0).with_extension("no")).timeout(Duration::ZERO);
    assert_eq!(Client::connect(nowhere).expect_err("it fails").kind(), ErrorKind::NoDaemon);
    Ok(())
}

#[test]
fn ranges_work_in_nested_transactions_deletions_and_watches() -> Result<(), Error> {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = Client::connect(config(&cluster, 0))?;
    for key in ["a", "b", "c", "d"] {
        client.put(key, "v").map(drop)?;
    }
    let inner = Txn::new().when(Compare::exists("a").up_to("c")).then(Op::list_range("a", "d"));
    let outer = Txn::new().then(Op::delete_range("a", "c")).then(Op::put_keeping_lease("c", "w"));
    let done = client.txn(outer.then(inner))?;
    let [OpResult::Delete(2), OpResult::Put(_), OpResult::Txn(inner)] = &*done.results else {
        panic!("{done:?}");
    };
    let entries = client.get("c")?.into_iter().collect();
    assert_eq!(inner.results, [OpResult::List { entries, more: false }]);
    let changes = client.watch(Watch::between("b", "d").from(done.revision))?.next();
    let keys: Vec<_> = changes.expect("no end")?.events.into_iter().map(|it| it.key).collect();
    assert_eq!(keys, ["b", "c"]);
    assert_eq!(client.delete_range("a", "d")?, 1);
    Ok(())
}

#[test]
fn only_delete_all_removes_every_key() -> Result<(), Error> {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = Client::connect(config(&cluster, 0))?;
    client.put("/a", "1")?;
    client.put("b", "2")?;
    for prefix in ["", "/"] {
        assert!(client.delete_prefix(prefix).is_err(), "{prefix:?}");
        assert!(client.txn(Txn::new().then(Op::delete_prefix(prefix))).is_err(), "{prefix:?}");
    }
    assert_eq!(client.delete_all()?, 2);
    client.put("c", "3")?;
    assert_eq!(client.txn(Txn::new().then(Op::delete_all()))?.results, [OpResult::Delete(1)]);
    Ok(())
}

#[test]
fn all_pages_of_a_list_are_of_one_revision() -> Result<(), Error> {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = Client::connect(config(&cluster, 0).session())?;
    // A page has two such values.
    let revisions = (0..5).map(|n| client.put(&format!("p/{n}"), vec![b'v'; 200_000]));
    let last = revisions.collect::<Result<Vec<_>, _>>()?[4];
    assert_eq!(client.list(Range::prefix("p/").limit(3))?.count(), 3);
    let list = client.list("p/")?;
    assert_eq!((list.revision(), client.delete_prefix("p/")?), (last, 5));
    assert_eq!(list.collect::<Result<Vec<_>, _>>()?.len(), 5);
    Ok(())
}

#[test]
fn writes_a_watch_and_a_lock_outlast_the_leader() -> Result<(), Error> {
    let mut cluster = LocalCluster::start_with(3, Mode::Raft, &quick_elections());
    let leader = cluster.leader();
    let client = Client::connect(config(&cluster, leader))?;
    outlast(&mut cluster, &client, leader)
}

#[test]
fn at_an_agent_they_outlast_its_member() -> Result<(), Error> {
    let mut cluster = LocalCluster::start_with(3, Mode::Raft, &quick_elections());
    let rule = br#"{"op":"access_allow","who":"role:web","rights":["read","write","lock"]}"#;
    let rule = Call::parse(rule).expect("it is valid").request;
    cluster.client(0).ask::<serde_json::Value>(rule).expect("it has a leader");
    let agent = cluster.add_agent("web");
    let client = Client::connect(Config::from(cluster.socket(agent)).timeout(LONG))?;
    let address = cluster.client(agent).status().address;
    let member = (0..3).find(|node| cluster.address(*node) == address).expect("it is connected");
    outlast(&mut cluster, &client, member)
}

fn outlast(cluster: &mut LocalCluster, client: &Client, victim: usize) -> Result<(), Error> {
    let watcher = client.watch(Watch::key("n"))?;
    let lock = client.lock(Lock::new("l").ttl(LONG))?;
    std::thread::scope(|scope| {
        let counting = scope.spawn(|| (0..100).try_for_each(|_| client.incr("n", 1).map(drop)));
        for (count, changes) in (1..=100).zip(watcher) {
            assert_eq!(changes?.events[0].text(), Some(count.to_string().as_str()));
            if count == 10 {
                cluster.kill(victim);
            }
        }
        counting.join().expect("it does not panic")
    })?;
    assert_eq!(client.incr("n", 0)?, 100);
    let busy = client.lock(Lock::new("l").wait(Duration::ZERO)).expect_err("it fails");
    assert_eq!(busy.code(), Some(ErrorCode::Busy));
    let token = lock.token();
    lock.unlock()?;
    let next = client.lock("l")?;
    assert!(next.token() > token);
    assert!(client.write(Put::new("n", "late").fence(token)).is_err());
    assert!(client.delete_fenced("n", token).is_err());
    assert!(client.delete_fenced("n", next.token())?);
    Ok(())
}

#[test]
fn a_lease_renews_itself_and_a_guard_reports_its_loss() -> Result<(), Error> {
    let mut cluster = LocalCluster::start(1, Mode::Raft);
    let client = Client::connect(config(&cluster, 0))?;
    let lease = client.lease(scaled(Duration::from_secs(4)))?;
    client.write(Put::new("k", "v").lease(lease.id()))?;
    let mut watcher = client.watch(Watch::key("k"))?;
    assert_eq!(lease.wait_lost(scaled(Duration::from_secs(5))), None);
    drop(lease);
    assert_eq!(watcher.next().expect("it goes on")?.events[0].kind, EventKind::Delete);
    let guard = client.lock(Lock::new("l").ttl(scaled(Duration::from_secs(2))))?;
    cluster.pause(0);
    assert_eq!(guard.wait_lost(LONG).and_then(|why| why.code()), Some(ErrorCode::LeaseLost));
    cluster.resume(0);
    assert!(guard.check().is_err());
    Ok(())
}

#[tokio::test]
async fn concurrent_writes_on_one_connection_count_once_through_a_failover() -> Result<(), Error> {
    let mut cluster = LocalCluster::start_with(3, Mode::Raft, &quick_elections());
    let leader = cluster.leader();
    let client = Async::connect(config(&cluster, leader)).await?;
    let mut watcher = client.watch(Watch::key("n")).await?;
    let mut tasks = tokio::task::JoinSet::new();
    // More than a connection has in flight.
    for client in vec![client.clone(); 1_200] {
        tasks.spawn(async move { client.incr("n", 1).await });
    }
    for count in 1..=1_200 {
        let changes = watcher.next().await.expect("it goes on")?;
        assert_eq!(changes.events[0].text(), Some(count.to_string().as_str()));
        if count == 1 {
            cluster.kill(leader);
        }
    }
    let mut sums = tasks.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
    sums.sort_unstable();
    assert!(sums.into_iter().eq(1..=1_200));
    assert_eq!(client.list("").await?.collect().await?.len(), 1);
    Ok(())
}

#[tokio::test]
async fn only_the_mark_of_its_own_socket_holds_a_write_back() -> Result<(), Error> {
    let mut cluster = LocalCluster::start(1, Mode::Raft);
    let patient = Async::connect(config(&cluster, 0)).await?;
    patient.put("k", "old").await?;
    let hasty = config(&cluster, 0).timeout(scaled(Duration::from_millis(500)));
    let mark = cluster.socket(0).with_extension("starting");
    std::fs::hard_link(cluster.socket(0), &mark).expect("it is linked");
    let blocking = Client::connect(hasty.clone())?.put("k", "new");
    for outcome in [blocking, Async::connect(hasty).await?.put("k", "new").await] {
        let error = outcome.expect_err("it is held back");
        assert_eq!((error.code(), error.applied()), (Some(ErrorCode::NotReady), Applied::No));
    }
    let (held, seen) = tokio::join!(biased; patient.put("k", "held"), async {
        let seen = patient.get("k").await;
        std::fs::remove_file(&mark).expect("it is removed");
        seen
    });
    held?;
    assert_eq!(seen?.expect("it was put").text(), Some("old"));
    std::fs::hard_link(cluster.socket(0), &mark).expect("it is linked");
    // A daemon of an earlier release would leave the mark of one that has crashed.
    let left = mark.with_extension("left");
    std::fs::rename(&mark, &left).expect("it is moved");
    cluster.kill(0);
    cluster.restart(0);
    std::fs::rename(&left, &mark).expect("it is moved");
    patient.put("k", "new").await.map(drop)
}

#[tokio::test]
async fn a_dropped_claim_is_withdrawn_and_a_revoked_lock_is_reported() -> Result<(), Error> {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = Async::connect(config(&cluster, 0)).await?;
    let election = |name| Lock::election("e", name).ttl(LONG * 10);
    let first = client.lock(election("first")).await?;
    let leader = || distdb_protocol::ops::locks::Leader::new(tests::cluster::client::key("e"));
    let queued = async {
        while client.call::<op::Leader>(leader()).await.expect("it answers").waiting == 0 {}
    };
    tokio::select! {
        _ = client.lock(election("second")) => panic!("the first has it"),
        () = queued => drop(first),
    }
    let third =
        client.lock(election("third").ttl(scaled(Duration::from_secs(4))).wait(LONG)).await?;
    assert_eq!(client.leader("e").await?, Some(b"third".to_vec()));
    client
        .call::<op::LeaseRevoke>(distdb_protocol::ops::locks::NamedLease::new(third.lease().id()))
        .await?;
    assert!(third.lost().await.is_lease_over());
    Ok(())
}

#[test]
fn a_fence_anywhere_in_a_transaction_guards_all_of_it() -> Result<(), Error> {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = Client::connect(config(&cluster, 0))?;
    let old = client.lock("l")?.token();
    let lock = client.lock(Lock::new("l").ttl(LONG))?;
    let put = |token| Put::new("k", "v").fence(token);
    let count = || Txn::new().then(Op::incr("n", 1));
    let forms = |token| {
        let nested = Txn::new().then(put(token)).fence(token);
        let reading = Txn::new().then(Op::get("n")).fence(token);
        [count().fence(token), count().then(put(token)), count().then(nested), reading]
    };
    let refusal = client.write(put(old)).expect_err("it is fenced").code();
    for (late, current) in forms(old).into_iter().zip(forms(lock.token())) {
        let error = client.txn(late).expect_err("it is fenced");
        assert_eq!((error.code(), error.applied()), (refusal, Applied::No));
        assert!(client.txn(current)?.succeeded);
    }
    let mixed = client.txn(count().then(put(old)).fence(lock.token())).expect_err("two tokens");
    assert_eq!((mixed.code(), client.incr("n", 0)?), (Some(ErrorCode::BadRequest), 3));
    Ok(())
}

#[test]
fn both_forms_of_a_transaction_have_the_same_results() -> Result<(), Error> {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = Client::connect(config(&cluster, 0))?;
    for (last, previous) in [(Op::list("k"), [0xff]), (Op::list_range("k", "l"), *b"v")] {
        client.put("k", previous)?;
        let txn = Txn::new().then(Put::new("k", "w").previous()).then(Op::get("k"));
        let done = client.txn(txn.then(Op::get("none")).then(last))?;
        let [OpResult::Put(put), rest @ ..] = &*done.results else { panic!("{done:?}") };
        assert_eq!((put.revision, &put.previous), (done.revision, &Some(previous.to_vec())));
        let entry = client.get("k")?;
        let list = OpResult::List { entries: entry.iter().cloned().collect(), more: false };
        assert_eq!(rest, [OpResult::Get(entry), OpResult::Get(None), list]);
    }
    Ok(())
}

#[test]
fn get_shows_concurrent_values() -> Result<(), Error> {
    let mut cluster = LocalCluster::start(2, Mode::Causal);
    let clients = [0, 1].map(|node| Client::new(Config::from(cluster.socket(node)).timeout(LONG)));
    cluster.kill(1);
    clients[0].put("k", "one")?;
    cluster.kill(0);
    cluster.launch(1);
    clients[1].put("k", [0xff])?;
    cluster.restart(0);
    cluster.wait_converged();
    let mut entry = clients[0].get("k")?.expect("it was put");
    assert!(entry.conflict && entry.siblings[0] == entry.value);
    entry.siblings.sort();
    assert_eq!(entry.siblings, [&b"one"[..], &[0xff]]);
    Ok(())
}

#[tokio::test]
async fn streams_and_observers_follow_changes_through_a_restart() -> Result<(), Error> {
    let mut cluster = LocalCluster::start(1, Mode::Raft);
    let client = Async::connect(config(&cluster, 0)).await?;
    let mut watcher = client.watch(Watch::key("k")).await?;
    let mut observer = client.observe("e").await?;
    let mut blocking = Client::connect(config(&cluster, 0))?.observe("e")?;
    for name in ["first", "second"] {
        assert_eq!((item(&mut observer).await?, blocking.next()), (None, Some(Ok(None))));
        assert_eq!(blocking.next_within(Duration::ZERO), None);
        assert!(tokio::time::timeout(Duration::ZERO, item(&mut watcher)).await.is_err());
        cluster.kill(0);
        cluster.restart(0);
        let guard = client.lock(Lock::election("e", name).ttl(LONG)).await?;
        let leader = item(&mut observer).await?.expect("it leads");
        assert_eq!((leader.text(), leader.token), (Some(name), guard.token()));
        assert_eq!(blocking.next(), Some(Ok(Some(leader))));
        client.put("k", name).await?;
        assert_eq!(item(&mut watcher).await?.events[0].text(), Some(name));
        guard.unlock().await?;
    }
    Ok(())
}

#[test]
fn a_lock_is_released_however_its_runtime_ends() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let other = Client::connect(config(&cluster, 0))?;
    for dropped in ["in main", "with a task", "afterwards"] {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let client = Async::new(config(&cluster, 0));
        let guard = runtime.block_on(client.lock(Lock::new("l").ttl(LONG * 10)))?;
        let mut kept = Vec::new();
        match dropped {
            "in main" => runtime.block_on(async { drop(guard) }),
            "with a task" => drop(runtime.spawn(async move { guard.lost().await })),
            _ => kept.push(guard),
        }
        drop((runtime, kept));
        assert_eq!(other.leader("l")?, None, "{dropped}");
    }
    Ok(())
}

#[test]
fn the_examples_work() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = Client::connect(config(&cluster, 0))?;
    client.put("config/a", "1")?;
    let examples: [(_, &[_], _); 3] = [
        ("config_watcher", &[], r#"{"config/a": "1"}"#),
        ("leader_election", &["web1"], "web1 leads with token"),
        ("counter", &["n", "100"], "n is 100,"),
    ];
    for (name, arguments, first_line) in examples {
        let mut example =
            Command::new(std::env::current_exe()?.with_file_name("../examples").join(name));
        example.args(arguments).env("DISTDB_SOCKET", cluster.socket(0)).stdout(Stdio::piped());
        let mut child = example.spawn()?;
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().ok_or("no pipe")?).read_line(&mut line)?;
        if name == "leader_election" {
            eventually("the leader works", || matches!(client.get("worker"), Ok(Some(_))));
        }
        child.kill().and_then(|()| child.wait())?;
        assert!(line.starts_with(first_line), "{name}: {line}");
    }
    Ok(())
}

async fn item<S: Stream + Unpin + Send + Sync>(stream: &mut S) -> S::Item {
    poll_fn(|context| Pin::new(&mut *stream).poll_next(context)).await.expect("it goes on")
}

/// All nodes, beginning with `first`.
fn config(cluster: &LocalCluster, first: usize) -> Config {
    let mut sockets = cluster.sockets();
    sockets.rotate_left(first);
    Config::new(sockets).timeout(LONG)
}

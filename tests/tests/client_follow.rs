//! `follow` and `register` of the crate `distdb-client`, against real daemons.

#[path = "../../common/client/examples/testing/test_node.rs"]
mod test_node;

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use distdb_client::tokio::Client as Async;
use distdb_client::{Client, Config, Entry, Error, ErrorCode, ErrorKind, Op, Put, Service};
use distdb_client::{Snapshot, Txn, Watch};
use distdb_protocol::modes::Mode;
use tests::cluster::daemon::program;
use tests::cluster::slowness::quick_elections;
use tests::cluster::{LocalCluster, eventually};
use tokio::runtime::{Builder, Runtime};

use crate::client_follow::test_node::TestNode;

type TestResult = Result<(), Box<dyn std::error::Error>>;

/// Longer than any stall of a busy machine.
const LONG: Duration = Duration::from_secs(60);

#[test]
fn a_follower_has_the_entries_that_a_list_has() -> TestResult {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = connect(&cluster, 0)?;
    let mut everything = client.follow("")?;
    // These need several pages.
    for number in 0..5 {
        client.put(&format!("p/{number}"), vec![0xff; 200_000])?;
    }
    let follower = client.follow("p/")?;
    assert!(follower.is_current());
    assert_eq!(entries(follower.snapshot()), list(&client, "p/")?);
    let lease = client.lease(LONG)?;
    client.write(Put::new("p/0", [0, 255]).lease(lease.id()))?;
    client.put("other", "v")?;
    let txn = Txn::new().then(Op::delete("p/1")).then(Op::put("p/", vec![0xfe; 1_000_000]));
    let revision = client.txn(txn)?.revision;
    eventually("the copy has the transaction", || follower.revision() >= revision);
    assert_eq!(entries(follower.snapshot()), list(&client, "p/")?);
    assert_eq!((follower.len(), follower.get("p/1")), (5, None));
    assert_eq!(follower.get("p/0"), client.get("p/0")?);
    while everything.revision() < revision {
        assert!(everything.wait_changed(LONG));
    }
    assert_eq!(entries(everything.snapshot()), list(&client, "")?);
    Ok(())
}

#[test]
fn a_follower_reads_settings_or_gives_their_defaults() -> TestResult {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = connect(&cluster, 0)?;
    for (key, value) in [("p/flag", "Off\n"), ("p/number", "1e3"), ("p/json", "[1, 2]")] {
        client.put(key, value)?;
    }
    let settings = client.follow("p/")?;
    assert!(!settings.flag("p/flag", true));
    assert!(settings.flag("p/json", true));
    assert_eq!(settings.number("p/number", 7_u32), 1_000);
    assert_eq!(settings.number("p/number", 7_u8), 7);
    assert_eq!(settings.json("p/json", Vec::<u8>::new()), [1, 2]);
    assert_eq!(settings.text("p/number", "default"), "1e3");
    assert_eq!(settings.text("p/missing", "default"), "default");
    Ok(())
}

#[test]
fn a_follower_that_does_not_wait_loads_when_its_node_appears() -> TestResult {
    let cluster = LocalCluster::start(1, Mode::Raft);
    connect(&cluster, 0)?.put("p/flag", "on")?;
    let link = cluster.socket(0).with_extension("link");
    let options = distdb_client::Follow::prefix("p/").wait(Duration::ZERO);
    let mut follower = Client::new(Config::from(&link).timeout(LONG)).follow(options)?;
    assert!(follower.is_empty() && !follower.is_current());
    std::os::unix::fs::symlink(cluster.socket(0), &link)?;
    while !follower.is_current() {
        assert!(follower.wait_changed(LONG));
    }
    assert!(follower.flag("p/flag", false));
    Ok(())
}

#[test]
fn what_cant_be_followed_or_registered_is_refused() -> TestResult {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = connect(&cluster, 0)?;
    assert!(distdbctl(&cluster, 0, &["mode", "set", "p/fast/", "causal"]).status()?.success());
    for prefix in ["p/", "p/fast/"] {
        assert_eq!(code(client.follow(prefix)), Some(ErrorCode::ModeMismatch), "{prefix}");
    }
    assert_eq!(code(client.follow("\n")), Some(ErrorCode::BadRequest));
    let web = Service::new("web");
    for service in ["a/b".into(), web.clone().instance(""), web.ttl(Duration::ZERO)] {
        assert_eq!(code(client.register(service, "a")), Some(ErrorCode::BadRequest));
    }
    let nowhere = Config::from(cluster.socket(0).with_extension("no"));
    let absent = Client::new(nowhere.timeout(Duration::from_millis(100)));
    assert_eq!(absent.follow("p/").expect_err("it fails").kind(), ErrorKind::NoDaemon);
    let error = absent.register(Service::new("web").instance("a"), "a").expect_err("it fails");
    assert_eq!(error.kind(), ErrorKind::NoDaemon);
    Ok(())
}

#[test]
fn a_follower_is_not_current_while_some_of_its_keys_are_in_another_mode() -> TestResult {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = connect(&cluster, 0)?;
    client.put("p/a", "1")?;
    let follower = client.follow("p/")?;
    let set_mode = |mode| distdbctl(&cluster, 0, &["mode", "set", "p/fast/", mode]).status();
    assert!(set_mode("causal")?.success());
    eventually("it says so", || !follower.is_current());
    assert!(set_mode("raft")?.success());
    eventually("it recovers", || follower.is_current());
    assert!(set_mode("broadcast")?.success());
    eventually("it says so again", || !follower.is_current());
    client.put("p/fast/b", "2")?;
    client.put("p/c", "3")?;
    eventually("it has the keys of both modes", || follower.len() == 3);
    assert!(!follower.is_current());
    Ok(())
}

#[test]
fn without_a_majority_a_follower_starts_stale_and_says_so() -> TestResult {
    let mut cluster = LocalCluster::start(3, Mode::Raft);
    let client = connect(&cluster, 0)?;
    client.put("p/a", "1")?;
    client.get("p/a")?;
    cluster.kill(1);
    cluster.kill(2);
    let impatient = client.with_timeout(Duration::from_secs(2));
    let mut started = None;
    eventually("it starts", || {
        started = impatient.follow("p/").ok();
        started.is_some()
    });
    let follower = started.ok_or("no follower")?;
    assert_eq!(follower.len(), 1);
    eventually("it is not current", || !follower.is_current());
    cluster.restart_all();
    client.put("p/b", "2")?;
    eventually("it recovers", || follower.is_current() && follower.len() == 2);
    Ok(())
}

#[test]
fn they_outlast_the_leader_and_a_restart_of_all_nodes() -> TestResult {
    let mut cluster = LocalCluster::start_with(3, Mode::Raft, &quick_elections());
    let leader = cluster.leader();
    let mut sockets = cluster.sockets();
    sockets.rotate_left(leader);
    let client = Client::connect(Config::new(sockets).timeout(LONG))?;
    let follower = client.follow("services/")?;
    let registration = client.register("web", "192.0.2.1:80")?;
    assert_eq!(registration.key(), format!("services/web/{}", cluster.name(leader)));
    let assert_recovery = |marker: &str| -> TestResult {
        client.delete(registration.key())?;
        client.put(marker, "v")?;
        eventually("the copy has the marker", || follower.get(marker).is_some());
        eventually("the entry is back", || follower.get(registration.key()).is_some());
        eventually("both are well", || follower.is_current() && registration.check().is_ok());
        Ok(())
    };
    cluster.kill(leader);
    assert_recovery("services/marker/1")?;
    cluster.kill_all();
    eventually("both say so", || !follower.is_current() && registration.check().is_err());
    cluster.restart_all();
    assert_recovery("services/marker/2")
}

#[test]
fn after_a_long_outage_with_compaction_they_recover_and_a_watch_fails() -> TestResult {
    let mut cluster = LocalCluster::start(3, Mode::Raft);
    let node = cluster.followers()[0];
    let other = (node + 1) % 3;
    let client = connect(&cluster, node)?;
    let survivor = connect(&cluster, other)?;
    client.put("p/gone", "1")?;
    let mut follower = client.follow("p/")?;
    let mut watcher = client.watch(Watch::prefix("p/"))?;
    // This runtime runs again only after the compaction, so its follower surely misses changes.
    let runtime = runtime()?;
    let asynchronous = Async::new(Config::from(cluster.socket(node)).timeout(LONG));
    let mut paused = runtime.block_on(asynchronous.follow("p/"))?;
    let registration = runtime.block_on(asynchronous.register("web", "192.0.2.1:80"))?;

    cluster.kill(node);
    eventually("it notices", || {
        follower.check().is_err_and(|error| error.kind() == ErrorKind::NoDaemon)
    });
    follower.wait_changed(Duration::ZERO);
    survivor.delete("p/gone")?;
    survivor.put("p/new", "1")?;
    let revision = survivor.put("p/new", "2")?.to_string();
    assert!(distdbctl(&cluster, other, &["compact", &revision]).status()?.success());
    assert!(!follower.wait_changed(Duration::from_secs(13)));
    assert!(follower.get("p/gone").is_some() && !paused.is_current());
    eventually("the entry expires", || survivor.get(registration.key()) == Ok(None));
    assert!(registration.check().is_err());

    cluster.restart(node);
    let expected = list(&client, "p/")?;
    eventually("the copy recovers", || {
        follower.is_current() && entries(follower.snapshot()) == expected
    });
    let recovery = async {
        while !paused.is_current() || entries(paused.snapshot()) != expected {
            paused.changed().await;
        }
    };
    runtime.block_on(async { tokio::time::timeout(LONG, recovery).await })?;
    eventually("the entry is back", || matches!(survivor.get(registration.key()), Ok(Some(_))));
    assert_eq!(code(watcher.next().ok_or("no end")?), Some(ErrorCode::Compacted));
    Ok(())
}

#[test]
fn an_entry_ends_with_its_guard() -> TestResult {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = connect(&cluster, 0)?;
    let service = || Service::new("web").instance("a").ttl(Duration::from_secs(3_600));
    let registration = client.register(service(), "192.0.2.1:80")?;
    assert_eq!(address(&client).as_deref(), Some("192.0.2.1:80"));
    client.delete("services/web/a")?;
    eventually("it is back long before the next renewal", || address(&client).is_some());
    drop(registration);
    assert_eq!(address(&client), None);
    for ending in ["closed", "dropped in main", "dropped outside", "cancelled"] {
        let runtime = runtime()?;
        let asynchronous = Async::new(Config::from(cluster.socket(0)).timeout(LONG));
        let registering = asynchronous.register(service(), "a");
        match ending {
            "closed" => runtime.block_on(async { registering.await?.close().await })?,
            "dropped in main" => runtime.block_on(async { registering.await.map(drop) })?,
            "dropped outside" => drop(runtime.block_on(registering)?),
            _ => runtime.block_on(async {
                tokio::select! { biased; _ = registering => {} () = async {} => {} }
            }),
        }
        drop(runtime);
        assert_eq!(address(&client), None, "{ending}");
    }
    Ok(())
}

#[test]
fn a_program_takes_the_entry_of_a_script_and_hands_it_back() -> TestResult {
    let cluster = LocalCluster::start(1, Mode::Raft);
    let client = connect(&cluster, 0)?;
    let words = ["register", "web", "script", "--instance", "a", "--ttl", "1h", "--", "cat"];
    let _script = KillOnDrop(distdbctl(&cluster, 0, &words).stdin(Stdio::piped()).spawn()?);
    eventually("the script has registered", || address(&client).is_some());
    let registration = client.register(Service::new("web").instance("a").ttl(LONG), "program")?;
    assert_eq!(address(&client).as_deref(), Some("program"));
    registration.close()?;
    assert_eq!(address(&client).as_deref(), Some("script"));
    Ok(())
}

#[test]
fn the_example_of_a_service_works_on_the_fixture_of_the_readme() -> TestResult {
    let node = TestNode::start(program("distdbd"))?;
    let client = Client::connect(Config::from(node.socket()).timeout(LONG))?;
    let start = |instance: &str| -> std::io::Result<_> {
        let example = std::env::current_exe()?.with_file_name("../examples/web_service");
        let mut command = Command::new(example);
        command.arg(instance).env("DISTDB_SOCKET", node.socket()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        Ok((KillOnDrop(child), lines))
    };
    let prints = |lines: &mut Lines<BufReader<ChildStdout>>, wanted: &str| {
        lines.map_while(Result::ok).any(|line| line == wanted)
    };
    let (mut first, mut first_lines) = start("a")?;
    assert!(prints(&mut first_lines, "migrated") && prints(&mut first_lines, "leading"));
    let (mut second, mut second_lines) = start("b")?;
    assert_eq!(second_lines.next().ok_or("no line")??, "registered as services/web/b");
    assert_eq!(list(&client, "services/web/")?.len(), 2);
    assert_eq!(client.leader("primary")?, Some(b"a".to_vec()));
    client.put("flags/greeting", "hi")?;
    assert!(prints(&mut first_lines, "greeting: hi") && prints(&mut second_lines, "greeting: hi"));
    client.put("flags/stop", "")?;
    assert!(first.0.wait()?.success() && second.0.wait()?.success());
    assert_eq!(list(&client, "services/")?, []);
    Ok(())
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn connect(cluster: &LocalCluster, node: usize) -> Result<Client, Error> {
    Client::connect(Config::from(cluster.socket(node)).timeout(LONG))
}

fn runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

fn distdbctl(cluster: &LocalCluster, node: usize, words: &[&str]) -> Command {
    let mut command = Command::new(program("distdbctl"));
    command.arg("--socket").arg(cluster.socket(node)).args(["--timeout", "60s"]).args(words);
    command.stdout(Stdio::null());
    command
}

fn list(client: &Client, prefix: &str) -> Result<Vec<Entry>, Error> {
    client.list(prefix)?.collect()
}

fn entries(snapshot: Snapshot) -> Vec<Entry> {
    snapshot.entries.into_values().collect()
}

/// The value of the instance `a` of the service `web`.
fn address(client: &Client) -> Option<String> {
    let entry = client.get("services/web/a").expect("the node runs")?;
    entry.text().map(str::to_owned)
}

fn code<T>(outcome: Result<T, Error>) -> Option<ErrorCode> {
    outcome.err()?.code()
}

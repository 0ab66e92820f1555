//! What both clients of the crate `distdb-client` do with a prefix that the user may read only in
//! part. That user is the role of an agent, so the tests need no second Unix account.

use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use distdb_client::tokio::Client as Async;
use distdb_client::{Client, Config, Error, ErrorCode, Follow, Omitted, Range, Watch};
use distdb_protocol::modes::Mode;
use tests::cluster::daemon::program;
use tests::cluster::{LocalCluster, eventually};
use tokio::runtime::Builder;

type TestResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Longer than any stall of a busy machine.
const LONG: Duration = Duration::from_secs(60);

#[test]
fn the_blocking_client_reads_a_part_only_if_that_is_accepted() -> TestResult {
    let served = AgentCluster::start(&["app/web/"])?;
    let client = Client::new(served.config());
    assert_refused(client.list("app/"));
    assert_refused(client.watch(Watch::prefix("app/")));
    assert_refused(client.follow("app/"));
    assert_eq!(client.list(Range::between("app/web/a", "app/web/z"))?.count(), 1);

    let list = client.list(Range::prefix("app/").partial())?;
    assert!(is_partial(list.omitted()));
    assert_eq!(list.count(), 1);
    let mut watcher = client.watch(Watch::prefix("app/").from(1).partial())?;
    assert!(is_partial(watcher.omitted().as_ref()));
    assert_eq!(watcher.next().ok_or("no change")??.events[0].key, "app/web/port");
    let snapshot = client.follow(Follow::prefix("app/").partial())?.snapshot();
    assert!(is_partial(snapshot.omitted.as_ref()));
    assert_eq!(snapshot.entries.len(), 1);
    Ok(())
}

#[test]
fn the_tokio_client_reads_a_part_only_if_that_is_accepted() -> TestResult {
    let served = AgentCluster::start(&["app/web/"])?;
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let client = Async::new(served.config());
        assert_refused(client.list("app/").await);
        assert_refused(client.watch(Watch::prefix("app/")).await);
        assert_refused(client.follow("app/").await);

        let list = client.list(Range::prefix("app/").partial()).await?;
        assert!(is_partial(list.omitted()));
        assert_eq!(list.collect().await?.len(), 1);
        let mut watcher = client.watch(Watch::prefix("app/").from(1).partial()).await?;
        assert!(is_partial(watcher.omitted().as_ref()));
        assert_eq!(watcher.next().await.ok_or("no change")??.events[0].key, "app/web/port");
        let snapshot = client.follow(Follow::prefix("app/").partial()).await?.snapshot();
        assert!(is_partial(snapshot.omitted.as_ref()));
        assert_eq!(snapshot.entries.len(), 1);
        Ok(())
    })
}

#[test]
fn losing_a_part_ends_a_watch_and_shrinks_a_follower() -> TestResult {
    let served = AgentCluster::start(&["app/", "app/web/"])?;
    let client = Client::new(served.config());
    let mut strict = client.watch(Watch::prefix("app/"))?;
    let mut lenient = client.watch(Watch::prefix("app/").partial())?;
    let follower = client.follow("app/")?;
    assert_eq!((follower.len(), lenient.omitted()), (2, Some(Omitted::default())));

    served.ctl(&["access", "remove", "role:web", "read", "app/"])?;
    served.ctl(&["put", "app/web/port", "81"])?;
    assert_refused(strict.next().ok_or("no end")?);
    assert_eq!(lenient.next().ok_or("no change")??.events[0].text(), Some("81"));
    assert!(is_partial(lenient.omitted().as_ref()));
    eventually("the copy shrinks", || is_partial(follower.snapshot().omitted.as_ref()));
    assert_eq!(follower.len(), 1);

    served.ctl(&["access", "allow", "role:web", "read", "app/"])?;
    eventually("the copy grows", || follower.len() == 2 && follower.is_current());
    Ok(())
}

fn assert_refused<T>(outcome: Result<T, Error>) {
    let error = outcome.err().expect("it is refused");
    assert_eq!(error.code(), Some(ErrorCode::Denied));
    let text = error.to_string();
    assert!(text.contains("access allow role:web/") && text.ends_with(" read app/"), "{error}");
}

fn is_partial(omitted: Option<&Omitted>) -> bool {
    omitted.is_some_and(|omitted| omitted.forbidden)
}

/// A member with the keys `app/db/password` and `app/web/port`, and an agent with the role `web`.
pub(crate) struct AgentCluster {
    cluster: LocalCluster,
    agent: Child,
    dir: tempfile::TempDir,
}

impl AgentCluster {
    pub(crate) fn start(readable: &[&str]) -> TestResult<Self> {
        let cluster = LocalCluster::start(1, Mode::Raft);
        ctl(cluster.socket(0), &["put", "app/db/password", "secret"])?;
        ctl(cluster.socket(0), &["put", "app/web/port", "80"])?;
        for prefix in readable {
            ctl(cluster.socket(0), &["access", "allow", "role:web", "read", prefix])?;
        }
        let token = ctl(cluster.socket(0), &["member", "invite", "--agent", "web"])?;
        let dir = tempfile::tempdir()?;
        let mut command = Command::new(program("distdbd"));
        command.args(["--agent", "--node", "web1", "--log-level", "error", "--join", token.trim()]);
        command.arg("--data-dir").arg(dir.path().join("data"));
        command.arg("--runtime-dir").arg(dir.path().join("run"));
        let served = Self { cluster, agent: command.spawn()?, dir };
        ctl(served.socket(), &["wait", "synced"])?;
        Ok(served)
    }

    fn socket(&self) -> PathBuf {
        self.dir.path().join("run/web1/control.sock")
    }

    pub(crate) fn config(&self) -> Config {
        Config::from(self.socket()).timeout(LONG)
    }

    pub(crate) fn ctl(&self, words: &[&str]) -> TestResult<String> {
        ctl(self.cluster.socket(0), words)
    }
}

impl Drop for AgentCluster {
    fn drop(&mut self) {
        let _ = self.agent.kill().and_then(|()| self.agent.wait());
    }
}

fn ctl(socket: PathBuf, words: &[&str]) -> TestResult<String> {
    let mut command = Command::new(program("distdbctl"));
    let output =
        command.arg("--socket").arg(socket).args(["--timeout", "60s"]).args(words).output()?;
    assert!(output.status.success(), "{words:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

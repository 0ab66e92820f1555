//! The cluster of a scene, and its checks: during the scene, and once the cluster is quiet.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use distdb_protocol::modes::{Mode, Resolver, Rule};
use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::reply::Get;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Status;
use distdb_protocol::sizes::NODE_BYTES_MAX;

use super::clients::{ask_all, value};
use crate::cluster::LocalCluster;
use crate::cluster::client::{Client, key};
use crate::cluster::mount::Mount;
use crate::soak::{broadcast_keys, wait_until};

/// A few entries make a snapshot, so that all that a node holds is soon read back.
const FLAGS: &[&str] = &["--snapshot-every", "20", "--segment-size", "1M"];

/// So many make one however large the state is.
const ENTRIES: usize = 20 * 17;

/// Nodes at first.
pub(super) const NODES: usize = 3;

/// Of a small disk.
const DISK_KIB: usize = 64 * 1024;

/// However much is to be copied.
const SETTLED_MAX: Duration = Duration::from_secs(60);

/// What a daemon may take in memory: as `--help` says, with peers and clients that are connected,
/// and what is stored in several forms.
const RSS_BYTES_MAX: u64 = NODE_BYTES_MAX as u64 + 128 * 1024 * 1024;
const FORMS: u64 = 3;

/// Of a client that wants little, whatever others do: also where all nodes share two cores.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

/// How long a cluster is looked at that has nothing to do.
const IDLE: Duration = Duration::from_secs(2);

/// After so long it has nothing left to do.
const REST_MAX: Duration = Duration::from_secs(20);

/// What a daemon may work in that time.
const IDLE_WORK_MAX: Duration = Duration::from_millis(400);

/// A clock tick of the kernel, in which it tells what a process worked.
const TICK: Duration = Duration::from_millis(10);

/// A cluster with keys of all modes: those below `c/` are causal, those below `b/` broadcast.
#[derive(Debug)]
pub(super) struct StormHarness {
    pub(super) cluster: LocalCluster,
    /// Of each node, where the scene is about disks.
    pub(super) disks: Vec<Mount>,
    stored_max: u64,
    latency_probe: LatencyProbe,
}

impl StormHarness {
    /// Three nodes; none where small disks are asked for, and this machine has none.
    pub(super) fn set(dir: &Path, has_small_disks: bool) -> Option<Self> {
        let disks = if has_small_disks {
            (0..NODES).map(|_| Mount::small_in(dir, DISK_KIB)).collect::<Option<_>>()?
        } else {
            Vec::new()
        };
        let cluster = LocalCluster::empty_in(dir.to_owned(), Mode::Raft, FLAGS);
        let mut harness =
            Self { cluster, disks, stored_max: 0, latency_probe: LatencyProbe::default() };
        for node in 0..NODES {
            match harness.disks.get(node) {
                Some(disk) => harness.cluster.add_at(disk.path().join("data"), &[]),
                None => harness.cluster.add(),
            };
        }
        harness.cluster.wait_formed();
        harness.cluster.wait_voters(NODES);
        harness.cluster.set_mode("c/", Rule::Causal(Resolver::default()));
        harness.cluster.set_mode("b/", Rule::Broadcast);
        harness.latency_probe.visit(harness.cluster.sockets());
        Some(harness)
    }

    /// Nobody has ended, and nobody took more memory than is stated.
    pub(super) fn look(&mut self) {
        for node in self.cluster.running().collect::<Vec<_>>() {
            let name = self.cluster.name(node).to_owned();
            let ended = self.cluster.ended_unasked(node);
            assert!(ended.is_none(), "{name} ended with {ended:?}, and nobody asked it to");
            let highest = self.highest_rss_kib(node) >> 10;
            self.note_stored(node);
            let most = (RSS_BYTES_MAX + FORMS * self.stored_max) >> 20;
            assert!(highest < most, "{name} took {highest} MiB, and {most} are its bound");
        }
    }

    /// Notes the most that there was of keys and their history.
    fn note_stored(&mut self, node: usize) {
        let Ok(mut client) = Client::connect(&self.cluster.socket(node)) else { return };
        let Ok(Ok(status)) = client.try_ask::<Status>(&Call::new(Request::Status)) else { return };
        let history = status.raft.map_or(0, |raft| raft.history_bytes);
        let waiting = status.causal.map_or(0, |causal| causal.log_bytes);
        self.stored_max = self.stored_max.max(status.stored_bytes + history + waiting);
    }

    /// What a node took in memory at most since it started.
    pub(super) fn highest_rss_kib(&self, node: usize) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.cluster.pid(node)));
        let status = status.unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0)
    }

    /// Whatever was done: all live, agree, rest, can start again, and take a newcomer.
    pub(super) fn judge(mut self) {
        self.look();
        self.settle("after the scene");
        self.rest();
        self.write_out();
        self.cluster.kill_all();
        self.cluster.restart_all();
        self.settle("after a restart");
        self.cluster.add();
        self.settle("with a newcomer");
        let longest = Duration::from_millis(self.latency_probe.longest_ms.load(Ordering::Relaxed));
        assert!(longest < ANSWER_TIME_MAX, "a client waited {longest:?} for an old value");
    }

    /// Has every node make a snapshot of all that there is.
    fn write_out(&mut self) {
        let before = self.cluster.client(0).status().last_index;
        let puts = (0..ENTRIES).map(|_| Call::new(Request::put(key("well"), value(1))));
        ask_all(&self.cluster.socket(self.cluster.leader()), puts);
        wait_until("all nodes have made a snapshot", SETTLED_MAX, || {
            self.look();
            let mut nodes = self.cluster.running();
            nodes.all(|node| self.cluster.client(node).status().snapshot_index > before)
        });
    }

    /// Waits until all serve and hold the same.
    fn settle(&mut self, when: &str) {
        let sockets: Vec<PathBuf> =
            self.cluster.running().map(|node| self.cluster.socket(node)).collect();
        wait_until(&format!("all serve {when}"), SETTLED_MAX, || {
            self.look();
            sockets.iter().all(|socket| is_serving(socket))
        });
        // A prefix may have got broadcast mode, which promises no more.
        broadcast_keys::sync(&self.cluster);
        wait_until(&format!("all hold the same {when}"), SETTLED_MAX, || {
            self.look();
            let nodes: Vec<_> = self.cluster.running().collect();
            let mut hashes: Vec<_> =
                nodes.iter().map(|node| self.cluster.client(*node).status().state_hash).collect();
            hashes.dedup();
            hashes.len() == 1
        });
    }

    /// Who is asked for nothing soon does nothing: no entry goes round for ever.
    pub(super) fn rest(&self) {
        let nodes: Vec<_> = self.cluster.running().collect();
        let worked = || nodes.iter().map(|node| self.worked(*node)).collect::<Vec<_>>();
        wait_until("all rest who have nothing to do", REST_MAX, || {
            let before = worked();
            thread::sleep(IDLE);
            let mut both = before.into_iter().zip(worked());
            both.all(|(before, after)| after - before < IDLE_WORK_MAX)
        });
    }

    /// How long a node has worked.
    fn worked(&self, node: usize) -> Duration {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.cluster.pid(node)));
        let stat = stat.expect("it runs");
        // Behind the name, which may have anything in it: user and system time, 12th and 13th.
        let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
        let ticks: u32 = fields.skip(11).take(2).filter_map(|it| it.parse::<u32>().ok()).sum();
        TICK * ticks
    }
}

/// A client that wants little, of whichever node runs, and must not wait for it.
#[derive(Debug, Default)]
struct LatencyProbe {
    longest_ms: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
}

impl LatencyProbe {
    fn visit(&self, sockets: Vec<PathBuf>) {
        for socket in sockets {
            let longest_ms = self.longest_ms.clone();
            let is_over = self.is_over.clone();
            thread::spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    thread::sleep(Duration::from_millis(50));
                    let Ok(mut client) = Client::connect(&socket) else { continue };
                    let began = Instant::now();
                    let call = Call::new(Request::get(key("well"), Some(Read::Stale)));
                    if client.try_ask::<Get>(&call).is_ok() || began.elapsed() > ANSWER_TIME_MAX {
                        let ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
                        longest_ms.fetch_max(ms, Ordering::Relaxed);
                    }
                }
            });
        }
    }
}

impl Drop for LatencyProbe {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

/// Whether a node takes writes, and reads them.
fn is_serving(socket: &Path) -> bool {
    let patience = Duration::from_secs(5);
    let Ok(mut client) = Client::connect_with(socket, patience * 2) else { return false };
    let mut asks = |request| {
        let call = Call { timeout: Some(patience), ..Call::new(request) };
        matches!(client.try_ask::<serde_json::Value>(&call), Ok(Ok(_)))
    };
    asks(Request::put(key("well"), value(1)))
        && asks(Request::put(key("c/well"), value(1)))
        && asks(Request::get(key("well"), Some(Read::Linearizable)))
}

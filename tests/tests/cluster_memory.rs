//! Worst-case clients use no more of a daemon's memory than `distdbd --help` states, and do not
//! delay other clients. A restart needs little more memory than the running node.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::keys::{Put, Read};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::sizes::{LINE_BYTES_MAX, LOG_KEPT_BYTES, NODE_BYTES_MAX, VALUE_BYTES_MAX};
use tests::cluster::client::{Client, key, text};
use tests::cluster::slowness::scaled;
use tests::cluster::{LocalCluster, SetOnDrop};

/// A client that can't send for so long is read no further.
const STALL: Duration = Duration::from_secs(1);

/// What one put in a hundred may take, at most, while others do their worst.
const PUT_TIME_MAX: Duration = Duration::from_secs(1);

/// Many clients send the same, as far as it is taken. They stay, and read nothing.
fn all_send(cluster: &LocalCluster, clients: usize, bytes: &[u8]) -> Vec<Client> {
    let send = || {
        let client = Client::connect_with(&cluster.socket(0), scaled(STALL));
        let mut client = client.expect("it takes clients");
        let _ = client.try_send(bytes);
        client
    };
    thread::scope(|scope| {
        let sending: Vec<_> = (0..clients).map(|_| scope.spawn(send)).collect();
        sending.into_iter().map(|client| client.join().expect("no panic")).collect()
    })
}

/// Lines that ask the same `count` times.
fn lines(count: u64, request: &Request) -> Vec<u8> {
    let line = |id| {
        let id = Some(Id::Unsigned(id));
        let timeout = Some(Duration::from_secs(3_600));
        Call { id, timeout, ..Call::new(request.clone()) }.to_line()
    };
    (0..count).flat_map(line).collect()
}

/// What 99 of 100 puts of somebody else take at most, while this goes on.
fn put_time_during(cluster: &LocalCluster, harm: impl FnOnce()) -> Duration {
    let is_over = AtomicBool::new(false);
    let mut times = thread::scope(|scope| {
        let putting = scope.spawn(|| {
            let mut client = cluster.client(0);
            let mut times = Vec::new();
            // The harm may be over before this thread runs.
            while times.is_empty() || !is_over.load(Ordering::Relaxed) {
                let begun = Instant::now();
                client.put("bystander", "value").expect("it is served");
                times.push(begun.elapsed());
            }
            times
        });
        let stop = SetOnDrop(&is_over);
        harm();
        drop(stop);
        putting.join().expect("it is served")
    });
    times.sort_unstable();
    times[times.len() * 99 / 100]
}

/// The most that a node has taken of memory so far.
fn peak_bytes(cluster: &LocalCluster) -> usize {
    memory_bytes(cluster, "VmHWM:")
}

fn memory_bytes(cluster: &LocalCluster, field: &str) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(0)));
    let status = status.expect("it runs");
    let found = status.lines().find_map(|line| line.strip_prefix(field)).expect("Linux tells");
    found.trim().trim_end_matches(" kB").parse::<usize>().expect("a number") * 1024
}

/// All keys are in the log, in a segment that is longer than they are.
#[test]
fn a_restart_takes_little_more_memory_than_the_running_node() {
    let value = "x".repeat(60_000);
    for mode in [Mode::Raft, Mode::Causal] {
        let flags = ["--fsync", "never", "--segment-size", "128M"];
        let mut cluster = LocalCluster::start_with(1, mode, &flags);
        let mut client = cluster.client(0);
        for key in 0..500 {
            client.put(&key.to_string(), &value).expect("it is served");
        }
        let running = memory_bytes(&cluster, "VmRSS:");
        cluster.kill(0);
        cluster.restart(0);
        cluster.leader();
        assert!(cluster.client(0).get("499") == Ok(Some(value.clone())));
        let peak = peak_bytes(&cluster);
        // Causal mode keeps its last writes until it knows that no member lacks them.
        let kept = if mode == Mode::Causal { LOG_KEPT_BYTES } else { 0 };
        assert!(peak <= running / 4 * 5 + kept, "{mode:?}: {peak} bytes against {running}");
    }
}

#[test]
fn the_worst_clients_take_no_more_memory_than_is_said_and_no_time_of_others() {
    let cluster = LocalCluster::start(1, Mode::Causal);
    let long = "x".repeat(VALUE_BYTES_MAX);
    let mut client = cluster.client(0);
    let put = client.put("long", &long).expect("it is served");
    let (node, _) = put.context.as_deref().and_then(|it| it.split_once(':')).expect("a context");
    let to_come = format!("{node}:1000000").parse().expect("a context");

    let unfinished = vec![b'x'; LINE_BYTES_MAX - 1];
    let key = key("long");
    let value = text(&long);
    let waiting = Request::Put(Put { context: Some(to_come), ..Put::new(key.clone(), value) });
    let unread = Request::get(key, Some(Read::Stale));
    for (what, clients, bytes) in [
        ("lines that end nowhere", 200, unfinished),
        ("puts that wait for a write to come", 100, lines(10, &waiting)),
        ("answers that nobody reads", 20, lines(1_000, &unread)),
    ] {
        let time = put_time_during(&cluster, || drop(all_send(&cluster, clients, &bytes)));
        assert!(time <= scaled(PUT_TIME_MAX), "{what}: a put of somebody else takes {time:?}");
        let peak = peak_bytes(&cluster);
        assert!(peak <= NODE_BYTES_MAX, "{what} take {peak} bytes");
    }
}

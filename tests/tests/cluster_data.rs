//! The guarantees of the data model, on real daemons that are killed, paused and partitioned.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::fault::FaultKind;
use distdb_protocol::ops::keys::Put;
use distdb_protocol::ops::locks::{LeaseGrant, LeaseList, LeaseShow, NamedLease};
use distdb_protocol::ops::reply::{self, Lease, Leases};
use distdb_protocol::ops::request::{Call, Request, RequestTag};
use distdb_protocol::ops::watching::WatchLine;
use tests::cluster::client::{key, text};
use tests::cluster::slowness::{quick_elections, scaled, slowness};
use tests::cluster::transfers::{Lines, Transfers};
use tests::cluster::{LocalCluster, eventually};

/// Serializable in the strict sense: one order, that of real time, and nothing acknowledged is
/// lost.
#[test]
fn transfers_keep_the_sum_while_leaders_die_and_links_fail() {
    const CLIENTS: usize = 32;
    let mut cluster = LocalCluster::start_with(3, Mode::Raft, &quick_elections());
    let transfers = Transfers::open(&cluster);
    let told = transfers.run_during(CLIENTS, || {
        for _ in 0..3 {
            thread::park_timeout(scaled(Duration::from_millis(500)));
            let leader = cluster.leader();
            cluster.kill(leader);
            let others: Vec<_> = cluster.running().collect();
            cluster.leader_of(&others);
            cluster.restart(leader);
            cluster.wait_formed();
            thread::park_timeout(scaled(Duration::from_millis(500)));
            let leader = cluster.leader();
            cluster.fault(leader, FaultKind::Isolate, &[]);
            let others: Vec<_> = cluster.running().filter(|node| *node != leader).collect();
            cluster.leader_of(&others);
            cluster.heal();
        }
    });
    cluster.wait_applied_alike();
    transfers.audit(&cluster, &told);
    assert!(told.done.len() > 100 && told.sums > 10, "{told:?}");
}

/// W3: whoever goes on where it was, on whichever node, gets each revision once and in order.
#[test]
fn a_watch_goes_on_elsewhere_without_a_gap() {
    // The faster the machine, the fewer kills fit into one run.
    const KILLS_MIN: usize = 35;
    let mut kills = 0;
    while kills < KILLS_MIN {
        kills += watch_while_nodes_restart();
    }
}

/// Returns how often a node was killed during the writes.
fn watch_while_nodes_restart() -> usize {
    const WRITES: u64 = 4_000;
    // Restarts slow the writes, so on a busy machine there would be hundreds. This allows up to 68.
    const WRITES_PER_KILL: usize = 70;
    const KILLS_AHEAD: usize = 10;
    let written = AtomicUsize::new(0);
    let mut cluster = LocalCluster::start_with(3, Mode::Raft, &quick_elections());
    let sockets = cluster.sockets();
    thread::scope(|scope| {
        let follower = scope.spawn(|| follow(&sockets, WRITES));
        let writer = scope.spawn(|| write(&sockets, WRITES, &written));
        let mut kills = 0;
        while !writer.is_finished() {
            if kills <= KILLS_AHEAD + written.load(Ordering::Relaxed) / WRITES_PER_KILL {
                cluster.kill(kills % 3);
                cluster.restart(kills % 3);
                kills += 1;
            }
            thread::park_timeout(scaled(Duration::from_millis(300)));
        }
        writer.join().expect("each write took effect");
        follower.join().expect("no promise was broken");
        kills
    })
}

/// Writes `count` values one after the other, each once, however often it is tried.
fn write(sockets: &[std::path::PathBuf], count: u64, written: &AtomicUsize) {
    let client = format!("{:032x}", 7);
    for (first, seq) in (1..=count).enumerate() {
        let put = Request::put(key(&format!("w/{}", seq % 7)), text(&seq.to_string()));
        let tag = Some(RequestTag { client: client.clone(), seq });
        let call = Call { timeout: Some(scaled(Duration::from_secs(2))), tag, ..Call::new(put) };
        let is_acknowledged = |step: usize| {
            let socket = &sockets[(first + step) % sockets.len()];
            let client = tests::cluster::client::Client::connect(socket);
            let Ok(mut client) = client else { return false };
            let put: std::io::Result<Result<reply::Written, _>> = client.try_ask(&call);
            matches!(put, Ok(Ok(_)))
        };
        eventually("a write is acknowledged", || (0..sockets.len()).any(is_acknowledged));
        written.fetch_add(1, Ordering::Relaxed);
    }
}

/// Follows all of them, from node to node, and checks that none is missing or comes twice.
fn follow(sockets: &[std::path::PathBuf], count: u64) {
    let mut cursor = 0;
    let mut expected = 1;
    let mut node = 0;
    let mut heard = Instant::now();
    while expected <= count {
        assert!(
            heard.elapsed() < scaled(Duration::from_secs(120)),
            "only {expected} of {count} came"
        );
        node = (node + 1) % sockets.len();
        let Some(mut lines) = Lines::begin(&sockets[node], "w/", cursor + 1) else { continue };
        // Each node tells some, also while it is well.
        for _ in 0..500 {
            match lines.next_line() {
                Some(WatchLine::Events { events, revision, .. }) => {
                    assert!(revision > cursor, "W3: {revision} comes behind {cursor}");
                    for event in events.iter() {
                        assert_eq!(event.revision, revision, "W7: a revision is one line");
                        let value = event.value.as_ref().expect("a put").as_str();
                        assert_eq!(value, expected.to_string(), "W3: a gap, or a repetition");
                        expected += 1;
                    }
                    cursor = revision;
                    heard = Instant::now();
                }
                Some(WatchLine::Progress { progress, .. }) => cursor = cursor.max(progress),
                Some(WatchLine::End { .. }) | None => break,
            }
            if expected > count {
                return;
            }
        }
    }
}

/// T1: a lease outlives leaders, and keeps its deadline. If a leader restarted the TTLs, a shorter
/// lease with a later deadline would end first.
#[test]
fn five_leader_changes_do_not_change_when_a_lease_ends() {
    const TTL_MS: u64 = 15_000;
    let cluster = LocalCluster::start_with(3, Mode::Raft, &quick_elections());
    let put = |name, ttl_ms: u64| {
        let ttl_ms = Some(ttl_ms * u64::from(slowness()));
        let put = Put { ttl_ms, ..Put::new(key(name), text("v")) };
        cluster.client(0).ask::<reply::Written>(Request::Put(put)).expect("it serves");
    };
    let began = Instant::now();
    put("first", TTL_MS);
    put("timer", 3_000);
    let mut client = cluster.client(0);
    eventually("three seconds pass", || client.get("timer") == Ok(None));
    put("second", TTL_MS - 2_000);
    for _ in 0..5 {
        let leader = cluster.leader();
        cluster.fault(leader, FaultKind::Isolate, &[]);
        let others: Vec<_> = (0..3).filter(|node| *node != leader).collect();
        cluster.leader_of(&others);
        cluster.heal();
    }
    eventually("the first lease ends", || {
        let second = client.get("second");
        let first = client.get("first");
        assert!(!matches!((&first, second), (Ok(Some(_)), Ok(None))), "the second has ended first");
        first == Ok(None)
    });
    let lasted = began.elapsed();
    assert!(lasted >= scaled(Duration::from_millis(TTL_MS)), "it has ended after {lasted:?}");
}

/// D5: a quota refuses what grows and never what frees space, and service comes back by itself.
#[test]
fn a_full_quota_takes_deletions_and_opens_again() {
    let flags = ["--quota", "300K", "--history-age", "1s"];
    let cluster = LocalCluster::start_with(1, Mode::Raft, &flags);
    let mut client = cluster.client(0);
    let large = "x".repeat(50_000);
    let mut stored = 0;
    let refusal = loop {
        match client.put(&format!("k{stored}"), &large) {
            Ok(_) => stored += 1,
            Err(failure) => break failure,
        }
    };
    assert!((5..=6).contains(&stored), "{stored} of 50 KB fit into 300 KiB");
    assert_eq!(refusal.code, ErrorCode::Quota);
    assert!(refusal.message.contains("50"), "it says how much: {}", refusal.message);
    let listed: Result<Leases, _> = client.ask(Request::LeaseList(LeaseList::new()));
    listed.expect("reads go on");
    assert_eq!(client.delete("k0"), Ok(1));
    assert_eq!(client.delete("k1"), Ok(1));
    eventually("there is space again", || client.put("again", &large).is_ok());
}

/// T4: who keeps a lease alive is told when it has ended.
#[test]
fn a_lease_that_has_ended_is_not_kept_alive() {
    let cluster = LocalCluster::start_with(1, Mode::Raft, &[]);
    let mut client = cluster.client(0);
    let grant = Request::LeaseGrant(LeaseGrant::new(300));
    let lease = client.ask::<Lease>(grant).expect("it serves").lease;
    let show = Request::LeaseShow(LeaseShow::new(lease));
    eventually("it ends", || client.ask::<Lease>(show.clone()).is_err());
    let keep = Request::LeaseKeepAlive(NamedLease { lease });
    let kept = client.ask::<Lease>(keep).expect_err("it has ended");
    assert_eq!(kept.code, ErrorCode::LeaseLost);
}

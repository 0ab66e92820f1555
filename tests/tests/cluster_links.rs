//! Real daemons on links so slow that one message takes several election timeouts.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use distdb_protocol::modes::{Mode, Resolver, Rule};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::fault::FaultKind;
use distdb_protocol::ops::request::{Call, Request};
use tests::cluster::client::{key, text};
use tests::cluster::slowness::slowness;
use tests::cluster::{LocalCluster, eventually};

/// These are not scaled, because the times of the thin links are fixed.
const FLAGS: &[&str] = &["--heartbeat-interval", "50ms", "--election-timeout", "500ms"];

/// A link carries 400 kB a second, so the value takes three election timeouts.
const SLICE: (usize, Duration) = (8_000, Duration::from_millis(20));
const VALUE_BYTES: usize = 600_000;

/// After so many bytes in one direction, a link may carry nothing for longer than an election
/// timeout.
const PAUSE: (usize, Duration) = (900_000, Duration::from_millis(750));

#[test]
fn a_long_value_crosses_a_thin_link_in_raft_mode() {
    a_newcomer_gets_a_long_value(Mode::Raft);
}

#[test]
fn a_long_value_crosses_a_thin_link_in_causal_mode() {
    a_newcomer_gets_a_long_value(Mode::Causal);
}

#[test]
fn a_long_value_crosses_a_thin_link_in_broadcast_mode() {
    a_newcomer_gets_a_long_value(Mode::Broadcast);
}

/// After a restart, the log begins at the snapshot. The leader sends it to the newcomer's relay.
#[test]
fn a_snapshot_crosses_a_thin_link() {
    let mut cluster =
        LocalCluster::empty(Mode::Raft, &[FLAGS, &["--snapshot-every", "4"]].concat());
    let first = cluster.add();
    let value = "v".repeat(VALUE_BYTES);
    eventually("it is stored", || cluster.client(first).put("k", &value).is_ok());
    let snapshots = || cluster.logged(first).matches("writing a snapshot index").count();
    let before = snapshots();
    eventually("a snapshot has it", || {
        cluster.client(first).put("other", "v").is_ok() && snapshots() > before + 1
    });
    cluster.kill(first);
    cluster.restart(first);
    let second = add_behind_thin_link(&mut cluster);
    eventually("it has arrived", || {
        cluster.client(second).get("k").is_ok_and(|got| got.as_ref() == Some(&value))
    });
    assert!(cluster.logged(second).contains("installed a snapshot"));
}

/// Both voters are needed. The follower forwards the value, and gets it back as an entry.
#[test]
fn a_long_put_keeps_its_leader() {
    let mut cluster = LocalCluster::empty(Mode::Raft, FLAGS);
    for _ in 0..2 {
        add_behind_thin_link(&mut cluster);
    }
    cluster.wait_voters(2);
    let value = "v".repeat(VALUE_BYTES);
    // A busy machine may cause an election, too.
    eventually("the put is confirmed without an election", || {
        let follower = 1 - cluster.leader();
        let term = cluster.term_of(&[0, 1]);
        cluster.client(follower).put("k", &value).is_ok() && cluster.term_of(&[0, 1]) == term
    });
}

/// TCP may need that long to resend a packet. A new link would lack the writes that were under way.
#[test]
fn a_thin_link_survives_a_pause_within_a_value() {
    let mut cluster = LocalCluster::empty(Mode::Broadcast, FLAGS);
    let link = ThinLink { pauses: true, ..ThinLink::default() };
    let nodes = [(); 2].map(|()| link.add(&mut cluster));
    cluster.wait_formed();
    let losses = || nodes.map(|node| cluster.logged(node).matches("peer disconnected").count());
    let mut numbers = 0..;
    // A busy machine may end a link, too.
    eventually("a value arrives on the same link", || {
        let before = losses();
        let name = format!("k{:?}", numbers.next());
        cluster.client(nodes[0]).put(&name, &"v".repeat(1_000_000)).expect("it needs no peer");
        let has_arrived = || cluster.client(nodes[1]).get(&name).is_ok_and(|it| it.is_some());
        eventually("it arrives or is lost", || has_arrived() || losses() != before);
        losses() == before
    });
}

/// The log takes thirty heartbeats to arrive. No timeout gives a reason to send it again.
#[test]
fn a_join_over_a_thin_link_sends_the_data_once() {
    let flags = ["--heartbeat-interval", "50ms", "--election-timeout", "10s"];
    let mut cluster = LocalCluster::empty(Mode::Raft, &flags);
    let link = ThinLink::default();
    let first = link.add(&mut cluster);
    let value = text(&"v".repeat(VALUE_BYTES / 100));
    let puts = (0..100).map(|number| Request::put(key(&number.to_string()), value.clone()));
    cluster.client(cluster.leader()).write_all(puts.collect());
    link.add(&mut cluster);
    cluster.wait_voters(2);
    // This entry arrives after any duplicates.
    cluster.client(first).put("last", "v").expect("both voters are up");
    let sent = link.sent.load(Ordering::Relaxed);
    assert!((VALUE_BYTES..=VALUE_BYTES / 10 * 13).contains(&sent), "{sent} bytes");
}

/// The entries need minutes to reach the only other voter.
#[test]
fn a_read_is_confirmed_before_the_entries_that_wait_for_a_thin_link() {
    let cluster = LocalCluster::start(2, Mode::Raft);
    cluster.wait_voters(2);
    let leader = cluster.leader();
    cluster.fault(leader, FaultKind::Rate(32_000), &[]);
    let mut writer = cluster.client(leader);
    for number in 0..300 {
        writer.send(&put_line(number, 12_000));
    }
    // The status is answered after the puts were taken.
    writer.send(&Call::new(Request::Status).to_line());
    while !writer.line().expect("an answer").contains("peers") {}
    assert_eq!(cluster.client(leader).get("other"), Ok(None));
}

/// The value needs 20 s to reach the only other voter, far longer than a request waits.
#[test]
fn short_messages_pass_a_long_value_in_each_mode() {
    for rule in [Rule::Raft, Rule::Causal(Resolver::default()), Rule::Broadcast] {
        let cluster = LocalCluster::start(2, Mode::Raft);
        cluster.wait_voters(2);
        cluster.set_mode("k/", rule);
        let leader = cluster.leader();
        cluster.client(leader).put("other", "v").expect("both are up");
        cluster.fault(leader, FaultKind::Rate(50_000 / slowness()), &[]);
        let mut writer = cluster.client(leader);
        writer.send(&put_line(0, 1_000_000));
        writer.send(&Call::new(Request::Status).to_line());
        while !writer.line().expect("an answer").contains("peers") {}
        assert_eq!(cluster.client(leader).get("other"), Ok(Some("v".to_owned())), "{rule:?}");
        cluster.fault(leader, FaultKind::Heal, &[]);
        eventually("the value is intact", || {
            cluster.client(1 - leader).get("k/0") == Ok(Some("v".repeat(1_000_000)))
        });
    }
}

/// More is written than may wait for the link, so this writer is held up.
#[test]
fn only_writers_in_broadcast_mode_wait_for_a_thin_link() {
    let cluster = LocalCluster::start(3, Mode::Raft);
    cluster.wait_voters(3);
    cluster.set_mode("k/", Rule::Broadcast);
    let leader = cluster.leader();
    let far = cluster.followers()[0];
    cluster.fault(leader, FaultKind::Rate(32_000), &[far]);
    let mut writer = cluster.client(leader);
    for number in 0..12 {
        writer.send(&put_line(number, 1_000_000));
    }
    for _ in 0..9 {
        assert!(writer.line().is_some_and(|it| it.contains(r#""ok":true"#)));
    }
    assert!(cluster.client(leader).put("other", "v").is_ok());
    assert_eq!(cluster.client(leader).get("k/11"), Ok(None));
    cluster.fault(leader, FaultKind::Heal, &[]);
    eventually("nothing is lost", || cluster.client(far).get("k/11").is_ok_and(|it| it.is_some()));
}

fn put_line(number: u64, bytes: usize) -> Vec<u8> {
    let put = Request::put(key(&format!("k/{number}")), text(&"v".repeat(bytes)));
    Call { id: Some(Id::Unsigned(number)), ..Call::new(put) }.to_line()
}

fn a_newcomer_gets_a_long_value(mode: Mode) {
    let mut cluster = LocalCluster::empty(mode, FLAGS);
    let first = add_behind_thin_link(&mut cluster);
    let value = "v".repeat(VALUE_BYTES);
    eventually("it is stored", || cluster.client(first).put("k", &value).is_ok());
    let second = add_behind_thin_link(&mut cluster);
    eventually("it has arrived", || {
        cluster.client(second).get("k").is_ok_and(|got| got.as_ref() == Some(&value))
    });
}

fn add_behind_thin_link(cluster: &mut LocalCluster) -> usize {
    ThinLink::default().add(cluster)
}

/// A relay, whose threads end with the process.
#[derive(Clone, Default)]
struct ThinLink {
    sent: Arc<AtomicUsize>,
    pauses: bool,
}

impl ThinLink {
    /// Adds a node that peers reach only through this relay.
    fn add(&self, cluster: &mut LocalCluster) -> usize {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let relay = listener.local_addr().expect("it is bound").to_string();
        let node = cluster.add_with(&["--advertise", &relay]);
        let address = cluster.address(node);
        let link = self.clone();
        thread::spawn(move || {
            for dialler in listener.incoming().flatten() {
                let _ = TcpStream::connect(&address).and_then(|node| {
                    link.clone().copy(dialler.try_clone()?, node.try_clone()?);
                    link.clone().copy(node, dialler);
                    Ok(())
                });
            }
        });
        node
    }

    fn copy(self, mut from: TcpStream, mut to: TcpStream) {
        thread::spawn(move || -> io::Result<()> {
            let mut slice = [0; SLICE.0];
            let mut since_pause = 0;
            to.set_nodelay(true)?;
            while let Ok(length @ 1..) = from.read(&mut slice) {
                self.sent.fetch_add(length, Ordering::Relaxed);
                to.write_all(&slice[..length])?;
                since_pause += length;
                if self.pauses && since_pause > PAUSE.0 {
                    since_pause = 0;
                    thread::park_timeout(PAUSE.1);
                } else if length == SLICE.0 {
                    thread::park_timeout(SLICE.1);
                }
            }
            to.shutdown(Shutdown::Write)
        });
    }
}

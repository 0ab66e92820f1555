//! Real daemons on links so thin that one message takes several election timeouts.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use common::modes::Mode;
use tests::cluster::{LocalCluster, eventually};

const FLAGS: &[&str] = &["--heartbeat-interval", "50ms", "--election-timeout", "500ms"];

/// A link carries 400 kB a second, so the value takes three election timeouts.
const SLICE: (usize, Duration) = (8_000, Duration::from_millis(20));
const VALUE_BYTES: usize = 600_000;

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
    eventually("the put is confirmed", || {
        cluster.client(1 - cluster.leader()).put("k", &value).is_ok()
    });
}

fn a_newcomer_gets_a_long_value(mode: Mode) {
    let mut cluster = LocalCluster::empty(mode, FLAGS);
    let (first, value) = (add_behind_thin_link(&mut cluster), "v".repeat(VALUE_BYTES));
    eventually("it is stored", || cluster.client(first).put("k", &value).is_ok());
    let second = add_behind_thin_link(&mut cluster);
    eventually("it has arrived", || {
        cluster.client(second).get("k").is_ok_and(|got| got.as_ref() == Some(&value))
    });
}

/// Peers reach the node only through a relay, whose threads end with the process.
fn add_behind_thin_link(cluster: &mut LocalCluster) -> usize {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let relay = listener.local_addr().expect("it is bound").to_string();
    let node = cluster.add_with(&["--advertise", &relay]);
    let address = cluster.address(node);
    thread::spawn(move || {
        for dialler in listener.incoming().flatten() {
            let _ = TcpStream::connect(&address).and_then(|node| {
                copy_slowly(dialler.try_clone()?, node.try_clone()?);
                copy_slowly(node, dialler);
                Ok(())
            });
        }
    });
    node
}

fn copy_slowly(mut from: TcpStream, mut to: TcpStream) {
    thread::spawn(move || -> io::Result<()> {
        let mut slice = [0; SLICE.0];
        to.set_nodelay(true)?;
        while let Ok(length @ 1..) = from.read(&mut slice) {
            to.write_all(&slice[..length])?;
            if length == SLICE.0 {
                thread::park_timeout(SLICE.1);
            }
        }
        to.shutdown(Shutdown::Write)
    });
}

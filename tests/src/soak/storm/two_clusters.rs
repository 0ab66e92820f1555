//! Nodes that are given the addresses of two clusters, and addresses where no node listens. Then
//! all nodes move, many to a former address of a node of the other cluster.

#![expect(clippy::print_stdout, reason = "a program for a terminal")]

use std::collections::BTreeMap;
use std::fmt;
use std::net::TcpListener;
use std::path::Path;
use std::process;
use std::thread;
use std::time::{Duration, Instant};

use distdb_protocol::modes::{Mode, Resolver, Rule};
use distdb_protocol::ops::status::{PeerState, Status};

use crate::cluster::LocalCluster;
use crate::cluster::client::Client;
use crate::sim::dice::Dice;
use crate::soak::wait_until;

/// The first two found a cluster each.
const NODES: usize = 12;

/// Where they live; half of these are empty.
const ADDRESSES: usize = 2 * NODES;

/// Hosts beyond these: at one nothing listens, at the other somebody who never says a word.
const NOBODY: usize = 100;
const SILENT: usize = 101;

/// Until both clusters are whole, also where all nodes share two cores.
const WHOLE_MAX: Duration = Duration::from_secs(60);

/// Of a founder whom others want to join: they have less patience.
const FROZEN_MAX: Duration = Duration::from_secs(8);

/// The modes of keys, by what these begin with, in a cluster that can have several.
const RULES: [(&str, Rule); 3] = [
    ("raft/", Rule::Raft),
    ("causal/", Rule::Causal(Resolver::Siblings)),
    ("broadcast/", Rule::Broadcast),
];

/// One of the two clusters.
#[derive(Debug, PartialEq, Eq)]
struct ClusterMembers {
    nodes: Vec<usize>,
    /// Not if it was founded in broadcast mode: all its keys are in memory only, and of that mode.
    has_log: bool,
}

impl fmt::Display for ClusterMembers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let with = if self.has_log { "with" } else { "without" };
        write!(f, "{} nodes {with} a log", self.nodes.len())
    }
}

/// Each cluster stays whole, and nothing crosses.
pub(super) fn meet(dir: &Path, dice: &mut Dice) {
    let _silent = TcpListener::bind(host(SILENT)).expect("all of 127.0.0.0/8 is this machine");
    let mut cluster = LocalCluster::strangers_in(dir.to_owned());
    let first = dice.below(ADDRESSES);
    let mut frozen = None;
    let mut tokens = Vec::new();
    for node in 0..NODES {
        cluster.add_stranger();
        let founding = match node {
            0 | 1 => found(dice.pick(&[Mode::Raft, Mode::Causal, Mode::Broadcast])),
            _ => {
                let mut flags = join(&[first + dice.below(node), first + dice.below(node)], dice);
                flags.extend(["--join".to_owned(), tokens.remove(0)]);
                flags
            }
        };
        cluster.launch_at(node, address(first + node), founding);
        if node == 1 {
            let invite = |number| cluster.invite(dice.below(2), &format!("node{number}"));
            tokens = (3..=NODES).map(invite).collect();
        }
        if node == 1 && dice.chance(0.5) {
            frozen = Some(freeze(&mut cluster, dice.below(2)));
        }
    }
    if let Some(host) = frozen {
        thread::sleep(dice.between(Duration::ZERO, FROZEN_MAX));
        cluster.resume(host);
    }
    let homes = wait_whole(&mut cluster);
    println!("{:12}{} and {}", "", homes[0], homes[1]);
    for home in homes.iter().filter(|home| home.has_log) {
        for (prefix, rule) in RULES {
            cluster.set_mode_of(&home.nodes, prefix, rule);
        }
    }
    // A node's copy of the broadcast keys counts for its readiness only once a prefix has that mode.
    wait_whole(&mut cluster);
    write(&cluster, &homes, |_, _| true, dice);
    judge(&cluster, &homes);

    stop(&mut cluster, dice);
    let second = first + 1 + dice.below(ADDRESSES - 1);
    for home in &homes {
        for (index, node) in home.nodes.iter().enumerate() {
            // Each but the first is told of one before it: that leads from any to any.
            let known = (index > 0).then(|| home.nodes[dice.below(index)]);
            let known = known.into_iter().chain([dice.below(NODES)]);
            let known: Vec<_> = known.map(|node| second + node).collect();
            cluster.launch_at(*node, address(second + node), join(&known, dice));
        }
    }
    assert_eq!(wait_whole(&mut cluster), homes, "nobody has changed sides");
    write(&cluster, &homes, |home, rule| !home.has_log || rule == Rule::Broadcast, dice);
    judge(&cluster, &homes);
}

/// Told before anybody listens there.
fn address(slot: usize) -> String {
    host(1 + slot % ADDRESSES)
}

/// Of this process alone, so the port is free.
fn host(number: usize) -> String {
    let [.., high, low] = process::id().to_be_bytes();
    format!("127.{}.{low}.{number}:7101", high | 128)
}

fn found(mode: Mode) -> Vec<String> {
    ["--bootstrap", "--mode", mode.as_str()].map(str::to_owned).to_vec()
}

/// At these places, and at one where nobody answers.
fn join(slots: &[usize], dice: &mut Dice) -> Vec<String> {
    let wrong = host(dice.pick(&[NOBODY, NOBODY, SILENT]));
    let addresses: Vec<_> = slots.iter().map(|slot| address(*slot)).chain([wrong]).collect();
    vec!["--join".to_owned(), addresses.join(",")]
}

/// Whoever asks it to be taken in now may be elsewhere when it answers.
fn freeze(cluster: &mut LocalCluster, host: usize) -> usize {
    let socket = cluster.socket(host);
    wait_until("it listens", WHOLE_MAX, || Client::connect(&socket).is_ok());
    cluster.pause(host);
    host
}

/// Some in order, some by `kill -9`.
fn stop(cluster: &mut LocalCluster, dice: &mut Dice) {
    for node in 0..NODES {
        if dice.chance(0.5) {
            cluster.kill(node);
        } else {
            assert!(cluster.terminate(node).success(), "{} ends in order", cluster.name(node));
        }
    }
}

/// Waits until each node is in one of two clusters, and serves there with all others.
fn wait_whole(cluster: &mut LocalCluster) -> [ClusterMembers; 2] {
    let began = Instant::now();
    loop {
        for node in 0..NODES {
            let ended = cluster.ended_unasked(node);
            assert!(ended.is_none(), "{} has ended by itself: {ended:?}", cluster.name(node));
        }
        match homes(cluster) {
            Ok(homes) => return homes,
            Err(why) => assert!(began.elapsed() < WHOLE_MAX, "not within {WHOLE_MAX:?}: {why}"),
        }
        thread::sleep(Duration::from_millis(20));
    }
}

/// The two clusters, or what is missing.
fn homes(cluster: &LocalCluster) -> Result<[ClusterMembers; 2], String> {
    let mut by_id: BTreeMap<_, Vec<(usize, Status)>> = BTreeMap::new();
    for node in 0..NODES {
        let client = Client::connect(&cluster.socket(node));
        let status = client.map_err(|error| format!("{}: {error}", cluster.name(node)))?.status();
        by_id.entry(status.cluster).or_default().push((node, status));
    }
    let mut homes = Vec::new();
    for members in by_id.into_values() {
        let (_, first) = &members[0];
        for (_, status) in &members {
            let up = status.peers.iter().filter(|peer| peer.state == PeerState::Up).count();
            let is_whole = up + 1 == members.len() && status.peers.len() == up;
            let is_equal = status.state_hash == first.state_hash;
            // Nobody is waited for who is not there.
            let are_known = status.causal.as_ref().is_none_or(|causal| causal.log_writes == 0);
            let serves = status.ready && status.role != "learner";
            if !(serves && is_whole && is_equal && are_known) {
                return Err(format!("of {} there: {status:?}", members.len()));
            }
        }
        let has_log = first.role != "none";
        homes.push(ClusterMembers {
            nodes: members.into_iter().map(|(node, _)| node).collect(),
            has_log,
        });
    }
    // By who has founded them.
    homes.sort_by_key(|home| home.nodes[0]);
    homes.try_into().map_err(|homes| format!("not two clusters: {homes:?}"))
}

/// Any node of each cluster takes a key of its own of each of these modes.
fn write(
    cluster: &LocalCluster,
    homes: &[ClusterMembers; 2],
    is_meant: impl Fn(&ClusterMembers, Rule) -> bool,
    dice: &mut Dice,
) {
    for (number, home) in homes.iter().enumerate() {
        for (prefix, _) in RULES.iter().filter(|(_, rule)| is_meant(home, *rule)) {
            let put = cluster.client(dice.pick(&home.nodes)).put(&format!("{prefix}{number}"), "v");
            put.expect("the cluster is whole");
        }
    }
}

/// Each node has the keys of its own cluster, and none of the other's.
fn judge(cluster: &LocalCluster, homes: &[ClusterMembers; 2]) {
    for (number, home) in homes.iter().enumerate() {
        for node in &home.nodes {
            let mut client = cluster.client(*node);
            let mut has = |prefix, number| {
                let got = client.get(&format!("{prefix}{number}"));
                got.expect("the cluster is whole").is_some()
            };
            for (prefix, _) in RULES {
                wait_until("it has what its cluster has", WHOLE_MAX, || has(prefix, number));
                assert!(!has(prefix, 1 - number), "node {node} has {prefix} of the other cluster");
            }
        }
    }
}

//! Requests of all kinds at all limits, while leaders change, clocks jump, and nodes stop and
//! start.

use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use distdb_protocol::ops::admin::TransferLeader;
use distdb_protocol::ops::cluster::Transferred;
use distdb_protocol::ops::fault::FaultKind;
use distdb_protocol::ops::request::Request;

use super::clients::ask_at_random;
use super::harness::{NODES, StormHarness};
use crate::cluster::SetOnDrop;
use crate::cluster::client::Outcome;
use crate::sim::dice::Dice;

/// Clients of each node.
const CLIENTS: u64 = 2;

/// How often something happens to the nodes.
const TURNS: usize = 8;

/// Asks for everything.
pub(super) fn ask_for_everything(harness: &mut StormHarness, dice: &mut Dice) {
    let sockets = harness.cluster.sockets();
    let ids: Vec<_> = (0..NODES).map(|node| harness.cluster.client(node).status().id).collect();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _end = SetOnDrop(&is_over);
        for socket in &sockets {
            for _ in 0..CLIENTS {
                let seed = dice.draw();
                let ids = &ids;
                let is_over = &is_over;
                scope.spawn(move || ask_at_random(socket, seed, ids, is_over));
            }
        }
        for _ in 0..TURNS {
            trouble(harness, dice);
            harness.look();
        }
    });
}

fn trouble(harness: &mut StormHarness, dice: &mut Dice) {
    let victim = dice.below(NODES);
    let time = dice.between(Duration::from_millis(200), Duration::from_secs(3));
    let cluster = &mut harness.cluster;
    match dice.below(5) {
        0 => {
            let moved: Outcome<Transferred> =
                cluster.client(victim).ask(Request::TransferLeader(TransferLeader::new()));
            drop(moved);
        }
        1 => cluster.fault(victim, FaultKind::Isolate, &[]),
        2 => {
            let ms = dice.pick(&[-10_000, 10_000, 365 * 24 * 3_600_000]);
            cluster.fault(victim, FaultKind::Clock(ms), &[]);
        }
        3 => {
            cluster.kill(victim);
            cluster.restart(victim);
        }
        _ => {}
    }
    thread::sleep(time);
    harness.cluster.fault(victim, FaultKind::Heal, &[]);
}

//! Requests of all kinds at all limits, while leaders change, clocks jump, and nodes stop and
//! start.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use common::ops::admin::TransferLeader;
use common::ops::cluster::Transferred;
use common::ops::fault::FaultKind;
use common::ops::request::Request;

use super::clients::ask_at_random;
use super::harness::{NODES, Stage};
use crate::cluster::client::Outcome;
use crate::sim::dice::Dice;

/// Clients of each node.
const CLIENTS: u64 = 2;

/// How often something happens to the nodes.
const TURNS: usize = 8;

/// Asks for everything.
pub(super) fn ask_for_everything(stage: &mut Stage, dice: &mut Dice) {
    let sockets = stage.cluster.sockets();
    let ids: Vec<_> = (0..NODES).map(|node| stage.cluster.client(node).status().id).collect();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _end = End(&is_over);
        for socket in &sockets {
            for _ in 0..CLIENTS {
                let (seed, ids, is_over) = (dice.draw(), &ids, &is_over);
                scope.spawn(move || ask_at_random(socket, seed, ids, is_over));
            }
        }
        for _ in 0..TURNS {
            trouble(stage, dice);
            stage.look();
        }
    });
}

fn trouble(stage: &mut Stage, dice: &mut Dice) {
    let victim = dice.below(NODES);
    let time = dice.between(Duration::from_millis(200), Duration::from_secs(3));
    let cluster = &mut stage.cluster;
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
    stage.cluster.fault(victim, FaultKind::Heal, &[]);
}

/// Ends the clients when it is dropped, also by a panic.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

//! The deterministic simulator: it runs whole clusters in virtual time, from one seed.
//!
//! The nodes run the same code as `distdbd`, on simulated machines. A run is one loop over a queue
//! of timed events, each of which may schedule more. Nothing else advances time, and one random
//! generator makes all choices, so a seed gives the same run on every machine. A run has three
//! phases.
//!
//! 1. **Chaos.** Machines start, one after another or at once; the first has bootstrapped the
//!    cluster, the others join. Clients put, delete, read, watch, wait and sync at any of them.
//!    Faults happen according to the seed's [`profile::Profile`]. Messages are lost, duplicated,
//!    delayed or reordered, and connections break. Machines are partitioned in one or both
//!    directions, pause, crash with or without closing their connections, and restart with or
//!    without their disk.
//! 2. **Healing.** Faults and clients stop. Every node must become ready, and see all others as
//!    ready, within a time limit.
//! 3. **Final check.** If nothing was lost, all stores must be equal. Otherwise they must be equal
//!    and complete once every node has synced.
//!
//! Throughout the run, [`crate::check`] verifies every commit of every node.
//!
//! ```text
//!  *_clients.rs ─────┐                             ┌── faults.rs   crash, partition, ...
//!                    ▼                             ▼
//!  event_queue.rs ─▶ world.rs: inbox ─▶ Node::step ─▶ commit ─▶ outbox ─▶ check
//!                    ▲                                            │
//!                    └── connect.rs ◀── network.rs: delay, loss ◀─┘
//! ```
//!
//! A simulated machine behaves like the real daemon: inputs that arrive while the node is busy go
//! into one commit, and messages and answers are sent only after their commit. Each pair of nodes
//! has one connection, which the node with the smaller id dials. Every closed connection causes a
//! `PeerDown`, whichever side closed it.
//!
//! # Not done
//!
//! - Bytes: nodes exchange messages, not frames. `tests/tests/wire.rs` tests the encoding.
//! - Damaged or hostile messages: peers are trusted, once they have passed the handshake.

mod background_tasks;
mod broadcast_clients;
mod causal_clients;
mod causal_healing;
mod causal_statistics;
mod checkers;
mod client_connection;
mod commit;
mod connect;
mod credentials;
mod daemon_reports;
pub mod dice;
mod event_queue;
mod faults;
mod gateways;
mod healing;
pub mod lab;
pub mod large_cluster;
mod lease_holders;
mod machine;
mod network;
mod offline_restart;
pub mod profile;
mod queue_workers;
mod raft_clients;
mod raft_faults;
mod raft_healing;
mod raft_requests;
mod raft_stalls;
pub mod recorder;
mod repair_cost;
pub mod report;
mod size_limits;
pub mod statistics;
mod txn_and_lease_requests;
mod watch_clients;
mod world;

use distdb_store::check::Violation;
use lab::Lab;
use profile::Profile;
use recorder::Recording;
use statistics::Statistics;
use world::World;

use crate::trace::Line;

/// The result of simulating one seed.
#[derive(Debug)]
pub struct Outcome {
    /// The settings and faults that the seed selected.
    pub profile: Profile,
    /// The counts of requests, faults and other events.
    pub statistics: Statistics,
    /// The first violated property, or `None` if the run passed.
    pub violation: Option<Violation>,
    /// A hash of `lines`, to check that the run is deterministic. `None` unless the run used
    /// [`Recording::Everything`].
    pub hash: Option<u64>,
    /// A readable log of the run. Empty unless the run used [`Recording::Everything`].
    pub lines: Vec<String>,
    /// The nodes' events, for trace validation. Empty unless the run used [`Recording::Trace`].
    pub trace: Vec<Line>,
}

/// Simulates the run that `seed` determines, for a cluster in the mode `lab`.
pub fn run(lab: Lab, seed: u64, recording: Recording) -> Outcome {
    let mut world = World::new(lab, seed, recording);
    let profile = world.profile.clone();
    let end_of_chaos = world.now + profile.chaos;
    let verdict = match world.run(end_of_chaos, |_| false) {
        Ok(_) => match lab {
            Lab::Broadcast => world.heal_and_judge(),
            Lab::Causal => world.heal_and_judge_causal(),
            Lab::Raft => world.heal_and_judge_raft(),
        },
        Err(violation) => Err(violation),
    };
    let violation = world.recorder.deferred.take().or(verdict.err());
    let (hash, lines, trace) = world.recorder.finish();
    let statistics = world.statistics;
    Outcome { profile, statistics, violation, hash, lines, trace }
}

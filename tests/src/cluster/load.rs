//! The combined load on a cluster in raft mode during faults, and the final check.

use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use distdb_store::check::{linearizability, revisions};
use distdb_store::history::History;

use crate::cluster::slowness::scaled;
use crate::cluster::workload::Workload;
use crate::cluster::writer::{Progress, Writer, Written};
use crate::cluster::{LocalCluster, SetOnDrop};

/// Clients of the recorded workload, and the keys they share: few, so that they meet.
const CLIENTS: usize = 4;
const KEYS: usize = 5;

/// Of the recorded requests: about as long as an election takes.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(1);

/// What clients did and saw during a run.
#[derive(Debug)]
pub struct Load {
    history: History,
    /// Of the client that repeats its writes.
    pub written: Written,
}

impl Load {
    /// Keeps the cluster busy while `meanwhile` does it harm. The runs on one cluster have
    /// different numbers.
    pub fn run_during(
        cluster: &mut LocalCluster,
        number: u64,
        meanwhile: impl FnOnce(&mut LocalCluster, &Progress),
    ) -> Self {
        let writer = Writer::new(cluster, u128::from(number));
        let workload = Workload {
            sockets: cluster.sockets(),
            clients: CLIENTS,
            keys: KEYS,
            timeout: scaled(REQUEST_TIME_MAX),
            swaps: true,
            read: None,
            seed: number,
        };
        let is_over = AtomicBool::new(false);
        let progress = Progress::default();
        thread::scope(|scope| {
            let written = scope.spawn(|| writer.run(&is_over, &progress));
            let history = workload.run_during(|| {
                let _end = SetOnDrop(&is_over);
                meanwhile(cluster, &progress);
            });
            Self { history, written: written.join().expect("no write was given up") }
        })
    }

    /// Judges what was seen, once the cluster has come to rest and all nodes run: there is one
    /// order of all operations, nothing acknowledged is lost or was applied twice, and all nodes
    /// hold the same.
    pub fn judge(&self, cluster: &LocalCluster) {
        cluster.wait_applied_alike();
        for node in cluster.running() {
            self.written.assert_kept(cluster, node);
        }
        let verdict = linearizability::check(&self.history, linearizability::STEPS_MAX);
        assert_eq!(verdict, linearizability::Verdict::Linearizable);
        revisions::check(&self.history).unwrap_or_else(|violation| panic!("{violation:?}"));
        assert!(self.written.count() > 0, "nothing was written");
        let answered = self.history.operations().iter().filter(|it| it.answer().is_some());
        assert!(answered.count() > 0, "nothing was answered");
    }
}

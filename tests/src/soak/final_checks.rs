//! The checks after a round, when the cluster is quiet.

use crate::soak::machines::Machines;
use crate::soak::report::Report;
use crate::soak::{RoundResults, broadcast_keys};

/// Elections for each fault, at most: a fault can cost one when it begins and one when it ends,
/// each of them may be split a few times, and a busy machine may hold one in between.
const TERMS_PER_FAULT: u64 = 8;

/// Judges rounds.
#[derive(Debug)]
pub struct FinalChecks {
    term: u64,
}

impl FinalChecks {
    /// Of a cluster in that term.
    pub fn new(term: u64) -> Self {
        Self { term }
    }

    /// Judges a round, in which so much harm was done.
    ///
    /// # Panics
    ///
    /// If a promise was broken.
    pub fn judge(
        &mut self,
        machines: &Machines,
        mut seen: RoundResults,
        faults: u64,
        report: &mut Report,
    ) {
        machines.settle();
        let checked = seen.checks.judge();
        let through_gateways = seen.gateways.judge();
        report.take(&seen, checked, through_gateways);
        let cluster = &machines.cluster;
        broadcast_keys::sync(cluster);
        cluster.wait_converged();
        for node in 0..machines.members {
            seen.written.assert_kept(cluster, node);
        }
        let (transfers, told) = &seen.transfers;
        transfers.audit(cluster, told);
        seen.causal.assert_kept(cluster);
        seen.locks.judge();
        let nodes: Vec<_> = (0..machines.members).collect();
        let term = cluster.term_of(&nodes);
        report.terms += term - self.term;
        let most = TERMS_PER_FAULT * (faults + 1);
        assert!(term - self.term <= most, "from term {} to {term}, {faults} faults", self.term);
        self.term = term;
    }
}

//! Simulates the background threads on which a daemon runs long jobs.

use std::time::Duration;

use common::modes::raft::BackgroundJob;
use common::node::Node;
use distdb_protocol::time::Time;

/// So little that the deletion of two keys is a job, and a step applies two entries.
const COST_MAX: u64 = 50;

/// The golden ratio, whose multiples spread evenly.
const DRAW_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// The jobs of one process, which end in any order.
#[derive(Debug)]
pub(super) struct BackgroundJobs {
    running: Vec<(Time, BackgroundJob)>,
    /// Decides how long the next job takes. The fuzzer builds this file without the dice.
    draw: u64,
}

impl BackgroundJobs {
    pub(super) fn new(seed: u64) -> Self {
        Self { running: Vec::new(), draw: seed }
    }

    /// Most end soon, and a few take up to `longest`.
    pub(super) fn take_from(&mut self, node: &mut Node, now: Time, longest: Duration) {
        for job in node.take_jobs(COST_MAX) {
            self.draw = self.draw.wrapping_add(DRAW_STEP);
            let [kind, share, ..] = self.draw.to_be_bytes();
            let most = if kind < 8 { longest } else { longest / 200 };
            self.running.push((now + most * u32::from(share) / 255, job));
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.running.iter().map(|(end, _)| *end).min()
    }

    pub(super) fn end_due(&mut self, now: Time) {
        for (_, job) in self.running.extract_if(.., |(end, _)| *end <= now) {
            job.run();
        }
    }
}

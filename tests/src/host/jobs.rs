//! The threads on which a daemon runs long work.

use std::time::Duration;

use common::node::Node;
use common::raft_mode::Job;
use common::time::Time;

use crate::sim::dice::Dice;

/// So little that the deletion of two keys is a job, and a step applies two entries.
const COST_MAX: u64 = 50;

/// The jobs of one process, which end in any order.
#[derive(Debug)]
pub(super) struct Jobs {
    running: Vec<(Time, Job)>,
    dice: Dice,
}

impl Jobs {
    pub(super) fn new(seed: u64) -> Self {
        Self { running: Vec::new(), dice: Dice::new(seed) }
    }

    /// Most end soon, and a few take up to `longest`.
    pub(super) fn take_from(&mut self, node: &mut Node, now: Time, longest: Duration) {
        for job in node.take_jobs(COST_MAX) {
            let most = if self.dice.chance(0.03) { longest } else { longest / 200 };
            self.running.push((now + self.dice.between(Duration::ZERO, most), job));
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.running.iter().map(|(end, _)| *end).min()
    }

    pub(super) fn end_due(&mut self, now: Time) {
        self.running.extract_if(.., |(end, _)| *end <= now).for_each(|(_, job)| job.run());
    }
}

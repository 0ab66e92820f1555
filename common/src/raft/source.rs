//! What a leader knows of one member's position in the tree of observers.

use std::time::Duration;

use crate::identity::NodeId;
use crate::term::Index;
use crate::time::Time;

/// For so many election timeouts, a member that has lagged feeds no others, and the leader feeds an
/// observer that was stuck: one that lagged, and made no progress for an election timeout.
const PROBATION_TIMEOUTS: u32 = 20;

/// For so many, an observer avoids the feeders that have failed it.
const AVOIDED_TIMEOUTS: u32 = 60;

/// If so many have failed it, the fault is likely its own, and the leader feeds it.
const AVOIDED_MAX: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Source {
    /// `None` if the leader feeds it.
    pub(super) feeder: Option<NodeId>,
    /// Whether it is polled at the next heartbeat.
    pub(super) is_poll_due: bool,
    /// Whether it has yet to answer a poll.
    pub(super) is_polled: bool,
    /// Whether it was polled again before it had answered.
    pub(super) is_silent: bool,
    /// The entries that it lacked at its last answer.
    pub(super) lag: u64,
    /// If it lags: its position, and since when it has been seen there with this feeder.
    lagging: Option<(Index, Time)>,
    lags_until: Time,
    stuck_until: Time,
    avoided: Vec<NodeId>,
    avoided_until: Time,
}

impl Source {
    /// The member has the log up to `matched`, and should have had `overdue` for a while. `timeout`
    /// is the election timeout.
    pub(super) fn on_position(
        &mut self,
        now: Time,
        matched: Index,
        overdue: Index,
        timeout: Duration,
    ) {
        self.lagging.take_if(|(position, _)| *position != matched || matched >= overdue);
        if matched < overdue {
            self.lags_until = now + timeout * PROBATION_TIMEOUTS;
            let (_, since) = self.lagging.get_or_insert((matched, now));
            if self.feeder.is_some() && now.since(*since) >= timeout {
                self.stuck_until = self.lags_until;
            }
        }
    }

    /// It is not stuck, although its position stays the same. The leader would only compete with its
    /// feeder for a thin link.
    pub(super) fn on_receiving(&mut self) {
        self.lagging = None;
    }

    pub(super) fn set_feeder(&mut self, feeder: Option<NodeId>) {
        (self.feeder, self.is_poll_due, self.lagging) = (feeder, feeder.is_some(), None);
    }

    /// Whether it has lagged lately.
    pub(super) fn lags(&self, now: Time) -> bool {
        now < self.lags_until
    }

    /// Whether other members have not been able to feed it.
    pub(super) fn needs_leader(&self, now: Time) -> bool {
        now < self.stuck_until || self.avoided.len() >= AVOIDED_MAX
    }

    pub(super) fn avoided(&self) -> &[NodeId] {
        &self.avoided
    }

    pub(super) fn avoid(&mut self, now: Time, feeder: NodeId, timeout: Duration) {
        if self.avoided.len() < AVOIDED_MAX && !self.avoided.contains(&feeder) {
            self.avoided.push(feeder);
            self.avoided_until = now + timeout * AVOIDED_TIMEOUTS;
        }
    }

    /// Forgets old failures, and those of feeders that have gone down: they had a reason.
    pub(super) fn forgive(&mut self, now: Time, is_up: impl Fn(&NodeId) -> bool) {
        let is_recent = now < self.avoided_until;
        self.avoided.retain(|feeder| is_recent && is_up(feeder));
    }
}

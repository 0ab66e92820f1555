//! What a leader knows of one member's position in the tree of observers.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::identity::NodeId;
use crate::raft::disk_latency::AckLatency;
use crate::term::Index;
use crate::time::Time;

/// For so many election timeouts, a member that has lagged feeds no others, and the leader feeds an
/// observer that was stuck: one that lagged, and made no progress for an election timeout.
const PROBATION_TIMEOUTS: u32 = 20;

/// For so many election timeouts, an observer avoids the feeders that have failed it.
const AVOIDED_TIMEOUTS: u32 = 60;

/// If so many have failed it, the fault is likely its own, and the leader feeds it.
const AVOIDED_MAX: usize = 3;

/// A feeder's link is congested if its answers keep taking this much longer than usual, and are so
/// many times as late as its observer's. A full queue of a router delays packets for longer.
const CONGESTED_TIME_MIN: Duration = Duration::from_millis(40);
const CONGESTED_FACTOR: u32 = 4;

/// The usual round trip grows by at most this much with each answer. So a longer route becomes
/// usual within minutes, but a queue does not within seconds.
const USUAL_GROWTH_MAX: Duration = Duration::from_micros(100);

#[derive(Debug, Default)]
pub(in crate::raft) struct ObserverFeedStatus {
    /// `None` if the leader feeds it.
    pub(in crate::raft) feeder: Option<NodeId>,
    /// Whether it is polled at the next heartbeat.
    pub(in crate::raft) is_poll_due: bool,
    /// Whether it has yet to answer a poll.
    pub(in crate::raft) is_polled: bool,
    /// Whether it was polled again before it had answered.
    pub(in crate::raft) is_silent: bool,
    /// The entries that it lacked at its last answer.
    pub(in crate::raft) lag: u64,
    /// If it lags: its position, and since when it has been seen there with this feeder.
    lagging: Option<(Index, Time)>,
    lags_until: Time,
    stuck_until: Time,
    avoided: Vec<NodeId>,
    avoided_until: Time,
    /// The members that it has links to, if it has found that it lacks some.
    pub(in crate::raft) reachable: Option<BTreeSet<NodeId>>,
    /// Of heartbeats and polls, whose answers do not wait for its disk.
    pub(in crate::raft) round_trip: AckLatency<u64>,
    /// The round trip without queues, which only shows the distance.
    usual: Option<Duration>,
    /// How late the last answers were: a single late one is more likely a busy machine.
    lateness: [Duration; 3],
    /// The member's position when it last left a congested feeder.
    moved_at: Option<Index>,
}

impl ObserverFeedStatus {
    /// The member has the log up to `matched`, and should have had `overdue` for a while. `timeout`
    /// is the election timeout.
    pub(in crate::raft) fn on_position(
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

    /// A member that is receiving is not stuck, although its position stays the same. The leader
    /// would only compete with its feeder for a thin link.
    pub(in crate::raft) fn on_receiving(&mut self) {
        self.lagging = None;
    }

    pub(in crate::raft) fn on_answer(&mut self, now: Time, round: u64) {
        if let Some(took) = self.round_trip.on_stored(now, round) {
            let usual = self.usual.map_or(took, |it| took.min(it + USUAL_GROWTH_MAX));
            self.usual = Some(usual);
            self.lateness = [self.lateness[1], self.lateness[2], took.saturating_sub(usual)];
        }
    }

    /// Whether a slow transfer to `observer` waits at this member's end.
    pub(in crate::raft) fn is_bottleneck_of(&self, now: Time, observer: &Self) -> bool {
        let own = observer.round_trip.at(now).saturating_sub(observer.usual.unwrap_or_default());
        self.lateness.iter().all(|late| *late >= CONGESTED_TIME_MIN.max(own * CONGESTED_FACTOR))
    }

    /// Avoids its congested feeder, but only once at each position: the next one sends a new copy.
    pub(in crate::raft) fn leave_feeder(&mut self, now: Time, matched: Index, timeout: Duration) {
        if let Some(feeder) = self.feeder
            && self.moved_at.replace(matched) != Some(matched)
        {
            self.avoid(now, feeder, timeout);
        }
    }

    pub(in crate::raft) fn set_feeder(&mut self, feeder: Option<NodeId>) {
        self.feeder = feeder;
        self.is_poll_due = feeder.is_some();
        self.lagging = None;
    }

    /// Whether it has lagged lately.
    pub(in crate::raft) fn lags(&self, now: Time) -> bool {
        now < self.lags_until
    }

    /// Whether other members have not been able to feed it.
    pub(in crate::raft) fn needs_leader(&self, now: Time) -> bool {
        now < self.stuck_until || self.avoided.len() >= AVOIDED_MAX
    }

    pub(in crate::raft) fn avoided(&self) -> &[NodeId] {
        &self.avoided
    }

    pub(in crate::raft) fn avoid(&mut self, now: Time, feeder: NodeId, timeout: Duration) {
        if self.avoided.len() < AVOIDED_MAX && !self.avoided.contains(&feeder) {
            self.avoided.push(feeder);
            self.avoided_until = now + timeout * AVOIDED_TIMEOUTS;
        }
    }

    /// Forgets old failures, and those of feeders that have gone down: they had a reason.
    pub(in crate::raft) fn forgive(&mut self, now: Time, is_up: impl Fn(&NodeId) -> bool) {
        let is_recent = now < self.avoided_until;
        self.avoided.retain(|feeder| is_recent && is_up(feeder));
    }
}

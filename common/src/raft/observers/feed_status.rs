//! What a leader knows of one member's position in the tree of observers.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::identity::NodeId;
use crate::raft::disk_latency::AckLatency;
use crate::term::Index;
use crate::time::Time;

/// For this many election timeouts after a member has lagged, it feeds no observers. For the same
/// time, the leader itself feeds an observer that was stuck, which means that it lagged and made no
/// progress for an election timeout.
const PROBATION_TIMEOUTS: u32 = 20;

/// For this many election timeouts, an observer is not assigned a feeder that has failed it.
const AVOIDED_TIMEOUTS: u32 = 60;

/// If this many feeders have failed an observer, the fault is probably the observer's own, and the
/// leader feeds it.
const AVOIDED_MAX: usize = 3;

/// A feeder's link counts as congested if its answers to the leader keep arriving at least this
/// much later than usual. They must also be [`CONGESTED_FACTOR`] times as late as its observer's. A
/// router's full queue delays packets for longer than this.
const CONGESTED_TIME_MIN: Duration = Duration::from_millis(40);
const CONGESTED_FACTOR: u32 = 4;

/// A member's usual round-trip time grows by at most this much with each answer. So a longer route
/// becomes the norm within minutes, while a few seconds of congestion change little.
const USUAL_GROWTH_MAX: Duration = Duration::from_micros(100);

#[derive(Debug, Default)]
pub(in crate::raft) struct ObserverFeedStatus {
    /// The member that feeds this one; `None` if the leader does.
    pub(in crate::raft) feeder: Option<NodeId>,
    /// Whether the leader polls the member for its position at the next heartbeat.
    pub(in crate::raft) is_poll_due: bool,
    /// Whether the member has yet to answer a poll.
    pub(in crate::raft) is_polled: bool,
    /// Whether the member was polled again before it had answered the previous poll.
    pub(in crate::raft) is_silent: bool,
    /// The number of entries that the member lacked at its last answer.
    pub(in crate::raft) lag: u64,
    /// While the member lags: its match index, and since when it has stayed there with its current
    /// feeder.
    lagging: Option<(Index, Time)>,
    lags_until: Time,
    stuck_until: Time,
    avoided: Vec<NodeId>,
    avoided_until: Time,
    /// The members that this one has links to; `None` unless it has reported a missing link.
    pub(in crate::raft) reachable: Option<BTreeSet<NodeId>>,
    /// The round-trip time of heartbeats and polls, whose answers do not wait for the member's
    /// disk.
    pub(in crate::raft) round_trip: AckLatency<u64>,
    /// The member's round-trip time without congestion.
    usual: Option<Duration>,
    /// How much later than usual the last answers arrived. Several are kept, because a single late
    /// answer more likely means a busy machine than congestion.
    lateness: [Duration; 3],
    /// The member's match index when it last left a congested feeder.
    moved_at: Option<Index>,
}

impl ObserverFeedStatus {
    /// Records that the member has the log up to `matched`. It lags if it lacks the entry
    /// `overdue`, which was committed a while ago. `timeout` is the election timeout.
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

    /// Records that a long message is arriving at the member. It is then not stuck, although its
    /// match index stays the same. If the leader fed it too, both copies would compete for a slow
    /// link.
    pub(in crate::raft) fn on_receiving(&mut self) {
        self.lagging = None;
    }

    pub(in crate::raft) fn on_answer(&mut self, now: Time, round: u64) {
        if let Some(took) = self.round_trip.on_stored(now, round) {
            let usual = self.usual.map_or(took, |usual| took.min(usual + USUAL_GROWTH_MAX));
            self.usual = Some(usual);
            self.lateness = [self.lateness[1], self.lateness[2], took.saturating_sub(usual)];
        }
    }

    /// Whether this feeder's own link, rather than the link of `observer`, is what slows the
    /// transfer between them.
    pub(in crate::raft) fn is_bottleneck_of(&self, now: Time, observer: &Self) -> bool {
        let own = observer.round_trip.at(now).saturating_sub(observer.usual.unwrap_or_default());
        self.lateness.iter().all(|late| *late >= CONGESTED_TIME_MIN.max(own * CONGESTED_FACTOR))
    }

    /// Makes the observer avoid its congested feeder. This happens only once for each match index,
    /// because the next feeder starts the transfer from the beginning.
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

    /// Whether the member has lagged recently.
    pub(in crate::raft) fn lags(&self, now: Time) -> bool {
        now < self.lags_until
    }

    /// Whether the leader must feed this observer itself, because other feeders have failed to.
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

    /// Stops avoiding feeders once their failures are old. Also stops avoiding a feeder that has
    /// gone down, since that explains its failure.
    pub(in crate::raft) fn expire_avoided_feeders(
        &mut self,
        now: Time,
        is_up: impl Fn(&NodeId) -> bool,
    ) {
        let is_recent = now < self.avoided_until;
        self.avoided.retain(|feeder| is_recent && is_up(feeder));
    }
}

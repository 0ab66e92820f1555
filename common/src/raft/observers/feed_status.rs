//! What a leader knows of one member's position in the tree of observers.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::identity::NodeId;
use crate::raft::disk_latency::AckLatency;
use crate::term::Index;
use crate::time::Time;

/// The length of two penalties, in election timeouts:
///
/// - A member that has lagged does not relay the log to observers for this long.
/// - An observer that has lagged without any progress for an election timeout gets its entries
///   straight from the leader for this long.
const PROBATION_TIMEOUTS: u32 = 20;

/// If a member has failed to relay the log to an observer, the leader does not pair the two again
/// for this many election timeouts.
const AVOIDED_TIMEOUTS: u32 = 60;

/// If this many feeders have failed an observer, the fault is probably the observer's own, and the
/// leader feeds it.
const AVOIDED_MAX: usize = 3;

/// The link of a member that relays the log to an observer counts as congested if the member keeps
/// answering the leader at least this much later than usual. A router's full queue adds more delay
/// than this.
///
/// The extra delay must also be [`CONGESTED_FACTOR`] times the observer's extra delay.
const CONGESTED_TIME_MIN: Duration = Duration::from_millis(40);
const CONGESTED_FACTOR: u32 = 4;

/// A member's usual round-trip time grows by at most this much with each answer. So a longer route
/// becomes the norm within minutes, while a few seconds of congestion change little.
const USUAL_GROWTH_MAX: Duration = Duration::from_micros(100);

#[derive(Debug, Default)]
pub(in crate::raft) struct ObserverFeedStatus {
    /// The member that relays the log to this one; `None` if the leader sends it directly.
    pub(in crate::raft) feeder: Option<NodeId>,
    /// Whether the leader must ask this observer for its match index at the next heartbeat.
    pub(in crate::raft) is_poll_due: bool,
    /// Whether the leader has asked this observer for its match index, and has no answer yet.
    pub(in crate::raft) is_polled: bool,
    /// Whether this observer had not answered the leader's previous poll (an empty `Append`) when
    /// the next one was sent.
    pub(in crate::raft) is_silent: bool,
    /// The number of entries that the member lacked at its last answer.
    pub(in crate::raft) lag: u64,
    /// Detects a stuck member: its match index, and since when that has not advanced with the
    /// current source of entries. `None` unless the member lags.
    lagging: Option<(Index, Time)>,
    lags_until: Time,
    stuck_until: Time,
    avoided: Vec<NodeId>,
    avoided_until: Time,
    /// The members to which this observer is connected, and which could therefore relay the log to
    /// it. `None` unless it has reported a missing connection.
    pub(in crate::raft) reachable: Option<BTreeSet<NodeId>>,
    /// The round-trip time of heartbeats and polls, whose answers do not wait for the member's
    /// disk.
    pub(in crate::raft) round_trip: AckLatency<u64>,
    /// The member's round-trip time without congestion.
    usual: Option<Duration>,
    /// How much the member's last three round-trip times exceeded its usual one. All three must be
    /// high to indicate congestion, since one late answer more likely means a busy machine.
    lateness: [Duration; 3],
    /// The observer's match index when it was last moved away from a feeder (the member that relays
    /// the log to it) because of congestion.
    moved_at: Option<Index>,
}

impl ObserverFeedStatus {
    /// Records the member's match index `matched`, and updates whether the member lags or is stuck.
    /// It lags if `matched` is below `overdue`, the commit index of some heartbeats ago. `timeout`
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

    /// Records that the observer is receiving a long message, so it is not stuck although its match
    /// index stands still. The leader sends entries directly to a stuck observer, and here that
    /// second copy would only compete for the slow link.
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

    /// Whether this member relays entries to `observer` slowly because its own link is congested,
    /// rather than the observer's. Decided by whose answers to the leader are delayed.
    pub(in crate::raft) fn is_bottleneck_of(&self, now: Time, observer: &Self) -> bool {
        let own = observer.round_trip.at(now).saturating_sub(observer.usual.unwrap_or_default());
        self.lateness.iter().all(|late| *late >= CONGESTED_TIME_MIN.max(own * CONGESTED_FACTOR))
    }

    /// Bars the observer's feeder (the member that relays the log to it) because its link is
    /// congested, so that the observer gets another one. Each switch restarts the transfer, so
    /// there is at most one per match index.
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

    /// Whether the leader must send entries to this observer directly, because relaying them
    /// through other members has failed.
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

    /// Allows members that have failed to relay the log to this observer to do so again, once the
    /// last failure is old. A member that has gone down is forgiven at once, since being down
    /// explains its failure.
    pub(in crate::raft) fn expire_avoided_feeders(
        &mut self,
        now: Time,
        is_up: impl Fn(&NodeId) -> bool,
    ) {
        let is_recent = now < self.avoided_until;
        self.avoided.retain(|feeder| is_recent && is_up(feeder));
    }
}

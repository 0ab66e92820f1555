//! What a leader knows of one member's position in the tree of observers.

use std::collections::BTreeSet;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::Index;
use distdb_protocol::time::Time;

use crate::consensus::disk_latency::AckLatency;

/// For this many election timeouts after a member has lagged, it is not chosen to relay the log to
/// observers.
///
/// The same period applies to an observer that got stuck on relayed entries. For that long, the
/// leader sends it the entries directly.
const PROBATION_TIMEOUTS: u32 = 20;

/// If a member has failed to relay the log to an observer, the leader does not pair the two again
/// for this many election timeouts.
const AVOIDED_TIMEOUTS: u32 = 60;

/// Once this many members have failed to relay the log to an observer, the leader sends to the
/// observer directly. The fault is then probably the observer's own.
const AVOIDED_MAX: usize = 3;

/// A member's link counts as congested if its round trips to the leader keep taking at least this
/// much longer than usual. A full router queue would add more delay than this.
const CONGESTED_TIME_MIN: Duration = Duration::from_millis(40);
/// A member is blamed for relaying the log slowly only if its round trips have slowed down this
/// many times as much as the observer's. Otherwise the observer's own link may be the slow one.
const CONGESTED_FACTOR: u32 = 4;

/// The leader keeps a baseline of each member's round-trip time, to detect congestion. Each sample
/// raises the baseline by at most this much. So a few seconds of congestion barely move it, but it
/// adapts to a slower network route within minutes.
const USUAL_GROWTH_MAX: Duration = Duration::from_micros(100);

#[derive(Debug, Default)]
pub(in crate::consensus) struct ObserverFeedStatus {
    /// The member that relays the log to this observer; `None` if the leader sends it directly.
    pub(in crate::consensus) feeder: Option<NodeId>,
    /// Whether the leader must ask this observer for its match index at the next heartbeat.
    pub(in crate::consensus) is_poll_due: bool,
    /// Whether the leader has asked this observer for its match index, and has no answer yet.
    pub(in crate::consensus) is_polled: bool,
    /// Whether this observer had not answered the leader's previous poll (an empty `Append`) when
    /// the next one was sent.
    pub(in crate::consensus) is_silent: bool,
    /// The number of entries that the member lacked at its last answer.
    pub(in crate::consensus) lag: u64,
    /// The match index of a lagging member, and since when it has been at that index. Used to
    /// detect that the member is stuck. `None` if it does not lag; also reset when it gets another
    /// source of entries.
    lagging: Option<(Index, Time)>,
    lags_until: Time,
    stuck_until: Time,
    avoided: Vec<NodeId>,
    avoided_until: Time,
    /// The members to which this observer is connected, and which could therefore relay the log to
    /// it. `None` unless it has reported a missing connection.
    pub(in crate::consensus) reachable: Option<BTreeSet<NodeId>>,
    /// The round-trip time of heartbeats and polls, whose answers do not wait for the member's
    /// disk.
    pub(in crate::consensus) round_trip: AckLatency<u64>,
    /// The member's round-trip time without congestion.
    usual: Option<Duration>,
    /// By how much each of the member's last three round trips was slower than usual. Its link
    /// counts as congested only if all three were slow, because a single slow one more likely means
    /// a busy CPU.
    lateness: [Duration; 3],
    /// The observer's match index when the leader last gave it another source of entries because of
    /// congestion. Prevents a second switch before the observer has made progress.
    moved_at: Option<Index>,
}

impl ObserverFeedStatus {
    /// At the leader: updates whether a member lags or is stuck, given its match index `matched`.
    /// It lags if it has not reached `overdue`, which was the commit index several heartbeats ago.
    /// An observer is stuck if it lags without progress for `timeout`, the election timeout.
    pub(in crate::consensus) fn on_position(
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

    /// Records that the observer is still receiving a long message, so that it does not count as
    /// stuck. If it did, the leader would send it the same entries directly, and the two copies
    /// would compete for its slow link.
    pub(in crate::consensus) fn on_receiving(&mut self) {
        self.lagging = None;
    }

    pub(in crate::consensus) fn on_answer(&mut self, now: Time, round: u64) {
        if let Some(took) = self.round_trip.on_stored(now, round) {
            let usual = self.usual.map_or(took, |usual| took.min(usual + USUAL_GROWTH_MAX));
            self.usual = Some(usual);
            self.lateness = [self.lateness[1], self.lateness[2], took.saturating_sub(usual)];
        }
    }

    /// At the leader: whether the member `self`, which relays the log to `observer`, is slowing
    /// that transfer down with a congested link.
    ///
    /// The leader measures its round-trip time to each of the two. The member is to blame if its
    /// time has risen well above normal, and the observer's has risen much less.
    pub(in crate::consensus) fn is_bottleneck_of(&self, now: Time, observer: &Self) -> bool {
        let own = observer.round_trip.at(now).saturating_sub(observer.usual.unwrap_or_default());
        self.lateness.iter().all(|late| *late >= CONGESTED_TIME_MIN.max(own * CONGESTED_FACTOR))
    }

    /// Makes the leader pick another member to relay the log to this observer, because the current
    /// one has a congested link.
    ///
    /// Switches at most once for each value of `matched`, the observer's match index. A switch
    /// restarts the transfer in progress, so repeated switches could keep a long message from ever
    /// arriving.
    pub(in crate::consensus) fn leave_feeder(
        &mut self,
        now: Time,
        matched: Index,
        timeout: Duration,
    ) {
        if let Some(feeder) = self.feeder
            && self.moved_at.replace(matched) != Some(matched)
        {
            self.avoid(now, feeder, timeout);
        }
    }

    pub(in crate::consensus) fn set_feeder(&mut self, feeder: Option<NodeId>) {
        self.feeder = feeder;
        self.is_poll_due = feeder.is_some();
        self.lagging = None;
    }

    /// Whether the member has lagged recently.
    pub(in crate::consensus) fn lags(&self, now: Time) -> bool {
        now < self.lags_until
    }

    /// Whether the leader must send entries to this observer directly, because relaying them
    /// through other members has failed.
    pub(in crate::consensus) fn needs_leader(&self, now: Time) -> bool {
        now < self.stuck_until || self.avoided.len() >= AVOIDED_MAX
    }

    pub(in crate::consensus) fn avoided(&self) -> &[NodeId] {
        &self.avoided
    }

    pub(in crate::consensus) fn avoid(&mut self, now: Time, feeder: NodeId, timeout: Duration) {
        if self.avoided.len() < AVOIDED_MAX && !self.avoided.contains(&feeder) {
            self.avoided.push(feeder);
            self.avoided_until = now + timeout * AVOIDED_TIMEOUTS;
        }
    }

    /// Gives members that failed to relay the log to this observer another chance, by taking them
    /// off the `avoided` list.
    ///
    /// The whole list is cleared some time after the last failure. A member that is down comes off
    /// the list at once. Its failure was due to the outage, so it may relay again when it is back.
    pub(in crate::consensus) fn expire_avoided_feeders(
        &mut self,
        now: Time,
        is_up: impl Fn(&NodeId) -> bool,
    ) {
        let is_recent = now < self.avoided_until;
        self.avoided.retain(|feeder| is_recent && is_up(feeder));
    }
}

//! The probing state of one link: when to probe the peer, and how much of its silence counts.

use std::time::Duration;

use crate::cluster::probing::{InboundPeerTrafficKind, PeerTiming, Probe, Rumor};
use crate::time::Time;

/// After this many heartbeat intervals of silence, a peer has missed a heartbeat, or its answer is
/// overdue.
const GAP_INTERVALS: u32 = 2;

/// A peer's traffic counts as steady once it has flowed for this many heartbeat intervals without a
/// gap longer than [`GAP_INTERVALS`].
const STEADY_INTERVALS: u32 = 3;

/// What must be sent to a peer next. Each variant includes the ones before it: a probe (`Question`)
/// also answers, and an answer is also a sign of life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PendingProbeMessage {
    Nothing,
    SignOfLife,
    Answer,
    Question,
}

/// Which members have been notified that a peer's answer is overdue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SuspicionSpread {
    Nobody,
    Helpers,
    All,
    /// Another member has already notified all members.
    Known,
}

/// A probe that is not answered yet.
#[derive(Debug)]
struct OpenProbe {
    /// The number of the probe's first transmission. An answer to any repetition also closes the
    /// probe.
    number: u64,
    sent_at: Time,
    /// The time from which the peer's silence counts, unless the peer was heard later.
    since: Time,
    /// Whether another member has reported the same peer's answer as overdue.
    is_seconded: bool,
    spread: SuspicionSpread,
}

#[derive(Debug)]
pub(super) struct ProbedLink {
    pace: PeerTiming,
    heard: Time,
    /// The times of the first and the last message in the peer's latest uninterrupted traffic.
    traffic_run: Option<(Time, Time)>,
    /// When the peer last sent a probe or an answer, which carry its state.
    exchanged: Time,
    open_probe: Option<OpenProbe>,
    /// The number of this node's last probe, and when it was sent.
    sent: (u64, Time),
    /// The highest probe number received from the peer.
    received: u64,
    /// The last two round-trip times. The smaller one is used, because a single late answer is more
    /// likely due to a pause than to a slow network.
    round_trips: [Option<Duration>; 2],
    owed: PendingProbeMessage,
    rumors: Vec<Rumor>,
    /// Whether the peer is probed in every round, because it has not acknowledged this node's state
    /// or does not hear this node.
    pub(super) is_unsettled: bool,
}

impl ProbedLink {
    pub(super) fn new(now: Time, pace: PeerTiming) -> Self {
        Self {
            pace,
            heard: now,
            traffic_run: None,
            exchanged: now,
            open_probe: None,
            sent: (0, now),
            received: 0,
            round_trips: [None; 2],
            owed: PendingProbeMessage::Nothing,
            rumors: Vec::new(),
            is_unsettled: false,
        }
    }

    pub(super) fn heard(&self) -> Time {
        self.heard
    }

    pub(super) fn exchanged(&self) -> Time {
        self.exchanged
    }

    pub(super) fn hear(&mut self, now: Time, traffic: InboundPeerTrafficKind) {
        self.heard = now;
        if traffic != InboundPeerTrafficKind::Control {
            let traffic_run =
                self.traffic_run.filter(|(_, last)| now.since(*last) <= self.gap_max());
            self.traffic_run = Some((traffic_run.map_or(now, |(first, _)| first), now));
        }
    }

    /// Handles a probe message from the peer. If it answers this node's open probe, returns which
    /// members had been notified that the answer was overdue.
    pub(super) fn on_probe(&mut self, now: Time, probe: &Probe) -> Option<SuspicionSpread> {
        self.received = self.received.max(probe.number);
        if probe.number > 0 {
            self.exchanged = now;
            self.schedule(PendingProbeMessage::Answer);
        }
        let open_probe =
            self.open_probe.take_if(|open_probe| open_probe.number <= probe.answers)?;
        self.exchanged = now;
        let took = now.since(open_probe.sent_at).min(self.pace.silence_max * 2);
        self.round_trips = [self.round_trips[1], Some(took)];
        Some(open_probe.spread)
    }

    pub(super) fn has_open_probe(&self) -> bool {
        self.open_probe.is_some()
    }

    /// Returns whether the answer to the open probe has been found overdue, here or by another
    /// member.
    pub(super) fn is_overdue(&self) -> bool {
        self.open_probe
            .as_ref()
            .is_some_and(|open_probe| open_probe.spread != SuspicionSpread::Nobody)
    }

    /// Returns whether the peer was heard so recently that no member could have found it silent
    /// yet.
    pub(super) fn was_just_heard(&self, now: Time) -> bool {
        now.since(self.heard) < self.gap_max()
    }

    pub(super) fn is_steady(&self) -> bool {
        let least = self.pace.interval * STEADY_INTERVALS;
        self.traffic_run.is_some_and(|(first, last)| last.since(first) >= least)
    }

    /// Returns when a steadily sending peer will count as having missed a heartbeat. Returns `None`
    /// if the peer is not steady, or is already being probed.
    pub(super) fn expected_by(&self) -> Option<Time> {
        (self.is_steady() && !self.has_open_probe()).then(|| self.heard + self.gap_max())
    }

    pub(super) fn is_due_for_rotation(&self, now: Time) -> bool {
        !self.has_open_probe() && now.since(self.exchanged) >= self.gap_max()
    }

    /// Returns whether this round must probe the peer outside the regular rotation. `interval` is
    /// the time between rounds.
    pub(super) fn is_due(&self, now: Time, interval: Duration) -> bool {
        let waited = now.since(self.sent.1);
        self.expected_by().is_some_and(|due| due <= now)
            || self.is_unsettled && waited >= interval / 2
            || self.has_open_probe() && waited >= interval / 2 + self.round_trip()
    }

    /// Starts a probe, or repeats the open one.
    pub(super) fn probe_peer(&mut self, now: Time) {
        self.schedule(PendingProbeMessage::Question);
        if self.has_open_probe() {
            return;
        }
        // Count the silence from one interval before the answer is due. If the peer sent regular
        // heartbeats, its last one would have arrived at most that much earlier.
        let mut since = saturating_sub_time(now + self.round_trip(), self.pace.interval);
        if self.is_steady() && !self.was_just_heard(now) {
            since = saturating_sub_time(now, self.pace.interval * STEADY_INTERVALS);
            self.traffic_run = None;
        }
        let number = self.sent.0 + 1;
        self.open_probe = Some(OpenProbe {
            number,
            sent_at: now,
            since,
            is_seconded: false,
            spread: SuspicionSpread::Nobody,
        });
    }

    /// Records that another member also misses the peer, and has not heard from it for `silence`.
    pub(super) fn confirm_suspicion(&mut self, now: Time, silence: Duration) {
        if let Some(open_probe) = &mut self.open_probe {
            open_probe.is_seconded = true;
            open_probe.since = open_probe
                .since
                .min(saturating_sub_time(now, silence.min(self.pace.silence_max / 2)));
        }
    }

    pub(super) fn set_spread(&mut self, spread: SuspicionSpread) {
        if let Some(open_probe) = &mut self.open_probe {
            open_probe.spread = spread;
        }
    }

    /// If the peer's answer is overdue, returns which members must now be notified. `unhealthy` is
    /// this node's local health multiplier, which extends the wait.
    pub(super) fn escalate(&mut self, now: Time, unhealthy: u32) -> Option<SuspicionSpread> {
        // Rounds run only at whole intervals, so subtract half an interval: a wait of two intervals
        // then ends in the second round, not the third.
        let wait = (self.gap_max() * (1 + unhealthy)).min(self.pace.silence_max / 2);
        let is_overdue = self.has_waited(now, wait.saturating_sub(self.pace.interval / 2));
        let open_probe = self.open_probe.as_mut().filter(|_| is_overdue)?;
        open_probe.spread = match (open_probe.spread, open_probe.is_seconded) {
            (SuspicionSpread::Nobody | SuspicionSpread::Helpers, true) => SuspicionSpread::All,
            (SuspicionSpread::Nobody, false) => SuspicionSpread::Helpers,
            (SuspicionSpread::Helpers, false)
            | (SuspicionSpread::All | SuspicionSpread::Known, _) => return None,
        };
        Some(open_probe.spread)
    }

    /// Discounts a pause of this node, which has not checked the link since `from`. Only `grace` of
    /// that time counts as the peer's silence.
    pub(super) fn discount_pause(&mut self, now: Time, from: Time, grace: Duration) {
        if let Some(open_probe) = &mut self.open_probe {
            let unseen = now.since(from.max(open_probe.sent_at)).saturating_sub(grace);
            open_probe.since =
                now.min(open_probe.since.max(self.heard) + unseen).max(open_probe.since);
            open_probe.sent_at = open_probe.sent_at + unseen;
        }
    }

    /// Returns the silence that counts against the peer. It is zero while no probe is open.
    pub(super) fn silence(&self, now: Time) -> Duration {
        self.open_probe
            .as_ref()
            .map_or(Duration::ZERO, |probe| now.since(probe.since.max(self.heard)))
    }

    pub(super) fn is_lost(&self, now: Time) -> bool {
        self.silence(now) > self.pace.silence_max && self.has_waited(now, self.pace.silence_max / 2)
    }

    /// Returns whether the peer has sent nothing for `wait` since its answer was due.
    fn has_waited(&self, now: Time, wait: Duration) -> bool {
        let due = self.open_probe.as_ref().map(|open_probe| open_probe.sent_at + self.round_trip());
        due.is_some_and(|due| now.since(due.max(self.heard)) >= wait)
    }

    pub(super) fn schedule(&mut self, owed: PendingProbeMessage) {
        self.owed = self.owed.max(owed);
    }

    pub(super) fn queue_rumor(&mut self, rumor: Rumor) {
        self.schedule(PendingProbeMessage::SignOfLife);
        self.rumors.push(rumor);
    }

    pub(super) fn has_pending_message(&self) -> bool {
        self.owed != PendingProbeMessage::Nothing
    }

    /// Builds the message that is pending for the peer. Also returns whether this node's state must
    /// be sent with it.
    pub(super) fn take_probe(&mut self, now: Time) -> (Probe, bool) {
        let owed = std::mem::replace(&mut self.owed, PendingProbeMessage::Nothing);
        if owed == PendingProbeMessage::Question {
            self.sent = (self.sent.0 + 1, now);
        }
        let probe = Probe {
            number: if owed == PendingProbeMessage::Question { self.sent.0 } else { 0 },
            answers: self.received,
            state: 0,
            is_deaf: self.silence(now) >= self.pace.silence_max / 2,
            rumors: std::mem::take(&mut self.rumors),
        };
        (probe, owed >= PendingProbeMessage::Answer)
    }

    fn gap_max(&self) -> Duration {
        self.pace.interval * GAP_INTERVALS
    }

    fn round_trip(&self) -> Duration {
        self.round_trips.into_iter().flatten().min().unwrap_or_default()
    }
}

fn saturating_sub_time(time: Time, by: Duration) -> Time {
    Time(time.0.saturating_sub(by))
}
